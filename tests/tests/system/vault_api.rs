//! Vault's HTTP API.

mod clients;
mod one_store;
mod protocol;
mod replay;
mod tokens;
mod transport;
