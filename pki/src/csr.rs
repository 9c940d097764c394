//! Creates and parses certificate signing requests (CSRs). Only a request's public key is used.

use rcgen::{CertificateParams, DistinguishedName};
use ring::rand::SecureRandom;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

use crate::authority::{AuthorityKey, SignatureScheme};
use crate::key::{KeyDocument, SigningKey};
use crate::pem::{self, PemError};
use crate::public::{PublicKey, PublicKeyError};

/// The maximum CSR size. A request with a subject and alternative names is about 600 bytes.
pub const CSR_BYTES_MAX: usize = 4_096;

const KIND: &str = "CERTIFICATE REQUEST";

/// The reason that a CSR was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CsrError {
    #[error("certificate request is {bytes} bytes long; the limit is {CSR_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("certificate request is not valid PEM")]
    Pem(#[source] PemError),
    #[error("expected one certificate request, found {count}")]
    Count { count: usize },
    #[error("certificate request is not valid PKCS #10 v1 DER, or has trailing data")]
    Malformed,
    #[error("certificate request has an unsupported key")]
    Key(#[source] PublicKeyError),
    #[error("certificate request must be signed using ECDSA with SHA-256 or SHA-384")]
    Algorithm,
    #[error("certificate request is not signed by its own key")]
    Signature,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot create the certificate request")]
pub struct CreateCsrError(#[source] rcgen::Error);

/// A newly generated key and its CSR.
pub struct KeyAndCsr {
    pub key: KeyDocument,
    pub public: PublicKey,
    /// The PEM-encoded CSR.
    pub request: String,
}

impl KeyAndCsr {
    /// Generates a key and its CSR.
    pub fn generate(random: &dyn SecureRandom) -> Result<Self, CreateCsrError> {
        let to_error = |_| CreateCsrError(rcgen::Error::RingUnspecified);
        let document = KeyDocument::generate(random).map_err(to_error)?;
        let (public_key, request) = {
            let key = SigningKey::parse(document.expose(), random).map_err(to_error)?;
            (key.public_key(), create(&key)?)
        };
        Ok(Self { key: document, public: public_key, request })
    }
}

/// Verifies a PEM or DER request and returns its public key. The subject, attributes and extensions
/// are ignored, because the node's record determines its identity and role.
pub fn read(bytes: &[u8]) -> Result<PublicKey, CsrError> {
    if bytes.len() > CSR_BYTES_MAX {
        return Err(CsrError::TooLarge { bytes: bytes.len() });
    }
    if !bytes.starts_with(b"-----") {
        return read_der(bytes);
    }
    let text = std::str::from_utf8(bytes).map_err(|_| CsrError::Malformed)?;
    match pem::decode_blocks(text, KIND).map_err(CsrError::Pem)?.as_slice() {
        [der] => read_der(der),
        blocks => Err(CsrError::Count { count: blocks.len() }),
    }
}

fn read_der(der: &[u8]) -> Result<PublicKey, CsrError> {
    let Ok((rest, request)) = X509CertificationRequest::from_der(der) else {
        return Err(CsrError::Malformed);
    };
    let info = &request.certification_request_info;
    let signature = &request.signature_value;
    // PKCS #10 version 1 is encoded as 0.
    if !rest.is_empty() || info.version.0 != 0 || signature.unused_bits != 0 {
        return Err(CsrError::Malformed);
    }

    let key = PublicKey::from_der(info.subject_pki.raw).map_err(CsrError::Key)?;
    let scheme = SignatureScheme::from_identifier(&request.signature_algorithm)
        .ok_or(CsrError::Algorithm)?;
    if !scheme.is_canonical(der, info.raw, &signature.data) {
        return Err(CsrError::Malformed);
    }

    // Verifying the signature also rejects keys that are not on the curve.
    let is_signed = AuthorityKey::from(key).has_signed(scheme, info.raw, &signature.data);
    if is_signed { Ok(key) } else { Err(CsrError::Signature) }
}

/// Creates a PEM request that contains only the public key.
pub fn create(key: &SigningKey<'_>) -> Result<String, CreateCsrError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(key).map_err(CreateCsrError)?;
    request.pem().map_err(CreateCsrError)
}

#[cfg(test)]
mod tests;
