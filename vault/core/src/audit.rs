//! What the cluster knows of each manager's audit log: where its chains ended when it last said so. A chain that no longer leads
//! through that point was cut off or rewritten, and every manager can tell. The records themselves are not here.

pub mod attribution;
mod checkpoint;

use std::collections::BTreeMap;
use std::fmt;

use crate::id::NodeId;
use crate::keys::seal::Sealed;
use crate::node::Node;
use crate::time::Timestamp;

pub use checkpoint::{Checkpoint, CheckpointError};

pub const DAY_SECS: u64 = 86_400;
/// How long a finding is warned of. Nobody can clear it earlier: whoever caused it could, too.
const FINDING_WARNS_SECS: u64 = 7 * DAY_SECS;
/// Findings that are kept: one of each kind, for each log of seven managers.
const FINDINGS_MAX: usize = 64;

/// One of a manager's chains of records. They are kept apart, so that a flood of one kind pushes out none of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Log {
    Changes,
    /// Reads of values, and logins.
    Reads,
    /// All other calls, and refusals.
    Calls,
}

impl Log {
    pub const ALL: [Self; 3] = [Self::Changes, Self::Reads, Self::Calls];

    pub fn name(self) -> &'static str {
        match self {
            Self::Changes => "changes",
            Self::Reads => "reads",
            Self::Calls => "calls",
        }
    }

    /// Returns the name of the log that keeps a share of each caller's records once this one is full.
    pub fn rescued_name(self) -> &'static str {
        match self {
            Self::Changes => "changes-rescued",
            Self::Reads => "reads-rescued",
            Self::Calls => "calls-rescued",
        }
    }

    /// Returns the log whose rescued records have this name.
    pub fn parse_rescued(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|log| log.rescued_name() == name)
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|log| log.name() == name)
    }

    /// Its own of three things that stand in the order of `ALL`.
    pub fn of<T>(self, [changes, reads, calls]: &[T; 3]) -> &T {
        match self {
            Self::Changes => changes,
            Self::Reads => reads,
            Self::Calls => calls,
        }
    }
}

/// The last record of a chain. Its digest covers all records before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// 0 while there is none.
    pub number: u64,
    pub digest: [u8; 32],
}

/// How a chain stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// The oldest record that is kept, and its time.
    pub first: u64,
    pub first_at: Timestamp,
    pub head: Head,
    /// The last record that does not follow the one before it; 0 if all do.
    pub broken_at: u64,
}

/// What a manager finds in its files when it is asked about an earlier head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub chain: Chain,
    /// The number that was asked about, with the digest that is there now: zeros if the record is not.
    pub earlier: Head,
}

/// What happened to records that should still be there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The chain had reached this record, and ends before it.
    Cut(u64),
    /// This record, or one before it, is not what it was.
    Rewritten(u64),
    /// The records before this one went before their time: for lack of room, or by somebody's hand.
    Dropped(u64),
}

impl fmt::Display for Loss {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cut(number) => {
                write!(out, "was cut off or deleted: it had reached record {number}")
            }
            Self::Rewritten(number) => write!(out, "was rewritten at or before record {number}"),
            Self::Dropped(number) => write!(out, "lost the records before {number} too early"),
        }
    }
}

impl Report {
    /// Compares it with how the chain stood at an earlier time. Records are due to be kept for `keep_secs`.
    pub fn losses(
        &self,
        log: Log,
        (known, known_at): (&Chain, Timestamp),
        (keep_secs, now): (u64, Timestamp),
    ) -> Vec<Loss> {
        let (chain, number) = (&self.chain, known.head.number);
        let mut losses = Vec::new();
        if chain.head.number < number {
            losses.push(Loss::Cut(number));
        } else if chain.broken_at != 0 && chain.broken_at != known.broken_at {
            losses.push(Loss::Rewritten(chain.broken_at));
        } else if number != 0 && chain.first <= number && self.earlier != known.head {
            losses.push(Loss::Rewritten(number));
        }
        // What is dropped for its age leaves the last expired record behind, which the chain vouches for.
        let is_young = |at: Timestamp| at.secs().saturating_add(keep_secs) > now.secs();
        let has_no_witness = chain.first > known.first.max(1) && is_young(chain.first_at);
        let has_lost_head = number != 0 && chain.first > number && is_young(known_at);
        if log != Log::Calls && (has_no_witness || has_lost_head) {
            losses.push(Loss::Dropped(chain.first));
        }
        losses
    }
}

/// What a manager said last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Published {
    /// A node that becomes a manager again has another one, and new files.
    pub raft_id: u64,
    pub at: Timestamp,
    pub keep_secs: u64,
    pub chains: [Chain; 3],
}

/// A loss that the cluster found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub node: NodeId,
    /// The node may be gone when this is read.
    pub hostname: String,
    pub log: Log,
    pub loss: Loss,
    pub at: Timestamp,
}

impl Finding {
    /// Whether it is still warned of.
    pub fn is_recent(&self, now_secs: u64) -> bool {
        self.at.secs().saturating_add(FINDING_WARNS_SECS) > now_secs
    }
}

/// A command about the audit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The key that signs checkpoints. The first one stays.
    SetKey(Sealed),
    /// A manager's chains, each with what it has at the head that it published before.
    Publish { node: NodeId, keep_secs: u64, reports: Box<[Report; 3]> },
}

/// All that the state has of the audit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heads {
    pub key: Option<Sealed>,
    pub managers: BTreeMap<NodeId, Published>,
    /// The oldest first.
    pub findings: Vec<Finding>,
}

impl Heads {
    /// What a manager published of the files that it has now.
    pub fn of(&self, node: &Node) -> Option<&Published> {
        self.managers.get(&node.id).filter(|known| Some(known.raft_id) == node.raft_id)
    }

    /// How long records are due to be kept: one manager alone cannot shorten that unnoticed.
    pub fn keep_secs(&self) -> u64 {
        self.managers.values().map(|one| one.keep_secs).max().unwrap_or(0)
    }

    /// Takes a manager's new heads, and keeps what they show to be lost. An answer about another head than the known one is stale.
    pub(crate) fn publish(
        &mut self,
        node: &Node,
        keep_secs: u64,
        reports: &[Report; 3],
        at: Timestamp,
    ) {
        let Some(raft_id) = node.raft_id else { return };
        if let Some(known) = self.of(node).copied() {
            let is_stale =
                |log: Log| log.of(reports).earlier.number != log.of(&known.chains).head.number;
            if Log::ALL.into_iter().any(is_stale) {
                return;
            }
            for log in Log::ALL {
                let before = (log.of(&known.chains), known.at);
                let losses = log.of(reports).losses(log, before, (self.keep_secs(), at));
                self.keep(node, log, &losses, at);
            }
        }
        let chains = reports.map(|report| report.chain);
        self.managers.insert(node.id, Published { raft_id, at, keep_secs, chains });
    }

    fn keep(&mut self, node: &Node, log: Log, losses: &[Loss], at: Timestamp) {
        let kind = |one: &Finding| (one.node, one.log, std::mem::discriminant(&one.loss));
        for loss in losses.iter().copied() {
            let new = Finding { node: node.id, hostname: node.hostname.clone(), log, loss, at };
            self.findings.retain(|old| kind(old) != kind(&new));
            self.findings.push(new);
        }
        self.findings.drain(..self.findings.len().saturating_sub(FINDINGS_MAX));
    }
}

/// One place that a manager copies its records to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SinkFacts {
    /// `file` or `journal`.
    pub name: &'static str,
    /// Records that it has not taken yet.
    pub behind: u64,
    /// Records that were dropped before it took them, since the daemon started.
    pub missed: u64,
    pub trouble: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::{Action, ClusterAction};
    use crate::state::tests::create_cluster;

    fn day(day: u64) -> Timestamp {
        Timestamp::from_nanos(day * DAY_SECS * 1_000_000_000)
    }

    fn head(number: u64, digest: u8) -> Head {
        Head { number, digest: [digest; 32] }
    }

    fn report(first: u64, first_day: u64, last: u64, earlier: Head) -> Report {
        let chain = Chain { first, first_at: day(first_day), head: head(last, 1), broken_at: 0 };
        Report { chain, earlier }
    }

    // Case 55.
    #[test]
    fn a_chain_has_to_lead_through_its_last_head_and_keep_its_records_for_their_time() {
        let known = report(10, 20, 50, Head::default()).chain;
        let mut broken = report(10, 20, 60, head(50, 1));
        broken.chain.broken_at = 30;
        for (what, report, expected) in [
            ("it grew", report(10, 20, 60, head(50, 1)), None),
            ("old records went", report(20, 34, 60, head(50, 1)), None),
            ("cut", report(10, 20, 49, head(50, 0)), Some(Loss::Cut(50))),
            ("written anew", report(10, 20, 60, head(50, 2)), Some(Loss::Rewritten(50))),
            ("edited", broken, Some(Loss::Rewritten(30))),
            ("young records went", report(20, 36, 60, head(50, 1)), Some(Loss::Dropped(20))),
            ("begun anew, backdated", report(51, 0, 60, head(50, 0)), Some(Loss::Dropped(51))),
        ] {
            let losses = |log| report.losses(log, (&known, day(399)), (365 * DAY_SECS, day(400)));
            assert_eq!(losses(Log::Changes), Vec::from_iter(expected), "{what}");
            let of_calls = expected.filter(|loss| !matches!(loss, Loss::Dropped(_)));
            assert_eq!(losses(Log::Calls), Vec::from_iter(of_calls), "{what}");
        }
    }

    // Case 55.
    #[test]
    fn a_finding_outlasts_later_heads_and_neither_a_stale_report_nor_a_new_manager_makes_one() {
        let Action::Cluster(ClusterAction::Create(first)) = create_cluster() else {
            unreachable!()
        };
        let (mut heads, node) = (Heads::default(), Node { raft_id: Some(1), ..first.node });
        let mut publish = |node: &Node, last, earlier| {
            heads.publish(node, DAY_SECS, &[report(1, 0, last, earlier); 3], day(1));
            (heads.of(node).unwrap().chains[0].head.number, heads.findings.len())
        };
        assert_eq!(publish(&node, 50, Head::default()), (50, 0));
        assert_eq!(publish(&node, 40, Head::default()), (50, 0), "stale");
        let node = Node { raft_id: Some(2), ..node };
        assert_eq!(publish(&node, 9, Head::default()), (9, 0), "promoted again");
        assert_eq!(publish(&node, 5, head(9, 0)), (5, 3));
        assert_eq!(publish(&node, 4, head(5, 0)), (4, 3), "one of a kind");
        assert_eq!(publish(&node, 6, head(4, 1)), (6, 3));
        let is_recent = |on| heads.findings[0].is_recent(day(on).secs());
        assert!(is_recent(7) && !is_recent(8));
    }
}
