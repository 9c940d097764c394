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
pub mod addresses;
pub mod assignment;
pub mod attribution;
pub mod audit;
pub mod backups;
pub mod canary;
pub mod certificate_log;
pub mod class;
pub mod clocks;
pub mod cluster;
pub mod comeback;
pub mod command;
pub mod driver;
pub mod event;
pub mod feature;
pub mod filter;
pub mod growth;
pub mod health;
pub mod id;
mod key_pin;
pub mod labels;
pub mod limits;
pub mod listeners;
pub mod manager_list;
pub mod name;
pub mod node;
pub mod object_kind;
pub mod peer_set;
pub mod pending_actions;
pub mod places;
#[cfg(debug_assertions)]
pub mod planted;
pub mod presence;
pub mod probe;
pub mod reason;
pub mod recovery;
pub mod renewal;
pub mod request;
pub mod rollout;
pub mod root;
pub mod roster;
pub mod schedule;
pub mod seal;
pub mod seat;
pub mod service;
pub mod settings;
pub mod stamp;
pub mod state;
pub mod table;
pub mod task;
pub mod template;
pub mod time;
pub mod token;
pub mod token_bucket;
pub mod unlock;
pub mod versioned;
mod visible;
pub mod volume;
