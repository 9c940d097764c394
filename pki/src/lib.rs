//! Identity: keys, certificates of the root and of nodes, requests for them, join tokens. `docs/reference/formats.md` has every byte.
//!
//! Pure: no I/O, no clock; all that ends up in a certificate is an argument, and randomness comes in as
//! a handed-in source.

#![cfg_attr(
    not(test),
    warn(
        clippy::arithmetic_side_effects,
        clippy::indexing_slicing,
        clippy::wildcard_enum_match_arm
    )
)]

pub mod access_token;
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
pub mod identity;
pub mod import;
pub mod issued;
pub mod jwt;
pub mod key;
pub mod leaf;
pub mod login;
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

pub use credentials::Credentials;

#[cfg(test)]
mod tests;
