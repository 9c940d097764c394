//! Certificate parsing, with the checks that apply to all certificates and the extra ones for CAs.

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Version;

use crate::authority::{AuthorityKey, SignatureScheme};
use crate::profile::SERIAL_BYTES;
use crate::public::PublicKeyError;

/// The maximum certificate size. Ours are about 700 bytes.
pub const CERTIFICATE_BYTES_MAX: usize = 8_192;

/// An error for a malformed or unsupported certificate, regardless of its issuer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("certificate is {bytes} bytes long; the limit is {CERTIFICATE_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("certificate is not valid X.509 v3 DER, or has trailing data")]
    Malformed,
    #[error("certificate's serial number must be positive and at most {SERIAL_BYTES} bytes long")]
    Serial,
    #[error("certificate's validity period starts before 1970, or ends before it starts")]
    Dates,
    #[error("certificate has an unsupported key")]
    Key(#[source] PublicKeyError),
    #[error(
        "certificate must be signed using ECDSA with SHA-256 or SHA-384, or RSA with SHA-256 to SHA-512"
    )]
    Algorithm,
    #[error("certificate has an unsupported extension")]
    Extension,
    #[error("certificate is not allowed to sign other certificates")]
    NotCa,
}

/// An error for a certificate that is expired or not yet valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValidityError {
    Early { secs: u64 },
    Late { secs: u64 },
}

/// A parsed certificate of a supported type. Its signature has not been verified yet.
pub(crate) struct Certificate<'a> {
    pub(crate) parsed: X509Certificate<'a>,
    pub(crate) key: AuthorityKey,
    pub(crate) not_before_secs: u64,
    pub(crate) not_after_secs: u64,
    scheme: SignatureScheme,
}

impl<'a> Certificate<'a> {
    /// Parses a DER certificate with a P-256 key, as used by nodes.
    pub(crate) fn read(der: &'a [u8]) -> Result<Self, CertificateError> {
        let certificate = Self::read_any(der)?;
        match certificate.key {
            AuthorityKey::P256(_) => Ok(certificate),
            AuthorityKey::P384(_) | AuthorityKey::Rsa(_) => {
                Err(CertificateError::Key(PublicKeyError))
            }
        }
    }

    /// Parses a DER certificate with any supported type of key.
    pub(crate) fn read_any(der: &'a [u8]) -> Result<Self, CertificateError> {
        if der.len() > CERTIFICATE_BYTES_MAX {
            return Err(CertificateError::TooLarge { bytes: der.len() });
        }
        let Ok((rest, parsed)) = X509Certificate::from_der(der) else {
            return Err(CertificateError::Malformed);
        };

        // The outer algorithm field is not signed, so it must match the inner one.
        let is_well_formed = rest.is_empty()
            && parsed.version == X509Version::V3
            && parsed.signature_algorithm == parsed.tbs_certificate.signature
            && parsed.signature_value.unused_bits == 0;
        if !is_well_formed {
            return Err(CertificateError::Malformed);
        }
        if !is_serial(parsed.raw_serial()) {
            return Err(CertificateError::Serial);
        }

        let key = AuthorityKey::from_spki(parsed.public_key()).map_err(CertificateError::Key)?;
        let scheme = SignatureScheme::from_identifier(&parsed.signature_algorithm)
            .ok_or(CertificateError::Algorithm)?;
        let signed = parsed.tbs_certificate.as_ref();
        if !scheme.is_canonical(der, signed, &parsed.signature_value.data) {
            return Err(CertificateError::Malformed);
        }

        if !parsed.extensions().iter().all(is_acceptable) {
            return Err(CertificateError::Extension);
        }

        let to_secs = |secs: i64| u64::try_from(secs).map_err(|_| CertificateError::Dates);
        let not_before_secs = to_secs(parsed.validity().not_before.timestamp())?;
        let not_after_secs = to_secs(parsed.validity().not_after.timestamp())?;
        if not_after_secs < not_before_secs {
            return Err(CertificateError::Dates);
        }

        Ok(Self { parsed, key, not_before_secs, not_after_secs, scheme })
    }

    /// Parses a CA certificate, which must be allowed to sign other certificates.
    pub(crate) fn read_authority(der: &'a [u8]) -> Result<Self, CertificateError> {
        let root = Self::read_any(der)?;
        let usage = root.parsed.key_usage().map_err(|_| CertificateError::Malformed)?;
        let may_sign = usage.is_some_and(|usage| usage.value.key_cert_sign());
        if !may_sign || root.is_authority() != Some(true) {
            return Err(CertificateError::NotCa);
        }
        Ok(root)
    }

    /// Returns the CA flag from the basic constraints, or `None` if they are missing, duplicated or
    /// malformed.
    pub(crate) fn is_authority(&self) -> Option<bool> {
        let constraints = self.parsed.basic_constraints().ok()?;
        constraints.map(|constraints| constraints.value.ca)
    }

    /// Returns whether the issuer name matches the subject of `issuer` byte for byte. This does not
    /// verify the signature.
    pub(crate) fn names_issuer(&self, issuer: &Self) -> bool {
        self.parsed.issuer().as_raw() == issuer.parsed.subject().as_raw()
    }

    /// Returns whether the subjects match byte for byte.
    pub(crate) fn has_same_subject(&self, other: &Self) -> bool {
        self.parsed.subject().as_raw() == other.parsed.subject().as_raw()
    }

    /// Returns whether the key of `issuer` signed this certificate.
    pub(crate) fn is_signed_by(&self, issuer: &Self) -> bool {
        let signed = self.parsed.tbs_certificate.as_ref();
        issuer.key.has_signed(self.scheme, signed, &self.parsed.signature_value.data)
    }

    /// Checks that `now_secs` is within the validity period, inclusive at both ends.
    pub(crate) fn check_validity(&self, now_secs: u64) -> Result<(), ValidityError> {
        if let Some(secs) = self.not_before_secs.checked_sub(now_secs).filter(|secs| *secs > 0) {
            return Err(ValidityError::Early { secs });
        }
        match now_secs.checked_sub(self.not_after_secs).filter(|secs| *secs > 0) {
            Some(secs) => Err(ValidityError::Late { secs }),
            None => Ok(()),
        }
    }
}

/// Returns whether a serial number is positive and at most 20 bytes long.
fn is_serial(bytes: &[u8]) -> bool {
    let is_positive = bytes.first().is_some_and(|first| first & 0x80 == 0);
    is_positive && bytes.iter().any(|byte| *byte != 0) && bytes.len() <= SERIAL_BYTES
}

/// Returns whether this crate processes the extension.
pub(crate) fn is_supported(extension: &ParsedExtension<'_>) -> bool {
    matches!(
        extension,
        ParsedExtension::BasicConstraints(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::SubjectAlternativeName(_)
    )
}

/// Returns whether the extension is supported, or can be ignored. A critical or malformed extension
/// can never be ignored, nor can name constraints.
fn is_acceptable(extension: &X509Extension<'_>) -> bool {
    let content = extension.parsed_extension();
    let is_binding = extension.critical
        || matches!(
            content,
            ParsedExtension::NameConstraints(_) | ParsedExtension::ParseError { .. }
        );
    is_supported(content) || !is_binding
}
