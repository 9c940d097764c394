//! Workload keys and certificate signing requests (CSRs).
//!
//! A request proves possession of a key and may ask for names. Everything else in it is ignored.

use std::net::IpAddr;

use rcgen::PublicKeyData as _;
use ring::digest::{SHA256, digest};
use ring::rand::SecureRandom;
use ring::signature::{ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::cri_attributes::ParsedCriAttribute;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::X509Version;
use zeroize::Zeroizing;

use super::encode::{self, Der};
use super::{CSR_BYTES_MAX, DnsName, KeyType, NAMES_MAX, Name, NameError, Summary};
use crate::authority::{AuthorityKey, SignatureScheme};
use crate::key::{KeyDocument, KeyError, SigningKey};
use crate::public::KeyDigest;
use crate::{ed25519, pem};

pub(super) const LABEL: &str = "CERTIFICATE REQUEST";
/// The PEM label that Java's keytool, GnuTLS and Windows use.
const OLD_LABEL: &str = "NEW CERTIFICATE REQUEST";

/// The Ed25519 algorithm identifier, and the prefixes of its public and private keys (RFC 8410).
const ED25519: &[u8] = &[0x30, 5, 6, 3, 0x2b, 0x65, 0x70];
const ED25519_PUBLIC: &[u8] = &[0x30, 42, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 33, 0];
const ED25519_PRIVATE: &[u8] = &[0x30, 46, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 34, 4, 32];

/// The reason that a CSR was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CsrError {
    #[error("the certificate request is {bytes} bytes long; the limit is {CSR_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("expected exactly one PKCS #10 certificate request, as PEM or DER")]
    Malformed,
    #[error(
        "the certificate request's key must be P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits"
    )]
    Key,
    #[error(
        "the certificate request's signature algorithm is not supported; use SHA-256 or SHA-384, without RSA-PSS"
    )]
    Algorithm,
    #[error("the certificate request is not signed by its own key")]
    Signature,
    #[error("the certificate request's common name is not a DNS name or an IP address")]
    CommonName,
    #[error("the certificate request contains an invalid name: {0}")]
    Name(NameError),
    #[error("the certificate request may ask only for DNS names and IP addresses")]
    NameType,
    #[error("the certificate request contains more than {NAMES_MAX} names")]
    TooManyNames,
}

/// A public key of a supported type, in its canonical encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubjectKey {
    /// The `SubjectPublicKeyInfo`.
    pub(super) der: Der,
    /// The subject key identifier.
    pub(super) id: Vec<u8>,
}

impl SubjectKey {
    pub fn digest(&self) -> KeyDigest {
        key_digest(&self.der)
    }

    pub(super) fn from_authority_key(key: &AuthorityKey) -> Self {
        Self { der: key.subject_public_key_info(), id: key.identifier() }
    }

    fn ed25519(point: &[u8]) -> Self {
        Self { der: [ED25519_PUBLIC, point].concat(), id: key_id(point) }
    }
}

/// A request whose signature has been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Csr {
    pub key: SubjectKey,
    /// Invalid names matter only to callers that take the names from the request.
    names: Result<Vec<Name>, CsrError>,
}

impl Csr {
    /// Parses and verifies a PEM or DER request.
    pub fn parse(bytes: &[u8]) -> Result<Self, CsrError> {
        if bytes.len() > CSR_BYTES_MAX {
            return Err(CsrError::TooLarge { bytes: bytes.len() });
        }
        let Ok(text) = std::str::from_utf8(bytes) else { return Self::parse_der(bytes) };
        let mut blocks =
            pem::decode_embedded(text, LABEL).chain(pem::decode_embedded(text, OLD_LABEL));
        match (blocks.next(), blocks.next()) {
            (Some(Some(der)), None) => Self::parse_der(&der),
            _ => Err(CsrError::Malformed),
        }
    }

    /// Returns the common names and alternative names, in order and without duplicates.
    pub fn names(&self) -> Result<Vec<Name>, CsrError> {
        self.names.clone()
    }

    /// Parses a request, and checks that it was signed with the key that it contains.
    fn parse_der(der: &[u8]) -> Result<Self, CsrError> {
        let Ok(([], request)) = X509CertificationRequest::from_der(der) else {
            return Err(CsrError::Malformed);
        };
        let content = &request.certification_request_info;
        let signature = &request.signature_value.data;

        // Encoding the request again must give the same bytes, which also checks the algorithm.
        let require_canonical = |algorithm: &[u8]| {
            let is_canonical = encode::signed(content.raw, algorithm, signature) == der;
            (content.version == X509Version::V1 && is_canonical).ok_or(CsrError::Malformed)
        };

        // `AuthorityKey` does not support Ed25519, so those keys are verified separately.
        let key = if let Some(point) = content.subject_pki.raw.strip_prefix(ED25519_PUBLIC) {
            require_canonical(ED25519)?;
            ed25519::is_signed(point, content.raw, signature).ok_or(CsrError::Signature)?;
            SubjectKey::ed25519(point)
        } else {
            let key = AuthorityKey::from_spki(&content.subject_pki).map_err(|_| CsrError::Key)?;
            let scheme = SignatureScheme::from_identifier(&request.signature_algorithm)
                .ok_or(CsrError::Algorithm)?;
            require_canonical(&scheme.der())?;
            key.has_signed(scheme, content.raw, signature).ok_or(CsrError::Signature)?;
            SubjectKey::from_authority_key(&key)
        };
        Ok(Self { key, names: names(&request) })
    }
}

/// A newly generated key.
pub struct NewKey {
    pub key: KeyDocument,
    pub public: SubjectKey,
    /// A PEM request that contains no names.
    pub csr: String,
}

impl NewKey {
    pub fn generate(kind: KeyType, random: &dyn SecureRandom) -> Result<Self, KeyError> {
        let key = match kind {
            KeyType::P256 => KeyDocument::generate(random)?,
            KeyType::P384 => {
                let der = EcdsaKeyPair::generate_pkcs8(&ECDSA_P384_SHA384_ASN1_SIGNING, random);
                KeyDocument::from_der(der.map_err(|_| KeyError)?.as_ref().into())
            }
            // ring would generate PKCS #8 version 2, which OpenSSL 3.0 cannot read.
            KeyType::Ed25519 => {
                let mut seed = Zeroizing::new([0; 32]);
                random.fill(seed.as_mut()).map_err(|_| KeyError)?;
                KeyDocument::from_der([ED25519_PRIVATE, seed.as_ref()].concat().into())
            }
        };
        let pair = KeyPair::parse(&key, random)?;
        let public_key = pair.public();
        let csr =
            pair.sign(&encode::request(&encode::distinguished_name(&[]), &public_key.der, &[]))?;
        Ok(Self { key, public: public_key, csr: pem::format(LABEL, &csr) })
    }
}

/// Returns whether a PKCS #8 key belongs to the first certificate of a chain.
pub fn key_matches(key_pem: &str, chain_pem: &str, random: &dyn SecureRandom) -> bool {
    let pair = KeyDocument::from_pem(key_pem).and_then(|key| KeyPair::parse(&key, random));
    let key_and_certificate = pair.ok().zip(Summary::from_pem(chain_pem));
    key_and_certificate.is_some_and(|(pair, certificate)| pair.public().digest() == certificate.key)
}

/// A workload's private key. Unlike a CA's, it may be an Ed25519 key.
enum KeyPair<'r> {
    Ed25519(Ed25519KeyPair),
    Other(SigningKey<'r>),
}

impl<'r> KeyPair<'r> {
    fn parse(key: &KeyDocument, random: &'r dyn SecureRandom) -> Result<Self, KeyError> {
        let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(key.expose()).map(Self::Ed25519);
        pair.or_else(|_| SigningKey::parse(key.expose(), random).map(Self::Other))
    }

    fn public(&self) -> SubjectKey {
        match self {
            Self::Ed25519(pair) => SubjectKey::ed25519(pair.public_key().as_ref()),
            Self::Other(key) => SubjectKey::from_authority_key(&key.authority_key()),
        }
    }

    fn sign(&self, content: &[u8]) -> Result<Der, KeyError> {
        match self {
            Self::Ed25519(pair) => {
                Ok(encode::signed(content, ED25519, pair.sign(content).as_ref()))
            }
            Self::Other(key) => sign(key, content),
        }
    }
}

/// Signs `content`, and returns the complete certificate, request or revocation list.
pub(super) fn sign(key: &SigningKey<'_>, content: &[u8]) -> Result<Der, KeyError> {
    let signature = rcgen::SigningKey::sign(key, content).map_err(|_| KeyError)?;
    Ok(encode::signed(content, &key.scheme().der(), &signature))
}

pub(super) fn key_digest(der: &[u8]) -> KeyDigest {
    let bytes = digest(&SHA256, der).as_ref().try_into();
    KeyDigest::from_bytes(bytes.expect("a SHA-256 digest is 32 bytes"))
}

/// Computes a key identifier by the first method of RFC 7093.
pub(super) fn key_id(key_bits: &[u8]) -> Vec<u8> {
    digest(&SHA256, key_bits).as_ref().iter().take(20).copied().collect()
}

fn names(request: &X509CertificationRequest<'_>) -> Result<Vec<Name>, CsrError> {
    let common_names = request.certification_request_info.subject.iter_common_name().map(|name| {
        name.as_str().ok().and_then(|name| Name::parse(name).ok()).ok_or(CsrError::CommonName)
    });
    let mut names = Vec::new();
    for name in common_names.chain(alternative_names(request)?.into_iter().map(parse_name)) {
        let name = name?;
        if !names.contains(&name) {
            names.push(name);
        }
        if names.len() > NAMES_MAX {
            return Err(CsrError::TooManyNames);
        }
    }
    Ok(names)
}

fn alternative_names<'a>(
    request: &'a X509CertificationRequest<'_>,
) -> Result<Vec<&'a GeneralName<'a>>, CsrError> {
    let mut names = Vec::new();
    for attribute in request.certification_request_info.iter_attributes() {
        let ParsedCriAttribute::ExtensionRequest(requested) = attribute.parsed_attribute() else {
            continue;
        };
        for extension in &requested.extensions {
            if let ParsedExtension::SubjectAlternativeName(list) = extension.parsed_extension() {
                names.extend(&list.general_names);
            } else if extension.oid == OID_X509_EXT_SUBJECT_ALT_NAME {
                return Err(CsrError::Malformed);
            }
        }
    }
    Ok(names)
}

fn parse_name(name: &GeneralName<'_>) -> Result<Name, CsrError> {
    if let GeneralName::DNSName(name) = name {
        return DnsName::parse(name).map(Name::Dns).map_err(CsrError::Name);
    }
    let GeneralName::IPAddress(bytes) = *name else { return Err(CsrError::NameType) };
    Name::from_address(parse_address(bytes).ok_or(CsrError::Malformed)?).map_err(CsrError::Name)
}

pub(super) fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
