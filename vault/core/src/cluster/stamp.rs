//! The timestamps that the leader assigns to commands. Clock readings are passed in as arguments.
//!
//! Timestamps never go backward. They run at most a few seconds ahead of real elapsed time, unless
//! a majority of the managers' clocks agree on a jump. A single manager is its own majority, so a
//! jump in its clock must persist for a while before it is trusted.

use crate::limits::{CLOCK_JUMP_SETTLE_NS, STAMP_AHEAD_NS, STARTUP_CLOCK_GAP_NS_MAX};
use crate::time::Timestamp;

/// Readings of all clocks, taken at the same moment.
#[derive(Clone, Copy, Debug)]
pub struct Readings<'a> {
    /// This node's monotonic clock, which has an arbitrary origin.
    pub steady_ns: u64,
    /// This node's wall clock.
    pub wall: Timestamp,
    /// The number of managers, including this one.
    pub managers: usize,
    /// The wall clocks of the other managers that were reachable.
    pub others: &'a [Timestamp],
}

/// The status of this node's wall clock, compared with the time elapsed since earlier timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockStatus {
    Fine,
    Ahead { by_ns: u64 },
    Behind { by_ns: u64 },
}

/// A timestamp, and the clock's status when it was issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamped {
    pub at: Timestamp,
    pub clock: ClockStatus,
    /// Whether timestamps follow this node's wall clock rather than monotonic elapsed time.
    pub is_followed: bool,
}

/// A generator of timestamps that never decrease.
#[derive(Clone, Debug, Default)]
pub struct Stamper {
    last: Timestamp,
    /// The latest reference point that maps the monotonic clock to timestamps, or `None` right
    /// after startup.
    anchor: Option<Anchor>,
    /// The monotonic clock's reading at the last timestamp.
    last_steady_ns: u64,
    jump: Option<Jump>,
}

#[derive(Clone, Copy, Debug)]
struct Anchor {
    at: Timestamp,
    steady_ns: u64,
}

/// A jump in the wall clock: when it was first seen, and the time it jumped to.
#[derive(Clone, Copy, Debug)]
struct Jump {
    seen_ns: u64,
    course: Anchor,
}

impl Anchor {
    /// Returns the expected wall time at a later monotonic reading, assuming no jumps.
    fn later(self, steady_ns: u64) -> Timestamp {
        self.at.plus(steady_ns.saturating_sub(self.steady_ns))
    }
}

impl Stamper {
    /// Records a timestamp that came from another manager or from the log.
    pub fn observe(&mut self, steady_ns: u64, stamped: Timestamp) {
        if stamped > self.last {
            (self.last, self.last_steady_ns) = (stamped, steady_ns);
        }
    }

    /// Returns the next timestamp.
    pub fn stamp(&mut self, now: Readings<'_>) -> Stamped {
        let Some(anchor) = self.anchor else { return self.first(now) };
        let expected = anchor.later(now.steady_ns);
        let passed = now.steady_ns.saturating_sub(self.last_steady_ns);
        let off = apart(now.wall, expected) > STAMP_AHEAD_NS;
        let is_followed = !off || self.trusts_jump(now);
        if !off {
            self.jump = None;
        }
        let clock = self.verdict(now.wall, expected);
        if off && is_followed {
            self.jump = None;
            self.anchor = Some(Anchor { at: now.wall, steady_ns: now.steady_ns });
        }
        let target = if is_followed { now.wall } else { expected };
        // If the clock jumped and the jump is trusted, follow it fully. Otherwise, limit how far
        // the timestamp can advance beyond the elapsed time.
        let most = self.last.plus(passed).plus(STAMP_AHEAD_NS);
        let target = if off && is_followed { target } else { target.min(most) };
        // If the clock is behind the last timestamp, advance at half speed until it catches up.
        let at = if target < self.last { self.last.plus(passed / 2) } else { target };
        self.record_stamp(now, at);
        Stamped { at, clock, is_followed }
    }

    /// Returns the first timestamp after startup, when the time elapsed since the previous one is
    /// unknown.
    fn first(&mut self, now: Readings<'_>) -> Stamped {
        let is_followed = is_majority(now);
        let (last, at) = (self.last, self.last.max(now.wall));
        let away = if last == Timestamp::default() { 0 } else { apart(now.wall, last) };
        let clock = match now.wall >= last {
            true if away > STARTUP_CLOCK_GAP_NS_MAX => ClockStatus::Ahead { by_ns: away },
            false if away > STAMP_AHEAD_NS => ClockStatus::Behind { by_ns: away },
            _ => ClockStatus::Fine,
        };
        let at = if is_followed { at } else { last };
        let course = if is_followed { now.wall } else { last };
        self.anchor = Some(Anchor { at: course, steady_ns: now.steady_ns });
        self.record_stamp(now, at);
        Stamped { at, clock, is_followed }
    }

    /// Returns whether to trust a jump in the wall clock.
    fn trusts_jump(&mut self, now: Readings<'_>) -> bool {
        let here = Anchor { at: now.wall, steady_ns: now.steady_ns };
        let same = self
            .jump
            .filter(|jump| apart(jump.course.later(now.steady_ns), now.wall) <= STAMP_AHEAD_NS);
        let jump = same.unwrap_or(Jump { seen_ns: now.steady_ns, course: here });
        self.jump = Some(jump);
        let held = now.steady_ns.saturating_sub(jump.seen_ns);
        is_majority(now) && (now.managers > 1 || held >= CLOCK_JUMP_SETTLE_NS)
    }

    fn verdict(&self, wall: Timestamp, expected: Timestamp) -> ClockStatus {
        let ahead = wall.nanos().saturating_sub(expected.nanos());
        let behind = expected.max(self.last).nanos().saturating_sub(wall.nanos());
        if ahead > STAMP_AHEAD_NS {
            ClockStatus::Ahead { by_ns: ahead }
        } else if behind > STAMP_AHEAD_NS {
            ClockStatus::Behind { by_ns: behind }
        } else {
            ClockStatus::Fine
        }
    }

    fn record_stamp(&mut self, now: Readings<'_>, at: Timestamp) {
        self.last = at;
        self.last_steady_ns = now.steady_ns;
    }
}

/// Returns whether a majority of the managers' clocks agree with this one.
fn is_majority(now: Readings<'_>) -> bool {
    let agree = now.others.iter().filter(|other| apart(**other, now.wall) <= STAMP_AHEAD_NS);
    agree.count().saturating_add(1) > now.managers / 2
}

fn apart(a: Timestamp, b: Timestamp) -> u64 {
    a.nanos().abs_diff(b.nanos())
}

#[cfg(test)]
mod tests;
