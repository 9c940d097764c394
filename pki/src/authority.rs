//! CA public keys. An operator-supplied root CA may use a different key type than nodes do.

use rcgen::{
    PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_RSA_SHA256, PublicKeyData,
    SignatureAlgorithm,
};
use ring::digest;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA384_ASN1, ECDSA_P384_SHA256_ASN1, ECDSA_P384_SHA384_ASN1,
    RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512,
    UnparsedPublicKey, VerificationAlgorithm,
};
use x509_parser::public_key::PublicKey as ParsedKey;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use crate::public::{KeyDigest, PublicKey, PublicKeyError};

/// The RSA key sizes supported for both signing and verification, in bits.
pub(crate) const RSA_BITS: std::ops::RangeInclusive<usize> = 2_048..=4_096;
/// The length of an uncompressed P-384 point.
const P384_POINT_BYTES: usize = 97;

/// The public key of a certificate signer. Nodes use only P-256.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AuthorityKey {
    P256(PublicKey),
    /// An uncompressed point.
    P384(Vec<u8>),
    /// Modulus and exponent in DER.
    Rsa(Vec<u8>),
}

impl From<PublicKey> for AuthorityKey {
    fn from(key: PublicKey) -> Self {
        Self::P256(key)
    }
}

impl AuthorityKey {
    /// Extracts a certificate's key, accepting only its canonical encoding.
    pub(crate) fn from_spki(info: &SubjectPublicKeyInfo<'_>) -> Result<Self, PublicKeyError> {
        if let Ok(key) = PublicKey::from_der(info.raw) {
            return Ok(Self::P256(key));
        }
        let bits = info.subject_public_key.data.to_vec();
        let key = match info.parsed() {
            Ok(ParsedKey::RSA(rsa)) if RSA_BITS.contains(&rsa.key_size()) => Self::Rsa(bits),
            Ok(ParsedKey::EC(_)) if bits.len() == P384_POINT_BYTES => Self::P384(bits),
            _ => return Err(PublicKeyError),
        };
        if key.subject_public_key_info() == info.raw { Ok(key) } else { Err(PublicKeyError) }
    }

    /// Returns the digest that identifies the key.
    pub(crate) fn digest(&self) -> KeyDigest {
        match self {
            Self::P256(key) => key.digest(),
            Self::P384(_) | Self::Rsa(_) => {
                let digest = digest::digest(&digest::SHA256, &self.subject_public_key_info());
                KeyDigest::from_bytes(
                    digest.as_ref().try_into().expect("a SHA-256 digest is 32 bytes"),
                )
            }
        }
    }

    /// Returns the key identifier used in certificates, which is the first 20 bytes of the key's
    /// SHA-256 hash.
    pub(crate) fn identifier(&self) -> Vec<u8> {
        let digest = digest::digest(&digest::SHA256, self.der_bytes());
        digest.as_ref().iter().take(20).copied().collect()
    }

    /// Returns whether `signature` is this key's valid signature of `message`.
    pub(crate) fn has_signed(
        &self,
        scheme: SignatureScheme,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let algorithm: &'static dyn VerificationAlgorithm = match (self, scheme) {
            (Self::P256(_), SignatureScheme::Ecdsa(Hash::Sha256)) => &ECDSA_P256_SHA256_ASN1,
            (Self::P256(_), SignatureScheme::Ecdsa(Hash::Sha384)) => &ECDSA_P256_SHA384_ASN1,
            (Self::P384(_), SignatureScheme::Ecdsa(Hash::Sha256)) => &ECDSA_P384_SHA256_ASN1,
            (Self::P384(_), SignatureScheme::Ecdsa(Hash::Sha384)) => &ECDSA_P384_SHA384_ASN1,
            (Self::Rsa(_), SignatureScheme::Rsa(Hash::Sha256)) => &RSA_PKCS1_2048_8192_SHA256,
            (Self::Rsa(_), SignatureScheme::Rsa(Hash::Sha384)) => &RSA_PKCS1_2048_8192_SHA384,
            (Self::Rsa(_), SignatureScheme::Rsa(Hash::Sha512)) => &RSA_PKCS1_2048_8192_SHA512,
            (
                Self::P256(_) | Self::P384(_),
                SignatureScheme::Rsa(_) | SignatureScheme::Ecdsa(Hash::Sha512),
            )
            | (Self::Rsa(_), SignatureScheme::Ecdsa(_)) => return false,
        };
        UnparsedPublicKey::new(algorithm, self.der_bytes()).verify(message, signature).is_ok()
    }
}

impl PublicKeyData for AuthorityKey {
    fn der_bytes(&self) -> &[u8] {
        match self {
            Self::P256(key) => key.point(),
            Self::P384(bits) | Self::Rsa(bits) => bits,
        }
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match self {
            Self::P256(_) => &PKCS_ECDSA_P256_SHA256,
            Self::P384(_) => &PKCS_ECDSA_P384_SHA384,
            Self::Rsa(_) => &PKCS_RSA_SHA256,
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

/// A signature algorithm.
#[derive(Clone, Copy)]
pub(crate) enum SignatureScheme {
    Ecdsa(Hash),
    Rsa(Hash),
}

/// The DER encoding of ecdsa-with-SHA256 and ecdsa-with-SHA384, without the last byte, which is
/// where they differ. Neither algorithm has parameters.
const ECDSA_WITH: [u8; 11] = [0x30, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03];
/// The DER prefix shared by sha256WithRSAEncryption and its variants. It omits the last OID byte
/// and the parameters.
const RSA_WITH: [u8; 12] = [0x30, 0x0d, 0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01];
const NO_PARAMETERS: [u8; 2] = [5, 0];

impl SignatureScheme {
    /// Accepts ECDSA with SHA-256 or SHA-384, and RSA PKCS #1 with SHA-256, SHA-384 or SHA-512.
    pub(crate) fn from_identifier(algorithm: &AlgorithmIdentifier<'_>) -> Option<Self> {
        let [_, _, _, _, ecdsa @ ..] = ECDSA_WITH;
        let [_, _, _, _, rsa @ ..] = RSA_WITH;
        let oid = algorithm.algorithm.as_bytes();
        if let Some(last) = oid.strip_prefix(&ecdsa) {
            return match last {
                [2] if algorithm.parameters.is_none() => Some(Self::Ecdsa(Hash::Sha256)),
                [3] if algorithm.parameters.is_none() => Some(Self::Ecdsa(Hash::Sha384)),
                _ => None,
            };
        }
        match oid.strip_prefix(&rsa)? {
            [11] => Some(Self::Rsa(Hash::Sha256)),
            [12] => Some(Self::Rsa(Hash::Sha384)),
            [13] => Some(Self::Rsa(Hash::Sha512)),
            _ => None,
        }
    }

    /// Returns the DER-encoded algorithm identifier.
    pub(crate) fn der(self) -> Vec<u8> {
        let rsa = |last: u8| [&RSA_WITH[..], &[last], &NO_PARAMETERS].concat();
        match self {
            Self::Ecdsa(Hash::Sha256) => [&ECDSA_WITH[..], &[2]].concat(),
            Self::Ecdsa(Hash::Sha384 | Hash::Sha512) => [&ECDSA_WITH[..], &[3]].concat(),
            Self::Rsa(Hash::Sha256) => rsa(11),
            Self::Rsa(Hash::Sha384) => rsa(12),
            Self::Rsa(Hash::Sha512) => rsa(13),
        }
    }

    /// Returns whether `der` contains exactly the signed data, the algorithm and the signature,
    /// all canonically encoded. The parser accepts other encodings of the algorithm and the
    /// signature, and neither field is signed.
    pub(crate) fn is_canonical(self, der: &[u8], signed: &[u8], signature: &[u8]) -> bool {
        // Add one for the bit string's unused-bits byte.
        let length = u16::try_from(signature.len()).ok().and_then(|bytes| bytes.checked_add(1));
        let Some([high, low]) = length.map(u16::to_be_bytes) else { return false };
        let length = match (high, low) {
            (0, 0..=0x7f) => vec![low],
            (0, _) => vec![0x81, low],
            _ => vec![0x82, high, low],
        };
        let tail = [&self.der()[..], &[3], &length, &[0], signature].concat();
        let head = der.strip_suffix(tail.as_slice()).and_then(|rest| rest.strip_suffix(signed));
        head.is_some_and(|head| head.first() == Some(&0x30))
    }
}
