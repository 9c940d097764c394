//! Ranks the managers for every kind of leadership transfer.

use crate::limits::CAUGHT_UP_ENTRIES;
use crate::node::election::ElectionReason;

/// How well a manager could lead. The fields are in order of importance, and greater is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fitness {
    pub has_responsive_disk: bool,
    pub has_free_space: bool,
    /// Whether the other managers' clocks do not outvote this one's.
    pub has_agreed_clock: bool,
}

/// Another voter, as the leader sees it.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub raft_id: u64,
    /// Whether it responded to the last few heartbeats.
    pub is_responsive: bool,
    pub is_being_demoted: bool,
    /// The fitness that it last reported, or `None` if it did not respond.
    pub fitness: Option<Fitness>,
    /// The number of log entries that it lacks.
    pub lag: u64,
}

impl Fitness {
    pub const BEST: Self =
        Self { has_responsive_disk: true, has_free_space: true, has_agreed_clock: true };

    /// Returns the most important reason to replace a leader whose fitness is not the best.
    pub fn weakness(self) -> ElectionReason {
        if !self.has_responsive_disk {
            ElectionReason::HungDisk
        } else if !self.has_free_space {
            ElectionReason::FullDisk
        } else {
            ElectionReason::WrongClock
        }
    }
}

impl Candidate {
    fn is_ready(&self) -> bool {
        self.is_responsive && self.lag <= CAUGHT_UP_ENTRIES
    }
}

/// Returns the best successor for a leader that cannot stay.
pub fn successor(candidates: &[Candidate]) -> Option<&Candidate> {
    candidates.iter().max_by_key(|voter| {
        let readiness = (voter.is_responsive, !voter.is_being_demoted, voter.is_ready());
        (readiness, voter.fitness, std::cmp::Reverse(voter.lag))
    })
}

/// Returns the successor for a leader that could stay, if one is caught up and strictly fitter.
pub fn fitter_successor(leader: Fitness, candidates: &[Candidate]) -> Option<&Candidate> {
    successor(candidates)
        .filter(|voter| voter.is_ready() && !voter.is_being_demoted && voter.fitness > Some(leader))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIT: Fitness = Fitness::BEST;
    const FULL: Fitness = Fitness { has_free_space: false, ..FIT };
    const WRONG_CLOCK: Fitness = Fitness { has_agreed_clock: false, ..FIT };
    const READY: Candidate = Candidate {
        raft_id: 1,
        is_responsive: true,
        is_being_demoted: false,
        fitness: Some(FIT),
        lag: 0,
    };

    #[test]
    fn leader_yields_only_to_a_fitter_caught_up_voter() {
        for (leader, voter, yields) in [
            (FULL, READY, true),
            (WRONG_CLOCK, READY, true),
            (FULL, Candidate { fitness: Some(WRONG_CLOCK), ..READY }, true),
            (FIT, READY, false),
            (FULL, Candidate { fitness: Some(FULL), ..READY }, false),
            (WRONG_CLOCK, Candidate { fitness: Some(FULL), ..READY }, false),
            (FULL, Candidate { fitness: None, ..READY }, false),
            (FULL, Candidate { lag: CAUGHT_UP_ENTRIES + 1, ..READY }, false),
            (FULL, Candidate { is_responsive: false, ..READY }, false),
            (FULL, Candidate { is_being_demoted: true, ..READY }, false),
        ] {
            assert_eq!(
                fitter_successor(leader, &[voter]).is_some(),
                yields,
                "{leader:?} {voter:?}"
            );
        }
    }

    #[test]
    fn successor_is_the_fittest_responsive_voter() {
        let best = Candidate { raft_id: 2, lag: 5, ..READY };
        for other in [
            Candidate { fitness: Some(FULL), ..READY },
            Candidate { is_responsive: false, ..READY },
            Candidate { is_being_demoted: true, ..READY },
            Candidate { lag: 6, ..READY },
        ] {
            assert_eq!(successor(&[best, other]).map(|voter| voter.raft_id), Some(2), "{other:?}");
        }
    }
}
