//! Validates an operator-supplied root CA before anything depends on it, with a specific error for
//! each defect.
//!
//! The checks are deliberately stricter than those of any one verifier, because verifiers differ
//! and all of them must trust the root for years.

use ring::rand::SecureRandom;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey as ParsedKey;
use x509_parser::x509::X509Version;

use crate::authority::{AuthorityKey, RSA_BITS};
use crate::certificate::{
    CERTIFICATE_BYTES_MAX, Certificate, CertificateError, ValidityError, is_supported,
};
use crate::key::{KeyDocument, SigningKey};
use crate::leaf::{self, LeafError, LeafPlan};
use crate::pem::{self, PemError};
use crate::profile::{Role, SERIAL_BYTES};

/// The minimum remaining validity of an imported root. It is one year, as in Swarm.
pub const ROOT_LEFT_MIN_SECS: u64 = 365 * 24 * 3_600;

/// The reason that a root CA cannot be imported. The messages match Swarm's where Swarm has one.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("the desired CA certificate is not valid PEM")]
    Pem(#[source] PemError),
    #[error("the desired CA certificate cannot contain multiple certificates")]
    Several,
    #[error(
        "the desired CA certificate is {bytes} bytes long; the limit is {CERTIFICATE_BYTES_MAX}"
    )]
    TooLarge { bytes: usize },
    #[error("the desired CA certificate is not valid X.509 DER, or has trailing data")]
    Malformed,
    #[error("the desired CA certificate uses X.509 version {version}, but version 3 is required")]
    Version { version: u32 },
    #[error(
        "the desired CA certificate is signed with {hash}, which is insecure: use SHA-256 or SHA-384"
    )]
    WeakHash { hash: &'static str },
    #[error("the desired CA certificate has {found}: use P-256, P-384, or RSA with {} to {} bits", RSA_BITS.start(), RSA_BITS.end())]
    KeyKind { found: String },
    #[error(
        "the desired CA certificate is not marked as a CA: set its basic constraints to CA:TRUE"
    )]
    NotCa,
    #[error(
        "the desired CA certificate has a path length constraint of {path_length}: remove it so that roots can cross-sign each other"
    )]
    PathLength { path_length: u32 },
    #[error(
        "the desired CA certificate cannot sign other certificates: add keyCertSign to its key usage"
    )]
    NoSigning,
    #[error(
        "the desired CA certificate has name constraints, which verifiers handle inconsistently"
    )]
    NameConstraints,
    #[error("the desired CA certificate has an unknown critical extension: {oid}")]
    CriticalExtension { oid: String },
    #[error("the desired CA certificate has no subject")]
    NoName,
    #[error("the desired CA certificate has a multi-valued RDN in its subject")]
    NameMultiValued,
    #[error("the desired CA certificate has a duplicate attribute in its subject")]
    NameRepeated,
    #[error("the desired CA certificate has the same subject as the current root CA")]
    NameInUse,
    #[error("the desired CA certificate is not self-signed")]
    NotSelfSigned,
    #[error("the desired CA certificate expired {secs} s ago")]
    Expired { secs: u64 },
    #[error("the desired CA certificate is not valid for another {secs} s")]
    NotYetValid { secs: u64 },
    #[error(
        "CA certificate expires too soon: {left_secs} s remain, but at least one year is required"
    )]
    TooSoon { left_secs: u64 },
    #[error(
        "the signing key must be a single unencrypted PKCS #8 key in PEM format (BEGIN PRIVATE KEY)"
    )]
    Key,
    #[error("certificate key mismatch")]
    KeyMismatch,
    #[error("Cannot update to a cert with an identical key")]
    SameKey,
    /// Any other problem with the certificate.
    #[error("the desired CA certificate cannot be used")]
    Certificate(#[source] CertificateError),
    /// A test certificate issued with the key failed verification.
    #[error("the desired CA cannot issue a valid test certificate")]
    Trial(#[source] LeafError),
}

/// The root CA to import, and the current root that it replaces.
pub struct ImportRequest<'a> {
    pub certificate_pem: &'a str,
    /// The private key as PKCS #8 PEM, or `None` if an external CA does the signing.
    pub key_pem: Option<&'a str>,
    /// The current root, as one PEM block.
    pub current_pem: &'a str,
    /// The current time, in seconds since the Unix epoch.
    pub now_secs: u64,
}

/// Checks that a root certificate can replace the current one. Returns its parsed key, or `None` if
/// the request has no key.
pub fn import(
    request: &ImportRequest<'_>,
    random: &dyn SecureRandom,
) -> Result<Option<KeyDocument>, ImportError> {
    let der = single_der(request.certificate_pem)?;
    let Ok(([], parsed)) = X509Certificate::from_der(&der) else {
        return Err(ImportError::Malformed);
    };

    // These checks precede `read_authority`, whose errors are too general to act on.
    require_form(&parsed)?;
    require_ca_extensions(&parsed)?;
    require_name(&parsed)?;

    let root = Certificate::read_authority(&der).map_err(ImportError::Certificate)?;
    if !root.names_issuer(&root) || !root.is_signed_by(&root) {
        return Err(ImportError::NotSelfSigned);
    }

    root.check_validity(request.now_secs).map_err(|error| match error {
        ValidityError::Early { secs } => ImportError::NotYetValid { secs },
        ValidityError::Late { secs } => ImportError::Expired { secs },
    })?;
    let left_secs = root.not_after_secs.saturating_sub(request.now_secs);
    if left_secs < ROOT_LEFT_MIN_SECS {
        return Err(ImportError::TooSoon { left_secs });
    }

    let current_der = single_der(request.current_pem)?;
    let current = Certificate::read_authority(&current_der).map_err(ImportError::Certificate)?;
    if root.key == current.key {
        return Err(ImportError::SameKey);
    }
    // The new root is self-signed, so its issuer name is also its subject.
    if root.names_issuer(&current) {
        return Err(ImportError::NameInUse);
    }

    request.key_pem.map(|key| validate_key(request, key, &root.key, random)).transpose()
}

/// Parses the key, and checks that it matches the root and can issue a valid certificate.
fn validate_key(
    request: &ImportRequest<'_>,
    key_pem: &str,
    public_key: &AuthorityKey,
    random: &dyn SecureRandom,
) -> Result<KeyDocument, ImportError> {
    let document = KeyDocument::from_pem(key_pem).map_err(|_| ImportError::Key)?;
    let key = SigningKey::parse(document.expose(), random).map_err(|_| ImportError::Key)?;
    if key.authority_key() != *public_key {
        return Err(ImportError::KeyMismatch);
    }
    let trial_document = KeyDocument::generate(random).map_err(|_| ImportError::Key)?;
    let trial_key =
        SigningKey::parse(trial_document.expose(), random).map_err(|_| ImportError::Key)?;
    let plan = LeafPlan {
        cluster: "trial",
        node: "trial",
        role: Role::Manager,
        now_secs: request.now_secs,
        lifetime_secs: leaf::LIFETIME_DEFAULT_SECS,
        serial: [1; SERIAL_BYTES],
    };
    let trial = leaf::issue_leaf(&plan, &trial_key.public_key(), request.certificate_pem, &key);
    trial.map_err(ImportError::Trial)?;
    Ok(document)
}

fn single_der(pem: &str) -> Result<Vec<u8>, ImportError> {
    let mut certificates = pem::pem_to_der(pem).map_err(ImportError::Pem)?;
    let der = certificates.pop().filter(|_| certificates.is_empty()).ok_or(ImportError::Several)?;
    if der.len() > CERTIFICATE_BYTES_MAX {
        return Err(ImportError::TooLarge { bytes: der.len() });
    }
    Ok(der)
}

/// The OIDs of signature algorithms with a weak hash, and the name of that hash.
const WEAK: [(&str, &str); 5] = [
    ("1.2.840.113549.1.1.2", "MD2"),
    ("1.2.840.113549.1.1.4", "MD5"),
    ("1.2.840.113549.1.1.5", "SHA-1"),
    ("1.2.840.10040.4.3", "SHA-1"),
    ("1.2.840.10045.4.1", "SHA-1"),
];

fn require_form(root: &X509Certificate<'_>) -> Result<(), ImportError> {
    if root.version != X509Version::V3 {
        return Err(ImportError::Version { version: root.version.0.saturating_add(1) });
    }
    let algorithm = root.signature_algorithm.algorithm.to_id_string();
    if let Some((_, hash)) = WEAK.into_iter().find(|(oid, _)| *oid == algorithm) {
        return Err(ImportError::WeakHash { hash });
    }
    let key = root.public_key();
    if AuthorityKey::from_spki(key).is_ok() {
        return Ok(());
    }
    let description = match key.parsed() {
        Ok(ParsedKey::RSA(rsa)) => format!("a {}-bit RSA key", rsa.key_size()),
        Ok(ParsedKey::EC(point)) => format!("an unsupported {}-bit EC key", point.key_size()),
        _ => format!("an unsupported key type ({})", key.algorithm.algorithm),
    };
    Err(ImportError::KeyKind { found: description })
}

/// Requires a CA that can sign certificates without any restriction.
fn require_ca_extensions(root: &X509Certificate<'_>) -> Result<(), ImportError> {
    let mut is_authority = false;
    let mut may_sign = false;
    for extension in root.extensions() {
        let parsed = extension.parsed_extension();
        if let ParsedExtension::BasicConstraints(constraints) = parsed {
            is_authority = constraints.ca;
            if let Some(path_length) = constraints.path_len_constraint {
                return Err(ImportError::PathLength { path_length });
            }
        } else if let ParsedExtension::KeyUsage(usage) = parsed {
            may_sign = usage.key_cert_sign();
        } else if matches!(parsed, ParsedExtension::NameConstraints(_)) {
            return Err(ImportError::NameConstraints);
        } else if extension.critical && !is_supported(parsed) {
            return Err(ImportError::CriticalExtension { oid: extension.oid.to_id_string() });
        }
    }

    is_authority.ok_or(ImportError::NotCa)?;
    may_sign.ok_or(ImportError::NoSigning)
}

/// Requires a subject with unique, single-valued attributes. Any other subject would lose
/// attributes when it is re-encoded as an issuer name, so every certificate from this root would
/// fail verification.
fn require_name(root: &X509Certificate<'_>) -> Result<(), ImportError> {
    let mut kinds = Vec::new();
    for part in root.subject().iter() {
        let mut attributes = part.iter();
        let first = attributes.next().ok_or(ImportError::Malformed)?;
        if attributes.next().is_some() {
            return Err(ImportError::NameMultiValued);
        }
        if kinds.contains(first.attr_type()) {
            return Err(ImportError::NameRepeated);
        }
        kinds.push(first.attr_type().clone());
    }
    if kinds.is_empty() { Err(ImportError::NoName) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
