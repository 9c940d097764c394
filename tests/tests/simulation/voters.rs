//! Tracks the active voter sets by observing all managers' logs. No single node has this knowledge.

use std::collections::{BTreeMap, BTreeSet};

use coffer_raft::{MemberStatus, RaftStatus};

use crate::stage::{NODES_MAX, lock, stage};

/// Raft IDs that decide by majority.
type VoterSet = BTreeSet<u64>;

/// A record of the memberships that any log has held.
#[derive(Default)]
pub struct Ledger {
    /// The highest index that any manager has applied.
    applied: u64,
    /// The newest membership known to be committed, and every later one, each with its log index.
    memberships: BTreeSet<(u64, Vec<VoterSet>)>,
    /// The machine of each Raft ID, and the number of its cluster directory there.
    places: BTreeMap<u64, (usize, Option<u64>)>,
    /// The end of each machine's log when it last ran.
    last_indexes: [u64; NODES_MAX],
    changes: u64,
}

impl Ledger {
    fn record(&mut self, node: usize, standing: &RaftStatus) {
        self.last_indexes[node] = standing.last_index;
        let index = standing.membership_index;
        let is_applied = index <= standing.applied_index;
        let is_newest = standing.applied_index >= self.applied;
        if index <= self.applied && !(is_applied && is_newest) {
            return;
        }
        let membership = (index, voter_sets(standing));
        if is_applied {
            // Anything else up to here was superseded, or overwritten by another leader.
            self.applied = standing.applied_index;
            self.memberships.retain(|other| other.0 > self.applied || *other == membership);
        }
        if !self.memberships.contains(&membership) {
            stage().note(|| format!("membership {membership:?} of {:?}", self.places));
            self.memberships.insert(membership);
            self.changes += 1;
        }
    }

    /// Returns how many memberships have been seen.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns where a machine's log ended when it last ran.
    pub fn last_index(&self, node: usize) -> u64 {
        self.last_indexes[node]
    }

    /// Returns the active voter sets. They may include one that will never be committed.
    pub fn sets(&self) -> BTreeSet<VoterSet> {
        let sets = self.memberships.iter().flat_map(|(_, sets)| sets);
        sets.filter(|set| !set.is_empty()).cloned().collect()
    }

    /// Returns the machine that still has a voter's files.
    pub fn machine_of(&self, raft_id: u64) -> Option<usize> {
        let (node, folder) = *self.places.get(&raft_id)?;
        (lock(&stage().machines[node].disk).cluster() == folder).then_some(node)
    }

    /// Returns whether these machines hold a majority of each active voter set.
    pub fn has_majority(&self, machines: &[usize]) -> bool {
        let is_there = |id: &&u64| self.machine_of(**id).is_some_and(|at| machines.contains(&at));
        self.sets().iter().all(|set| 2 * set.iter().filter(is_there).count() > set.len())
    }
}

/// Returns the voters before and after the change that is under way.
fn voter_sets(standing: &RaftStatus) -> Vec<VoterSet> {
    let without = |is_out: fn(&MemberStatus) -> bool| {
        let voters = standing.members.iter().filter(|member| member.is_voter && !is_out(member));
        voters.map(|member| member.raft_id).collect()
    };
    let mut sets = vec![without(|member| member.is_coming), without(|member| member.is_going)];
    sets.dedup();
    sets
}

/// Records each machine's node ID and the membership in each manager's log. Runs after every step.
pub fn observe() {
    let mut ledger = lock(&stage().ledger);
    for node in stage().nodes() {
        let spot = &stage().machines[node];
        let folder = lock(&spot.disk).cluster();
        if folder.is_none() {
            *lock(&spot.id) = None;
        }
        let Some(daemon) = stage().daemon(node) else { continue };
        if let Ok(manager) = daemon.manager() {
            *lock(&spot.id) = Some(manager.node_id());
            ledger.places.entry(manager.membership().raft_id).or_insert((node, folder));
            ledger.record(node, &manager.consensus().raft_status());
        } else if let Some(worker) = daemon.worker() {
            *lock(&spot.id) = Some(worker.node_id());
        }
    }
}
