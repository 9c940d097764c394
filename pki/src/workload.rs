//! Certificates for workloads: names, requests, and the CAs that sign them.
//!
//! This module enforces what X.509 and the CA's chain require. The caller decides who may have
//! which name.

mod chain;
mod constraints;
mod encode;
mod fields;
mod import;
mod name;
mod request;
mod signer;

pub use chain::{CaError, ChainError, Summary};
pub use fields::{KeyType, Reason, Serial, Usage};
pub use import::{ImportError, ImportedChain, import};
pub use name::{DnsName, DnsPattern, Name, NameError};
pub use request::{Csr, CsrError, NewKey, SubjectKey, key_matches};
pub use signer::{
    CaPlan, Crl, Leaf, LeafPlan, NewCa, Revocation, SignError, Signer, create_root, request_ca,
};

pub use crate::key::KeyError;

/// The maximum number of names in a certificate, as at public CAs.
pub const NAMES_MAX: usize = 100;
/// The maximum CSR size, which fits a 4096-bit RSA key and 100 names of typical length.
pub const CSR_BYTES_MAX: usize = 16 << 10;
/// The maximum size of a CA's chain as PEM, including any text between the certificates.
pub const CHAIN_BYTES_MAX: usize = 64 << 10;
/// The maximum number of certificates in a CA's chain, including the root. rustls accepts six
/// intermediates, and during a rotation the cross-signed root is one of them.
pub const CHAIN_LENGTH_MAX: usize = 6;
/// The maximum length of a common name in characters, from RFC 5280.
pub const COMMON_NAME_CHARS_MAX: usize = 64;

#[cfg(test)]
mod tests;
