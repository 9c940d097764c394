//! Proves that the tests can detect bugs, by enabling bugs that were planted on purpose. Each bug
//! must be found by its check in time, and the same binary must pass when no bug is enabled
//! (`docs/notes/faults.md`).

mod disks;
mod peers;
mod several;
mod single_manager;
mod upgrade;

use std::time::{Duration, Instant};

use coffer_tests::wait::WAIT_TIMEOUT;
use coffer_tests::{BadDisk, Node, binaries, needs};

/// The time limit for finding a bug on two busy CPUs.
const FOUND_WITHIN: Duration = Duration::from_secs(60);

/// The result of a check, with a description of any violation.
type Verdict = Result<(), String>;

/// A factory for nodes that run with one planted bug, or none.
struct NodeFactory {
    bug: Option<&'static str>,
}

impl NodeFactory {
    /// Returns how long to watch for a violation. If no bug is enabled, returns the shorter
    /// duration `baseline`, because there is nothing to find.
    fn watch_duration(&self, baseline: Duration) -> Duration {
        if self.bug.is_some() { WAIT_TIMEOUT } else { baseline }
    }

    fn node(&self) -> Node {
        let node = Node::for_test();
        let environment: Vec<(&str, &str)> =
            self.bug.iter().map(|bug| ("COFFER_PLANTED", *bug)).collect();
        node.with_program(binaries::cofferd(), &environment).accepting_panics(self.bug.is_some())
    }

    fn nodes<const COUNT: usize>(&self) -> [Node; COUNT] {
        std::array::from_fn(|_| self.node().with_address())
    }

    fn disk(&self, node: &Node) -> BadDisk {
        BadDisk::mount_for(node)
    }
}

/// Runs a check once without a bug, and once with each of `bugs`.
fn assert_check_finds(check: &str, bugs: &[&'static str], run: fn(&NodeFactory) -> Verdict) {
    needs::planted_bugs();
    needs::root();
    needs::fuse();
    for bug in std::iter::once(None).chain(bugs.iter().copied().map(Some)) {
        let start = Instant::now();
        let verdict = run(&NodeFactory { bug });
        let elapsed = start.elapsed();
        match (bug, verdict) {
            (None, verdict) => {
                assert_eq!(verdict, Ok(()), "{check} should pass without a planted bug")
            }
            (Some(bug), Ok(())) => panic!("{check} does not find {bug}"),
            (Some(bug), Err(violation)) => {
                println!("{bug}: found by {check} in {elapsed:.1?}: {violation}");
                assert!(elapsed < FOUND_WITHIN, "{check} took {elapsed:?} to find {bug}");
            }
        }
    }
}

/// Maps each planted bug to the check that detects it. This must match the table in
/// `docs/notes/faults.md`.
#[cfg(feature = "planted")]
const FOUND_BY: [(&str, &str); 32] = [
    ("acknowledged-before-flush", "acknowledged_writes_survive_power_loss"),
    ("flush-error-ignored", "nothing_is_acknowledged_after_a_failed_flush"),
    ("vote-sent-before-persisted", "unpersisted_vote_cannot_elect_a_leader"),
    ("vote-lost-at-restart", "raft_vote_survives_a_restart"),
    ("stale-read-by-old-leader", "partitioned_manager_serves_no_stale_reads"),
    ("stale-read-by-follower", "partitioned_manager_serves_no_stale_reads"),
    ("sealed-without-associated-data", "values_encrypted_by_an_older_version_still_decrypt"),
    ("snapshot-omits-newest", "snapshot_preserves_all_objects"),
    ("retry-applied-twice", "retried_request_is_applied_once"),
    ("forwarded-caller-trusted", "audit_names_the_manager_that_forwarded_a_call"),
    ("version-number-reused", "no_version_number_is_used_twice"),
    ("corruption-treated-as-torn-tail", "damaged_log_prevents_startup"),
    ("epoch-lost-at-restart", "values_decrypt_after_key_rotation_and_restart"),
    ("removed-member-trusted", "raft_calls_from_a_removed_manager_are_rejected"),
    ("demoted-member-trusted", "raft_calls_from_a_demoted_manager_are_rejected"),
    ("duplicate-name-check-skipped", "duplicate_config_name_is_rejected"),
    ("apply-differs-by-node", "all_managers_have_identical_state"),
    ("grant-outlives-granter", "colluding_users_cannot_gain_new_permissions"),
    ("use-checked-only-for-new-grants", "changing_a_service_requires_use_of_its_secrets"),
    ("case-folding-skipped", "access_explanations_agree_with_command_outcomes"),
    ("permissions-not-rechecked-at-apply", "command_fails_if_permission_is_revoked_before_apply"),
    ("demoted-voter-rejected", "simulation_finds_planted_membership_bugs"),
    ("peer-key-used-too-early", "simulation_finds_planted_membership_bugs"),
    ("desired-role-treated-as-actual", "simulation_finds_planted_membership_bugs"),
    ("memory-leaked-by-each-entry", "heap_levels_off_under_steady_writes"),
    ("failed-start-taken-for-stop", "simulation_finds_planted_restart_bugs"),
    ("intent-lost-at-restart", "simulation_finds_planted_restart_bugs"),
    ("dependencies-ignored", "simulation_finds_planted_restart_bugs"),
    ("former-login-forgotten", "subject_of_a_closed_case_gets_no_later_value"),
    ("join-token-forgotten", "subject_of_a_closed_case_gets_no_later_value"),
    ("vacated-name-approves", "no_workload_gets_what_its_approver_could_never_use"),
    ("left-group-remembered", "no_workload_gets_what_its_approver_could_never_use"),
];

#[cfg(feature = "planted")]
#[test]
fn every_planted_bug_has_a_documented_check() {
    assert_eq!(coffer_core::planted::Bug::ALL.map(|(_, bug)| bug), FOUND_BY.map(|(bug, _)| bug));
    let notes = binaries::source_tree().join("docs/notes/faults.md");
    let notes = std::fs::read_to_string(notes).expect("docs/notes/faults.md exists");
    for (bug, check) in FOUND_BY {
        let row = notes.lines().find(|line| line.contains(&format!("`{bug}`")));
        let row = row.unwrap_or_else(|| panic!("docs/notes/faults.md does not list {bug}"));
        assert!(row.contains(&format!("`{check}`")), "{row}");
    }
}

#[cfg(not(feature = "planted"))]
#[test]
fn ordinary_daemon_ignores_planted_bugs() {
    let bug = vec![("COFFER_PLANTED".to_owned(), "duplicate-name-check-skipped".to_owned())];
    let node = Node::for_test().with_environment(bug);
    let daemon = node.start_cluster();

    let create = || node.coffer_with_input(&["config", "create", "twice", "-"], b"value").code;
    assert_eq!([create(), create()], [Some(0), Some(1)]);
    assert!(!daemon.log().contains("DELIBERATE BUG"));
}
