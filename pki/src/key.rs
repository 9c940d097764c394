//! Signing keys, held as PKCS #8, signing with randomness that is handed in: P-256, and for roots that are brought also
//! P-384 and RSA.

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

use crate::authority::AuthorityKey;
use crate::pem;
use crate::public::PublicKey;

/// A key that cannot be made or read. Says nothing more, on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("signing key cannot be made or read")]
pub struct KeyError;

/// A private key. Has no Debug, Clone or comparison, on purpose.
pub struct SigningKey<'r> {
    pair: Pair,
    random: &'r dyn SecureRandom,
}

enum Pair {
    P256(EcdsaKeyPair),
    P384(EcdsaKeyPair),
    Rsa(Box<RsaKeyPair>),
}

/// A private key as it is sealed: PKCS #8 in DER.
pub struct KeyDocument(Zeroizing<Box<[u8]>>);

impl KeyDocument {
    /// Draws a new P-256 key.
    pub fn generate(random: &dyn SecureRandom) -> Result<Self, KeyError> {
        let made = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, random);
        let document = made.map_err(|_| KeyError)?;
        Ok(Self(Zeroizing::new(document.as_ref().into())))
    }

    /// Takes one PKCS #8 key in PEM, without a passphrase. Whether it is a key is seen where it is used.
    pub fn from_pem(pem: &str) -> Result<Self, KeyError> {
        let mut keys = pem::blocks(pem, "PRIVATE KEY").map_err(|_| KeyError)?;
        let kept = Zeroizing::new(keys.pop().ok_or(KeyError)?);
        keys.iter_mut().for_each(Zeroize::zeroize);
        if keys.is_empty() {
            Ok(Self(Zeroizing::new(kept.as_slice().into())))
        } else {
            Err(KeyError)
        }
    }

    /// The key in PEM, for a file that other programs read.
    pub fn expose_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(pem::format("PRIVATE KEY", &self.0))
    }

    /// The bytes, to be sealed.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl<'r> SigningKey<'r> {
    /// Reads a key from its document. `random` is used for each signature.
    pub fn parse(document: &[u8], random: &'r dyn SecureRandom) -> Result<Self, KeyError> {
        let of = |algorithm| EcdsaKeyPair::from_pkcs8(algorithm, document, random);
        let pair = of(&ECDSA_P256_SHA256_ASN1_SIGNING).map(Pair::P256);
        let pair = pair.or_else(|_| of(&ECDSA_P384_SHA384_ASN1_SIGNING).map(Pair::P384));
        let rsa = |_| RsaKeyPair::from_pkcs8(document).map(|pair| Pair::Rsa(Box::new(pair)));
        Ok(Self { pair: pair.or_else(rsa).map_err(|_| KeyError)?, random })
    }

    /// The public key, as it stands in a certificate: an uncompressed point, or modulus and exponent in DER.
    pub fn public(&self) -> &[u8] {
        match &self.pair {
            Pair::P256(pair) | Pair::P384(pair) => pair.public_key().as_ref(),
            Pair::Rsa(pair) => pair.public_key().as_ref(),
        }
    }

    /// The public key of whoever signs others.
    pub(crate) fn authority_key(&self) -> AuthorityKey {
        match &self.pair {
            Pair::P256(_) => AuthorityKey::P256(self.public_key()),
            Pair::P384(_) => AuthorityKey::P384(self.public().to_vec()),
            Pair::Rsa(_) => AuthorityKey::Rsa(self.public().to_vec()),
        }
    }

    /// The public key of a node. Keys that are made here are all of that kind; panics for others.
    pub fn public_key(&self) -> PublicKey {
        PublicKey::from_point(self.public()).expect("ring gives P-256 keys as uncompressed points")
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
