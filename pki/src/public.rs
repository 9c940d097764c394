//! The P-256 public keys of nodes, and the key digests stored in node records.

use std::fmt;

use data_encoding::HEXLOWER;
use rcgen::{PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm};
use ring::digest;

/// The length of an uncompressed P-256 point.
pub const POINT_BYTES: usize = 65;
/// The length of a key digest.
pub const KEY_DIGEST_BYTES: usize = 32;

/// The DER prefix of the only accepted key encoding: id-ecPublicKey, the named curve P-256, and the
/// header of a 65-byte bit string.
const HEAD: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a,
    0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];
/// The first byte of an uncompressed point.
const UNCOMPRESSED: u8 = 4;

/// An error for a malformed or unsupported public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a P-256 key, as an uncompressed point on the named curve")]
pub struct PublicKeyError;

/// A P-256 key as an uncompressed point. Only the encoding has been validated. Signature
/// verification checks that the point is on the curve.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PublicKey([u8; POINT_BYTES]);

/// The SHA-256 digest of a DER public key, including its algorithm. It identifies the key in
/// records, pins and audit logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyDigest([u8; KEY_DIGEST_BYTES]);

impl PublicKey {
    /// Parses an uncompressed point.
    pub fn from_point(point: &[u8]) -> Result<Self, PublicKeyError> {
        let point: [u8; POINT_BYTES] = point.try_into().map_err(|_| PublicKeyError)?;
        if point.first() == Some(&UNCOMPRESSED) { Ok(Self(point)) } else { Err(PublicKeyError) }
    }

    /// Parses a `SubjectPublicKeyInfo` in canonical DER.
    pub fn from_der(der: &[u8]) -> Result<Self, PublicKeyError> {
        Self::from_point(der.strip_prefix(&HEAD).ok_or(PublicKeyError)?)
    }

    /// Returns the uncompressed point.
    pub fn point(&self) -> &[u8; POINT_BYTES] {
        &self.0
    }

    /// Returns the digest that identifies the key.
    pub fn digest(&self) -> KeyDigest {
        let mut context = digest::Context::new(&digest::SHA256);
        context.update(&HEAD);
        context.update(&self.0);
        KeyDigest(context.finish().as_ref().try_into().expect("a SHA-256 digest is 32 bytes"))
    }

    /// Returns the key identifier used in certificates, which is the first 20 bytes of the point's
    /// SHA-256 hash.
    pub(crate) fn identifier(&self) -> Vec<u8> {
        let digest = digest::digest(&digest::SHA256, &self.0);
        digest.as_ref().iter().take(20).copied().collect()
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({:?})", self.digest())
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl KeyDigest {
    /// Wraps a stored digest.
    pub fn from_bytes(bytes: [u8; KEY_DIGEST_BYTES]) -> Self {
        Self(bytes)
    }

    /// Returns the digest's bytes, for storage.
    pub fn bytes(&self) -> &[u8; KEY_DIGEST_BYTES] {
        &self.0
    }
}

impl fmt::Debug for KeyDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_uncompressed_p256_points_are_accepted() {
        let make_point = |first: u8, length: usize| [&[first][..], &vec![1; length - 1]].concat();
        for (point, is_valid) in [
            (make_point(4, 65), true),
            (make_point(2, 33), false),
            (make_point(3, 65), false),
            (make_point(4, 64), false),
            (make_point(4, 66), false),
            (make_point(4, 97), false),
            (vec![0], false),
            (Vec::new(), false),
        ] {
            let parsed = PublicKey::from_point(&point);
            assert_eq!(parsed.is_ok(), is_valid, "{point:02x?}");
            let parsed = PublicKey::from_der(&[&HEAD[..], &point].concat());
            assert_eq!(parsed.is_ok(), is_valid, "{point:02x?} in DER");
        }
    }

    #[test]
    fn key_digest_is_sha256_of_its_der() {
        let key = PublicKey::from_point(&[4; 65]).unwrap();
        let digest = digest::digest(&digest::SHA256, &key.subject_public_key_info());
        assert_eq!(key.digest().bytes(), digest.as_ref());
        assert_eq!(KeyDigest::from_bytes(*key.digest().bytes()), key.digest());
        assert_eq!(PublicKey::from_der(&key.subject_public_key_info()), Ok(key));
    }
}
