//! Proves that the checks can fail, using bugs that are planted on purpose. Each bug must be found
//! by its check in time, and the same binary must pass with no bug enabled
//! (`docs/notes/faults.md`).

mod alone;
mod disks;
mod peers;
mod several;
mod upgrade;

use std::time::{Duration, Instant};

use coffer_tests::wait::PATIENCE;
use coffer_tests::{BadDisk, Node, binaries};

/// The time limit for finding a bug on two busy CPUs.
const FOUND_WITHIN: Duration = Duration::from_secs(60);

/// The result of a check, with a description of any violation.
type Verdict = Result<(), String>;

/// A factory for nodes that run with one planted bug, or none.
struct Planted {
    bug: Option<&'static str>,
}

impl Planted {
    /// Returns how long to watch for a violation. The wait is shorter without a bug, because there
    /// is nothing to find.
    fn look_for(&self, sound: Duration) -> Duration {
        if self.bug.is_some() { PATIENCE } else { sound }
    }

    fn node(&self) -> Node {
        let node = Node::for_test().expect("the test has checked that a node can run");
        let environment: Vec<(&str, &str)> =
            self.bug.iter().map(|bug| ("COFFER_PLANTED", *bug)).collect();
        node.running(binaries::cofferd(), &environment).accepting_panics(self.bug.is_some())
    }

    fn nodes<const COUNT: usize>(&self) -> [Node; COUNT] {
        std::array::from_fn(|_| self.node().with_address())
    }

    fn disk(&self, node: &Node) -> BadDisk {
        BadDisk::under(node).expect("the test has checked that FUSE is available")
    }
}

/// Returns whether this build has planted bugs, and reports a skip if not.
fn has_bugs() -> bool {
    if !cfg!(debug_assertions) {
        coffer_tests::skipped("needs planted bugs, which release builds do not have");
    }
    cfg!(debug_assertions)
}

/// Runs a check once without a bug, and once with each of `bugs`.
fn proves(check: &str, bugs: &[&'static str], run: fn(&Planted) -> Verdict) {
    if !has_bugs() {
        return;
    }
    if !coffer_tests::node::is_root() {
        return coffer_tests::skipped("needs root for faulty disks and for running programs as other users");
    }
    if !std::path::Path::new("/dev/fuse").exists() {
        return coffer_tests::skipped("needs /dev/fuse: faulty disks are FUSE file systems");
    }
    for bug in std::iter::once(None).chain(bugs.iter().copied().map(Some)) {
        let start = Instant::now();
        let verdict = run(&Planted { bug });
        let took = start.elapsed();
        match (bug, verdict) {
            (None, verdict) => assert_eq!(verdict, Ok(()), "{check} should pass without a planted bug"),
            (Some(bug), Ok(())) => panic!("{check} does not find {bug}"),
            (Some(bug), Err(found)) => {
                println!("{bug}: found by {check} in {took:.1?}: {found}");
                assert!(took < FOUND_WITHIN, "{check} took {took:?} to find {bug}");
            }
        }
    }
}

/// Each bug with the check that finds it, matching the table in `docs/notes/faults.md`.
#[cfg(debug_assertions)]
const FOUND_BY: [(&str, &str); 24] = [
    ("acknowledged-before-flush", "nothing_acknowledged_is_lost_when_the_power_goes"),
    ("flush-error-forgiven", "nothing_is_acknowledged_after_a_flush_that_failed"),
    ("vote-answered-before-stored", "nobody_is_elected_by_a_vote_that_is_not_on_a_disk"),
    ("vote-forgotten-at-restart", "a_vote_outlives_a_restart"),
    ("stale-read-by-old-leader", "a_manager_that_is_cut_off_reads_nothing_old"),
    ("stale-read-by-follower", "a_manager_that_is_cut_off_reads_nothing_old"),
    ("sealed-without-its-place", "what_an_older_version_sealed_opens"),
    ("snapshot-without-newest", "everything_is_there_after_a_snapshot"),
    ("retry-applied-twice", "a_request_that_is_sent_again_acts_once"),
    ("forwarded-caller-believed", "who_hands_a_call_on_is_named_in_the_audit"),
    ("version-number-used-again", "no_version_number_is_used_twice"),
    ("damage-taken-for-torn-tail", "damage_in_the_log_is_refused"),
    ("epoch-lost-at-restart", "every_value_opens_after_a_rotation_and_a_restart"),
    ("removed-member-believed", "who_was_removed_is_not_heard"),
    ("demoted-member-believed", "who_was_demoted_is_not_heard"),
    ("name-not-looked-at", "a_name_is_taken_once"),
    ("apply-differs-by-node", "all_managers_hold_the_same"),
    ("grant-outlives-granter", "people_who_work_together_never_gain_what_none_of_them_had"),
    ("use-of-new-grants-alone", "nobody_changes_a_service_that_reads_what_they_may_not_use"),
    ("fold-forgotten", "a_right_is_explained_exactly_when_the_command_succeeds"),
    ("rights-judged-at-the-door-alone", "a_right_that_goes_between_the_door_and_the_log_is_gone"),
    ("demoted-voter-shut-out", "the_simulation_finds_bugs"),
    ("peer-key-used-too-early", "the_simulation_finds_bugs"),
    ("desired-role-taken-for-actual", "the_simulation_finds_bugs"),
];

#[cfg(debug_assertions)]
#[test]
fn every_planted_bug_has_a_documented_check() {
    assert_eq!(coffer_core::planted::Bug::ALL.map(|(_, bug)| bug), FOUND_BY.map(|(bug, _)| bug));
    let told = binaries::source_tree().join("docs/notes/faults.md");
    let told = std::fs::read_to_string(told).expect("docs/notes/faults.md exists");
    for (bug, check) in FOUND_BY {
        let row = told.lines().find(|line| line.contains(&format!("`{bug}`")));
        let row = row.unwrap_or_else(|| panic!("docs/notes/faults.md leaves out {bug}"));
        assert!(row.contains(&format!("`{check}`")), "{row}");
    }
}
