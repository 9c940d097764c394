//! PKCS #8 signing keys that use a caller-supplied random source. Keys are P-256, but imported
//! roots may also use P-384 or RSA.

use rcgen::{
    PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_RSA_SHA256, PublicKeyData,
    SignatureAlgorithm,
};
use ring::rand::SecureRandom;
use ring::signature::{
    ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair, KeyPair,
    RSA_PKCS1_SHA256, RsaKeyPair,
};
use zeroize::{Zeroize, Zeroizing};

use crate::authority::{AuthorityKey, Hash, SignatureScheme};
use crate::pem;
use crate::public::PublicKey;

/// An error from generating or parsing a key. It deliberately gives no details.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot generate or parse the signing key")]
pub struct KeyError;

/// A private key. It deliberately does not implement `Debug`, `Clone` or `PartialEq`.
pub struct SigningKey<'r> {
    pair: Pair,
    random: &'r dyn SecureRandom,
}

enum Pair {
    P256(EcdsaKeyPair),
    P384(EcdsaKeyPair),
    Rsa(Box<RsaKeyPair>),
}

/// A private key in PKCS #8 DER, the form in which it is sealed.
pub struct KeyDocument(Zeroizing<Box<[u8]>>);

impl KeyDocument {
    /// Generates a new P-256 key.
    pub fn generate(random: &dyn SecureRandom) -> Result<Self, KeyError> {
        let generated = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, random);
        let document = generated.map_err(|_| KeyError)?;
        Ok(Self(Zeroizing::new(document.as_ref().into())))
    }

    /// Takes ownership of a PKCS #8 key of any type.
    pub(crate) fn from_der(der: Box<[u8]>) -> Self {
        Self(Zeroizing::new(der))
    }

    /// Decodes a single unencrypted PKCS #8 key from PEM. The contents are validated only when the
    /// key is used.
    pub fn from_pem(pem: &str) -> Result<Self, KeyError> {
        let mut keys = pem::decode_blocks(pem, "PRIVATE KEY").map_err(|_| KeyError)?;
        let der = Zeroizing::new(keys.pop().ok_or(KeyError)?);
        keys.iter_mut().for_each(Zeroize::zeroize);
        if keys.is_empty() {
            Ok(Self(Zeroizing::new(der.as_slice().into())))
        } else {
            Err(KeyError)
        }
    }

    /// Returns the key as PEM, for files that other programs read.
    pub fn expose_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(pem::format("PRIVATE KEY", &self.0))
    }

    /// Returns the DER bytes, for sealing.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl<'r> SigningKey<'r> {
    /// Parses a PKCS #8 key. `random` is used for each signature.
    pub fn parse(document: &[u8], random: &'r dyn SecureRandom) -> Result<Self, KeyError> {
        let parse_ecdsa = |algorithm| EcdsaKeyPair::from_pkcs8(algorithm, document, random);
        let pair = parse_ecdsa(&ECDSA_P256_SHA256_ASN1_SIGNING).map(Pair::P256);
        let pair = pair.or_else(|_| parse_ecdsa(&ECDSA_P384_SHA384_ASN1_SIGNING).map(Pair::P384));
        let parse_rsa = |_| RsaKeyPair::from_pkcs8(document).map(|pair| Pair::Rsa(Box::new(pair)));
        Ok(Self { pair: pair.or_else(parse_rsa).map_err(|_| KeyError)?, random })
    }

    /// Returns the public key as it appears in a certificate, either an uncompressed point or a DER
    /// modulus and exponent.
    pub fn public(&self) -> &[u8] {
        match &self.pair {
            Pair::P256(pair) | Pair::P384(pair) => pair.public_key().as_ref(),
            Pair::Rsa(pair) => pair.public_key().as_ref(),
        }
    }

    /// Returns the public key as an `AuthorityKey`, which supports every key type that a CA may
    /// use.
    pub(crate) fn authority_key(&self) -> AuthorityKey {
        match &self.pair {
            Pair::P256(_) => AuthorityKey::P256(self.public_key()),
            Pair::P384(_) => AuthorityKey::P384(self.public().to_vec()),
            Pair::Rsa(_) => AuthorityKey::Rsa(self.public().to_vec()),
        }
    }

    /// Returns the algorithm that this key signs with.
    pub(crate) fn scheme(&self) -> SignatureScheme {
        match &self.pair {
            Pair::P256(_) => SignatureScheme::Ecdsa(Hash::Sha256),
            Pair::P384(_) => SignatureScheme::Ecdsa(Hash::Sha384),
            Pair::Rsa(_) => SignatureScheme::Rsa(Hash::Sha256),
        }
    }

    /// Returns the P-256 public key, as used by nodes. Panics for other key types, which this crate
    /// never generates.
    pub fn public_key(&self) -> PublicKey {
        PublicKey::from_point(self.public())
            .expect("ring encodes P-256 keys as uncompressed points")
    }
}

impl PublicKeyData for SigningKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.public()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match &self.pair {
            Pair::P256(_) => &PKCS_ECDSA_P256_SHA256,
            Pair::P384(_) => &PKCS_ECDSA_P384_SHA384,
            Pair::Rsa(_) => &PKCS_RSA_SHA256,
        }
    }
}

impl rcgen::SigningKey for SigningKey<'_> {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signed = match &self.pair {
            Pair::P256(pair) | Pair::P384(pair) => {
                pair.sign(self.random, message).map(|signature| signature.as_ref().to_vec())
            }
            Pair::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                let signed = pair.sign(&RSA_PKCS1_SHA256, self.random, message, &mut signature);
                signed.map(|()| signature)
            }
        };
        signed.map_err(|_| rcgen::Error::RingUnspecified)
    }
}
