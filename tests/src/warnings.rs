//! Lists every `coffer status` warning, `coffer doctor` finding, and alert in `docs/alerts.yml`.
//! Each row names the test that triggers the real condition and checks each kind of node. A new one
//! needs a row here and a check in that test. `tests/structure` detects missing rows.

/// A warning from `vault/core/src/health.rs`.
pub struct Warning {
    /// The warning's text, or a unique part of it, exactly as in the source. Placeholders such as
    /// `{name}` match anything.
    pub text: &'static str,
    pub is_urgent: bool,
    /// The alerts that fire with this warning. Urgent warnings also fire `CofferUnhealthy`.
    pub alerts: &'static [&'static str],
    pub shown_by: &'static str,
}

const fn urgent(
    text: &'static str,
    alerts: &'static [&'static str],
    shown_by: &'static str,
) -> Warning {
    Warning { text, is_urgent: true, alerts, shown_by }
}

const fn other(
    text: &'static str,
    alerts: &'static [&'static str],
    shown_by: &'static str,
) -> Warning {
    Warning { text, is_urgent: false, alerts, shown_by }
}

const LOSSES: &str = "managers_that_are_lost_are_told_of_by_all_that_are_left";
const FORCED: &str = "managers_that_a_forced_cluster_left_behind_say_so_and_make_no_second_one";
const WAITING: &str = "changes_that_wait_for_a_manager_are_reported_until_it_returns";
const DISKS: &str = "the_disk_of_one_manager_is_told_of_by_all";
const PAIR: &str = "two_managers_tell_that_they_are_two_and_how_far_their_clocks_are_apart";
const BUDGET: &str = "a_lone_manager_tells_of_its_memory_and_of_a_new_data_key";
const ALONE: &str = "a_lone_manager_tells_of_its_backups_and_of_its_root";
const SLOW: &str = "a_manager_behind_a_slow_link_is_told_of_by_all";
const STOLEN: &str = "a_certificate_that_no_manager_issued_raises_an_alarm";
const DEAD_WORKER: &str = "a_dead_worker_and_the_holders_on_it_are_reported";
const SERVICES: &str = "services_that_crash_or_lack_tasks_are_told_of_by_all";

const CLIENTS: &str =
    "clients_are_let_in_by_the_files_that_are_there_now_and_by_no_servers_certificate";

pub const WARNINGS: &[Warning] = &[
    urgent("{NO_LEADER}{}: changes fail", &["CofferNoLeader"], LOSSES),
    urgent("this manager cannot serve reads", &[], SLOW),
    urgent("manager {name} is unreachable", &["CofferManagerSilent"], LOSSES),
    urgent("the certificate of manager {name} has expired", &["CofferCertificateEnds"], ALONE),
    other("the certificate of manager {name} expires in {} days", &["CofferCertificateEnds"], PAIR),
    urgent("there are two clusters with this ID", &["CofferLeftBehind"], FORCED),
    urgent("the other managers continued without this one", &["CofferLeftBehind"], FORCED),
    urgent(
        "this manager was removed from the cluster",
        &["CofferLeftBehind"],
        "a_manager_that_one_peer_reports_as_removed_says_so_and_keeps_its_files",
    ),
    urgent(
        "the managers at {one} and {other} each report that the other was removed",
        &["CofferNoLeader"],
        "two_liars_neither_lead_a_manager_nor_trick_its_operator_into_forcing",
    ),
    other("the {change} of {name} has not finished", &[], WAITING),
    other("manager {name} still uses its old peer key", &[], WAITING),
    other("manager {name} has not seen the removal of another manager", &[], WAITING),
    other("manager {name} is {behind} entries behind", &["CofferManagerBehind"], SLOW),
    urgent("the disk of manager {name} is not responding", &["CofferDiskHangs"], DISKS),
    urgent(
        "the disk of manager {name} is nearly full",
        &["CofferDiskFull", "CofferDiskNearlyFull"],
        DISKS,
    ),
    other("two managers are no safer than one", &[], PAIR),
    urgent(
        "the clock of manager {name} is {by} s {way} the others'",
        &["CofferClockWrong"],
        LOSSES,
    ),
    urgent(
        "the clocks of managers {first} and {second} are {by} s apart",
        &["CofferClockWrong"],
        PAIR,
    ),
    other("values are being re-encrypted under a new data key", &[], BUDGET),
    other(
        "secrets, configs and services use {}% of the memory budget",
        &["CofferMemoryNearlyFull"],
        BUDGET,
    ),
    urgent(
        "secrets, configs and services fill the memory budget",
        &["CofferMemoryNearlyFull"],
        BUDGET,
    ),
    other(
        "the audit log '{log}' of manager {name} {loss}",
        &[],
        "what_root_of_one_manager_hides_in_a_year_of_records_is_found_and_named_by_the_others",
    ),
    other(
        "the audit {sink} of manager {name} is incomplete",
        &[],
        "a_sink_that_cannot_be_written_is_told_of_and_catches_up",
    ),
    other("a new unlock key is pending", &[], "an_unlock_key_that_was_not_printed_locks_no_disk"),
    other("no backups are scheduled", &[], ALONE),
    urgent("the next backup is {} minutes late", &["CofferBackupOld"], ALONE),
    other("the last backup failed on {host}", &["CofferBackupFails"], ALONE),
    other("the root certificate expires in {} days", &["CofferRootEnds"], ALONE),
    urgent("the root certificate has expired", &["CofferRootEnds"], ALONE),
    urgent("the root CA key has leaked", &["CofferRootStolen"], STOLEN),
    other(
        "the disk of a former manager still holds the CA's key",
        &[],
        "after_another_root_a_removed_managers_disk_lets_nobody_in",
    ),
    other(
        "anyone with a former manager's disk can impersonate",
        &[],
        "a_login_and_a_revocation_outlive_new_keys_a_restart_and_a_restore",
    ),
    urgent(
        "the Docker Engine is not responding on {named}",
        &[],
        "a_node_whose_docker_engine_does_not_answer_says_so_and_gets_no_containers",
    ),
    other(
        "certificates in secrets or configs expire soon or have expired",
        &[],
        "a_stored_certificate_that_ends_soon_is_told_of_by_all_until_it_is_replaced",
    ),
    other("tasks of these services keep failing", &[], SERVICES),
    other("these services have had too few running tasks", &[], SERVICES),
    other("these workers are down", &[], DEAD_WORKER),
    other("old versions are still in use", &[], DEAD_WORKER),
    other(
        "tasks that are still running after being told to stop",
        &[],
        "root_is_told_of_tasks_that_do_not_stop_and_can_kill_them",
    ),
    other(
        "the last canary failed",
        &[],
        "a_version_that_a_canary_lives_with_comes_to_all_and_one_that_kills_it_goes",
    ),
    other(
        "a failure has paused the restarts after a rotation",
        &[],
        "restarts_roll_one_node_at_a_time_and_stop_at_a_failure",
    ),
    other("manager {name} cannot load the --tls-ca", &[], CLIENTS),
    other("manager {name} accepts client certificates without an extended key usage", &[], CLIENTS),
];

/// Alerts that have no matching CLI warning.
pub const ALERTS: &[(&str, &str)] = &[
    ("CofferUnhealthy", LOSSES),
    ("CofferDown", LOSSES),
    ("CofferDiskSlow", DISKS),
    ("CofferLocked", "a_manager_that_starts_again_and_again_and_a_locked_one_raise_their_alerts"),
    (
        "CofferElections",
        "a_manager_that_starts_again_and_again_and_a_locked_one_raise_their_alerts",
    ),
    ("CofferReadsFail", LOSSES),
];

/// A problem that `coffer doctor` can report about a machine.
pub struct Finding {
    pub what: &'static str,
    /// Whether the finding is graded bad, rather than just poor.
    pub is_bad: bool,
    /// A part of the finding's message.
    pub text: &'static str,
    pub shown_by: &'static str,
}

const fn bad(what: &'static str, text: &'static str, shown_by: &'static str) -> Finding {
    Finding { what, is_bad: true, text, shown_by }
}

const fn poor(what: &'static str, text: &'static str, shown_by: &'static str) -> Finding {
    Finding { what, is_bad: false, text, shown_by }
}

const MACHINES: &str = "the_doctor_finds_what_is_wrong_with_a_machine";
/// A unit test, because the tests cannot boot another kernel.
const KERNELS: &str = "grades_kernel_version";
/// A unit test, because the tests cannot control the machine's clock synchronization.
const CLOCKS: &str = "grades_clock_sync_and_plausibility";

pub const FINDINGS: &[Finding] = &[
    poor("kernel", "tasks may not start", MACHINES),
    poor("kernel", "unknown version", KERNELS),
    poor("FUSE", "this user cannot open /dev/fuse", MACHINES),
    poor("FUSE", "/dev/fuse is missing", MACHINES),
    poor("FUSE", "cannot open /dev/fuse: ", MACHINES),
    poor("namespaces", "this user cannot create user namespaces", MACHINES),
    poor("locked memory", "anything beyond that may be swapped", MACHINES),
    poor("descriptors", "too few for the maximum number of connections", MACHINES),
    poor("swap", "copies made by libraries can be swapped", MACHINES),
    bad("clock", "the clock is far in the past", CLOCKS),
    poor("clock", "the clock is not synchronized", CLOCKS),
    bad("disk space", "writes are refused", MACHINES),
    poor("disk space", "MiB free", MACHINES),
    bad("file system", "all data is lost on reboot", MACHINES),
    poor("file system", "flushes are not guaranteed to reach a disk", MACHINES),
    poor("file system", "data is lost when the container is removed", MACHINES),
    bad("flush", "the disk is not responding", MACHINES),
    bad("flush", "median latency", MACHINES),
    poor("flush", "median latency", MACHINES),
    bad("node port", "is in use by", MACHINES),
    bad("node port", "is in use, but cofferd is not running", MACHINES),
    bad("node port", "cannot listen on", MACHINES),
    bad("state", "is a symlink", MACHINES),
    bad("state", "is accessible to other users", MACHINES),
    bad("state", "belongs to user", MACHINES),
    bad("socket", "any user can connect to", MACHINES),
    bad("socket", "cannot connect to", MACHINES),
];

impl Warning {
    /// Returns the row that contains `text`, as written in `health.rs`.
    #[track_caller]
    pub fn of(text: &str) -> &'static Self {
        let row = WARNINGS.iter().find(|row| row.text.contains(text));
        row.unwrap_or_else(|| panic!("{text} has no row in tests/src/warnings.rs"))
    }

    /// Returns whether an actual warning matches this row.
    pub fn is(&self, given: &str) -> bool {
        let mut parts = self.text.split(['{', '}']).step_by(2);
        let first = parts.next().unwrap_or_default();
        let Some(mut rest) = given.strip_prefix(first) else { return false };
        parts.all(|part| {
            let found = rest.find(part);
            rest = found.map_or("", |at| &rest[at + part.len()..]);
            found.is_some()
        })
    }
}
