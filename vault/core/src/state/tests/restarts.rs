//! Runs the nodes' restart machines and the managers' state against a fake engine, with random
//! faults (`docs/notes/simulation.md`).

#![expect(clippy::excessive_nesting, reason = "the checks loop over hosts, containers and volumes")]

mod checks;
mod engine;
mod host;
mod phases;
mod random;
mod records;
mod scenarios;
mod world;

use std::collections::BTreeSet;
use std::ops::Range;

use crate::planted::{Bug, IN_THIS_TEST};

/// Runs these seeds, and returns the kinds of fault and phase that occurred.
fn simulate(seeds: Range<u64>) -> BTreeSet<&'static str> {
    seeds.flat_map(|seed| random::run(seed).unwrap_or_else(|log| panic!("{log}"))).collect()
}

fn simulate_with_coverage(seeds: Range<u64>) {
    let coverage = simulate(seeds);
    let missing: Vec<_> =
        random::KINDS.into_iter().filter(|kind| !coverage.contains(kind)).collect();
    assert!(missing.is_empty(), "never occurred: {missing:?}");
}

#[test]
fn restarts_keep_their_promises_for_50_seeds() {
    simulate(0..50);
}

// The long run has two halves, so that it uses two cores.

#[test]
#[ignore = "takes minutes: run .ci/long restarts"]
fn restarts_keep_their_promises_for_10000_seeds_first_half() {
    simulate_with_coverage(0..5_000);
}

#[test]
#[ignore = "takes minutes: run .ci/long restarts"]
fn restarts_keep_their_promises_for_10000_seeds_second_half() {
    simulate_with_coverage(5_000..10_000);
}

#[test]
fn simulation_finds_planted_restart_bugs() {
    for bug in [Bug::FailedStartTakenForStop, Bug::IntentLostAtRestart, Bug::DependenciesIgnored] {
        IN_THIS_TEST.set(Some(bug));
        assert!((0..200).any(|seed| random::run(seed).is_err()), "{bug:?} was not found");
    }
}
