//! Derives the cluster's time from the voters' clocks. Clock readings are passed in as arguments.
//!
//! The cluster's time follows the clocks forward as far as a majority of them has reached, and
//! otherwise advances with the steady clock. A manager remembers only the timestamps in the log, so
//! a wrong clock that never reached the log is forgotten as soon as it is corrected.

use std::collections::BTreeMap;

use super::clocks::ClockOffset;
use crate::limits::{
    CLOCK_JUMP_SETTLE_NS, CLOCK_READING_TTL_NS, CLOCK_WRONG_NS, HOLD_NS, STAMP_AHEAD_NS,
};
use crate::time::Timestamp;

/// A wall clock's time, and this node's steady clock at the same moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockReading {
    pub wall: Timestamp,
    pub steady_ns: u64,
}

/// The times that a manager works with, all taken at the same moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Times {
    /// The era that `stamp` belongs to.
    pub era: u32,
    /// The timestamp for a new command.
    pub stamp: Timestamp,
    /// The time at which to refuse what has expired. It differs from `stamp` only after a restart,
    /// until other clocks are known.
    pub now: Timestamp,
    /// The time for dates that outsiders write or check: the local clock, unless it is outvoted.
    pub wall: Timestamp,
    /// The median of the voters' clocks, if a majority of them is known.
    pub median: Option<Timestamp>,
    pub is_outvoted: bool,
}

/// One manager's knowledge of the clocks and of the newest timestamp in the log.
#[derive(Debug, Default)]
pub struct Stamper {
    era: u32,
    /// The newest timestamp, and when this manager first saw it.
    last: ClockReading,
    /// Whether the cluster has been seen running. Until then, the age of `last` is unknown.
    has_resumed: bool,
    /// Whether a majority of the clocks is behind the cluster's time.
    is_slowed: bool,
    is_voter: bool,
    other_voters: Vec<u64>,
    /// The other managers' clocks by Raft ID, each with its margin of error.
    peers: BTreeMap<u64, (ClockReading, u64)>,
    /// The first reading after a jump that a lone voter has not followed yet.
    jump: Option<ClockReading>,
}

impl ClockReading {
    /// Returns the time on this clock at a later steady time, unless it has jumped since.
    fn at(self, steady_ns: u64) -> Timestamp {
        self.wall.plus(steady_ns.saturating_sub(self.steady_ns))
    }
}

impl Times {
    /// Returns how far the cluster's time is ahead of the median clock, if that is known.
    pub fn lead_ns(&self) -> Option<u64> {
        self.median.map(|median| self.stamp.since(median))
    }
}

impl Stamper {
    /// Records the era and the timestamp of the newest applied entry.
    pub fn observe(&mut self, era: u32, applied: ClockReading) {
        if (era, applied.wall) > (self.era, self.extrapolated_time(applied.steady_ns))
            || self.last.wall == Timestamp::default()
        {
            self.era = era;
            self.last = applied;
        }
    }

    /// Sets the voters' Raft IDs. `local` is this manager's.
    pub fn set_voters(&mut self, local: u64, mut voters: Vec<u64>) {
        self.is_voter = voters.contains(&local);
        voters.retain(|voter| *voter != local);
        self.other_voters = voters;
    }

    /// Records another manager's clock, which was read within `error_ns` of the steady time.
    pub fn record_peer(&mut self, raft_id: u64, reading: ClockReading, error_ns: u64) {
        self.peers.retain(|_, (other, _)| is_recent(*other, reading.steady_ns));
        self.peers.insert(raft_id, (reading, error_ns));
    }

    /// Records that the log has caught up with any outage before this manager started.
    pub fn resume(&mut self) {
        self.has_resumed = true;
    }

    /// Returns how far another manager's clock is ahead of the local one, if it was read recently.
    pub fn offset_of(&self, raft_id: u64, local: ClockReading) -> Option<ClockOffset> {
        let (reading, within_ns) = *self.peers.get(&raft_id)?;
        let ahead_ns = reading.at(local.steady_ns).signed_since(local.wall);
        is_recent(reading, local.steady_ns).then_some(ClockOffset { ahead_ns, within_ns })
    }

    /// Returns the current times, given the local clocks. The stamp advances with the steady clock,
    /// and jumps forward only to a time that the voters' clocks support.
    pub fn times(&mut self, local: ClockReading) -> Times {
        let expected = self.extrapolated_time(local.steady_ns);
        let clocks = self.voters_clocks(local);
        let voters = self.other_voters.len().saturating_add(self.is_voter.into());

        // The cluster's time never goes back, so it slows down while most clocks are behind it.
        let behind_count = clocks.partition_point(|clock| *clock < expected);
        self.set_slowed(behind_count > voters / 2, ClockReading { wall: expected, ..local });

        // The latest time that a majority of the clocks has reached, if that many are known.
        let reached = clocks.iter().rev().nth(voters / 2).copied();
        // The time to jump forward to, if any.
        let target = match reached {
            // No cluster has been created yet, or this manager has not received its state.
            _ if self.last.wall == Timestamp::default() => Some(local.wall),
            Some(_) if !self.has_resumed => resumed_at(&clocks, self.last.wall),
            Some(_) if self.is_voter && voters == 1 => self.single_voter_time(local, expected),
            reached => reached,
        };
        let stamp = match target {
            // Prefer the local clock when it agrees, because the others are only approximate.
            Some(time) if is_near(time, local.wall) => expected.max(local.wall),
            Some(time) => expected.max(time),
            None => expected,
        };

        // After a restart, the length of the outage is unknown until enough clocks are known.
        let is_unsure = reached.is_none() && !self.has_resumed;
        let now = if is_unsure { stamp.max(local.wall) } else { stamp };

        // The other clocks outvote a local clock that is far off.
        let median = if reached.is_some() { median(clocks, stamp) } else { None };
        let outvoting = median.filter(|median| median.distance(local.wall) > CLOCK_WRONG_NS);
        let wall = outvoting.unwrap_or(local.wall);
        Times { era: self.era, stamp, now, wall, median, is_outvoted: outvoting.is_some() }
    }

    /// Advances the newest timestamp by the steady clock. While slowed, it loses 0.1 %, so that
    /// clocks that were set back by a few seconds catch up with it.
    fn extrapolated_time(&self, steady_ns: u64) -> Timestamp {
        let elapsed_ns = steady_ns.saturating_sub(self.last.steady_ns);
        let lost_ns = if self.is_slowed { elapsed_ns / 1_000 } else { 0 };
        self.last.wall.plus(elapsed_ns.saturating_sub(lost_ns))
    }

    fn set_slowed(&mut self, is_slowed: bool, now: ClockReading) {
        if is_slowed != self.is_slowed && self.last.wall != Timestamp::default() {
            self.is_slowed = is_slowed;
            self.last = now;
        }
    }

    /// Returns the times on the voters' clocks that are known, earliest first.
    fn voters_clocks(&self, local: ClockReading) -> Vec<Timestamp> {
        let peers = self.other_voters.iter().filter_map(|voter| self.peers.get(voter));
        let recent = peers.filter(|(reading, _)| is_recent(*reading, local.steady_ns));
        let mut clocks: Vec<_> = recent.map(|(reading, _)| reading.at(local.steady_ns)).collect();
        clocks.extend(self.is_voter.then_some(local.wall));
        clocks.sort_unstable();
        clocks
    }

    /// Returns the local time, unless it has just jumped forward. A lone voter has no one to ask,
    /// so it waits to see whether the jump is corrected.
    fn single_voter_time(&mut self, local: ClockReading, expected: Timestamp) -> Option<Timestamp> {
        if local.wall.since(expected) > STAMP_AHEAD_NS {
            let same_jump = self.jump.filter(|jump| is_near(jump.at(local.steady_ns), local.wall));
            let jump = self.jump.insert(same_jump.unwrap_or(local));
            if local.steady_ns.saturating_sub(jump.steady_ns) < CLOCK_JUMP_SETTLE_NS {
                return None;
            }
        }
        self.jump = None;
        self.observe(self.era, local);
        Some(local.wall)
    }
}

/// Returns the time at which a cluster resumes after an outage: the median of the clocks that are
/// not far behind its last timestamp, or the earlier of the middle two.
///
/// The cluster's time can be up to a day ahead of correct clocks without a hold. Those clocks must
/// still count, or a single one that is far ahead would decide.
fn resumed_at(sorted_clocks: &[Timestamp], last: Timestamp) -> Option<Timestamp> {
    let behind_count = sorted_clocks.partition_point(|clock| last.since(*clock) > HOLD_NS);
    let plausible = sorted_clocks.get(behind_count..)?;
    plausible.get(plausible.len().saturating_sub(1) / 2).copied()
}

/// Returns the median clock. The cluster's time breaks a tie, such as between two managers.
fn median(mut sorted_clocks: Vec<Timestamp>, stamp: Timestamp) -> Option<Timestamp> {
    if sorted_clocks.len().is_multiple_of(2) {
        sorted_clocks.insert(sorted_clocks.partition_point(|clock| *clock < stamp), stamp);
    }
    sorted_clocks.get(sorted_clocks.len() / 2).copied()
}

fn is_near(a: Timestamp, b: Timestamp) -> bool {
    a.distance(b) <= STAMP_AHEAD_NS
}

fn is_recent(reading: ClockReading, steady_ns: u64) -> bool {
    steady_ns.saturating_sub(reading.steady_ns) < CLOCK_READING_TTL_NS
}

#[cfg(test)]
mod tests;
