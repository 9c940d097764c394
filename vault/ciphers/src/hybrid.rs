//! The X25519MLKEM768 key exchange (draft-ietf-tls-ecdhe-mlkem). In both key shares and in the
//! shared secret, the part for ML-KEM comes first.

use ml_kem::ml_kem_768::{Ciphertext, DecapsulationKey, EncapsulationKey};
use ml_kem::{B32, Decapsulate as _, KeyExport as _, Seed, TryKeyInit as _};
use rustls::crypto::ring::kx_group::X25519;
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};
use zeroize::{Zeroize, Zeroizing};

const X25519_BYTES: usize = 32;
const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

#[derive(Debug)]
pub(crate) struct X25519MlKem768;

/// A client's half of an exchange.
struct ClientKeys {
    ml_kem: DecapsulationKey,
    x25519: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

impl SupportedKxGroup for X25519MlKem768 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let seed = random::<Seed>()?;
        let ml_kem = DecapsulationKey::from_seed(*seed);
        let x25519 = X25519.start()?;

        let share = [ml_kem.encapsulation_key().to_bytes().as_slice(), x25519.pub_key()].concat();
        Ok(Box::new(ClientKeys { ml_kem, x25519, share }))
    }

    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (encoded_key, point) = split_share(client_share)?;
        // This checks that every coefficient is reduced, as section 7.2 of FIPS 203 requires.
        let public_key = EncapsulationKey::new_from_slice(encoded_key).or(Err(INVALID_SHARE))?;
        let x25519 = X25519.start_and_complete(point)?;

        let seed = random::<B32>()?;
        let (ciphertext, mut secret) = public_key.encapsulate_deterministic(&seed);
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [ciphertext.as_slice(), &x25519.pub_key].concat(),
            secret: combine(&mut secret, &x25519.secret),
        })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

impl ActiveKeyExchange for ClientKeys {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, point) = split_share(server_share)?;
        let ciphertext = Ciphertext::try_from(ciphertext).or(Err(INVALID_SHARE))?;
        let x25519 = self.x25519.complete(point)?;
        let mut secret = self.ml_kem.decapsulate(&ciphertext);
        Ok(combine(&mut secret, &x25519))
    }

    /// Offers the X25519 key by itself too, which saves a round trip with an older server.
    fn hybrid_component(&self) -> Option<(NamedGroup, &[u8])> {
        Some((NamedGroup::X25519, self.x25519.pub_key()))
    }

    fn complete_hybrid_component(self: Box<Self>, point: &[u8]) -> Result<SharedSecret, Error> {
        self.x25519.complete(point)
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

fn split_share(share: &[u8]) -> Result<(&[u8], &[u8; X25519_BYTES]), Error> {
    share.split_last_chunk().ok_or(INVALID_SHARE)
}

/// Joins the two secrets, and wipes that of ML-KEM. rustls wipes the others.
fn combine(ml_kem: &mut [u8], x25519: &SharedSecret) -> SharedSecret {
    let combined = [&*ml_kem, x25519.secret_bytes()].concat();
    ml_kem.zeroize();
    combined.into()
}

/// Returns a seed from ring's generator, which is wiped when it is dropped.
fn random<T: Default + AsMut<[u8]> + Zeroize>() -> Result<Zeroizing<T>, Error> {
    let mut seed = Zeroizing::new(T::default());
    crate::classical_provider().secure_random.fill(seed.as_mut())?;
    Ok(seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_derive_the_same_secret() {
        let client = X25519MlKem768.start().unwrap();
        let server = X25519MlKem768.start_and_complete(client.pub_key()).unwrap();
        assert_eq!((client.pub_key().len(), server.pub_key.len()), (1_216, 1_120));
        let secret = client.complete(&server.pub_key).unwrap();
        assert_eq!(secret.secret_bytes(), server.secret.secret_bytes());
        assert_eq!(secret.secret_bytes().len(), 64);
    }

    #[test]
    fn invalid_shares_are_rejected() {
        let valid = X25519MlKem768.start().unwrap().pub_key().to_vec();
        let unreduced = [&[0xff; 3], &valid[3..]].concat();
        let zero_point = [&valid[..1_184], &[0; 32]].concat();
        for share in [&[][..], &valid[1..], &unreduced, &zero_point] {
            assert!(X25519MlKem768.start_and_complete(share).is_err());
            assert!(X25519MlKem768.start().unwrap().complete(share).is_err());
        }
    }
}
