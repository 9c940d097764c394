//! The keys that protect stored values: data keys, and the unlock key.

pub mod seal;
pub mod unlock;
