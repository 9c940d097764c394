//! The HTTP client.

pub mod unix;
