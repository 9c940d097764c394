//! Cross certificates. During a rotation, the old and new root CAs sign each other, so that a peer
//! that trusts either one accepts certificates issued by both.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, DnValue, IsCa, Issuer,
    KeyIdMethod, KeyUsagePurpose,
};
use x509_parser::der_parser::asn1_rs::Tag;

use crate::certificate::{Certificate, CertificateError, ValidityError};
use crate::key::SigningKey;
use crate::pem::{self, PemError};
use crate::profile::{self, SERIAL_BYTES};

/// The parameters for issuing a cross certificate.
pub struct CrossPlan<'a> {
    /// The root certificate to be signed, as one PEM block.
    pub subject_pem: &'a str,
    /// The issuing root certificate, as one PEM block.
    pub issuer_pem: &'a str,
    /// The current time, in seconds since the Unix epoch.
    pub now_secs: u64,
    /// Random bytes for the serial number.
    pub serial: [u8; SERIAL_BYTES],
}

#[derive(Debug, thiserror::Error)]
pub enum CrossError {
    #[error("root certificate is not valid PEM")]
    Pem(#[source] PemError),
    #[error("expected one root certificate, found {count}")]
    Count { count: usize },
    #[error("root certificate cannot be used")]
    Root(#[source] CertificateError),
    #[error("root certificate expired {secs} s ago")]
    Expired { secs: u64 },
    #[error("root certificate is not valid for another {secs} s")]
    NotYetValid { secs: u64 },
    #[error("signing key does not match the issuing root certificate")]
    Key,
    #[error("both root certificates have the same key")]
    SameKey,
    #[error("both root certificates have the same subject")]
    SameName,
    #[error("root certificate's subject cannot be re-encoded exactly")]
    Name,
    #[error("cannot create the certificate")]
    Make(#[source] rcgen::Error),
}

/// Signs one root with another root's key, and returns one PEM block. The result keeps the
/// subject's name, key and key usages, and expires no later than either root.
pub fn cross_sign(plan: &CrossPlan<'_>, issuer_key: &SigningKey<'_>) -> Result<String, CrossError> {
    let subject_der = single_der(plan.subject_pem)?;
    let issuer_der = single_der(plan.issuer_pem)?;
    let subject = Certificate::read_authority(&subject_der).map_err(CrossError::Root)?;
    let issuer = Certificate::read_authority(&issuer_der).map_err(CrossError::Root)?;

    for root in [&subject, &issuer] {
        root.check_validity(plan.now_secs).map_err(|error| match error {
            ValidityError::Early { secs } => CrossError::NotYetValid { secs },
            ValidityError::Late { secs } => CrossError::Expired { secs },
        })?;
    }

    if issuer.key != issuer_key.authority_key() {
        return Err(CrossError::Key);
    }
    if subject.key == issuer.key {
        return Err(CrossError::SameKey);
    }
    // If the two roots had the same subject, a verifier could not tell them apart when building a
    // certificate path.
    if subject.has_same_subject(&issuer) {
        return Err(CrossError::SameName);
    }

    let mut params = params_from_root(&subject).ok_or(CrossError::Name)?;
    params.use_authority_key_identifier_extension = true;
    let begin_secs = subject.not_before_secs.max(issuer.not_before_secs);
    let expiry_secs = subject.not_after_secs.min(issuer.not_after_secs);
    profile::set_serial_and_validity(&mut params, plan.serial, begin_secs, expiry_secs);

    let signer = Issuer::from_ca_cert_der(&issuer_der.as_slice().into(), issuer_key)
        .map_err(CrossError::Make)?;
    let certificate = params.signed_by(&subject.key, &signer).map_err(CrossError::Make)?;

    // Check that the names are unchanged. rcgen decodes and re-encodes them, which alters some
    // names.
    let cross = Certificate::read_authority(certificate.der()).map_err(|_| CrossError::Name)?;
    if !cross.has_same_subject(&subject) || !cross.names_issuer(&issuer) {
        return Err(CrossError::Name);
    }
    Ok(certificate.pem())
}

/// Returns parameters that reproduce a root certificate, or `None` if its name cannot be encoded.
pub(crate) fn params_from_root(root: &Certificate<'_>) -> Option<CertificateParams> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    for attribute in root.parsed.subject().iter_attributes() {
        let oid: Vec<u64> = attribute.attr_type().iter()?.collect();
        let text = attribute.as_str().ok()?;
        let value = match attribute.attr_value().tag() {
            Tag::Utf8String => DnValue::Utf8String(text.to_owned()),
            Tag::PrintableString => DnValue::PrintableString(text.try_into().ok()?),
            _ => return None,
        };
        params.distinguished_name.push(DnType::CustomDnType(oid), value);
    }
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.key_identifier_method = KeyIdMethod::PreSpecified(root.key.identifier());
    Some(params)
}

fn single_der(root_pem: &str) -> Result<Vec<u8>, CrossError> {
    let mut blocks = pem::pem_to_der(root_pem).map_err(CrossError::Pem)?;
    let count = blocks.len();
    if count == 1 { Ok(blocks.remove(0)) } else { Err(CrossError::Count { count }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixture::{self, DAY, NOW, ROOT_END, ROOT_START, Root};

    fn cross(subject: &Root, issuer: &Root, now_secs: u64) -> Result<String, String> {
        let subject_pem = &subject.pem;
        let issuer_pem = &issuer.pem;
        let plan = CrossPlan { subject_pem, issuer_pem, now_secs, serial: [5; SERIAL_BYTES] };
        cross_sign(&plan, &issuer.key).map_err(|error| error.to_string())
    }

    #[test]
    fn cross_certificate_keeps_subject_and_changes_issuer() {
        let old = Root::with_generation(1, NOW);
        let new = Root::with_generation(2, NOW + 30 * DAY);
        let now = NOW + 40 * DAY;
        for (subject, issuer) in [(&new, &old), (&old, &new)] {
            let cross_cert = cross(subject, issuer, now).unwrap();
            let root = fixture::single_der(&subject.pem);
            let cross_cert = fixture::single_der(&cross_cert);
            let issuer_cert = fixture::single_der(&issuer.pem);
            let [cross_cert, root, issuer_cert] = [&cross_cert, &root, &issuer_cert]
                .map(|der| Certificate::read_authority(der).unwrap());
            assert_eq!(cross_cert.parsed.subject().as_raw(), root.parsed.subject().as_raw());
            assert_eq!(cross_cert.key, root.key);
            assert!(cross_cert.names_issuer(&issuer_cert) && cross_cert.is_signed_by(&issuer_cert));
            assert_eq!(
                (cross_cert.not_before_secs, cross_cert.not_after_secs),
                (ROOT_START, ROOT_END)
            );
            assert_ne!(cross_cert.parsed.raw_serial(), root.parsed.raw_serial());
            let limit =
                cross_cert.parsed.basic_constraints().unwrap().unwrap().value.path_len_constraint;
            assert_eq!(limit, None, "several verifiers would reject a path length constraint");
        }
    }

    #[test]
    fn unsuitable_roots_are_rejected_with_specific_errors() {
        let old = Root::with_generation(1, NOW);
        let new = Root::with_generation(2, NOW + 30 * DAY);
        let now = NOW + 30 * DAY;
        let error_for =
            |subject: &Root, issuer: &Root, now| cross(subject, issuer, now).unwrap_err();
        let mismatched =
            |pem_root: &Root, key_root: Root| Root { pem: pem_root.pem.clone(), key: key_root.key };
        assert_eq!(error_for(&new, &old, ROOT_END + 1), "root certificate expired 1 s ago");
        let too_early = error_for(&new, &old, ROOT_START - 1);
        assert_eq!(too_early, "root certificate is not valid for another 1 s");
        let wrong_key = error_for(&new, &mismatched(&old, Root::with_generation(3, NOW)), now);
        assert_eq!(wrong_key, "signing key does not match the issuing root certificate");
        assert_eq!(error_for(&old, &old, now), "both root certificates have the same key");
        let same_name = Root { pem: old.forged_twin(), key: fixture::new_key() };
        assert_eq!(
            error_for(&same_name, &old, now),
            "both root certificates have the same subject"
        );
        let two_roots =
            Root { pem: [new.pem.as_str(), &old.pem].concat(), key: fixture::new_key() };
        assert_eq!(error_for(&two_roots, &old, now), "expected one root certificate, found 2");
    }
}
