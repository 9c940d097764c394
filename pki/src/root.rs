//! Defines the contents of root CA certificates, and issues them.
//!
//! Each generation has a unique subject and no path length constraint. Otherwise, several verifiers
//! would reject the chains used in a later rotation.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, KeyIdMethod,
    KeyUsagePurpose,
};
use ring::digest;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::certificate::Certificate;
use crate::key::SigningKey;
use crate::pem::pem_to_der;
use crate::profile;
use crate::public::KeyDigest;

pub use crate::profile::SERIAL_BYTES;

/// The lifetime of a root certificate, which is ten years.
const LIFETIME_SECS: u64 = 3_650 * 24 * 3_600;

/// The contents of a root certificate, except for its key.
pub struct RootPlan<'a> {
    /// The cluster ID, used as the organization.
    pub cluster: &'a str,
    /// The root's generation, starting at 1.
    pub generation: u32,
    /// The current time, in seconds since the Unix epoch.
    pub now_secs: u64,
    /// Random bytes for the serial number.
    pub serial: [u8; SERIAL_BYTES],
}

#[derive(Debug, thiserror::Error)]
#[error("cannot create the root certificate")]
pub struct RootError(#[source] rcgen::Error);

/// Issues a self-signed root certificate as one PEM block. Join tokens contain the digest of
/// exactly these bytes.
pub fn issue_root(plan: &RootPlan<'_>, key: &SigningKey<'_>) -> Result<String, RootError> {
    issue_named(plan, key, |text| Ok(DnValue::Utf8String(text)))
}

/// Like `issue_root`, but encodes the subject exactly as CFSSL does, so that an external CA can
/// cross-sign the root.
pub fn issue_printable_root(
    plan: &RootPlan<'_>,
    key: &SigningKey<'_>,
) -> Result<String, RootError> {
    issue_named(plan, key, |text| Ok(DnValue::PrintableString(text.try_into()?)))
}

fn issue_named(
    plan: &RootPlan<'_>,
    key: &SigningKey<'_>,
    encode_name: impl Fn(String) -> Result<DnValue, rcgen::Error>,
) -> Result<String, RootError> {
    let key_hash = digest::digest(&digest::SHA256, key.public());
    let hash_prefix = |bytes: usize| key_hash.as_ref().get(..bytes).unwrap_or_default();
    let fingerprint =
        hash_prefix(4).iter().fold(0_u32, |acc, byte| acc.wrapping_shl(8) | u32::from(*byte));

    let mut subject = DistinguishedName::new();
    let encode_name = |text| encode_name(text).map_err(RootError);
    subject.push(DnType::OrganizationName, encode_name(plan.cluster.to_owned())?);
    let name = format!("Coffer Root g{} {fingerprint:08x}", plan.generation);
    subject.push(DnType::CommonName, encode_name(name)?);

    let mut params = CertificateParams::default();
    params.distinguished_name = subject;
    let not_before_secs = profile::root_start_secs(plan.now_secs);
    let not_after_secs = plan.now_secs.saturating_add(LIFETIME_SECS);
    profile::set_serial_and_validity(&mut params, plan.serial, not_before_secs, not_after_secs);

    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.key_identifier_method = KeyIdMethod::PreSpecified(hash_prefix(20).to_vec());
    params.self_signed(key).map(|certificate| certificate.pem()).map_err(RootError)
}

/// Returns the earliest expiry in a root bundle as a Unix timestamp, or `None` if a root cannot be
/// parsed.
pub fn expiry_secs(roots_pem: &str) -> Option<u64> {
    let roots = pem_to_der(roots_pem).ok()?;
    let expiries =
        roots.iter().map(|der| Certificate::read_any(der).ok().map(|root| root.not_after_secs));
    expiries.collect::<Option<Vec<_>>>()?.into_iter().min()
}

/// Returns the digest of a root's key, or `None` unless the bundle holds exactly one valid root.
pub fn key_digest(root_pem: &str) -> Option<KeyDigest> {
    let roots = pem_to_der(root_pem).ok()?;
    let [root] = roots.as_slice() else { return None };
    Some(Certificate::read_authority(root).ok()?.key.digest())
}

/// A root's subject and public key, both in DER, which Docker clients use to compare issuers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issuer {
    pub subject: Vec<u8>,
    pub key: Vec<u8>,
}

/// Returns a root's subject and key, or `None` unless the bundle holds exactly one valid root.
pub fn issuer(root_pem: &str) -> Option<Issuer> {
    let roots = pem_to_der(root_pem).ok()?;
    let [root] = roots.as_slice() else { return None };
    let (_, root) = X509Certificate::from_der(root).ok()?;
    Some(Issuer { subject: root.subject().as_raw().to_vec(), key: root.public_key().raw.to_vec() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyDocument;
    use crate::login::IssueParams;
    use crate::tests::fixture::{self, CLUSTER, HOUR, NOW, ROOT_START};
    use crate::validity::Validity;
    use crate::workload::{CaPlan, Serial, Signer, create_root};
    use ring::rand::SystemRandom;

    #[test]
    fn root_is_one_pem_block_with_expected_fields() {
        let random = SystemRandom::new();
        let document = KeyDocument::generate(&random).unwrap();
        let key = SigningKey::parse(document.expose(), &random).unwrap();
        let plan = RootPlan {
            cluster: "c",
            generation: 1,
            now_secs: 1_800_000_000,
            serial: [0xff; SERIAL_BYTES],
        };
        let pem = issue_root(&plan, &key).unwrap();
        assert!(pem.starts_with("-----BEGIN CERTIFICATE-----"), "{pem}");
        assert_eq!(pem.matches("BEGIN").count(), 1, "{pem}");
        assert_eq!(expiry_secs(&pem), Some(1_800_000_000 + LIFETIME_SECS));
        assert_eq!(expiry_secs("no root"), None);
        assert_eq!(key_digest(&pem), Some(key.public_key().digest()));
        assert_eq!((key_digest("no root"), key_digest(&pem.repeat(2))), (None, None));
        let Issuer { subject, key: public_key } = issuer(&pem).unwrap();
        assert!(
            public_key.ends_with(key.public_key().point()),
            "the key should be encoded as in the certificate"
        );
        assert_eq!(subject.first(), Some(&0x30), "the subject should be a DER sequence");
        assert_eq!(issuer("no root"), None);
    }

    #[test]
    fn root_certificate_encoding_is_stable() {
        let random = SystemRandom::new();
        let document = fixture::decode_hex(fixture::KEY);
        let key = SigningKey::parse(&document, &random).unwrap();
        let plan = RootPlan {
            cluster: "0123456789abcdefghijklmno",
            generation: 1,
            now_secs: 1_800_000_000,
            serial: [7; SERIAL_BYTES],
        };
        let actual = fixture::signed_part_digest(&issue_root(&plan, &key).unwrap());
        // The signature is randomized, so compare only the signed part.
        let expected = "270888637281928ed9fd95c231e6b33544ed3c1cf9a8397ea6e84a8e1c8f3578";
        assert_eq!(actual, (378, expected.to_owned()));
    }

    #[test]
    fn every_kind_of_root_starts_before_plausible_clocks() {
        let random = SystemRandom::new();
        let key = fixture::new_key();
        let serial = [7; SERIAL_BYTES];
        for (now_secs, expected) in [(NOW, ROOT_START), (ROOT_START - HOUR, ROOT_START - 2 * HOUR)]
        {
            let plan = CaPlan { cluster: CLUSTER, now_secs, serial: Serial::from_random(serial) };
            let [old, new] = [(); 2].map(|()| create_root(&plan, &random).unwrap());
            let signer = Signer::new(&old.certificate, old.key.expose(), &random).unwrap();
            for (kind, pem) in [
                ("cluster", fixture::Root::with_generation(1, now_secs).pem),
                ("API", IssueParams { now_secs, serial }.issue_api_root(CLUSTER, &key).unwrap()),
                ("cross", signer.cross_sign(&plan, &new.certificate).unwrap()),
                ("workload", new.certificate),
            ] {
                let validity = Validity::from_first_certificate(pem.as_bytes()).unwrap();
                assert_eq!(validity.not_before_secs, expected, "{kind} at {now_secs}");
            }
        }
    }

    #[test]
    fn invalid_key_is_rejected() {
        let random = SystemRandom::new();
        assert!(SigningKey::parse(b"no key", &random).is_err());
    }
}
