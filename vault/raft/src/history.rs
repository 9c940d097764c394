//! Compares what two managers have applied, without a leader and without Raft.
//!
//! `conflict` sees only the messages of accepted members. If the lost changes added or removed a
//! manager, the two sides reject each other before that, so probes make this comparison instead.

use std::collections::BTreeSet;

use crate::conflict::contradicts;
use crate::machine::View;
use crate::types::{LogId, StampedId};

/// The end of what a manager has applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogTip {
    pub(crate) applied: LogId,
    /// The first command of the last leader that had one.
    pub(crate) first_command: Option<StampedId>,
    pub(crate) membership_index: u64,
    /// The first and the last entry of each of the latest leaders. If a term was used twice, two
    /// histories can share `applied` and differ before it.
    pub(crate) term_bounds: Vec<LogId>,
}

impl View {
    /// Returns the end of this view's history, unless nothing has been applied.
    pub fn tip(&self) -> Option<LogTip> {
        Some(LogTip {
            applied: self.applied?,
            first_command: self.first_commands.last().copied(),
            membership_index: self.voter_sets().0,
            term_bounds: self.term_bounds(),
        })
    }

    /// Returns whether another manager's history can neither precede nor continue this one. The
    /// manager that is ahead can tell best, so both should ask.
    pub fn contradicts(&self, tip: &LogTip) -> bool {
        let Some(applied) = self.applied else { return false };
        let has_other_id = tip.term_bounds.iter().any(|id| {
            let earlier = self.term_starts.partition_point(|start| start.index() <= id.index());
            let leader = self.term_starts[..earlier].last().map(LogId::committed_leader_id);
            contradicts(*id, applied, leader.map(|leader| LogId::new(*leader, id.index())))
        });
        let has_reused_term = tip.first_command.is_some_and(|other| {
            let leader = other.id.committed_leader_id();
            let mut commands = self.first_commands.iter();
            commands.any(|first| first.id.committed_leader_id() == leader && *first != other)
        });
        // A leader that is restored with its memory continues its term, so that only this differs.
        let lacks_membership =
            self.voter_sets().0 < tip.membership_index && tip.membership_index <= applied.index();
        has_other_id || has_reused_term || lacks_membership
    }

    /// Returns whether a manager reports removals that a later membership in this view disproves.
    /// Raft IDs are never reused, so that manager has another history.
    pub fn disproves_removals(&self, reporter: &LogTip, removed: &BTreeSet<u64>) -> bool {
        let mut members = self.membership.membership().nodes();
        reporter.applied.index() < self.voter_sets().0
            && members.any(|(raft_id, _)| removed.contains(raft_id))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use coffer_core::keys::seal::Epoch;
    use coffer_core::state::command::{Action, Command, KeysAction};
    use coffer_core::time::Timestamp;
    use coffer_storage::log::Position;

    use super::*;
    use crate::machine::ApplyEffects;
    use crate::tests::{command, member, stores};
    use crate::types::{Entry, Member, Membership, Payload, Proposal, log_id};

    /// Applies a log with one word per entry. A word is the term, followed by `m` for a membership
    /// of managers 1 and 2, or by a letter that stands for a command's timestamp.
    fn view(log: &str) -> View {
        let dir = coffer_testkit::temp_dir();
        let (_log, machine) = stores(&dir).unwrap();
        for (index, word) in (0..).zip(log.split_whitespace()) {
            let &[term, kind] = word.as_bytes() else { panic!("{word}") };
            let payload = if kind == b'm' {
                let members = [1, 2].map(|id| (u64::from(id), Member::from(member(id))));
                let voters = vec![BTreeSet::from([1])];
                Payload::Membership(Membership::new(voters, BTreeMap::from(members)).unwrap())
            } else {
                let action = Action::Keys(KeysAction::UseEpoch(Epoch(1).into()));
                let at = Timestamp::from_nanos(kind.into());
                Payload::Normal(Proposal(Arc::new(Command { at, ..command(action) })))
            };
            let log_id = log_id(Position { term: (term - b'0').into(), node: 1, index });
            machine.apply_one(Entry { log_id, payload }, &mut ApplyEffects::default());
        }
        machine.views().borrow().clone()
    }

    #[test]
    fn histories_differ_unless_one_continues_the_other() {
        let local = view("1m 1a 1b 2c 2m 2d");
        for (other_log, expected) in [
            ("1m", false),
            ("1m 1a 1b", false),
            ("1m 1a 1b 2c 2m 2d", false),
            ("1m 1a 1b 2c 2m 2d 2m 3e", false),
            // Another leader wrote the same index.
            ("1m 1a 3x", true),
            ("1m 1a 1b 1x", true),
            ("1m 1a 1b 2c 2m 3x 3y", true),
            // The second term was used twice.
            ("1m 1a 1b 2x", true),
            // It began at another index, and has no command to compare.
            ("1m 1a 1b 1x 2m", true),
            // The second leader continued from its memory, and missed a membership.
            ("1m 1a 1b 2c 2x", true),
        ] {
            let other = view(other_log);
            let differs = local.contradicts(&other.tip().unwrap())
                || other.contradicts(&local.tip().unwrap());
            assert_eq!(differs, expected, "{other_log}");
        }
    }

    #[test]
    fn later_membership_disproves_the_removal_of_its_members() {
        let local = view("1m 1a 1b 1m");
        for (reporter_log, removed, expected) in
            [("1m 1a", 2, true), ("1m 1a", 3, false), ("1m 1a 1b 1m 1m 1c", 2, false)]
        {
            let reporter = view(reporter_log).tip().unwrap();
            let is_disproved = local.disproves_removals(&reporter, &[removed].into());
            assert_eq!(is_disproved, expected, "{reporter_log} {removed}");
        }
    }
}
