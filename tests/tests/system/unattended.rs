//! Tests of what runs without an operator: rotation, expiry, notifications and unlocking.

mod databases;
mod expiry;
mod schedule;
mod standby;
mod tpm;
pub(crate) mod unlock;
mod webhook;
