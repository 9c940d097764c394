//! What the cluster holds and decides: objects, commands, sealed values, grants, scheduling.
//!
//! Pure: nothing here does I/O, reads a clock, draws randomness or starts a thread. Time and entropy
//! come in as arguments, so that the same commands give the same state on every manager.

// Tests may index and count freely: a panic there is a failed test.
#![cfg_attr(
    not(test),
    warn(
        clippy::arithmetic_side_effects,
        clippy::indexing_slicing,
        clippy::wildcard_enum_match_arm
    )
)]

pub mod access;
pub mod audit;
pub mod cluster;
pub mod feature;
pub mod health;
pub mod id;
pub mod keys;
pub mod labels;
pub mod limits;
pub mod name;
pub mod node;
#[cfg(debug_assertions)]
pub mod planted;
pub mod schedule;
pub mod secret;
pub mod service;
pub mod state;
pub mod template;
pub mod time;
pub mod token_bucket;
