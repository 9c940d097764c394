//! Certificate revocation lists (CRLs), signed by the root CA.
//!
//! The cluster does not use the CRL itself, because it checks certificates against node records.
//! The CRL is for external systems that trust the cluster's root CA.

use rcgen::{
    CertificateRevocationListParams, Issuer, KeyIdMethod, RevocationReason, RevokedCertParams,
    SerialNumber,
};

use crate::certificate::{Certificate, CertificateError};
use crate::key::SigningKey;
use crate::pem::{PemError, pem_to_der};
use crate::profile::to_datetime;

/// How long a CRL is valid. Clients must fetch a new one before it expires.
pub const CRL_LIFETIME_SECS: u64 = 7 * 24 * 3_600;

/// A revoked certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrlEntry<'a> {
    /// The big-endian serial number.
    pub serial: &'a [u8],
    pub at_secs: u64,
}

/// The contents of a CRL to be issued.
#[derive(Clone, Debug)]
pub struct CrlPlan<'a> {
    pub now_secs: u64,
    /// The CRL number, which increases with each list.
    pub number: u64,
    pub revoked: &'a [CrlEntry<'a>],
}

#[derive(Debug, thiserror::Error)]
pub enum CrlError {
    #[error("root certificate is not valid PEM")]
    RootPem(#[from] PemError),
    #[error("root certificate cannot be used for signing")]
    Root(#[source] CertificateError),
    #[error(
        "root certificate is expired or not yet valid; check this node's clock, or rotate the root CA"
    )]
    RootDates,
    #[error("signing key does not match the root certificate")]
    RootKey,
    #[error("cannot create the revocation list")]
    Make(#[source] rcgen::Error),
}

/// Signs a CRL with the first root in a bundle, and returns it as one PEM block.
pub fn issue_crl(
    plan: &CrlPlan<'_>,
    root_pem: &str,
    root_key: &SigningKey<'_>,
) -> Result<String, CrlError> {
    let roots = pem_to_der(root_pem)?;
    let root_der = roots.first().ok_or(PemError::Empty)?.as_slice();
    let root = Certificate::read_authority(root_der).map_err(CrlError::Root)?;
    root.check_validity(plan.now_secs).map_err(|_| CrlError::RootDates)?;
    if root.key != root_key.authority_key() {
        return Err(CrlError::RootKey);
    }

    let expiry_secs = plan.now_secs.saturating_add(CRL_LIFETIME_SECS).min(root.not_after_secs);
    let entries = plan.revoked.iter().map(|revocation| RevokedCertParams {
        serial_number: SerialNumber::from_slice(revocation.serial),
        revocation_time: to_datetime(revocation.at_secs),
        reason_code: Some(RevocationReason::CessationOfOperation),
        invalidity_date: None,
    });
    let params = CertificateRevocationListParams {
        this_update: to_datetime(plan.now_secs),
        next_update: to_datetime(expiry_secs),
        crl_number: SerialNumber::from(plan.number),
        issuing_distribution_point: None,
        revoked_certs: entries.collect(),
        key_identifier_method: KeyIdMethod::PreSpecified(root.key.identifier()),
    };

    let issuer = Issuer::from_ca_cert_der(&root_der.into(), root_key).map_err(CrlError::Make)?;
    let list = params.signed_by(&issuer).map_err(CrlError::Make)?;
    list.pem().map_err(CrlError::Make)
}

#[cfg(test)]
mod tests {
    use x509_parser::prelude::{CertificateRevocationList, FromDer};

    use super::*;
    use crate::pem::decode_blocks;
    use crate::tests::fixture::{DAY, NOW, ROOT_END, Root, new_key, single_der};

    fn encode_list(root: &Root, plan: &CrlPlan<'_>) -> Vec<u8> {
        let pem = issue_crl(plan, &root.pem, &root.key).unwrap();
        let mut bodies = decode_blocks(&pem, "X509 CRL").unwrap();
        assert_eq!(bodies.len(), 1);
        bodies.pop().unwrap()
    }

    // Covers case C65 in docs/attacks.md.
    #[test]
    fn crl_lists_revoked_serials_and_is_signed_by_root() {
        let root = Root::new();
        let serials: Vec<[u8; 20]> = (1..=100).map(|n| [n; 20]).collect();
        let revoked: Vec<_> =
            serials.iter().map(|serial| CrlEntry { serial, at_secs: NOW + 5 }).collect();
        for revoked in [&revoked[..], &[]] {
            let der = encode_list(&root, &CrlPlan { now_secs: NOW + DAY, number: 300, revoked });
            let (rest, crl) = CertificateRevocationList::from_der(&der).unwrap();
            assert!(rest.is_empty());
            let listed_serials: Vec<_> =
                crl.iter_revoked_certificates().map(|entry| entry.raw_serial().to_vec()).collect();
            let expected: Vec<_> = revoked.iter().map(|revoked| revoked.serial.to_vec()).collect();
            assert_eq!(listed_serials, expected);
            let next_update = i64::try_from(NOW + DAY + CRL_LIFETIME_SECS).unwrap();
            assert_eq!(crl.next_update().unwrap().timestamp(), next_update);
            assert_eq!(crl.crl_number().unwrap().to_string(), "300");
            let root_der = single_der(&root.pem);
            let issuer = Certificate::read(&root_der).unwrap();
            assert_eq!(crl.issuer().as_raw(), issuer.parsed.subject().as_raw());
            let signed = crl.tbs_cert_list.as_ref();
            let scheme =
                crate::authority::SignatureScheme::from_identifier(&crl.signature_algorithm)
                    .unwrap();
            assert!(issuer.key.has_signed(scheme, signed, &crl.signature_value.data));
        }
    }

    #[test]
    fn crl_expires_with_root_and_requires_its_key() {
        let root = Root::new();
        let plan = CrlPlan { now_secs: ROOT_END - DAY, number: 1, revoked: &[] };
        let der = encode_list(&root, &plan);
        let (_, crl) = CertificateRevocationList::from_der(&der).unwrap();
        assert_eq!(crl.next_update().unwrap().timestamp(), i64::try_from(ROOT_END).unwrap());
        let late_plan = CrlPlan { now_secs: ROOT_END + 1, ..plan.clone() };
        assert!(matches!(issue_crl(&late_plan, &root.pem, &root.key), Err(CrlError::RootDates)));
        assert!(matches!(issue_crl(&plan, &root.pem, &new_key()), Err(CrlError::RootKey)));
        assert!(matches!(issue_crl(&plan, "", &root.key), Err(CrlError::RootPem(_))));
    }
}
