//! Unlocking with a TPM and with Tang.
