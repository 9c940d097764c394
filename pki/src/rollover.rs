//! Key rollovers, in which a node's old key signs its new one, so that a peer that knows only the
//! old key can trust the new one. The root CA is not involved, so a stolen root key cannot forge a
//! rollover.

use rcgen::SigningKey as _;
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};

use crate::key::{KeyError, SigningKey};
use crate::public::{KEY_DIGEST_BYTES, KeyDigest, POINT_BYTES, PublicKey};

/// The maximum number of rollovers stored and checked, enough for about three years of renewals.
pub const ROLLOVERS_MAX: usize = 16;
/// The maximum length of a DER-encoded ECDSA P-256 signature.
const SIGNATURE_BYTES_MAX: usize = 72;
/// A domain separation prefix, because the same key also signs TLS handshakes and CSRs.
const PURPOSE: &[u8] = b"coffer key rollover 1\0";

/// A statement, signed by a node's old key, that names its replacement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollover {
    from: PublicKey,
    to: KeyDigest,
    signature: Vec<u8>,
}

/// Builds the signed message. NUL is a safe separator because neither ID can contain it.
fn message(cluster: &str, node: &str, to: KeyDigest) -> Vec<u8> {
    [PURPOSE, cluster.as_bytes(), b"\0", node.as_bytes(), b"\0", to.bytes()].concat()
}

impl Rollover {
    /// Creates a rollover to the key `to`, signed with the node's old key.
    pub fn sign(
        old: &SigningKey<'_>,
        (cluster, node): (&str, &str),
        to: KeyDigest,
    ) -> Result<Self, KeyError> {
        let signature = old.sign(&message(cluster, node, to)).map_err(|_| KeyError)?;
        Ok(Self { from: old.public_key(), to, signature })
    }

    fn is_valid(&self, cluster: &str, node: &str) -> bool {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, self.from.point());
        key.verify(&message(cluster, node, self.to), &self.signature).is_ok()
    }

    /// Encodes the old key's point, the new key's digest, and the signature, in that order.
    pub fn encode(&self) -> Vec<u8> {
        [self.from.point().as_slice(), self.to.bytes(), &self.signature].concat()
    }

    /// Decodes the output of `encode`. The signature is verified later, in `is_key_trusted`.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (point, rest) = bytes.split_first_chunk::<POINT_BYTES>()?;
        let (to, signature) = rest.split_first_chunk::<KEY_DIGEST_BYTES>()?;
        let has_valid_length = (1..=SIGNATURE_BYTES_MAX).contains(&signature.len());
        let from = PublicKey::from_point(point).ok().filter(|_| has_valid_length)?;
        Some(Self { from, to: KeyDigest::from_bytes(*to), signature: signature.to_vec() })
    }
}

/// Returns whether `presented` is one of the `trusted` keys, or is linked to one by the node's
/// rollovers. The rollovers must be ordered oldest first.
pub fn is_key_trusted(
    trusted: &[KeyDigest],
    rollovers: &[Rollover],
    (cluster, node): (&str, &str),
    presented: KeyDigest,
) -> bool {
    let mut trusted = trusted.to_vec();
    for rollover in rollovers.iter().take(ROLLOVERS_MAX) {
        if trusted.contains(&rollover.from.digest()) && rollover.is_valid(cluster, node) {
            trusted.push(rollover.to);
        }
    }
    trusted.contains(&presented)
}

#[cfg(test)]
mod tests {
    use ring::rand::SystemRandom;

    use super::*;
    use crate::key::KeyDocument;

    const NODE: (&str, &str) = ("cluster", "node");

    /// Builds a chain of keys in which each signs the next.
    fn chain(length: usize) -> (Vec<KeyDigest>, Vec<Rollover>) {
        let random = SystemRandom::new();
        let documents: Vec<_> =
            (0..length).map(|_| KeyDocument::generate(&random).unwrap()).collect();
        let keys =
            documents.iter().map(|document| SigningKey::parse(document.expose(), &random).unwrap());
        let keys: Vec<_> = keys.collect();
        let digests: Vec<_> = keys.iter().map(|key| key.public_key().digest()).collect();
        let pairs = keys.iter().zip(digests.iter().skip(1));
        let rollovers: Vec<_> =
            pairs.map(|(old, new)| Rollover::sign(old, NODE, *new).unwrap()).collect();
        (digests, rollovers)
    }

    #[test]
    fn new_key_is_trusted_only_through_its_predecessors() {
        let (keys, rollovers) = chain(4);
        let (unrelated_keys, unrelated_chain) = chain(2);
        for (trusted, presented, expected) in [
            (keys[0], keys[0], true),
            (keys[0], keys[3], true),
            (keys[2], keys[3], true),
            (keys[3], keys[0], false),
            (unrelated_keys[0], keys[3], false),
            (keys[0], unrelated_keys[1], false),
        ] {
            assert_eq!(
                is_key_trusted(&[trusted], &rollovers, NODE, presented),
                expected,
                "{trusted:?} {presented:?}"
            );
        }
        let mixed = [rollovers.clone(), unrelated_chain].concat();
        assert!(
            !is_key_trusted(&keys, &mixed, NODE, unrelated_keys[1]),
            "an unrelated chain must not be trusted"
        );
        assert!(
            !is_key_trusted(&keys[..1], &rollovers[1..], NODE, keys[3]),
            "a chain with a gap must not be trusted"
        );
        for other in [("cluster", "other"), ("other", "node")] {
            assert!(!is_key_trusted(&keys[..1], &rollovers, other, keys[3]), "{other:?}");
        }
    }

    #[test]
    fn changing_any_byte_invalidates_the_rollover() {
        let (keys, rollovers) = chain(2);
        let bytes = rollovers[0].encode();
        assert_eq!(Rollover::decode(&bytes).as_ref(), Some(&rollovers[0]));
        for position in 0..bytes.len() {
            let mut altered = bytes.clone();
            altered[position] ^= 1;
            let decoded: Vec<_> = Rollover::decode(&altered).into_iter().collect();
            assert!(!is_key_trusted(&keys[..1], &decoded, NODE, keys[1]), "byte {position}");
        }
        for length in [0, 64, 96, 97, 200] {
            let resized: Vec<u8> = bytes.iter().copied().cycle().take(length).collect();
            assert_eq!(Rollover::decode(&resized), None, "{length} bytes");
        }
    }
}
