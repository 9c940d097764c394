//! Node IDs, computed as a keyed hash of the node's identity. They are stable across restarts with
//! the same key and cannot be guessed without it.
//!
//! Unguessable IDs are not enough to protect a file, so the server also asks the kernel to disable
//! opening by file handle.

use crate::saturate;

#[expect(
    deprecated,
    reason = "the only keyed hash in std whose output is stable across releases"
)]
use std::hash::SipHasher;

use std::hash::Hasher as _;

/// A node ID as the kernel sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ino(pub(crate) u64);

/// The hidden root of the superblock.
pub(crate) const ROOT: Ino = Ino(1);

/// A domain separator, so that different kinds of node never share a hash input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Domain {
    TopDirectory,
    SetDirectory,
    TopFile,
    SetFile,
    Revision,
    Events,
    Subdirectory,
}

impl Domain {
    fn tag(self) -> u8 {
        match self {
            Self::TopDirectory => 1,
            Self::SetDirectory => 2,
            Self::TopFile => 3,
            Self::SetFile => 4,
            Self::Revision => 5,
            Self::Events => 6,
            Self::Subdirectory => 7,
        }
    }
}

/// The keyed hash that generates node IDs.
pub(crate) struct NodeIds {
    key: (u64, u64),
}

impl NodeIds {
    pub(crate) fn new(key: [u8; 16]) -> Self {
        let number = u128::from_le_bytes(key);
        let low = u64::try_from(number & u128::from(u64::MAX)).unwrap_or_default();
        let high = u64::try_from(number >> 64).unwrap_or_default();
        Self { key: (low, high) }
    }

    /// Hashes `parts`. Each part is prefixed with its length, so that different lists never produce
    /// the same input.
    pub(crate) fn hash_parts(&self, domain: Domain, parts: &[&[u8]]) -> u64 {
        #[expect(deprecated, reason = "the output of `SipHasher` is stable across releases")]
        let mut hasher = SipHasher::new_with_keys(self.key.0, self.key.1);
        hasher.write(&[domain.tag()]);
        for part in parts {
            hasher.write(&saturate::<u64>(part.len()).to_le_bytes());
            hasher.write(part);
        }
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_boundaries_and_domain_affect_the_hash() {
        let ids = NodeIds::new([7; 16]);
        let joined = ids.hash_parts(Domain::TopFile, &[b"ab", b"c"]);
        assert_ne!(joined, ids.hash_parts(Domain::TopFile, &[b"a", b"bc"]));
        assert_ne!(joined, ids.hash_parts(Domain::SetFile, &[b"ab", b"c"]));
    }

    #[test]
    fn hash_matches_known_value() {
        // A new daemon recomputes the IDs while descriptors are still open, so changing the hash
        // would break upgrades.
        let ids = NodeIds::new([7; 16]);
        // Computed independently as SipHash-2-4 over 03 and the two parts with their eight-byte
        // lengths.
        assert_eq!(ids.hash_parts(Domain::TopFile, &[b"ab", b"c"]), 1_920_339_562_076_738_283);
    }
}
