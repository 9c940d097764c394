//! DNS for the `consul` zone.
