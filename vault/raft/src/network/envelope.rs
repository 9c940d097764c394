//! The metadata on every RPC between managers: cluster ID, recovery epoch, sender and recipient.
//! Entries and votes from another cluster, or from before a recovery, are rejected before Raft sees
//! them.

use coffer_core::id::ClusterId;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Request, Status};

const CLUSTER: &str = "coffer-cluster";
const EPOCH: &str = "coffer-epoch";
const FROM: &str = "coffer-from";
const TO: &str = "coffer-to";

/// The identity that this manager presents to its peers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Envelope {
    pub cluster: ClusterId,
    pub recovery_epoch: u32,
    pub raft_id: u64,
}

impl Envelope {
    /// Builds a request addressed to another manager.
    pub(super) fn request<T>(self, to: u64, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        let id = self.cluster.to_string();
        let id = AsciiMetadataValue::try_from(id)
            .expect("IDs contain only digits and lowercase letters");
        metadata.insert(CLUSTER, id);
        metadata.insert(EPOCH, self.recovery_epoch.into());
        metadata.insert(FROM, self.raft_id.into());
        metadata.insert(TO, to.into());
        request
    }

    /// Checks that a request is addressed to this manager, and returns the sender's Raft ID.
    pub(super) fn verify(self, metadata: &MetadataMap) -> Result<u64, Status> {
        let text = |key| metadata.get(key).and_then(|value| value.to_str().ok());
        let number = |key| text(key).and_then(|text| text.parse::<u64>().ok());
        if text(CLUSTER) != Some(self.cluster.to_string().as_str()) {
            return Err(Status::failed_precondition("this manager belongs to another cluster"));
        }
        if number(EPOCH) != Some(u64::from(self.recovery_epoch)) {
            let text =
                "recovery epoch mismatch: one of the two managers predates a cluster recovery";
            return Err(Status::failed_precondition(text));
        }
        if number(TO) != Some(self.raft_id) {
            return Err(Status::failed_precondition(
                "the request is addressed to a different manager",
            ));
        }
        number(FROM)
            .filter(|from| *from != self.raft_id)
            .ok_or_else(|| Status::failed_precondition("the request does not identify its sender"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Covers case 41 in docs/attacks.md.
    #[test]
    fn cluster_epoch_and_recipient_must_match() {
        let cluster_id = ClusterId::from_entropy([1; 17]);
        let other_cluster = ClusterId::from_entropy([2; 17]);
        let envelope =
            |cluster, recovery_epoch, raft_id| Envelope { cluster, recovery_epoch, raft_id };
        let receiver = envelope(cluster_id, 3, 7);
        for (sender, to, expected) in [
            (envelope(cluster_id, 3, 1), 7, Some(1)),
            (envelope(other_cluster, 3, 1), 7, None),
            (envelope(cluster_id, 2, 1), 7, None),
            (envelope(cluster_id, 4, 1), 7, None),
            (envelope(cluster_id, 3, 1), 8, None),
            (envelope(cluster_id, 3, 7), 7, None),
        ] {
            let request = sender.request(to, ());
            assert_eq!(receiver.verify(request.metadata()).ok(), expected, "{sender:?} to {to}");
        }
        assert!(receiver.verify(&MetadataMap::new()).is_err(), "empty metadata is rejected");
    }
}
