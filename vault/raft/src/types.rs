//! The type configuration for openraft.

use std::fmt;
use std::sync::Arc;

use coffer_core::id::NodeId;
use coffer_core::node::KeyPin;
use coffer_core::node::manager_list::ListedManager;
use coffer_core::node::peer_set::MemberList;
use coffer_core::state::command::{Command, Outcome};
use coffer_core::time::Timestamp;
use coffer_os::entropy;
use coffer_storage::log::Position;

/// A command in the Raft log. `Debug` and `Display` print only the word "command", never its
/// contents.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Proposal(pub Arc<Command>);

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("command")
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("command")
    }
}

/// The outcome of applying an entry, or `None` for Raft's internal entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ApplyResponse(pub Option<Outcome>);

/// A manager's entry in the Raft membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Member {
    pub node_id: String,
    /// The address that other managers connect to, as `IP:PORT`.
    pub addr: String,
    /// The peer keys that the manager may use to authenticate to other managers.
    pub keys: Vec<KeyPin>,
}

impl From<ListedManager> for Member {
    fn from(ListedManager { id, addr, keys, .. }: ListedManager) -> Self {
        Self { node_id: id.to_string(), addr, keys }
    }
}

/// Returns a membership with one voter.
pub(super) fn sole_voter(manager: ListedManager) -> Membership {
    let voters = vec![[manager.raft_id].into()];
    let members = std::collections::BTreeMap::from([(manager.raft_id, Member::from(manager))]);
    Membership::new(voters, members).expect("the only voter is a member")
}

/// Converts Raft's stored membership to a member list.
pub(super) fn member_list(stored: &StoredMembership) -> MemberList {
    let members = stored.membership().nodes().filter_map(|(raft_id, member)| {
        let Member { node_id, addr, keys } = member.clone();
        Some(ListedManager { id: NodeId::parse(&node_id).ok()?, raft_id: *raft_id, addr, keys })
    });
    MemberList { index: stored.log_id().map_or(0, |id| id.index()), members: members.collect() }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.node_id, self.addr)
    }
}

openraft::declare_raft_types!(
    /// The types that openraft is generic over.
    pub(crate) Types:
        D = Proposal,
        R = ApplyResponse,
        NodeId = u64,
        Node = Member,
);

pub(super) type ServerMetrics = openraft::metrics::RaftServerMetrics<Types>;
pub(super) type LeaderId = openraft::type_config::alias::CommittedLeaderIdOf<Types>;
pub(super) type LogId = openraft::type_config::alias::LogIdOf<Types>;
pub(super) type Vote = openraft::type_config::alias::VoteOf<Types>;
pub(super) type Entry = openraft::type_config::alias::EntryOf<Types>;
pub(super) type Payload = openraft::EntryPayload<Proposal, Membership>;
pub(super) type Membership = openraft::Membership<u64, Member>;
pub(super) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<Types>;
pub(super) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// Converts an openraft log ID to a log position.
pub(super) fn position(id: &LogId) -> Position {
    let leader = id.committed_leader_id();
    Position { term: leader.term, node: leader.node_id, index: id.index() }
}

/// Converts a log position to an openraft log ID.
pub(super) fn log_id(position: Position) -> LogId {
    let leader = LeaderId { term: position.term, node_id: position.node };
    LogId::new(leader, position.index)
}

/// A command's log ID and timestamp. A manager whose disk was restored can be elected in the same
/// term twice, and then only the timestamps tell its two logs apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StampedId {
    pub id: LogId,
    pub stamp: Timestamp,
}

impl StampedId {
    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        Some(Self { id: entry.log_id, stamp: stamp(entry)? })
    }
}

/// Adds a random part of a microsecond to a new command's timestamp.
///
/// After a restart, timestamps continue from the last one in the log. A clock that ticks only every
/// few milliseconds could therefore give a restored manager the timestamp of a command that it has
/// forgotten. The addition is shorter than any commit, so it cannot move the cluster's time ahead.
pub(crate) fn with_jitter(stamp: Timestamp) -> Timestamp {
    stamp.plus(u64::from_le_bytes(entropy::random()) % 1_000)
}

/// Returns the timestamp of an entry's command, or `None` for Raft's internal entries.
pub(super) fn stamp(entry: &Entry) -> Option<Timestamp> {
    match &entry.payload {
        Payload::Normal(proposal) => Some(proposal.0.at),
        Payload::Blank | Payload::Membership(_) => None,
    }
}
