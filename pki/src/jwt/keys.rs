//! An issuer's public keys (JWKS, RFC 7517).

use ring::signature::{
    ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA512,
    RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde_json::{Value, json};

use super::{JwtError, json};
use crate::jwk::{Jwk, Padding, uncompressed_point};
use crate::pem::encode_url;

/// The maximum number of keys in a set. Issuers typically have two or three.
pub const KEYS_MAX: usize = 100;
const KEY_ID_BYTES_MAX: usize = 255;
/// The accepted lengths of an RSA modulus, which correspond to 2,048 to 8,192 bits.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1_024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Algorithm {
    Rs256,
    Rs512,
    Es256,
}

impl Algorithm {
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text {
            "RS256" => Some(Self::Rs256),
            "RS512" => Some(Self::Rs512),
            "ES256" => Some(Self::Es256),
            _ => None,
        }
    }
}

/// A non-empty set of an issuer's JWT verification keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySet(Vec<(Option<String>, Key)>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Key {
    Rsa { n: Vec<u8>, e: Vec<u8> },
    P256 { x: [u8; 32], y: [u8; 32] },
}

/// The reason that a JWKS was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeySetError {
    #[error("invalid key set: expected a JWKS, which is JSON that begins with {{\"keys\":[")]
    Malformed,
    #[error("the key set has more than {KEYS_MAX} keys")]
    TooMany,
    #[error("the key set contains a private key: provide only public keys")]
    Private,
    #[error("the key set contains no RSA (2048 bits or more) or ES256 keys")]
    Empty,
}

impl KeySet {
    /// Parses a JWKS, ignoring keys for other uses or algorithms.
    pub fn parse(bytes: &[u8]) -> Result<Self, KeySetError> {
        let document = json::parse_object(bytes).ok_or(KeySetError::Malformed)?;
        let jwks = document.get("keys").and_then(Value::as_array).ok_or(KeySetError::Malformed)?;
        if jwks.len() > KEYS_MAX {
            return Err(KeySetError::TooMany);
        }
        if jwks.iter().any(|key| key.get("d").is_some()) {
            return Err(KeySetError::Private);
        }
        let usable: Vec<_> = jwks.iter().filter_map(parse_jwk).collect();
        if usable.is_empty() { Err(KeySetError::Empty) } else { Ok(Self(usable)) }
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Serializes the keys as a JWKS with only the fields that we use.
    pub fn to_json(&self) -> String {
        let keys = self.0.iter().map(|(id, key)| match key {
            Key::Rsa { n, e } => {
                json!({"kid": id, "kty": "RSA", "n": encode_url(n), "e": encode_url(e)})
            }
            Key::P256 { x, y } => {
                json!({"kid": id, "kty": "EC", "crv": "P-256", "x": encode_url(x), "y": encode_url(y)})
            }
        });
        json!({"keys": keys.collect::<Vec<_>>()}).to_string()
    }

    /// Verifies a signature. A token may omit the key ID only if the set has a single key.
    pub(super) fn verify(
        &self,
        id: Option<&str>,
        algorithm: Algorithm,
        signed: &[u8],
        signature: &[u8],
    ) -> Result<(), JwtError> {
        let matches_id =
            |key_id: Option<&str>| if id.is_some() { key_id == id } else { self.count() == 1 };
        let mut candidates = self.0.iter().filter(|(key_id, _)| matches_id(key_id.as_deref()));
        let matching_key = candidates.find(|(_, key)| key.supports(algorithm));

        let verified = match &matching_key.ok_or(JwtError::UnknownKey)?.1 {
            Key::Rsa { n, e } => {
                let parameters = match algorithm {
                    Algorithm::Rs512 => &RSA_PKCS1_2048_8192_SHA512,
                    Algorithm::Rs256 | Algorithm::Es256 => &RSA_PKCS1_2048_8192_SHA256,
                };
                RsaPublicKeyComponents { n, e }.verify(parameters, signed, signature)
            }
            Key::P256 { x, y } => {
                let point = uncompressed_point(x, y);
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(signed, signature)
            }
        };
        verified.map_err(|_| JwtError::Signature)
    }
}

impl Key {
    fn supports(&self, algorithm: Algorithm) -> bool {
        matches!(self, Self::P256 { .. }) == (algorithm == Algorithm::Es256)
    }
}

fn parse_jwk(jwk: &Value) -> Option<(Option<String>, Key)> {
    let text = |name| jwk.get(name).and_then(Value::as_str);
    let key = match Jwk::parse(jwk.as_object()?, Padding::Ignored)? {
        Jwk::Rsa { n, e } if MODULUS_BYTES.contains(&n.len()) && e.len() <= 8 => Key::Rsa { n, e },
        Jwk::P256 { x, y } => Key::P256 { x, y },
        Jwk::Rsa { .. } | Jwk::P384 { .. } | Jwk::Ed25519 { .. } => return None,
    };
    let is_usable = text("use").is_none_or(|usage| usage == "sig")
        && text("alg").is_none_or(|alg| Algorithm::parse(alg).is_some_and(|alg| key.supports(alg)))
        && text("kid").is_none_or(|id| id.len() <= KEY_ID_BYTES_MAX);
    is_usable.then(|| (text("kid").map(str::to_owned), key))
}
