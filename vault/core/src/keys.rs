//! The keys that protect stored values: data keys, and the unlock key.

pub mod redact;
pub mod seal;
pub mod unlock;
