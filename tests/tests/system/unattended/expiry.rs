//! Expiry dates and maximum ages.
