//! Validates a signing CA that another organization issued, before anything depends on it.

use std::net::Ipv4Addr;

use ring::rand::SecureRandom;

use super::chain::{Ca, Chain};
use super::{
    CaError, ChainError, KeyType, LeafPlan, Name, NewKey, Serial, SignError, Signer, Usage,
};
use crate::pem;
use crate::profile::SERIAL_BYTES;

/// The reason that a signing CA cannot be imported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    #[error(transparent)]
    Chain(#[from] ChainError),
    #[error("the chain contains only a root; create an intermediate CA below it, and import both")]
    OnlyRoot,
    #[error("the chain's extended key usages allow neither serverAuth nor clientAuth")]
    Usage,
    #[error(
        "the key must be an unencrypted PKCS #8 key: P-256, P-384, or RSA with 2048 to 4096 bits"
    )]
    Key,
    #[error("the key does not match the first certificate of the chain")]
    KeyMismatch,
    #[error("the CA cannot issue a valid test certificate")]
    Trial,
}

/// A verified chain, as PEM without any surrounding text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedChain {
    /// The signing CA and any intermediates.
    pub chain: String,
    pub root: String,
    /// The earliest expiry in the chain, including the root's.
    pub not_after_secs: u64,
}

/// Verifies the path from a signing CA to its root, and that the key can issue certificates.
pub fn import(
    chain_pem: &str,
    key_pkcs8: &[u8],
    now_secs: u64,
    random: &dyn SecureRandom,
) -> Result<ImportedChain, ImportError> {
    let chain = Chain::parse(chain_pem)?;

    // The chain runs from the signing CA to the root, so each CA's issuers come after it.
    chain.require(|index, ca| {
        let (_, issuers) = chain.cas().split_at(index.saturating_add(1));
        verify_link(ca, issuers)
    })?;
    let Some((root, intermediates @ [_, ..])) = chain.cas().split_last() else {
        return Err(ImportError::OnlyRoot);
    };

    // The signing CA issues only leaves, so the chain need not allow any CA below it.
    chain.require_path_length(0)?;
    let not_after_secs = chain.validity_at(now_secs)?.not_after_secs;

    // The signing CA, which is first in the chain, also signs the revocation lists.
    if !chain.first().signs_crls {
        return Err(ChainError::Certificate { position: 1, defect: CaError::NoCrlSigning }.into());
    }
    if !chain.allows(Usage::Server) && !chain.allows(Usage::Client) {
        return Err(ImportError::Usage);
    }

    let signer = Signer::new(chain_pem, key_pkcs8, random).map_err(|error| {
        if error == SignError::KeyMismatch { ImportError::KeyMismatch } else { ImportError::Key }
    })?;
    issue_test_certificate(&signer, now_secs, random).ok_or(ImportError::Trial)?;

    let to_pem = |ca: &Ca| pem::format(pem::CERTIFICATE, &ca.der);
    Ok(ImportedChain {
        chain: intermediates.iter().map(to_pem).collect(),
        root: to_pem(root),
        not_after_secs,
    })
}

fn verify_link(ca: &Ca, issuers: &[Ca]) -> Result<(), CaError> {
    if issuers.iter().any(|issuer| issuer.subject == ca.subject || issuer.key.der == ca.key.der) {
        return Err(CaError::Repeated);
    }
    if let Some(issuer) = issuers.first() {
        return issuer.verify(&ca.der);
    }
    match ca.verify(&ca.der) {
        // Old roots are often self-signed with SHA-1, and no verifier relies on that signature.
        Ok(()) | Err(CaError::Algorithm) => Ok(()),
        Err(_) => Err(CaError::NotRoot),
    }
}

/// Issues and verifies a certificate. It is discarded, so its name need not be a permitted one.
fn issue_test_certificate(
    signer: &Signer<'_>,
    now_secs: u64,
    random: &dyn SecureRandom,
) -> Option<()> {
    let plan = LeafPlan {
        serial: Serial::from_random([0; SERIAL_BYTES]),
        now_secs,
        ttl_secs: 1,
        names: &[Name::Ip(Ipv4Addr::UNSPECIFIED.into())],
        uri: None,
        common_name: None,
        usage: Usage::Server,
    };
    let key = NewKey::generate(KeyType::P256, random).ok()?;
    let leaf = signer.issue_leaf_unchecked(&plan, &key.public).ok()?;
    signer.chain.first().verify(pem::pem_to_der(&leaf.pem).ok()?.first()?).ok()
}
