//! Loads an operator's certificate and key for the API port from secrets.

use std::sync::Arc;

use coffer_core::id::ObjectId;
use coffer_core::secret::{Class, Version};
use coffer_core::state::State;
use coffer_manager::{Manager, ValueError};
use coffer_memory::Guarded;
use coffer_pki::validity::Validity;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

/// The size limit for each secret. The chain is sent to anyone who connects.
const PEM_BYTES_MAX: usize = 32 << 10;
/// The number of each secret's versions that are searched for a pair that matches.
const FALLBACK_VERSIONS_MAX: usize = 4;

/// An error from loading the pair. Every user can see it in `coffer status`, so it names no secret.
#[derive(Debug, thiserror::Error)]
pub(in crate::api) enum PairError {
    #[error("expected PEM certificates in the --api-cert secret")]
    Chain,
    #[error("expected an unencrypted RSA, P-256, P-384 or Ed25519 PEM key in the --api-key secret")]
    Key,
    #[error("the key does not match the certificate")]
    Mismatch,
    #[error("the certificate has expired or is not valid yet")]
    Validity,
    #[error("the certificate or key is larger than {PEM_BYTES_MAX} bytes")]
    TooLarge,
    #[error("cannot decrypt the certificate or key: {0}")]
    Value(#[from] ValueError),
}

/// Loads the current versions of the secrets with the chain and the key.
pub(in crate::api) fn current(
    manager: &Manager,
    state: &State,
    [chain, key]: [ObjectId; 2],
) -> Result<Arc<CertifiedKey>, PairError> {
    let current = |id| Some((id, state.secrets().get(id)?.current_version()?));
    load(manager, current(chain).ok_or(PairError::Chain)?, current(key).ok_or(PairError::Key)?)
}

/// Finds the newest earlier pair that matches, for a manager that starts when only one of the two
/// secrets has been rotated.
pub(super) fn find_earlier_pair(
    manager: &Manager,
    state: &State,
    [chain, key]: [ObjectId; 2],
) -> Option<Arc<CertifiedKey>> {
    let versions = |id| {
        let readable = state.secrets().get(id).into_iter().flat_map(|secret| {
            secret.versions.iter().rev().filter(|version| {
                version.number <= secret.current()
                    && state.is_readable(secret, version, manager.now())
            })
        });
        readable.take(FALLBACK_VERSIONS_MAX).map(move |version| (id, version))
    };
    versions(chain).find_map(|chain| versions(key).find_map(|key| load(manager, chain, key).ok()))
}

/// Decrypts a certificate chain and a key, and checks that they match and are valid now.
fn load(
    manager: &Manager,
    chain: (ObjectId, &Version),
    key: (ObjectId, &Version),
) -> Result<Arc<CertifiedKey>, PairError> {
    let chain_pem = decrypt(manager, chain)?;
    let validity = Validity::from_first_certificate(chain_pem.expose()).ok_or(PairError::Chain)?;
    if !(validity.not_before_secs..=validity.not_after_secs).contains(&manager.wall_time().secs()) {
        return Err(PairError::Validity);
    }

    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain_pem.expose()).collect();
    let certificates = parsed.ok().filter(|parsed| !parsed.is_empty()).ok_or(PairError::Chain)?;
    let key = PrivateKeyDer::from_pem_slice(decrypt(manager, key)?.expose())
        .map_err(|_| PairError::Key)?;

    match CertifiedKey::from_der(certificates, key, &coffer_tls::provider()) {
        Ok(pair) => Ok(Arc::new(pair)),
        Err(rustls::Error::InconsistentKeys(_)) => Err(PairError::Mismatch),
        Err(rustls::Error::InvalidCertificate(_)) => Err(PairError::Chain),
        Err(_) => Err(PairError::Key),
    }
}

fn decrypt(manager: &Manager, (id, version): (ObjectId, &Version)) -> Result<Guarded, PairError> {
    if version.sealed.value_len() > PEM_BYTES_MAX {
        return Err(PairError::TooLarge);
    }
    Ok(manager.open_version(Class::Secret, id, version)?)
}
