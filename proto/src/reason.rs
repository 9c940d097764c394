//! Reason codes, which let a client tell errors apart without reading their messages.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// The gRPC metadata key that holds a reason's number.
const KEY: &str = "coffer-reason";

/// Why a call failed, where its gRPC code is too coarse for some client.
///
/// Nodes of different versions exchange these numbers, so never change or reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum ErrorReason {
    /// The call needs a serving manager, but this node is in no cluster.
    NotInCluster = 1,
    /// The call needs a serving manager, but this one is locked.
    Locked = 2,
    /// The call needs a serving manager, but this node is a worker.
    Worker = 3,
    NoLeader = 4,
    /// The calling node was removed from the cluster.
    NodeRemoved = 5,
    ClusterExists = 6,
    InvalidJoinToken = 7,
    /// The node cannot be unlocked, because it is in no cluster.
    NothingToUnlock = 8,
    NotLocked = 9,
    RootRotationRunning = 10,
    /// The object has changed since the caller read it.
    Conflict = 11,
    /// The version's state rules out the change, as when a rollback follows another.
    VersionNeeded = 12,
    UnknownFilter = 13,
    /// The logs are incomplete, because some nodes are unreachable.
    MissingLogs = 14,
    SshKeyRejected = 15,
    /// A certificate profile does not allow the request.
    OutsideProfile = 16,
}

impl ErrorReason {
    /// Returns the reason of a status, unless it has none that this version knows.
    pub fn of(status: &Status) -> Option<Self> {
        let number: i32 = status.metadata().get(KEY)?.to_str().ok()?.parse().ok()?;
        Self::try_from(number).ok()
    }

    /// Adds this reason to a status.
    pub fn attach(self, mut status: Status) -> Status {
        status.metadata_mut().insert(KEY, MetadataValue::from(i32::from(self)));
        status
    }

    /// Returns whether the call failed because the node is not a serving manager.
    pub fn is_wrong_role(self) -> bool {
        matches!(self, Self::NotInCluster | Self::Locked | Self::Worker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_survives_the_http_headers() {
        let sent = ErrorReason::NodeRemoved.attach(Status::permission_denied("any words"));
        let received = Status::from_header_map(sent.into_http::<()>().headers()).unwrap();
        assert_eq!(ErrorReason::of(&received), Some(ErrorReason::NodeRemoved));
    }

    #[test]
    fn missing_or_unknown_reason_is_ignored() {
        let mut status = Status::permission_denied("it was removed from the cluster");
        assert_eq!(ErrorReason::of(&status), None);
        status.metadata_mut().insert(KEY, MetadataValue::from_static("9999"));
        assert_eq!(ErrorReason::of(&status), None);
    }
}
