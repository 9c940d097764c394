//! Extracts a node's identity from its certificate, and verifies the chain against our root CAs.
//!
//! `rustls-webpki` builds the path and checks its signatures. This module adds the rules that it
//! lacks: the root's own validity, key usages, and the exact subject and names of a node.
//!
//! A claim grants no permissions by itself. The node's record determines what it may do and which
//! key it must use.

use std::time::Duration;

use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::der_parser::asn1_rs::Tag;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::{
    OID_X509_COMMON_NAME, OID_X509_ORGANIZATION_NAME, OID_X509_ORGANIZATIONAL_UNIT, Oid,
};

use crate::certificate::{Certificate, ValidityError};
use crate::pem::PemError;
use crate::profile::{self, BACKDATE_SECS};
use crate::public::KeyDigest;

pub use crate::certificate::{CERTIFICATE_BYTES_MAX, CertificateError};
pub use crate::pem::pem_to_der;
pub use crate::profile::Role;

/// The maximum number of certificates in a peer's chain: its own certificate, plus any cross
/// certificates from root CA rotations.
pub const CHAIN_MAX: usize = 4;
/// The maximum number of roots in a bundle. A rotation needs two.
pub const ROOTS_MAX: usize = 3;

/// The signatures that a CA may use.
const ALGORITHMS: [&dyn SignatureVerificationAlgorithm; 7] = [
    webpki::ring::ECDSA_P256_SHA256,
    webpki::ring::ECDSA_P256_SHA384,
    webpki::ring::ECDSA_P384_SHA256,
    webpki::ring::ECDSA_P384_SHA384,
    webpki::ring::RSA_PKCS1_2048_8192_SHA256,
    webpki::ring::RSA_PKCS1_2048_8192_SHA384,
    webpki::ring::RSA_PKCS1_2048_8192_SHA512,
];

/// The identity stated in a node's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The cluster's ID.
    pub cluster: String,
    /// The node's ID.
    pub node: String,
    /// The node's role when the certificate was issued.
    pub role: Role,
    /// The digest of the key that the node must prove it holds.
    pub key: KeyDigest,
    /// The first and last second of validity, as Unix timestamps.
    pub not_before_secs: u64,
    pub not_after_secs: u64,
}

/// The reason that a node's certificate was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot parse the node's certificate")]
    Certificate(#[source] CertificateError),
    #[error("certificate's subject must have exactly one O, OU and CN, and nothing else")]
    Subject,
    #[error("certificate's cluster and node IDs must be 1 to 63 lowercase letters and digits")]
    Id,
    #[error("certificate's organizational unit must be swarm-manager or swarm-worker")]
    Role,
    #[error("certificate's basic constraints must be CA:FALSE")]
    Authority,
    #[error(
        "certificate's key usage must allow digital signatures, but not certificate or CRL signing"
    )]
    KeyUsage,
    #[error("certificate must allow both TLS client and server authentication")]
    Purpose,
    #[error("certificate's alternative names do not match its subject")]
    Names,
    #[error("expected 1 to {CHAIN_MAX} certificates in the chain, found {count}")]
    Chain { count: usize },
    #[error("root bundle is not valid PEM")]
    RootPem(#[source] PemError),
    #[error("expected 1 to {ROOTS_MAX} root certificates, found {count}")]
    RootCount { count: usize },
    #[error("root certificate cannot be used")]
    Root(#[source] CertificateError),
    #[error("certificate has an unknown issuer")]
    UnknownIssuer,
    #[error("certificate's signature does not match its issuer")]
    Signature,
    #[error("root certificate expired {secs} s ago")]
    RootExpired { secs: u64 },
    #[error("root certificate is not valid for another {secs} s")]
    RootNotYetValid { secs: u64 },
    #[error("certificate expired {secs} s ago")]
    Expired { secs: u64 },
    #[error("certificate is not valid for another {secs} s")]
    NotYetValid { secs: u64 },
}

impl Claim {
    /// Returns when the certificate was issued, in seconds since the Unix epoch.
    pub fn issued_secs(&self) -> u64 {
        self.not_before_secs.saturating_add(BACKDATE_SECS)
    }

    /// Extracts the claim from a DER certificate, without checking its signature or validity
    /// period.
    pub fn from_der(certificate_der: &[u8]) -> Result<Self, IdentityError> {
        let leaf = Certificate::read(certificate_der).map_err(IdentityError::Certificate)?;
        Self::from_certificate(&leaf)
    }

    fn from_certificate(leaf: &Certificate<'_>) -> Result<Self, IdentityError> {
        let [cluster, unit, node] = subject(leaf).ok_or(IdentityError::Subject)?;
        if !profile::is_id(cluster) || !profile::is_id(node) {
            return Err(IdentityError::Id);
        }
        let role = Role::parse(unit).ok_or(IdentityError::Role)?;
        if leaf.is_authority() != Some(false) {
            return Err(IdentityError::Authority);
        }
        require_key_usages(leaf)?;
        require_names(leaf, cluster, node, role)?;
        Ok(Self {
            cluster: cluster.to_owned(),
            node: node.to_owned(),
            role,
            key: leaf.key.digest(),
            not_before_secs: leaf.not_before_secs,
            not_after_secs: leaf.not_after_secs,
        })
    }
}

/// Verifies that a peer's chain (DER, leaf first) leads to one of the roots at `now_secs`, either
/// directly or through cross certificates. The caller must still check that the peer holds the key
/// and that the node's record lists it.
pub fn verify_chain(
    chain: &[&[u8]],
    roots_pem: &str,
    now_secs: u64,
) -> Result<Claim, IdentityError> {
    verify_chain_denying(&[], chain, roots_pem, now_secs)
}

/// Like `verify_chain`, but ignores CAs whose keys are in `denied`, regardless of who signed them.
pub fn verify_chain_denying(
    denied: &[KeyDigest],
    chain: &[&[u8]],
    roots_pem: &str,
    now_secs: u64,
) -> Result<Claim, IdentityError> {
    let (leaf_der, others) = match chain {
        [leaf, others @ ..] if others.len() < CHAIN_MAX => (*leaf, others),
        _ => return Err(IdentityError::Chain { count: chain.len() }),
    };
    let leaf = Certificate::read(leaf_der).map_err(IdentityError::Certificate)?;
    let claim = Claim::from_certificate(&leaf)?;

    let bundle = pem_to_der(roots_pem).map_err(IdentityError::RootPem)?;
    if bundle.len() > ROOTS_MAX {
        return Err(IdentityError::RootCount { count: bundle.len() });
    }

    // Collect the roots that are trusted now. Also choose the error to report if no path is found:
    // the state of the root that the leaf names as its issuer says more than `verify_path` does.
    let mut path_error = IdentityError::UnknownIssuer;
    let mut roots = Vec::new();
    for der in &bundle {
        let root = Certificate::read_authority(der).map_err(IdentityError::Root)?;
        if denied.contains(&root.key.digest()) {
            continue;
        }

        let validity = root.check_validity(now_secs);
        if validity.is_ok() {
            roots.push(CertificateDer::from(der.as_slice()));
        }
        if leaf.names_issuer(&root) {
            path_error = match validity {
                Ok(()) => IdentityError::Signature,
                Err(ValidityError::Early { secs }) => IdentityError::RootNotYetValid { secs },
                Err(ValidityError::Late { secs }) => IdentityError::RootExpired { secs },
            };
        }
    }

    // Verify the path at a time when the leaf was valid, so that it is reported as expired only if
    // it is otherwise trusted.
    let intermediates = usable_intermediates(others, denied, now_secs);
    let at_secs = now_secs.clamp(leaf.not_before_secs, leaf.not_after_secs);
    verify_path(&leaf_der.into(), &intermediates, &roots, at_secs).map_err(|_| path_error)?;

    match leaf.check_validity(now_secs) {
        Ok(()) => Ok(claim),
        Err(ValidityError::Early { secs }) => Err(IdentityError::NotYetValid { secs }),
        Err(ValidityError::Late { secs }) => Err(IdentityError::Expired { secs }),
    }
}

/// Returns the CA certificates that are valid at `now_secs`, and whose keys are not denied.
fn usable_intermediates<'a>(
    certificates: &[&'a [u8]],
    denied: &[KeyDigest],
    now_secs: u64,
) -> Vec<CertificateDer<'a>> {
    let mut usable = Vec::new();
    for der in certificates {
        let Ok(ca) = Certificate::read_authority(der) else { continue };
        if ca.check_validity(now_secs).is_ok() && !denied.contains(&ca.key.digest()) {
            usable.push(CertificateDer::from(*der));
        }
    }
    usable
}

fn verify_path(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
    at_secs: u64,
) -> Result<(), webpki::Error> {
    let anchors: Vec<_> =
        roots.iter().filter_map(|root| webpki::anchor_from_trusted_cert(root).ok()).collect();
    let time = UnixTime::since_unix_epoch(Duration::from_secs(at_secs));

    let leaf = EndEntityCert::try_from(leaf)?;
    let usage = KeyUsage::client_auth();
    leaf.verify_for_usage(&ALGORITHMS, &anchors, intermediates, time, usage, None, None).map(drop)
}

/// Returns the subject's O, OU and CN. Each must appear exactly once in its own RDN, and no other
/// attribute is allowed.
fn subject<'a>(leaf: &'a Certificate<'_>) -> Option<[&'a str; 3]> {
    let subject = leaf.parsed.subject();
    let single_value = |name: &Oid<'_>| {
        let mut matching = subject.iter().filter_map(|set| {
            let mut attributes = set.iter();
            let first = attributes.next().filter(|first| first.attr_type() == name)?;
            attributes.next().is_none().then_some(first)
        });
        let value = matching.next()?.attr_value();
        let is_text = matches!(value.tag(), Tag::Utf8String | Tag::PrintableString);
        let is_unique = matching.next().is_none();
        (is_text && is_unique).then(|| std::str::from_utf8(value.data).ok())?
    };
    let parts = [OID_X509_ORGANIZATION_NAME, OID_X509_ORGANIZATIONAL_UNIT, OID_X509_COMMON_NAME];
    let [cluster, unit, node] = parts.each_ref().map(single_value);
    (subject.iter().count() == parts.len()).then_some([cluster?, unit?, node?])
}

/// Requires the digital signature usage, which is all that TLS 1.3 needs, and both client and
/// server authentication. Key encipherment is allowed because Swarm's certificates have it.
fn require_key_usages(leaf: &Certificate<'_>) -> Result<(), IdentityError> {
    let usage = leaf.parsed.key_usage().ok().flatten().ok_or(IdentityError::KeyUsage)?;
    let usage = usage.value;
    if !usage.digital_signature() || usage.key_cert_sign() || usage.crl_sign() {
        return Err(IdentityError::KeyUsage);
    }

    match leaf.parsed.extended_key_usage() {
        Ok(Some(purposes)) if purposes.value.server_auth && purposes.value.client_auth => Ok(()),
        _ => Err(IdentityError::Purpose),
    }
}

/// Checks that every alternative name belongs to this subject. The names must include the OU,
/// because peers connect by that name. At most one name may be a URI, which must be the node's
/// SPIFFE ID.
fn require_names(
    leaf: &Certificate<'_>,
    cluster: &str,
    node: &str,
    role: Role,
) -> Result<(), IdentityError> {
    let names = leaf.parsed.subject_alternative_name().ok().flatten();
    let names = &names.ok_or(IdentityError::Names)?.value.general_names;
    let allowed = role.names(node);
    let uri = profile::spiffe_id(cluster, node);
    let is_dns = |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(name) if allowed.contains(name));
    let is_uri = |name: &GeneralName<'_>| *name == GeneralName::URI(&uri);
    let uri_count = names.iter().filter(|name| is_uri(name)).count();
    let has_unit = names.contains(&GeneralName::DNSName(role.ou()));
    if names.iter().all(|name| is_dns(name) || is_uri(name)) && has_unit && uri_count <= 1 {
        Ok(())
    } else {
        Err(IdentityError::Names)
    }
}

#[cfg(test)]
mod tests;
