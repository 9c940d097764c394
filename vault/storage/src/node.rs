//! The file that records which cluster and node this disk belongs to, sealed under the disk key.
//!
//! The file body is `cluster ID 25 | node ID 25 | raft ID u64 | recovery epoch u32`.

use coffer_core::id::{ClusterId, NodeId};

use super::seal::{FileError, FileFormat, array, open_file, seal_file};

/// The file name in the cluster directory.
pub const NAME: &str = "node";
const FORM: FileFormat = FileFormat { magic: b"COFFNOD1", version: 1 };
const BODY_BYTES: usize = 25 + 25 + 8 + 4;

/// This manager's identity in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The manager's Raft ID, which is never reused within a cluster.
    pub raft_id: u64,
    /// A number that increases whenever the cluster is restored from a backup or a new cluster is
    /// forced.
    pub recovery_epoch: u32,
}

impl Membership {
    /// Returns the associated data that binds this manager's other files to its cluster and node
    /// IDs.
    pub fn context(self) -> Vec<u8> {
        let mut context = Vec::with_capacity(50);
        context.extend_from_slice(self.cluster.object().as_bytes());
        context.extend_from_slice(self.node.object().as_bytes());
        context
    }

    /// Encodes and seals the file. The nonce must be random.
    pub fn to_file(self, disk_key: &[u8; 32], nonce: [u8; 24]) -> Vec<u8> {
        let mut body = self.context();
        body.extend_from_slice(&self.raft_id.to_le_bytes());
        body.extend_from_slice(&self.recovery_epoch.to_le_bytes());
        seal_file(FORM, disk_key, nonce, &[], &body)
    }

    /// Decrypts and parses the file.
    pub fn parse(disk_key: &[u8; 32], file: &[u8]) -> Result<Self, FileError> {
        let body = open_file(NAME, FORM, disk_key, &[], file)?;
        let content_error = || FileError::Content { file: NAME, offset: 40 };
        if body.len() != BODY_BYTES {
            return Err(content_error());
        }
        let text_at = |offset: usize| {
            std::str::from_utf8(&body[offset..offset + 25]).map_err(|_| content_error())
        };
        Ok(Self {
            cluster: ClusterId::parse(text_at(0)?).map_err(|_| content_error())?,
            node: NodeId::parse(text_at(25)?).map_err(|_| content_error())?,
            raft_id: u64::from_le_bytes(array(&body, 50)),
            recovery_epoch: u32::from_le_bytes(array(&body, 58)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn membership_round_trips_and_rejects_corruption() {
        let membership = Membership {
            cluster: ClusterId::from_entropy([1; 17]),
            node: NodeId::from_entropy([2; 17]),
            raft_id: 1,
            recovery_epoch: 3,
        };
        let file = membership.to_file(&[1; 32], [2; 24]);
        coffer_testkit::assert_golden("node", &file);
        assert_eq!(Membership::parse(&[1; 32], &file), Ok(membership));
        for offset in 0..file.len() {
            let mut altered = file.clone();
            altered[offset] ^= 1;
            assert!(Membership::parse(&[1; 32], &altered).is_err(), "byte {offset}");
        }
    }
}
