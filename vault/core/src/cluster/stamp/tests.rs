//! Tests for the cluster's time with one, two, three and five voters.

use super::*;

const SECOND: u64 = 1_000_000_000;
const START: Timestamp = Timestamp::from_secs(1_800_000_000);
const YEAR: i64 = 365 * 86_400;

/// A voter whose last applied entry was stamped at `START`, and the time that has passed since.
struct Voter {
    stamper: Stamper,
    steady_ns: u64,
}

impl Voter {
    fn starting(voters: usize) -> Self {
        let mut stamper = Stamper::default();
        stamper.set_voters(0, (0..).take(voters).collect());
        stamper.observe(0, ClockReading { wall: START, steady_ns: 0 });
        Self { stamper, steady_ns: 0 }
    }

    fn running(voters: usize) -> Self {
        let mut voter = Self::starting(voters);
        voter.stamper.resume();
        voter
    }

    fn reading(&self, offset_secs: i64) -> ClockReading {
        let wall = Timestamp::from_secs(START.secs().saturating_add_signed(offset_secs));
        ClockReading { wall: wall.plus(self.steady_ns), steady_ns: self.steady_ns }
    }

    /// Returns the times, given how far the reachable clocks are ahead, starting with the local
    /// one.
    fn times(&mut self, offsets_secs: &[i64]) -> Times {
        for (raft_id, offset) in (1..).zip(&offsets_secs[1..]) {
            self.stamper.record_peer(raft_id, self.reading(*offset), 0);
        }
        self.stamper.times(self.reading(offsets_secs[0]))
    }

    fn offset(&self, time: Timestamp) -> i64 {
        time.signed_since(START.plus(self.steady_ns)) / 1_000_000_000
    }

    fn stamp(&mut self, offsets_secs: &[i64]) -> i64 {
        let stamp = self.times(offsets_secs).stamp;
        self.offset(stamp)
    }
}

#[test]
fn running_cluster_follows_as_far_as_a_majority() {
    for (voters, clocks, expected) in [
        (2, &[YEAR, 0][..], 0),
        (2, &[0, YEAR], 0),
        (2, &[YEAR], 0),
        (2, &[YEAR, 100], 100),
        (3, &[YEAR, 0, 0], 0),
        (3, &[YEAR, 0], 0),
        (3, &[0, YEAR, 100], 100),
        (3, &[-YEAR, -YEAR, -YEAR], 0),
        (5, &[YEAR, YEAR, 0, 0, 0], 0),
        (5, &[YEAR, YEAR, 0], 0),
        (5, &[0, 0, 100, 200, YEAR], 100),
    ] {
        assert_eq!(Voter::running(voters).stamp(clocks), expected, "{voters} {clocks:?}");
    }
}

#[test]
fn cluster_resumes_at_the_median_of_plausible_clocks() {
    for (voters, clocks, expected) in [
        (1, &[YEAR][..], YEAR),
        (1, &[-YEAR], 0),
        (2, &[YEAR, 100], 100),
        (2, &[-YEAR, 100], 100),
        (3, &[YEAR], 0),
        (3, &[YEAR, 100, 100], 100),
        (3, &[YEAR, YEAR, YEAR], YEAR),
        (3, &[-YEAR, -YEAR, 100], 100),
        // Clocks that are slightly behind the last stamp still count.
        (3, &[YEAR, -2, -2], 0),
        (3, &[YEAR, -80_000, -80_000], 0),
        (5, &[YEAR, YEAR, 100, 100], 100),
        (5, &[YEAR, -YEAR, 100, 200, 300], 200),
    ] {
        assert_eq!(Voter::starting(voters).stamp(clocks), expected, "{voters} {clocks:?}");
    }
}

#[test]
fn restarted_voter_refuses_by_its_own_clock_at_first() {
    let mut voter = Voter::starting(3);
    assert_eq!(voter.times(&[YEAR]).now, voter.reading(YEAR).wall);
    assert_eq!(voter.times(&[YEAR, 0]).now, START);
}

#[test]
fn jump_that_never_reached_the_log_is_forgotten() {
    let mut voter = Voter::running(3);
    assert_eq!(voter.stamp(&[YEAR, YEAR, 0]), YEAR);
    assert_eq!(voter.stamp(&[0, 0, 0]), 0);
}

#[test]
fn outvoted_clock_is_replaced_by_the_median() {
    for (voters, clocks, expected) in [
        (1, &[YEAR][..], YEAR),
        (2, &[YEAR, 0], 0),
        (2, &[-YEAR, 0], 0),
        (2, &[0, YEAR], 0),
        (3, &[30, 0, 0], 30),
        (3, &[-YEAR, 0, 0], 0),
        (3, &[YEAR, 0], 0),
        (3, &[0, YEAR, YEAR], YEAR),
        (5, &[YEAR, YEAR, 0, 0, 0], 0),
    ] {
        let mut voter = Voter::running(voters);
        let times = voter.times(clocks);
        assert_eq!(voter.offset(times.wall), expected, "{voters} {clocks:?}");
        assert_eq!(times.is_outvoted, expected != clocks[0], "{voters} {clocks:?}");
    }
}

#[test]
fn lone_voter_follows_a_jump_only_once_it_lasts() {
    let mut voter = Voter::running(1);
    for (steady_secs, clock, expected) in
        [(0, YEAR, 0), (9, YEAR, 0), (10, 0, 0), (11, YEAR, 0), (20, YEAR, 0), (21, YEAR, YEAR)]
    {
        voter.steady_ns = steady_secs * SECOND;
        assert_eq!(voter.stamp(&[clock]), expected, "at {steady_secs} s");
    }
}

#[test]
fn old_reading_of_another_clock_is_ignored() {
    let mut voter = Voter::running(3);
    voter.times(&[0, YEAR]);
    assert_eq!(
        voter.stamper.offset_of(1, voter.reading(0)).map(|offset| offset.ahead_ms()),
        Some(YEAR * 1_000)
    );
    voter.steady_ns = CLOCK_READING_TTL_NS;
    assert_eq!(voter.stamp(&[YEAR]), 0);
    assert_eq!(voter.stamper.offset_of(1, voter.reading(0)), None);
}

#[test]
fn only_a_new_era_sets_the_time_back() {
    let mut voter = Voter::running(3);
    for (era, applied, expected) in [(0, YEAR, YEAR), (0, 0, YEAR), (1, 0, 0), (0, YEAR, 0)] {
        voter.stamper.observe(era, voter.reading(applied));
        assert_eq!(voter.stamp(&[0, 0, 0]), expected, "{era} {applied}");
    }
}

#[test]
fn clocks_catch_up_with_a_small_lead() {
    let mut voter = Voter::running(3);
    assert_eq!(voter.times(&[-10, -10, -10]).lead_ns(), Some(10 * SECOND));
    voter.steady_ns = 10_000 * SECOND;
    assert_eq!(voter.times(&[-10, -10, -10]).lead_ns(), Some(0));
}

#[test]
fn one_slow_clock_of_two_does_not_slow_the_time() {
    let mut voter = Voter::running(2);
    for _ in 0..30 {
        voter.steady_ns += 86_400 * SECOND;
        let times = voter.times(&[0, -YEAR]);
        assert_eq!((voter.offset(times.stamp), times.is_outvoted), (0, false));
    }
}
