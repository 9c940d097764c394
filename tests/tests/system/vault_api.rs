//! Vault's HTTP API.

mod clients;
mod kv;
mod one_store;
mod pki;
mod protocol;
mod replay;
mod tokens;
mod transport;
