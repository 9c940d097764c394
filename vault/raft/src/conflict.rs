//! Detects a leader whose log contradicts what this manager has committed.
//!
//! Raft assumes that this cannot happen, and would keep both histories without noticing. It does
//! happen if a disk is restored from a copy, and a majority then forgets what it had acknowledged.
//! A manager that finds a conflict leaves consensus for good, and keeps its data for the operator.

use std::io;
use std::sync::{Arc, OnceLock};

use coffer_os::simulation;
use coffer_storage::dir::{self, Dir};
use openraft::{Raft, RaftLogReader};
use tokio::sync::watch;
use tonic::Status;

use crate::codec::{decode_payload, encode_payload};
use crate::machine::{Machine, View};
use crate::store::LogStore;
use crate::types::{Entry, LogId, StampedId, Types, Vote};

/// The file that records a conflict. It holds the last committed index, in decimal.
pub(crate) const CONFLICT_FILE: &str = "conflict";
/// Follows the index in that file if the other history does not list this manager.
const UNLISTED: &str = " unlisted";

/// Whether this manager has found a conflict.
pub(crate) struct Conflict {
    folder: Arc<dyn Dir>,
    record: OnceLock<ConflictRecord>,
}

/// The facts that this manager had when it found a conflict.
#[derive(Clone, Copy)]
pub(crate) struct ConflictRecord {
    /// The last index that it had committed.
    pub index: u64,
    /// Whether it was a member in the other history.
    pub is_listed: bool,
}

/// The parts of a leader's message that say what its log contains.
pub(crate) struct LeaderLog<'a> {
    pub vote: Vote,
    pub ids: &'a [Option<LogId>],
    /// The first and the last entry of each of the latest leaders. These may be newer than `ids`.
    pub term_bounds: &'a [LogId],
    /// Some of the commands before `entries`, or in a snapshot.
    pub earlier_commands: &'a [StampedId],
    pub entries: &'a [Entry],
}

impl Conflict {
    /// Reads the record of an earlier conflict from the cluster's directory.
    pub(crate) fn load(dir: Arc<dyn Dir>) -> io::Result<Self> {
        let record = match dir.read(CONFLICT_FILE) {
            Ok(bytes) => {
                let text = String::from_utf8_lossy(&bytes);
                let index = text.trim().trim_end_matches(UNLISTED).parse().unwrap_or(0);
                OnceLock::from(ConflictRecord { index, is_listed: !text.contains(UNLISTED) })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => OnceLock::new(),
            Err(error) => return Err(error),
        };
        Ok(Self { folder: dir, record })
    }

    pub(crate) fn index(&self) -> Option<u64> {
        self.record.get().map(|record| record.index)
    }

    pub(crate) fn is_unlisted(&self) -> bool {
        self.record.get().is_some_and(|record| !record.is_listed)
    }

    /// Fails once a conflict has been found. Every Raft call, in either direction, must pass this.
    pub(crate) fn require_none(&self) -> Result<(), Status> {
        let message = "this manager has stopped because its log conflicts with the leader's";
        self.index().map_or(Ok(()), |_| Err(Status::failed_precondition(message)))
    }

    /// Checks a leader's message before Raft sees it, and stops this manager if it conflicts.
    pub(crate) async fn check(
        &self,
        raft: &Raft<Types, Machine>,
        log: &LogStore,
        views: &watch::Receiver<View>,
        leader: LeaderLog<'_>,
    ) -> Result<(), Status> {
        let is_continuation =
            log.committed().is_none_or(|committed| leader.only_extends(committed));
        if (!is_continuation || leader.reuses_ids(log, views))
            && let Some(committed) =
                Box::pin(leader.find_contradicted_entry(raft, log, views)).await
        {
            // A leader sends its log only to members.
            self.record(raft, ConflictRecord { index: committed.index(), is_listed: true }).await;
        }
        self.require_none()
    }

    /// Stops this manager for good.
    pub(crate) async fn record(&self, raft: &Raft<Types, Machine>, record: ConflictRecord) {
        if self.record.set(record).is_err() {
            return;
        }
        let ConflictRecord { index, is_listed } = record;
        raft.runtime_config().elect(false);
        tracing::error!(
            index,
            "the leader lacks changes that this manager has committed, so this manager has stopped serving: see coffer status"
        );
        let dir = Arc::clone(&self.folder);
        let text = format!("{index}{}\n", if is_listed { "" } else { UNLISTED });
        let write = move || dir::replace(dir.as_ref(), CONFLICT_FILE, text.as_bytes());
        if let Err(error) = simulation::blocking(write).await.flatten() {
            tracing::error!(%error, "cannot record the conflict on disk");
        }
    }
}

/// Refuses a candidate whose log contradicts what this manager has committed.
///
/// Raft compares only the last entries. The manager that kept the lost changes could therefore win,
/// and then the working majority would have to stop. This check delays no other election, because a
/// candidate that lacks a committed entry cannot win one.
pub(crate) async fn check_candidate(
    raft: &Raft<Types, Machine>,
    term_bounds: Vec<LogId>,
) -> Result<(), Status> {
    let comparison = raft.with_raft_state(move |state| {
        state.local_committed().is_some_and(|committed| {
            term_bounds.iter().any(|id| contradicts(*id, *committed, state.log_ids.get(id.index())))
        })
    });
    if comparison.await.unwrap_or(false) {
        return Err(Status::failed_precondition("the candidate's log lacks committed entries"));
    }
    Ok(())
}

/// Returns the command with this ID if it is cached, or else the last leader's first command up to
/// that ID.
pub(crate) fn remembered_command(
    id: LogId,
    log: &LogStore,
    views: &watch::Receiver<View>,
) -> Option<StampedId> {
    let cached = log.command_timestamp(id).map(|stamp| StampedId { id, stamp });
    cached.or_else(|| views.borrow().first_commands.iter().rfind(|first| first.id <= id).copied())
}

impl<'a> LeaderLog<'a> {
    pub(crate) fn from_ids(vote: Vote, ids: &'a [Option<LogId>]) -> Self {
        Self { vote, ids, term_bounds: &[], earlier_commands: &[], entries: &[] }
    }

    /// Returns whether the leader has another command under the ID of one that this manager has in
    /// memory. Raft would take the two logs to be equal.
    pub(crate) fn reuses_ids(&self, log: &LogStore, views: &watch::Receiver<View>) -> bool {
        let earlier_differs = self.earlier_commands.iter().any(|sent| {
            remembered_command(sent.id, log, views)
                .is_some_and(|local| local.id == sent.id && local.stamp != sent.stamp)
        });
        let mut commands = self.entries.iter().filter_map(StampedId::of);
        earlier_differs
            || commands
                .any(|sent| log.command_timestamp(sent.id).is_some_and(|local| local != sent.stamp))
    }

    fn all_ids(&self) -> impl Iterator<Item = LogId> {
        let ids = self.ids.iter().flatten().chain(self.term_bounds).copied();
        ids.chain(self.entries.iter().map(|entry| entry.log_id))
    }

    /// Returns whether the message only adds to what the same leader has already committed here.
    /// This holds for nearly every message, and needs no call to Raft's core.
    fn only_extends(&self, committed: LogId) -> bool {
        self.all_ids().all(|id| id.committed_leader_id() == committed.committed_leader_id())
            && self.entries.first().is_none_or(|entry| entry.log_id.index() > committed.index())
    }

    /// Returns the last committed entry if the leader's log cannot contain everything up to it.
    async fn find_contradicted_entry(
        &self,
        raft: &Raft<Types, Machine>,
        log: &LogStore,
        views: &watch::Receiver<View>,
    ) -> Option<LogId> {
        let vote = self.vote;
        let ids: Vec<_> = self.all_ids().collect();
        let term_bounds = self.term_bounds.to_vec();
        let comparison = raft.with_raft_state(move |state| {
            // A deposed leader may lack committed entries. Raft rejects it by its vote.
            let committed = *state.local_committed().filter(|_| vote >= *state.vote_ref())?;
            let local_id = |index| state.log_ids.get(index);
            let differs = ids.iter().any(|id| contradicts(*id, committed, local_id(id.index())));
            Some((committed, differs || differs_before_shared_id(&ids, &term_bounds, local_id)))
        });
        let (committed, has_other_id) = comparison.await.ok()??;
        let differs = has_other_id
            || self.reuses_ids(log, views)
            || self.has_other_payload(committed, log.clone()).await;
        differs.then_some(committed)
    }

    /// Finds reused IDs among the committed entries, including those that are only on disk.
    async fn has_other_payload(&self, committed: LogId, mut log: LogStore) -> bool {
        let Some((first, last)) = self.entries.first().zip(self.entries.last()) else {
            return false;
        };
        let overlap = first.log_id.index()..=last.log_id.index().min(committed.index());
        let stored = log.try_get_log_entries(overlap).await.unwrap_or_default();
        stored.iter().any(|local| {
            let position = usize::try_from(local.log_id.index() - first.log_id.index()).ok();
            let sent = position.and_then(|position| self.entries.get(position));
            // Decode the local entry like the leader's, in case it has never left memory.
            let local = decode_payload(encode_payload(&local.payload).as_slice()).ok();
            sent.zip(local).is_some_and(|(sent, local)| sent.payload != local)
        })
    }
}

/// Returns whether this log and the one outlined by `term_bounds` share one of `ids`, but differ
/// before it. Raft would keep the differing entries, even if they are not committed.
fn differs_before_shared_id(
    ids: &[LogId],
    term_bounds: &[LogId],
    local_id: impl Fn(u64) -> Option<LogId>,
) -> bool {
    let differs = |id: &&LogId| local_id(id.index()).is_some_and(|local| local != **id);
    let Some(first_difference) = term_bounds.iter().filter(differs).min() else { return false };
    let is_outlined = |id: &LogId| {
        let leader = id.committed_leader_id();
        let mut term = term_bounds.iter().filter(|bound| bound.committed_leader_id() == leader);
        term.clone().any(|bound| bound <= id) && term.any(|bound| bound >= id)
    };
    ids.iter()
        .any(|id| id > first_difference && local_id(id.index()) == Some(*id) && is_outlined(id))
}

/// Returns whether a log that contains `id` cannot also contain `committed`. `local` is this
/// manager's entry at the same index, unless it was purged.
pub(crate) fn contradicts(id: LogId, committed: LogId, local: Option<LogId>) -> bool {
    // Later entries in a log never come from an earlier leader.
    if id.index() > committed.index() {
        id.committed_leader_id() < committed.committed_leader_id()
    } else {
        local.map_or(id > committed, |local| local != id)
    }
}

#[cfg(test)]
mod tests {
    use coffer_storage::log::Position;

    use super::*;
    use crate::types::log_id;

    #[test]
    fn only_incompatible_log_ids_contradict_a_committed_entry() {
        let id = |term, index| log_id(Position { term, node: 1, index });
        for (leader_entry, local, expected) in [
            (id(3, 10), Some(id(3, 10)), false),
            (id(2, 5), Some(id(2, 5)), false),
            (id(4, 10), Some(id(3, 10)), true),
            (id(1, 5), Some(id(2, 5)), true),
            // An uncommitted entry may be replaced.
            (id(4, 11), Some(id(3, 11)), false),
            (id(2, 11), None, true),
            // The local entry was purged.
            (id(2, 5), None, false),
            (id(4, 5), None, true),
        ] {
            assert_eq!(
                contradicts(leader_entry, id(3, 10), local),
                expected,
                "{leader_entry} {local:?}"
            );
        }
    }
}
