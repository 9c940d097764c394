//! Scheduled backups: the schedule, when a backup is due, and which manager takes it. The current
//! time is always passed in.

use crate::id::NodeId;
use crate::limits::{
    BACKUP_DIR_BYTES_MAX, BACKUP_EVERY_SECS_MAX, BACKUP_EVERY_SECS_MIN, BACKUP_FAILURE_BYTES_MAX,
    BACKUP_KEEP_DEFAULT, BACKUP_KEEP_MAX, BACKUP_LATE_SECS, BACKUP_RECIPIENTS_MAX,
    BACKUP_RETRY_SECS, BACKUP_TIMEOUT_SECS,
};
use crate::time::Timestamp;

const NS: u64 = 1_000_000_000;

/// A backup schedule set by an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub every_secs: u64,
    /// The number of backup files to keep on each manager.
    pub keep: u32,
    /// The `age` public keys to encrypt to.
    pub recipients: Vec<String>,
    /// The directory for backup files. It is an absolute path, and is the same on every manager.
    pub dir: String,
}

/// A partial update to the schedule. Unset fields keep their current values.
#[derive(Clone, Debug, Default)]
pub struct ScheduleChange {
    /// The interval between backups, or 0 to disable them.
    pub every_secs: Option<u64>,
    pub keep: Option<u32>,
    /// The new recipients. An empty list keeps the current ones.
    pub recipients: Vec<String>,
    pub dir: Option<String>,
}

/// An error for an invalid backup schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error("no backups are scheduled yet: set an interval with --backup-every")]
    NotScheduled,
    #[error(
        "invalid backup interval of {0} s: expected {BACKUP_EVERY_SECS_MIN} to {BACKUP_EVERY_SECS_MAX} s, or 0 to disable backups"
    )]
    Every(u64),
    #[error("cannot keep {0} backups: expected 1 to {BACKUP_KEEP_MAX}")]
    Keep(u32),
    #[error(
        "expected 1 to {BACKUP_RECIPIENTS_MAX} recipients, but got {0}. Specify each with --backup-recipient age1..."
    )]
    Recipients(usize),
    #[error(
        "the backup directory must be an absolute path of at most {BACKUP_DIR_BYTES_MAX} bytes, valid on every manager: pass --backup-dir /path"
    )]
    Dir,
}

impl Schedule {
    /// Checks the schedule's limits. Recipient keys are validated by the encryption code instead.
    pub fn parse(self) -> Result<Self, ScheduleError> {
        let Self { every_secs, keep, recipients, dir } = &self;
        if !(BACKUP_EVERY_SECS_MIN..=BACKUP_EVERY_SECS_MAX).contains(every_secs) {
            return Err(ScheduleError::Every(*every_secs));
        }
        if !(1..=BACKUP_KEEP_MAX).contains(keep) {
            return Err(ScheduleError::Keep(*keep));
        }
        if recipients.is_empty() || recipients.len() > BACKUP_RECIPIENTS_MAX {
            return Err(ScheduleError::Recipients(recipients.len()));
        }
        let is_plain = dir.starts_with('/') && !dir.contains(['\0', '\n']);
        if !is_plain || dir.len() > BACKUP_DIR_BYTES_MAX {
            return Err(ScheduleError::Dir);
        }
        Ok(self)
    }
}

impl ScheduleChange {
    /// Applies the update, and returns the new schedule or `None` if backups are disabled.
    pub fn apply_to(self, before: Option<Schedule>) -> Result<Option<Schedule>, ScheduleError> {
        if self.every_secs == Some(0) {
            return Ok(None);
        }
        let before = before.unwrap_or_else(|| Schedule {
            every_secs: 0,
            keep: BACKUP_KEEP_DEFAULT,
            recipients: Vec::new(),
            dir: String::new(),
        });
        let every_secs = self.every_secs.unwrap_or(before.every_secs);
        if every_secs == 0 {
            return Err(ScheduleError::NotScheduled);
        }
        let keep = self.keep.unwrap_or(before.keep);
        let recipients =
            if self.recipients.is_empty() { before.recipients } else { self.recipients };
        let dir = self.dir.unwrap_or(before.dir);
        Schedule { every_secs, keep, recipients, dir }.parse().map(Some)
    }
}

/// A backup that was requested and has not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingBackup {
    pub node: NodeId,
    pub at: Timestamp,
}

/// A backup that was written, and verified as far as possible without the private key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompletedBackup {
    pub node: NodeId,
    pub at: Timestamp,
    /// The Raft log index at which the backup was taken.
    pub index: u64,
    pub bytes: u64,
}

/// A backup that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedBackup {
    pub node: NodeId,
    pub at: Timestamp,
    pub reason: String,
    /// The number of failures since the last successful backup.
    pub consecutive: u32,
}

/// The replicated state of scheduled backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    pub schedule: Option<Schedule>,
    /// When the schedule was set.
    pub set_at: Timestamp,
    pub pending: Option<PendingBackup>,
    pub completed: Option<CompletedBackup>,
    /// The last failure, unless a backup has succeeded since.
    pub failed: Option<FailedBackup>,
    /// Whether the schedule came from a backup, and no one has confirmed it. A restore may be only a
    /// drill, with the directory of the cluster that is still running.
    pub is_paused: bool,
    /// The node on which this cluster was restored. A restore keeps the cluster's ID, so this tells
    /// its files from those of the original, and of other restores.
    pub restored_on: Option<NodeId>,
}

/// A change to the backup state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupChange {
    /// Sets the schedule. `None` disables backups.
    Set(Option<Schedule>),
    /// Records that the leader has asked this manager to take a backup.
    Request(NodeId),
    /// The result of a requested backup: its log index and size, or an error message.
    Report(PendingBackup, Result<(u64, u64), String>),
}

impl Backups {
    /// Pauses the schedule of a cluster that is being restored on `node`.
    pub(crate) fn restore_on(&mut self, node: NodeId) {
        self.is_paused = self.schedule.is_some();
        self.restored_on = Some(node);
        self.pending = None;
        self.failed = None;
    }

    /// Returns the schedule, unless it is paused.
    pub fn active_schedule(&self) -> Option<&Schedule> {
        self.schedule.as_ref().filter(|_| !self.is_paused)
    }

    /// Applies a change, and returns whether it had any effect. A report about a backup that is no
    /// longer pending is ignored.
    pub(crate) fn apply(&mut self, now: Timestamp, change: BackupChange) -> bool {
        match change {
            BackupChange::Set(schedule) => {
                // A new schedule ends any pause, pending request or series of failures.
                let Self { completed, restored_on, .. } = *self;
                *self = Self { schedule, set_at: now, completed, restored_on, ..Self::default() };
            }
            BackupChange::Request(_) if self.active_schedule().is_none() => return false,
            BackupChange::Request(node) => self.pending = Some(PendingBackup { node, at: now }),
            BackupChange::Report(pending, _) if self.pending != Some(pending) => return false,
            BackupChange::Report(PendingBackup { node, .. }, Ok((index, bytes))) => {
                self.pending = None;
                self.failed = None;
                self.completed = Some(CompletedBackup { node, at: now, index, bytes });
            }
            BackupChange::Report(pending, Err(reason)) => {
                self.record_failure(pending.node, now, reason);
            }
        }
        true
    }

    fn record_failure(&mut self, node: NodeId, now: Timestamp, mut reason: String) {
        reason.truncate(reason.floor_char_boundary(BACKUP_FAILURE_BYTES_MAX));
        let failures = self.failed.as_ref().map_or(0, |failed| failed.consecutive);
        self.pending = None;
        self.failed =
            Some(FailedBackup { node, at: now, reason, consecutive: failures.saturating_add(1) });
    }

    /// Returns when the next backup is due, or `None` if there is no schedule.
    pub fn due_at(&self) -> Option<Timestamp> {
        let every_ns = self.active_schedule()?.every_secs.saturating_mul(NS);
        if let Some(failed) = &self.failed {
            // Back off exponentially, up to the normal backup interval.
            let factor =
                1_u64.checked_shl(failed.consecutive.saturating_sub(1)).unwrap_or(u64::MAX);
            let wait_ns = BACKUP_RETRY_SECS.saturating_mul(NS).saturating_mul(factor);
            return Some(failed.at.plus(wait_ns.min(every_ns)));
        }
        Some(self.completed.map_or(self.set_at, |completed| completed.at.plus(every_ns)))
    }

    /// Returns how many seconds overdue the next backup is, or `None` if it is not considered late
    /// yet.
    pub fn late_secs(&self, now: Timestamp) -> Option<u64> {
        let every_secs = self.active_schedule()?.every_secs;
        let since = self.completed.map_or(self.set_at, |completed| completed.at.max(self.set_at));
        let due = since.plus(every_secs.saturating_mul(NS));
        let late_secs = now.secs().saturating_sub(due.secs());
        (late_secs > BACKUP_LATE_SECS.max(every_secs)).then_some(late_secs)
    }

    /// Returns the manager that should take a backup now, if any. Followers are preferred because
    /// the leader is busier, and the manager that failed most recently is tried last.
    pub fn choose_manager(&self, now: Timestamp, ready: &[Candidate]) -> Option<NodeId> {
        if self.due_at()? > now {
            return None;
        }
        if let Some(pending) = self.pending
            && now < pending.at.plus(BACKUP_TIMEOUT_SECS.saturating_mul(NS))
            && ready.iter().any(|candidate| candidate.node == pending.node)
        {
            return None;
        }
        let unresponsive = self.pending.map(|pending| pending.node);
        let last_failed = || self.failed.as_ref().map(|failed| failed.node);
        let failed = unresponsive.or_else(last_failed);
        let rank = |candidate: &&Candidate| {
            (Some(candidate.node) == failed, candidate.is_leader, candidate.node)
        };
        ready.iter().min_by_key(rank).map(|candidate| candidate.node)
    }
}

/// A reachable manager that could take a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub node: NodeId,
    pub is_leader: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId::from_entropy([n; 17])
    }

    fn at(secs: u64) -> Timestamp {
        Timestamp::from_nanos(secs * NS)
    }

    fn schedule(every_secs: u64) -> Schedule {
        Schedule { every_secs, keep: 7, recipients: vec!["age1x".into()], dir: "/b".into() }
    }

    /// Returns three managers, the first of which is the leader.
    fn ready() -> Vec<Candidate> {
        [1, 2, 3].map(|n| Candidate { node: node(n), is_leader: n == 1 }).into()
    }

    #[test]
    fn schedule_limits_are_enforced() {
        type Change = fn(&mut Schedule);
        let rows: [(Change, Option<ScheduleError>); 15] = [
            (|_| {}, None),
            (|schedule| schedule.every_secs = 2, None),
            (|schedule| schedule.every_secs = 1, Some(ScheduleError::Every(1))),
            (|schedule| schedule.every_secs = BACKUP_EVERY_SECS_MAX, None),
            (|schedule| schedule.every_secs = u64::MAX, Some(ScheduleError::Every(u64::MAX))),
            (|schedule| schedule.keep = 1_000, None),
            (|schedule| schedule.keep = 1_001, Some(ScheduleError::Keep(1_001))),
            (|schedule| schedule.keep = 0, Some(ScheduleError::Keep(0))),
            (|schedule| schedule.recipients.clear(), Some(ScheduleError::Recipients(0))),
            (|schedule| schedule.recipients = vec!["age1x".into(); 100], None),
            (
                |schedule| schedule.recipients = vec!["age1x".into(); 101],
                Some(ScheduleError::Recipients(101)),
            ),
            (|schedule| schedule.dir = "b".into(), Some(ScheduleError::Dir)),
            (|schedule| schedule.dir = "/b\n".into(), Some(ScheduleError::Dir)),
            (|schedule| schedule.dir = "/".repeat(2_048), None),
            (|schedule| schedule.dir = "/".repeat(2_049), Some(ScheduleError::Dir)),
        ];
        for (change, expected) in rows {
            let mut candidate = schedule(3_600);
            change(&mut candidate);
            assert_eq!(candidate.clone().parse().err(), expected, "{candidate:?}");
        }
    }

    #[test]
    fn partial_update_keeps_unset_fields() {
        let before = Some(schedule(3_600));
        let unchanged = ScheduleChange::default;
        let first = ScheduleChange {
            every_secs: Some(60),
            recipients: vec!["age1x".into()],
            dir: Some("/b".into()),
            ..unchanged()
        };
        let disable = ScheduleChange { every_secs: Some(0), ..unchanged() };
        let keep_more = ScheduleChange { keep: Some(9), ..unchanged() };
        for (change, before, expected) in [
            (unchanged(), None, Err(ScheduleError::NotScheduled)),
            (keep_more.clone(), None, Err(ScheduleError::NotScheduled)),
            (disable.clone(), None, Ok(None)),
            (disable, before.clone(), Ok(None)),
            (first.clone(), None, Ok(Some(schedule(60)))),
            (first, before.clone(), Ok(Some(schedule(60)))),
            (unchanged(), before.clone(), Ok(before.clone())),
            (keep_more, before, Ok(Some(Schedule { keep: 9, ..schedule(3_600) }))),
        ] {
            let description = format!("{change:?} of {before:?}");
            assert_eq!(change.apply_to(before), expected, "{description}");
        }
    }

    #[test]
    fn backups_start_immediately_and_repeat_at_the_interval() {
        let mut backups = Backups::default();
        assert_eq!((backups.due_at(), backups.choose_manager(at(9), &ready())), (None, None));
        assert!(!backups.apply(at(9), BackupChange::Request(node(2))), "there is no schedule");
        assert!(backups.apply(at(10), BackupChange::Set(Some(schedule(100)))));
        let manager = backups.choose_manager(at(10), &ready()).unwrap();
        assert_eq!(manager, node(2), "a follower is preferred");
        backups.apply(at(11), BackupChange::Request(manager));
        let pending = PendingBackup { node: manager, at: at(11) };
        assert_eq!(
            (backups.pending, backups.choose_manager(at(12), &ready())),
            (Some(pending), None)
        );
        let stale = PendingBackup { node: manager, at: at(5) };
        assert!(
            !backups.apply(at(12), BackupChange::Report(stale, Ok((1, 1)))),
            "a stale report is ignored"
        );
        assert!(backups.apply(at(13), BackupChange::Report(pending, Ok((40, 900)))));
        let completed = CompletedBackup { node: manager, at: at(13), index: 40, bytes: 900 };
        assert_eq!((backups.completed, backups.pending), (Some(completed), None));
        assert!(!backups.apply(at(14), BackupChange::Report(pending, Ok((40, 900)))), "duplicate");
        assert_eq!(backups.choose_manager(at(112), &ready()), None);
        assert_eq!(backups.choose_manager(at(113), &ready()), Some(node(2)));
        backups.apply(at(114), BackupChange::Set(None));
        assert_eq!(
            (backups.completed, backups.due_at()),
            (Some(completed), None),
            "the last backup is still recorded"
        );
    }

    #[test]
    fn failed_or_lost_backup_is_retried_on_another_manager() {
        let mut backups = Backups::default();
        backups.apply(at(0), BackupChange::Set(Some(schedule(3_600))));
        backups.apply(at(0), BackupChange::Request(node(2)));
        let alive = [ready()[0], ready()[2]];
        assert_eq!(
            backups.choose_manager(at(1), &alive),
            Some(node(3)),
            "the chosen manager is unreachable"
        );
        assert_eq!(
            backups.choose_manager(at(1), &alive[..1]),
            Some(node(1)),
            "the leader is chosen if no follower is available"
        );
        let timeout = at(BACKUP_TIMEOUT_SECS);
        assert_eq!(
            backups.choose_manager(timeout, &ready()),
            Some(node(3)),
            "the backup timed out"
        );
        let mut waits = Vec::new();
        let mut now = 0;
        for _ in 0..9 {
            let pending = backups.pending.unwrap();
            backups.apply(at(now), BackupChange::Report(pending, Err("no room".into())));
            let due = backups.due_at().unwrap().secs();
            waits.push(due - now);
            assert_eq!(backups.choose_manager(at(due - 1), &ready()), None);
            now = due;
            let next = backups.choose_manager(at(now), &ready()).unwrap();
            assert_ne!(next, pending.node);
            backups.apply(at(now), BackupChange::Request(next));
        }
        assert_eq!(waits, [30, 60, 120, 240, 480, 960, 1_920, 3_600, 3_600]);
        assert_eq!(backups.failed.as_ref().unwrap().consecutive, 9);
    }

    #[test]
    fn restored_schedule_waits_for_a_confirmation() {
        let mut backups = Backups::default();
        backups.apply(at(0), BackupChange::Set(Some(schedule(100))));
        backups.restore_on(node(9));
        assert_eq!((backups.due_at(), backups.late_secs(at(9_000))), (None, None));
        assert!(!backups.apply(at(9_000), BackupChange::Request(node(2))));

        backups.apply(at(9_000), BackupChange::Set(Some(schedule(100))));
        assert_eq!((backups.due_at(), backups.restored_on), (Some(at(9_000)), Some(node(9))));
    }

    #[test]
    fn long_overdue_backup_is_reported_late() {
        let mut backups = Backups::default();
        backups.apply(at(0), BackupChange::Set(Some(schedule(1_000))));
        assert_eq!(backups.late_secs(at(2_000)), None);
        assert_eq!(backups.late_secs(at(2_100)), Some(1_100));
        backups.apply(at(2_100), BackupChange::Request(node(1)));
        let pending = backups.pending.unwrap();
        backups.apply(at(2_101), BackupChange::Report(pending, Ok((1, 1))));
        assert_eq!(backups.late_secs(at(2_102)), None);
        let long_reason = "\u{e9}".repeat(BACKUP_FAILURE_BYTES_MAX);
        backups.apply(at(3_200), BackupChange::Request(node(1)));
        let pending = backups.pending.unwrap();
        backups.apply(at(3_200), BackupChange::Report(pending, Err(long_reason)));
        assert_eq!(backups.failed.unwrap().reason.len(), BACKUP_FAILURE_BYTES_MAX);
    }

    #[test]
    fn first_backup_deadline_starts_when_schedule_is_set() {
        let mut backups = Backups::default();
        backups.apply(at(50_000), BackupChange::Set(Some(schedule(1_000))));
        assert_eq!(backups.due_at(), Some(at(50_000)));
        assert_eq!(backups.late_secs(at(52_000)), None);
        assert_eq!(backups.late_secs(at(52_001)), Some(1_001));
    }

    #[test]
    fn short_interval_has_a_minimum_grace_period() {
        let mut backups = Backups::default();
        backups.apply(at(0), BackupChange::Set(Some(schedule(2))));
        assert_eq!(backups.late_secs(at(602)), None);
        assert_eq!(backups.late_secs(at(603)), Some(601));
    }
}
