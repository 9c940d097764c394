//! Tracks the other managers beyond Raft's metrics: whether replication to them makes progress, and
//! how well they could lead.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::node::handover::Fitness;
use coffer_core::number::saturate;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::machine::SnapshotFile;
use crate::members::RaftStatus;

/// The records by Raft ID. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Followers(Arc<Mutex<BTreeMap<u64, Follower>>>);

#[derive(Default)]
struct Follower {
    fitness: Option<Fitness>,
    matched: Option<u64>,
    /// The most pieces that one attempt to send a snapshot has delivered. Repeating an attempt is
    /// not progress.
    snapshot_pieces: usize,
    /// When it last received something new or was up to date. Set only on the leader.
    progressed_at: Option<Instant>,
    /// The last snapshot that it rejected, and its reason.
    rejection: Option<(SnapshotFile, String)>,
}

impl Followers {
    /// Records the followers' positions. Call it regularly.
    pub(crate) fn observe(&self, status: &RaftStatus) {
        let mut followers = self.0.lock();
        followers.retain(|raft_id, _| status.member_by_raft_id(*raft_id).is_some());
        for member in &status.members {
            let follower = followers.entry(member.raft_id).or_default();
            let is_current = member.matched >= Some(status.last_index);
            if is_current || follower.matched != member.matched || !status.is_leader {
                follower.matched = member.matched;
                follower.snapshot_pieces = 0;
                follower.progressed_at = None;
            }
            if status.is_leader {
                follower.progressed_at.get_or_insert_with(Instant::now);
            }
        }
    }

    /// Returns the milliseconds since a follower last made progress.
    pub(crate) fn stuck_millis(&self, raft_id: u64) -> Option<u64> {
        let progressed_at = self.0.lock().get(&raft_id)?.progressed_at?;
        Some(saturate::<u64>(progressed_at.elapsed().as_millis()))
    }

    pub(crate) fn record_snapshot_piece(&self, raft_id: u64, pieces: usize) {
        let mut followers = self.0.lock();
        let follower = followers.entry(raft_id).or_default();
        if pieces > follower.snapshot_pieces {
            follower.snapshot_pieces = pieces;
            follower.progressed_at = Some(Instant::now());
        }
    }

    pub(crate) fn record_rejection(&self, raft_id: u64, snapshot: SnapshotFile, reason: &str) {
        self.0.lock().entry(raft_id).or_default().rejection = Some((snapshot, reason.to_owned()));
    }

    /// Returns a snapshot that was rejected since the last call, and the reason.
    pub(crate) fn take_rejection(&self) -> Option<(SnapshotFile, String)> {
        self.0.lock().values_mut().filter_map(|follower| follower.rejection.take()).last()
    }

    pub(crate) fn fitness(&self, raft_id: u64) -> Option<Fitness> {
        self.0.lock().get(&raft_id)?.fitness
    }

    pub(crate) fn set_fitness(&self, raft_id: u64, fitness: Option<Fitness>) {
        self.0.lock().entry(raft_id).or_default().fitness = fitness;
    }
}
