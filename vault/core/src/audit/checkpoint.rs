//! Encodes a manager's chain heads as one signed line for storing outside the cluster (see
//! "Checkpoints" in `docs/reference/formats.md`).

use coffer_pki::ed25519;
use data_encoding::HEXLOWER;

use super::{Head, Log};
use crate::id::{ClusterId, NodeId};
use crate::keys::seal::Plaintext;
use crate::time::Timestamp;

const PREFIX: &str = "coffer-audit-1";

/// A manager's chain heads at a point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub at: Timestamp,
    pub heads: [Head; 3],
}

/// An error for a malformed or incorrectly signed checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    #[error("expected a complete line from 'coffer audit checkpoint', starting with {PREFIX}")]
    Form,
    #[error("the checkpoint was not signed by this cluster, or has been modified")]
    Signature,
}

impl Checkpoint {
    /// Returns the signed line, or `None` if the key is not 32 bytes long.
    pub fn sign(&self, key: &Plaintext) -> Option<String> {
        let heads = Log::ALL.map(|log| {
            let Head { number, digest } = log.select(&self.heads);
            format!("{}:{number}:{}", log.name(), HEXLOWER.encode(digest))
        });
        let heads = heads.join(" ");
        let public_key = HEXLOWER.encode(&ed25519::public_key(key.expose())?);
        let text = format!(
            "{PREFIX} {} {} {} {heads} {public_key}",
            self.cluster,
            self.node,
            self.at.secs()
        );
        Some(format!("{text} {}", HEXLOWER.encode(&ed25519::sign(key.expose(), text.as_bytes())?)))
    }

    /// Parses a line and verifies that this key signed it.
    pub fn parse(line: &str, key: &Plaintext) -> Result<Self, CheckpointError> {
        let (text, signature) = line.trim().rsplit_once(' ').ok_or(CheckpointError::Form)?;
        let parsed = Self::read(text).zip(unhex::<64>(signature));
        let (checkpoint, signature) = parsed.ok_or(CheckpointError::Form)?;
        let public_key = ed25519::public_key(key.expose()).ok_or(CheckpointError::Signature)?;
        let is_signed = ed25519::is_signed(&public_key, text.as_bytes(), &signature);
        is_signed.then_some(checkpoint).ok_or(CheckpointError::Signature)
    }

    fn read(text: &str) -> Option<Self> {
        let words: Vec<&str> = text.splitn(9, ' ').collect();
        let [PREFIX, cluster, node, secs, changes, reads, calls, _public] = words[..] else {
            return None;
        };
        let head = |word: &str| {
            let (number, digest) = word.split_once(':')?.1.split_once(':')?;
            Some(Head { number: number.parse().ok()?, digest: unhex(digest)? })
        };
        Some(Self {
            cluster: ClusterId::parse(cluster).ok()?,
            node: NodeId::parse(node).ok()?,
            at: Timestamp::from_nanos(secs.parse::<u64>().ok()?.checked_mul(1_000_000_000)?),
            heads: [head(changes)?, head(reads)?, head(calls)?],
        })
    }
}

fn unhex<const N: usize>(text: &str) -> Option<[u8; N]> {
    HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_round_trips_and_tampering_is_rejected() {
        let key = Plaintext::new(vec![7; 32]);
        let checkpoint = Checkpoint {
            cluster: ClusterId::from_entropy([1; 17]),
            node: NodeId::from_entropy([2; 17]),
            at: Timestamp::from_nanos(5_000_000_000),
            heads: [1, 2, 3].map(|n| Head { number: n.into(), digest: [n; 32] }),
        };
        let line = checkpoint.sign(&key).unwrap();
        assert_eq!(Checkpoint::parse(&line, &key), Ok(checkpoint));
        let other = Plaintext::new(vec![8; 32]);
        assert_eq!(Checkpoint::parse(&line, &other), Err(CheckpointError::Signature));
        for offset in 0..line.len() {
            let mut changed = line.clone().into_bytes();
            changed[offset] ^= 1;
            let changed = String::from_utf8(changed).unwrap();
            assert!(Checkpoint::parse(&changed, &key).ok().is_none(), "byte {offset}");
            assert!(
                Checkpoint::parse(line.get(..offset).unwrap(), &key).ok().is_none(),
                "cut at {offset}"
            );
        }
    }
}
