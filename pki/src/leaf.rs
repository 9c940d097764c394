//! Defines the contents of node certificates, and issues them.
//!
//! A node's identity comes from its record. Only the public key is taken from its CSR.

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyIdMethod, KeyUsagePurpose, SanType,
};

use crate::authority::AuthorityKey;
use crate::certificate::{Certificate, ValidityError};
use crate::key::SigningKey;
use crate::pem::{self, PemError};
use crate::profile::{self, BACKDATE_SECS};
use crate::public::PublicKey;

pub use crate::certificate::CertificateError;
pub use crate::profile::{Role, SERIAL_BYTES};

/// The default lifetime of a node certificate, which is 90 days, as in Swarm.
pub const LIFETIME_DEFAULT_SECS: u64 = 90 * 24 * 3_600;
/// The minimum lifetime of a node certificate, which is one hour, as in Swarm. A shorter-lived
/// certificate could not be renewed in time after a brief outage.
pub const LIFETIME_MIN_SECS: u64 = 3_600;

/// The contents of a node certificate, except for its key.
pub struct LeafPlan<'a> {
    /// The cluster ID, used as the organization.
    pub cluster: &'a str,
    /// The node ID, used as the common name.
    pub node: &'a str,
    pub role: Role,
    /// The current time, in seconds since the Unix epoch.
    pub now_secs: u64,
    /// The lifetime from `now_secs`, capped at the root's expiry.
    pub lifetime_secs: u64,
    /// Random bytes for the serial number.
    pub serial: [u8; SERIAL_BYTES],
}

#[derive(Debug, thiserror::Error)]
pub enum LeafError {
    #[error("cluster and node IDs must be 1 to 63 lowercase letters and digits")]
    Id,
    #[error("certificate lifetime is {requested_secs} s; the minimum is {LIFETIME_MIN_SECS} s")]
    LifetimeTooShort { requested_secs: u64 },
    #[error("root certificate is not valid PEM")]
    RootPem(#[source] PemError),
    #[error("expected one root certificate, found {count}")]
    RootCount { count: usize },
    #[error("root certificate cannot be used for signing")]
    Root(#[source] CertificateError),
    #[error("root certificate expired {secs} s ago; rotate the root")]
    RootExpired { secs: u64 },
    #[error("root certificate is not valid for another {secs} s; check this node's clock")]
    RootNotYetValid { secs: u64 },
    #[error("signing key does not match the root certificate")]
    RootKey,
    #[error("a node cannot use the same key as the root CA")]
    SameKeyAsRoot,
    #[error("root certificate's subject cannot be re-encoded exactly")]
    IssuerName,
    #[error("cannot create the certificate")]
    Make(#[source] rcgen::Error),
}

/// Signs a node certificate with the root's key, and returns it as one PEM block.
pub fn issue_leaf(
    plan: &LeafPlan<'_>,
    public_key: &PublicKey,
    root_pem: &str,
    root_key: &SigningKey<'_>,
) -> Result<String, LeafError> {
    if !profile::is_id(plan.cluster) || !profile::is_id(plan.node) {
        return Err(LeafError::Id);
    }
    if plan.lifetime_secs < LIFETIME_MIN_SECS {
        return Err(LeafError::LifetimeTooShort { requested_secs: plan.lifetime_secs });
    }

    let root_der = only_root(root_pem)?;
    let root = Certificate::read_authority(&root_der).map_err(LeafError::Root)?;
    root.check_validity(plan.now_secs).map_err(|error| match error {
        ValidityError::Early { secs } => LeafError::RootNotYetValid { secs },
        ValidityError::Late { secs } => LeafError::RootExpired { secs },
    })?;
    if root.key != root_key.authority_key() {
        return Err(LeafError::RootKey);
    }
    if root.key == AuthorityKey::from(*public_key) {
        return Err(LeafError::SameKeyAsRoot);
    }

    let expiry_secs = plan.now_secs.saturating_add(plan.lifetime_secs).min(root.not_after_secs);
    let params = params(plan, public_key, expiry_secs).map_err(LeafError::Make)?;
    let issuer =
        Issuer::from_ca_cert_der(&root_der.as_slice().into(), root_key).map_err(LeafError::Make)?;
    let certificate = params.signed_by(public_key, &issuer).map_err(LeafError::Make)?;

    // Check that the issuer name still matches the root. rcgen decodes and re-encodes it, which
    // alters some names.
    let leaf = Certificate::read(certificate.der()).map_err(|_| LeafError::IssuerName)?;
    leaf.names_issuer(&root).ok_or(LeafError::IssuerName)?;
    Ok(certificate.pem())
}

fn only_root(root_pem: &str) -> Result<Vec<u8>, LeafError> {
    let mut blocks = pem::pem_to_der(root_pem).map_err(LeafError::RootPem)?;
    let count = blocks.len();
    if count == 1 { Ok(blocks.remove(0)) } else { Err(LeafError::RootCount { count }) }
}

/// Describes a node certificate that is valid for both ends of a TLS connection.
pub(crate) fn params(
    plan: &LeafPlan<'_>,
    public_key: &PublicKey,
    expiry_secs: u64,
) -> Result<CertificateParams, rcgen::Error> {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationName, plan.cluster);
    subject.push(DnType::OrganizationalUnitName, plan.role.ou());
    subject.push(DnType::CommonName, plan.node);

    let mut names = Vec::new();
    for name in plan.role.names(plan.node) {
        names.push(SanType::DnsName(name.try_into()?));
    }
    let uri = profile::spiffe_id(plan.cluster, plan.node);
    names.push(SanType::URI(uri.as_str().try_into()?));

    let mut params = CertificateParams::default();
    params.distinguished_name = subject;
    params.subject_alt_names = names;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.key_identifier_method = KeyIdMethod::PreSpecified(public_key.identifier());
    params.use_authority_key_identifier_extension = true;

    let begin_secs = plan.now_secs.saturating_sub(BACKDATE_SECS);
    profile::set_serial_and_validity(&mut params, plan.serial, begin_secs, expiry_secs);
    Ok(params)
}

#[cfg(test)]
mod tests;
