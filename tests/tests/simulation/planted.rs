//! Checks that the simulation (`docs/notes/simulation.md`) finds deliberately planted bugs. Each
//! bug must make one of the first seeds fail for the expected reason, and that seed must pass
//! without the bug.

use std::time::Instant;

use crate::seeds::{self, run_in_child};

/// The number of seeds to try for each bug.
const SEEDS: u64 = 24;

/// A planted bug's name, a seed that exposed it quickly at the time of writing, and the failure
/// messages that it is expected to cause.
type BugCase = (&'static str, u64, &'static [&'static str]);

const CONSISTENCY_BUGS: [BugCase; 2] = [
    // openraft may notice the missing entries first, and stop that manager. Such a seed takes ten
    // times as long, because it times out waiting for all managers to make progress.
    (
        "acknowledged-before-flush",
        5,
        &["old version of key ", "stale: ", "log reversion", "exits with 70"],
    ),
    ("stale-read-by-old-leader", 6, &["stale: "]),
];
const MEMBERSHIP_BUGS: [BugCase; 3] = [
    ("demoted-voter-rejected", 16, &["accept no writes", "unsettled: ", "leaves a calm cluster"]),
    ("peer-key-used-too-early", 17, &["accept no writes", "unsettled: "]),
    ("desired-role-treated-as-actual", 6, &["still has its disks", "accept no writes"]),
];
const STATE_BUGS: [BugCase; 5] = [
    ("stale-read-by-follower", 1, &["is gone", "stale: "]),
    ("snapshot-omits-newest", 2, &["is gone"]),
    ("retry-applied-twice", 1, &["versions that nobody wrote", "doubled: ", "was applied again"]),
    // openraft detects the leader from an old term and shuts down, which stops that manager.
    ("vote-lost-at-restart", 21, &["exits with 70", "panicked"]),
    ("epoch-lost-at-restart", 3, &["this node's keyring does not have"]),
];

#[test]
#[ignore = "slow: run .ci/run"]
fn simulation_finds_planted_consistency_bugs() {
    assert_finds(&CONSISTENCY_BUGS);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn simulation_finds_planted_membership_bugs() {
    assert_finds(&MEMBERSHIP_BUGS);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn simulation_finds_planted_state_bugs() {
    assert_finds(&STATE_BUGS);
}

fn assert_finds(bugs: &[BugCase]) {
    coffer_tests::needs::planted_bugs();
    let mut highest_seed = 0;
    for (bug, first_seed, messages) in bugs {
        let start = Instant::now();
        // Count a failure only if it has one of the expected messages.
        let find_failure = |seed| {
            let output = run_in_child(seed, Some(bug)).err()?;
            let line = output
                .lines()
                .find(|line| messages.iter().any(|message| line.contains(message)))?;
            Some((seed, line.to_owned()))
        };
        let failure = (*first_seed..=SEEDS).chain(1..*first_seed).find_map(find_failure);

        let elapsed = start.elapsed();
        let (seed, line) = failure
            .unwrap_or_else(|| panic!("{bug}: none of {SEEDS} seeds fails with {messages:?}"));
        println!("{bug}: found by seed {seed} after {elapsed:.1?}: {line}");
        highest_seed = highest_seed.max(seed);
    }

    // Check that the seed passes without a bug, unless `many_seeds_keep_every_invariant` already
    // runs it.
    if highest_seed > seeds::SEEDS {
        assert_eq!(
            run_in_child(highest_seed, None).err(),
            None,
            "seed {highest_seed} should pass without a planted bug"
        );
    }
}
