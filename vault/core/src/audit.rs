//! The replicated record of the chain heads that each manager last published for its audit log. If
//! a hash chain no longer contains its published head, every manager can tell that it was truncated
//! or rewritten. The audit records themselves are not stored here.

pub mod attribution;
mod checkpoint;
mod cluster_action;
mod event_detail;

use std::collections::BTreeMap;
use std::fmt;

use crate::id::NodeId;
use crate::keys::seal::Sealed;
use crate::node::Node;
use crate::time::Timestamp;

pub use checkpoint::{Checkpoint, CheckpointError};
pub use cluster_action::ClusterAction;
pub(crate) use event_detail::EventDetail;

pub const DAY_SECS: u64 = 86_400;
/// How long to keep warning about lost audit records. The warning cannot be dismissed, because an
/// attacker could then dismiss it too.
const FINDING_WARNING_SECS: u64 = 7 * DAY_SECS;
/// The maximum number of findings to keep. In a cluster of seven managers, this is enough for one
/// finding of each kind for every audit log.
const FINDINGS_MAX: usize = 64;

/// One of a manager's audit logs. They are separate so that a flood of one kind of record cannot
/// evict another kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Log {
    Changes,
    /// Reads of stored values, logins, and changes to Consul's keys.
    Reads,
    /// All other calls, including rejected ones.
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

    /// Returns the name of this log's rescue log. When this log is full and must drop records
    /// early, the rescue log keeps a limited number of them for each caller.
    pub fn rescued_name(self) -> &'static str {
        match self {
            Self::Changes => "changes-rescued",
            Self::Reads => "reads-rescued",
            Self::Calls => "calls-rescued",
        }
    }

    /// Returns the log that the named rescue log belongs to.
    pub fn parse_rescued(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|log| log.rescued_name() == name)
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|log| log.name() == name)
    }

    /// Selects this log's element from an array in the order of `ALL`.
    pub fn select<T>(self, [changes, reads, calls]: &[T; 3]) -> &T {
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
    /// The record's number, or 0 if the chain is empty.
    pub number: u64,
    pub digest: [u8; 32],
}

/// The state of a hash chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// The number and time of the oldest retained record.
    pub first: u64,
    pub first_at: Timestamp,
    pub head: Head,
    /// The last record that does not link to its predecessor, or 0 if the chain is intact.
    pub broken_at: u64,
}

/// A manager's report on one of its hash chains, which is compared with a previously known head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub chain: Chain,
    /// The number of the previously known head, and the digest that this record has now. The digest
    /// is all zeros if the record is missing.
    pub earlier: Head,
}

/// A way in which records that should have been retained were lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The chain was truncated: it used to include this record number, but now ends earlier.
    Cut(u64),
    /// This record or an earlier one was modified.
    Rewritten(u64),
    /// The records before this one were dropped early, either for lack of space or deliberately.
    Dropped(u64),
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cut(number) => {
                write!(f, "was cut off or deleted: it had reached record {number}")
            }
            Self::Rewritten(number) => write!(f, "was rewritten at or before record {number}"),
            Self::Dropped(number) => write!(f, "lost the records before {number} too early"),
        }
    }
}

impl Report {
    /// Compares the report with the chain's earlier state, and returns any losses. `keep_secs` is
    /// the retention period.
    pub fn losses(
        &self,
        log: Log,
        previous: &Chain,
        previous_at: Timestamp,
        keep_secs: u64,
        now: Timestamp,
    ) -> Vec<Loss> {
        let chain = &self.chain;
        let number = previous.head.number;
        let mut losses = Vec::new();
        if chain.head.number < number {
            losses.push(Loss::Cut(number));
        } else if chain.broken_at != 0 && chain.broken_at != previous.broken_at {
            losses.push(Loss::Rewritten(chain.broken_at));
        } else if number != 0 && chain.first <= number && self.earlier != previous.head {
            losses.push(Loss::Rewritten(number));
        }
        // Normal expiry always keeps the newest expired record. If the oldest retained record has
        // not expired, the records before it were therefore dropped too early.
        let is_young = |time: Timestamp| time.secs().saturating_add(keep_secs) > now.secs();
        let has_no_witness = chain.first > previous.first.max(1) && is_young(chain.first_at);
        let has_lost_head = number != 0 && chain.first > number && is_young(previous_at);
        if log != Log::Calls && (has_no_witness || has_lost_head) {
            losses.push(Loss::Dropped(chain.first));
        }
        losses
    }
}

/// The chain heads that a manager last published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishedHeads {
    /// The manager's Raft ID, which identifies its logs. A node that is promoted again gets a new
    /// Raft ID and starts new logs.
    pub raft_id: u64,
    pub at: Timestamp,
    pub keep_secs: u64,
    pub chains: [Chain; 3],
}

/// A loss of audit records that the cluster detected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub node: NodeId,
    /// The node's hostname. It is stored here because the node may be removed before the finding is
    /// displayed.
    pub hostname: String,
    pub log: Log,
    pub loss: Loss,
    pub at: Timestamp,
}

impl Finding {
    /// Returns whether the finding should still produce a warning.
    pub fn is_recent(&self, now_secs: u64) -> bool {
        self.at.secs().saturating_add(FINDING_WARNING_SECS) > now_secs
    }
}

/// A change to the replicated audit state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditChange {
    /// Sets the key that signs checkpoints, unless one is already set.
    SetKey(Sealed),
    /// Publishes a manager's new chain heads. Each report includes the current digest of the
    /// previously published head, so that rewrites can be detected.
    Publish { node: NodeId, keep_secs: u64, reports: Box<[Report; 3]> },
}

/// The replicated audit state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heads {
    pub key: Option<Sealed>,
    pub managers: BTreeMap<NodeId, PublishedHeads>,
    /// The detected losses, oldest first.
    pub findings: Vec<Finding>,
}

impl Heads {
    /// Returns the heads that a manager published for its current logs.
    pub fn published_by(&self, node: &Node) -> Option<&PublishedHeads> {
        self.managers.get(&node.id).filter(|heads| Some(heads.raft_id) == node.raft_id)
    }

    /// Returns the longest retention period of any manager. Using the longest prevents one manager
    /// from hiding dropped records by shortening its own retention period.
    pub fn keep_secs(&self) -> u64 {
        self.managers.values().map(|heads| heads.keep_secs).max().unwrap_or(0)
    }

    /// Stores a manager's new heads, and records any losses they reveal. Ignores a stale report,
    /// which refers to a head other than the stored one.
    pub(crate) fn publish(
        &mut self,
        node: &Node,
        keep_secs: u64,
        reports: &[Report; 3],
        time: Timestamp,
    ) {
        let Some(raft_id) = node.raft_id else { return };

        if let Some(previous) = self.published_by(node).copied() {
            let mut pairs = reports.iter().zip(&previous.chains);
            if pairs.any(|(report, chain)| report.earlier.number != chain.head.number) {
                return;
            }

            // Use the stored retention periods, not the one that comes with this report.
            let longest_keep_secs = self.keep_secs();
            for log in Log::ALL {
                let report = log.select(reports);
                let chain = log.select(&previous.chains);
                let losses = report.losses(log, chain, previous.at, longest_keep_secs, time);
                self.record_losses(node, log, &losses, time);
            }
        }

        let chains = reports.map(|report| report.chain);
        self.managers.insert(node.id, PublishedHeads { raft_id, at: time, keep_secs, chains });
    }

    fn record_losses(&mut self, node: &Node, log: Log, losses: &[Loss], time: Timestamp) {
        let kind =
            |finding: &Finding| (finding.node, finding.log, std::mem::discriminant(&finding.loss));
        for loss in losses.iter().copied() {
            let new =
                Finding { node: node.id, hostname: node.hostname.clone(), log, loss, at: time };
            self.findings.retain(|old| kind(old) != kind(&new));
            self.findings.push(new);
        }
        self.findings.drain(..self.findings.len().saturating_sub(FINDINGS_MAX));
    }
}

/// The status of one of a manager's audit sinks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SinkFacts {
    /// The sink's name: `file` or `journal`.
    pub name: &'static str,
    /// The number of records not yet copied to the sink.
    pub backlog: u64,
    /// The number of records dropped before they could be copied, since the daemon started.
    pub missed: u64,
    pub problem: Option<String>,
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

    // Covers case 55 in docs/attacks.md.
    #[test]
    fn truncation_rewrites_and_early_drops_are_detected() {
        let previous = report(10, 20, 50, Head::default()).chain;
        let mut broken = report(10, 20, 60, head(50, 1));
        broken.chain.broken_at = 30;
        for (case, report, expected) in [
            ("records appended", report(10, 20, 60, head(50, 1)), None),
            ("expired records dropped", report(20, 34, 60, head(50, 1)), None),
            ("cut", report(10, 20, 49, head(50, 0)), Some(Loss::Cut(50))),
            ("rewritten", report(10, 20, 60, head(50, 2)), Some(Loss::Rewritten(50))),
            ("edited", broken, Some(Loss::Rewritten(30))),
            ("unexpired records dropped", report(20, 36, 60, head(50, 1)), Some(Loss::Dropped(20))),
            ("restarted and backdated", report(51, 0, 60, head(50, 0)), Some(Loss::Dropped(51))),
        ] {
            let losses = |log| report.losses(log, &previous, day(399), 365 * DAY_SECS, day(400));
            assert_eq!(losses(Log::Changes), Vec::from_iter(expected), "{case}");
            let expected_for_calls = expected.filter(|loss| !matches!(loss, Loss::Dropped(_)));
            assert_eq!(losses(Log::Calls), Vec::from_iter(expected_for_calls), "{case}");
        }
    }

    // Covers case 55 in docs/attacks.md.
    #[test]
    fn findings_persist_and_have_no_false_positives() {
        let Action::Cluster(ClusterAction::Create(first)) = create_cluster() else {
            unreachable!()
        };
        let mut heads = Heads::default();
        let node = Node { raft_id: Some(1), ..first.node };
        let mut publish = |node: &Node, last, earlier| {
            heads.publish(node, DAY_SECS, &[report(1, 0, last, earlier); 3], day(1));
            (heads.published_by(node).unwrap().chains[0].head.number, heads.findings.len())
        };
        assert_eq!(publish(&node, 50, Head::default()), (50, 0));
        assert_eq!(publish(&node, 40, Head::default()), (50, 0), "stale");
        let node = Node { raft_id: Some(2), ..node };
        assert_eq!(publish(&node, 9, Head::default()), (9, 0), "promoted again");
        assert_eq!(publish(&node, 5, head(9, 0)), (5, 3));
        assert_eq!(publish(&node, 4, head(5, 0)), (4, 3), "only one finding of each kind is kept");
        assert_eq!(publish(&node, 6, head(4, 1)), (6, 3));
        let is_recent = |today| heads.findings[0].is_recent(day(today).secs());
        assert!(is_recent(7) && !is_recent(8));
    }
}
