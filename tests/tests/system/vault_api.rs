//! Vault's HTTP API.

mod clients;
mod one_store;
mod protocol;
mod tokens;
mod transport;
