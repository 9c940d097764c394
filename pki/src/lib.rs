//! Keys, root and node certificates, CSRs, and join tokens. `docs/reference/formats.md` specifies
//! the formats.
//!
//! This crate does no I/O and reads no clock. The caller supplies everything that goes into a
//! certificate, including the source of randomness.

#![cfg_attr(
    not(test),
    warn(
        clippy::arithmetic_side_effects,
        clippy::indexing_slicing,
        clippy::wildcard_enum_match_arm
    )
)]

pub mod access_token;
pub mod acme;
mod authority;
pub mod base36;
mod certificate;
pub mod client;
mod credentials;
pub mod crl;
pub mod cross;
pub mod csr;
pub mod ed25519;
pub mod external;
pub mod fields;
pub mod identity;
pub mod import;
pub mod issued;
mod jwk;
pub mod jwt;
pub mod key;
pub mod leaf;
pub mod login;
pub mod number;
pub mod oidc;
pub mod pem;
mod profile;
pub mod public;
pub mod renewal;
pub mod rollover;
pub mod root;
pub mod rotation;
pub mod ssh;
pub mod token;
pub mod url;
pub mod validity;
pub mod workload;

pub use credentials::Credentials;

#[cfg(test)]
mod tests;
