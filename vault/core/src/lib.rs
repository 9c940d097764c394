//! The cluster's state and decision logic: objects, commands, sealed values, grants and scheduling.
//!
//! This crate is pure. It does no I/O, reads no clock, generates no randomness and starts no
//! threads. Time and entropy are passed in as arguments, so the same commands produce the same
//! state on every manager.

// Tests may use unchecked indexing and arithmetic, since a panic there just fails the test.
#![cfg_attr(
    not(test),
    warn(
        clippy::arithmetic_side_effects,
        clippy::indexing_slicing,
        clippy::wildcard_enum_match_arm
    )
)]

pub mod access;
pub mod acme;
pub mod audit;
pub mod catalog;
pub mod cluster;
pub mod consul_kv;
pub mod environment;
pub mod exposure;
pub mod feature;
pub mod health;
pub mod id;
pub mod keys;
pub mod kv;
pub mod labels;
pub mod limits;
pub mod name;
pub mod node;
pub mod placeholder;
#[cfg(any(test, feature = "planted"))]
pub mod planted;
pub mod restarts;
pub mod schedule;
pub mod secret;
pub mod service;
pub mod state;
pub mod template;
pub mod time;
pub mod token_bucket;
pub mod webhook;
pub mod words;
pub mod workload;

pub use coffer_pki::number;
