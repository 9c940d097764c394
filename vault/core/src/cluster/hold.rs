//! The record of jumps in the cluster's time.
//!
//! All clocks can be wrong together, so a long jump cannot be told from a long outage. After
//! either, expired credentials are refused, but a hold keeps anything from being deleted because of
//! its age. If the jump was a mistake, root sets the time back, and nothing is lost.

use imbl::OrdSet;

use crate::access::FOREVER;
use crate::limits::{CLOCK_WRONG_NS, COMPARE_INTERVAL_NS, HOLD_NS, HOLD_TICK_NS};
use crate::time::Timestamp;

/// The number of gaps to remember. Forgetting one can only make credentials expire early.
const GAPS_KEPT: usize = 8;

/// A change to the cluster's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeChange {
    /// Records that the cluster is running, and how far its time is ahead of the median clock.
    Tick {
        lead_ns: u64,
        /// Whether each manager computes a digest of its state as of this entry.
        compares_states: bool,
    },
    /// Sets the time back, and starts a new era.
    SetBack(Timestamp),
    EndHold,
}

/// The replicated record of jumps in the cluster's time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeHistory {
    /// How often the time was set back. Timestamps from an earlier era are ignored.
    pub era: u32,
    /// Whether the cluster's time was ahead of the median clock at the last tick.
    pub is_ahead: bool,
    pub hold: Option<Hold>,
    /// The latest jumps and outages, oldest first.
    pub gaps: Vec<Gap>,
}

/// A period in which nothing is deleted because of its age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The last time that is not in doubt.
    pub since: Timestamp,
    /// The running time that is left. At 0, the hold lasts only while the cluster's time is ahead.
    pub left_ns: u64,
}

/// A jump or an outage of more than a day.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    pub from: Timestamp,
    pub to: Timestamp,
    /// The expiries that were set before the gap and lie beyond it. Every other expiry from `to`
    /// onward was set afterward, and must move if the time is set back.
    pub earlier_expiries: OrdSet<Timestamp>,
}

/// A plan for moving stored times when the cluster's time is set back.
pub(crate) struct Rewind {
    pub from: Timestamp,
    pub to: Timestamp,
    /// The gaps that are being undone, oldest first.
    gaps: Vec<Gap>,
    /// The part of the difference that no gap explains. Any credential may have been issued after
    /// such a jump, so all of them lose this much.
    pub unexplained_ns: u64,
}

impl TimeHistory {
    /// Returns whether the leader should write a tick. `idle_ns` is the time since the last entry.
    pub fn needs_tick(&self, idle_ns: u64, lead_ns: u64) -> bool {
        idle_ns >= if self.hold.is_some() { HOLD_TICK_NS } else { COMPARE_INTERVAL_NS }
            || self.is_ahead != (lead_ns > CLOCK_WRONG_NS)
            || self.hold.is_none() && lead_ns > HOLD_NS
    }

    /// Counts the time between two log entries toward the hold. A pause that is much longer than
    /// the leader's tick was an outage or a jump, and counts only as a late tick.
    pub(crate) fn count_running_time(&mut self, step_ns: u64) {
        if let Some(hold) = &mut self.hold {
            hold.left_ns = hold.left_ns.saturating_sub(step_ns.min(2 * HOLD_TICK_NS));
        }
        self.hold.take_if(|hold| hold.left_ns == 0 && !self.is_ahead);
    }

    /// Starts or restarts the hold after a gap.
    pub(crate) fn record_gap(&mut self, gap: Gap) {
        let since = self.hold.map_or(gap.from, |hold| hold.since);
        if self.gaps.len() >= GAPS_KEPT {
            self.gaps.remove(0);
        }
        self.gaps.push(gap);
        self.hold = Some(Hold { since, left_ns: HOLD_NS });
    }

    /// Records how far the cluster's time `now` is ahead of the median clock.
    pub(crate) fn record_lead(&mut self, now: Timestamp, lead_ns: u64) {
        self.is_ahead = lead_ns > CLOCK_WRONG_NS;
        if lead_ns > HOLD_NS {
            self.hold.get_or_insert_with(|| Hold { since: now.minus(lead_ns), left_ns: 0 });
        }
        self.count_running_time(0);
    }

    /// Starts a new era. If a gap is undone only in part, the rest of it stays, and so does its
    /// hold. `unmoved` are the expiries that were set before that gap.
    pub(crate) fn begin_era(&mut self, to: Timestamp, unmoved: OrdSet<Timestamp>) {
        let mut gaps = std::mem::take(&mut self.gaps);
        gaps.retain(|gap| to.since(gap.from) > HOLD_NS);
        if let Some(gap) = gaps.last_mut().filter(|gap| gap.to > to) {
            *gap = Gap { from: gap.from, to, earlier_expiries: unmoved };
        }
        let hold = self.hold.filter(|hold| hold.left_ns > 0 && to.since(hold.since) > HOLD_NS);
        *self = Self { era: self.era.saturating_add(1), is_ahead: false, hold, gaps };
    }

    pub(crate) fn rewind(&self, from: Timestamp, to: Timestamp) -> Rewind {
        // A gap that ends before the right time was a real outage.
        let gaps: Vec<_> = self.gaps.iter().filter(|gap| gap.to > to).cloned().collect();
        let unexplained_ns =
            gaps.iter().map(Gap::length_ns).fold(from.since(to), u64::saturating_sub);
        Rewind { from, to, gaps, unexplained_ns }
    }
}

impl Gap {
    fn length_ns(&self) -> u64 {
        self.to.since(self.from)
    }
}

impl Rewind {
    /// Moves an expiry. One that was set before the gap keeps its date. Any other keeps the time
    /// that it has left, so that no credential lives longer than was requested.
    pub(crate) fn adjust_expiry(&self, until: Timestamp) -> Timestamp {
        match self.gaps.first() {
            _ if until == FOREVER => until,
            // It had ended before the gap, perhaps by a logout, and must not come back.
            Some(gap) if until <= gap.from => until.min(self.to),
            _ if self.predates_gap(until) => until.minus(self.unexplained_ns),
            Some(_) | None => until.minus(self.from.since(self.to)),
        }
    }

    pub(crate) fn predates_gap(&self, until: Timestamp) -> bool {
        self.gaps.first().is_some_and(|gap| until < gap.to || gap.earlier_expiries.contains(&until))
    }

    /// Moves the time of an event that would otherwise lie in the future. The event keeps its age,
    /// to which later gaps add nothing.
    pub(crate) fn adjust_event_time(&self, time: Timestamp) -> Timestamp {
        if time <= self.to {
            return time;
        }
        let later_gaps = self.gaps.iter().filter(|gap| gap.from >= time).map(Gap::length_ns);
        self.to.minus(later_gaps.fold(self.from.since(time), u64::saturating_sub))
    }

    /// Like `adjust_event_time`, for Unix seconds.
    pub(crate) fn adjust_event_secs(&self, secs: u64) -> u64 {
        self.adjust_event_time(Timestamp::from_secs(secs)).secs()
    }
}
