//! Tracks the active voter sets by observing all managers' logs. No single node has this knowledge.

use std::collections::{BTreeMap, BTreeSet};

use coffer_raft::{MemberStatus, RaftStatus, View};

use crate::stage::{NODES_MAX, lock, stage};

/// The Raft IDs of a set of voters, a majority of which forms a quorum.
type VoterSet = BTreeSet<u64>;

/// A record of the Raft memberships seen in any manager's log.
#[derive(Default)]
pub struct MembershipHistory {
    /// The highest index that any manager has applied.
    applied: u64,
    /// The newest membership known to be committed, and every later one, each with its log index.
    memberships: BTreeSet<(u64, Vec<VoterSet>)>,
    /// Maps each Raft ID to the machine that runs the member, and to the number that identifies the
    /// member's cluster directory on that machine.
    locations: BTreeMap<u64, (usize, Option<u64>)>,
    /// The last log index of each machine when it was last running.
    last_indexes: [u64; NODES_MAX],
    changes: u64,
}

impl MembershipHistory {
    fn record(&mut self, node: usize, raft: &RaftStatus) {
        self.last_indexes[node] = raft.last_index;
        let index = raft.membership_index;
        let is_applied = index <= raft.applied_index;
        let is_newest = raft.applied_index >= self.applied;
        if index <= self.applied && !(is_applied && is_newest) {
            return;
        }
        let membership = (index, voter_sets(raft));
        if is_applied {
            // Drop all other memberships up to this index. They were superseded, or overwritten by
            // another leader.
            self.applied = raft.applied_index;
            self.memberships.retain(|other| other.0 > self.applied || *other == membership);
        }
        if !self.memberships.contains(&membership) {
            stage().record_event(|| format!("membership {membership:?} of {:?}", self.locations));
            self.memberships.insert(membership);
            self.changes += 1;
        }
    }

    /// Records an applied membership. `record` sees only the newest one, and misses any that is
    /// committed and followed by another within a single step.
    fn record_applied(&mut self, view: &View) {
        let (index, sets) = view.voter_sets();
        if index > self.applied {
            self.applied = index;
            self.memberships.retain(|other| other.0 > index);
            self.memberships.insert((index, sets.to_vec()));
        }
    }

    /// Returns the number of Raft membership changes observed so far.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns a machine's last log index when it was last running.
    pub fn last_index(&self, node: usize) -> u64 {
        self.last_indexes[node]
    }

    /// Returns the active voter sets. They may include one that will never be committed.
    pub fn sets(&self) -> BTreeSet<VoterSet> {
        let sets = self.memberships.iter().flat_map(|(_, sets)| sets);
        sets.filter(|set| !set.is_empty()).cloned().collect()
    }

    /// Returns a voter's machine, or `None` if the voter's files no longer exist.
    pub fn machine_of(&self, raft_id: u64) -> Option<usize> {
        let (node, dir) = *self.locations.get(&raft_id)?;
        (lock(&stage().machines[node].disk).cluster() == dir).then_some(node)
    }

    /// Returns whether these machines hold a majority of each active voter set.
    pub fn has_majority(&self, machines: &[usize]) -> bool {
        let is_present =
            |id: &&u64| self.machine_of(**id).is_some_and(|node| machines.contains(&node));
        self.sets().iter().all(|set| 2 * set.iter().filter(is_present).count() > set.len())
    }
}

/// Returns the voter sets before and after any membership change in progress.
fn voter_sets(raft: &RaftStatus) -> Vec<VoterSet> {
    let voters_except = |is_excluded: fn(&MemberStatus) -> bool| {
        let voters = raft.members.iter().filter(|member| member.is_voter && !is_excluded(member));
        voters.map(|member| member.raft_id).collect()
    };
    let mut sets = vec![
        voters_except(|member| member.is_gaining_vote),
        voters_except(|member| member.is_losing_vote),
    ];
    sets.dedup();
    sets
}

/// Records each machine's node ID and the membership in each manager's log. Runs after every step.
pub fn observe() {
    let mut ledger = lock(&stage().ledger);
    for node in stage().nodes() {
        let machine = &stage().machines[node];
        let dir = lock(&machine.disk).cluster();
        if dir.is_none() {
            *lock(&machine.id) = None;
        }
        let Some(daemon) = stage().daemon(node) else { continue };
        if let Ok(manager) = daemon.manager() {
            *lock(&machine.id) = Some(manager.node_id());
            ledger.locations.entry(manager.membership().raft_id).or_insert((node, dir));
            ledger.record(node, &manager.consensus().raft_status());
            ledger.record_applied(&manager.consensus().view());
        } else if let Some(worker) = daemon.worker() {
            *lock(&machine.id) = Some(worker.node_id());
        }
    }
}
