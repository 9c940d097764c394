//! Runs the nodes' restart machines and the managers' state against a fake engine, with random
//! faults (`docs/notes/simulation.md`).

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
    let missing = Vec::from_iter(random::KINDS.into_iter().filter(|kind| !coverage.contains(kind)));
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
        let log = (0..200).find_map(|seed| random::run(seed).err());
        let log = log.unwrap_or_else(|| panic!("{bug:?} was not found"));
        println!("{bug:?}: {}", log.lines().find(|line| line.starts_with("seed")).unwrap());
    }
}
