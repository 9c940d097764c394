//! The public keys that sign ACME requests (RFC 7517).

use rcgen::{PublicKeyData, SignatureAlgorithm};
use ring::digest::{SHA256, digest};
use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};

use super::{Object, Problem, ProblemKind};
use crate::jwk::{Jwk, Padding, uncompressed_point};
use crate::public::KeyDigest;

/// A signature algorithm. MACs are not supported, so a public key can never act as a shared secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    Es256,
    Es384,
    EdDsa,
    Rs256,
}

impl Algorithm {
    pub const ALL: [Self; 4] = [Self::Es256, Self::Es384, Self::EdDsa, Self::Rs256];

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|algorithm| algorithm.as_str() == text)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Es256 => "ES256",
            Self::Es384 => "ES384",
            Self::EdDsa => "EdDSA",
            Self::Rs256 => "RS256",
        }
    }
}

/// A public key in canonical form, so that all spellings of one JWK compare equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountKey {
    pub algorithm: Algorithm,
    /// The key as it appears in a certificate's `subjectPublicKey`.
    pub bytes: Vec<u8>,
}

impl AccountKey {
    pub(super) fn parse(jwk: Object<'_>) -> Result<Self, Problem> {
        Self::from_supported_jwk(jwk).ok_or_else(|| {
            ProblemKind::BadPublicKey.with_detail(
                "expected a public P-256, P-384, Ed25519 or RSA (2048 to 4096 bits) key",
            )
        })
    }

    fn from_supported_jwk(Object(jwk): Object<'_>) -> Option<Self> {
        let (algorithm, bytes) = match Jwk::parse(jwk, Padding::Rejected)? {
            Jwk::P256 { x, y } => (Algorithm::Es256, uncompressed_point(&x, &y)),
            Jwk::P384 { x, y } => (Algorithm::Es384, uncompressed_point(&x, &y)),
            Jwk::Ed25519 { x } => (Algorithm::EdDsa, x.to_vec()),
            Jwk::Rsa { n, e } => {
                // A 2,048-bit modulus takes 257 bytes with its sign.
                let numbers = [encode_integer(n, 257, 513)?, encode_integer(e, 1, 5)?];
                (Algorithm::Rs256, der(0x30, &numbers.concat())?)
            }
        };
        Some(Self { algorithm, bytes })
    }

    /// Returns the key's digest, which matches the key digest of a certificate for this key.
    pub fn digest(&self) -> KeyDigest {
        let digest = digest(&SHA256, &self.subject_public_key_info());
        KeyDigest::from_bytes(digest.as_ref().try_into().expect("a SHA-256 digest is 32 bytes"))
    }

    pub(super) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        let algorithm: &dyn VerificationAlgorithm = match self.algorithm {
            Algorithm::Es256 => &signature::ECDSA_P256_SHA256_FIXED,
            Algorithm::Es384 => &signature::ECDSA_P384_SHA384_FIXED,
            Algorithm::EdDsa => &signature::ED25519,
            Algorithm::Rs256 => &signature::RSA_PKCS1_2048_8192_SHA256,
        };
        UnparsedPublicKey::new(algorithm, &self.bytes).verify(message, signature).is_ok()
    }
}

impl PublicKeyData for AccountKey {
    fn der_bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match self.algorithm {
            Algorithm::Es256 => &rcgen::PKCS_ECDSA_P256_SHA256,
            Algorithm::Es384 => &rcgen::PKCS_ECDSA_P384_SHA384,
            Algorithm::EdDsa => &rcgen::PKCS_ED25519,
            Algorithm::Rs256 => &rcgen::PKCS_RSA_SHA256,
        }
    }
}

/// Encodes a positive number as DER, if its length is within the limits.
fn encode_integer(mut digits: Vec<u8>, bytes_min: usize, bytes_max: usize) -> Option<Vec<u8>> {
    let is_within_max = digits.len() < bytes_max;
    if *digits.first()? >= 0x80 {
        digits.insert(0, 0);
    }
    der(0x02, &digits).filter(|_| is_within_max && digits.len() >= bytes_min)
}

fn der(tag: u8, content: &[u8]) -> Option<Vec<u8>> {
    let header = match u16::try_from(content.len()).ok()?.to_be_bytes() {
        [0, low @ ..0x80] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    Some([&header, content].concat())
}
