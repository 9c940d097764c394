//! The simulation (`docs/notes/simulation.md`) finds bugs, too: with each of these, one of the first seeds is red for the
//! reason that the bug has, and a seed that found one is green without it.

use std::time::Instant;

use crate::seeds::{self, child};

/// Seeds that may run until one is red. The rarest bug of them is met by every fourth seed.
const SEEDS: u64 = 24;

/// A bug, a seed that found it soon when this was written, and what the simulation says of it: one of these.
type Found = (&'static str, u64, &'static [&'static str]);

/// Looked for each time.
const ALWAYS: [Found; 2] = [
    // Raft's own library may be the first to see that entries are gone, and ends that manager. Such a seed takes ten times as
    // long: it waits in vain for everybody to go on.
    (
        "acknowledged-before-flush",
        1,
        &["old version of key ", "stale: ", "log reversion", "exits with 70"],
    ),
    ("stale-read-by-old-leader", 1, &["stale: "]),
];
/// Looked for with `COFFER_PLANTED_SEEDS`.
const AT_LEISURE: [Found; 8] = [
    ("demoted-voter-shut-out", 1, &["take no write", "unsettled: ", "leaves a calm cluster"]),
    ("peer-key-used-too-early", 1, &["take no write", "unsettled: "]),
    ("desired-role-taken-for-actual", 1, &["has its disks any more", "take no write"]),
    ("stale-read-by-follower", 1, &["is gone", "stale: "]),
    ("snapshot-without-newest", 1, &["is gone"]),
    ("retry-applied-twice", 1, &["versions that nobody wrote", "doubled: ", "was applied again"]),
    // A leader of a term that is over: Raft's own library finds it and ends, and that manager does not go on.
    ("vote-forgotten-at-restart", 1, &["exits with 70", "panicked"]),
    ("epoch-lost-at-restart", 1, &["this node's keyring does not have"]),
];

#[test]
fn the_simulation_finds_bugs() {
    if !cfg!(debug_assertions) {
        let reason = "needs planted bugs, which an optimized program does not have";
        return coffer_tests::skipped(reason);
    }
    let at_leisure = std::env::var_os("COFFER_PLANTED_SEEDS").map_or(&[][..], |_| &AT_LEISURE);
    let mut found_by = 0;
    for (bug, first, words) in ALWAYS.iter().chain(at_leisure) {
        let start = Instant::now();
        // A bug may also break a seed in another way, which does not count.
        let shows_it = |seed| {
            let said = child(seed, Some(bug)).err()?;
            let line = said.lines().find(|line| words.iter().any(|one| line.contains(one)))?;
            Some((seed, line.to_owned()))
        };
        let found = (*first..=SEEDS).find_map(shows_it);
        let took = start.elapsed();
        let (seed, line) =
            found.unwrap_or_else(|| panic!("{bug}: none of {SEEDS} seeds fails with {words:?}"));
        println!("{bug}: found by seed {seed} after {took:.1?}: {line}");
        found_by = found_by.max(seed);
    }
    // The first ones run without a bug anyway, beside this.
    if found_by > seeds::SEEDS {
        assert_eq!(child(found_by, None).err(), None, "seed {found_by} of the sound program");
    }
}
