//! Serves Consul's HTTP API by translating it to `coffer.v1`, and encodes its DNS responses.
//!
//! This crate keeps no state and makes no access decisions.

pub mod dns;
