//! Lists every `coffer status` warning, `coffer doctor` finding, and alert in `docs/alerts.yml`.
//! Each row names the test that triggers the real condition and checks what each kind of node
//! reports. A new warning, finding or alert needs a row here and a check in that test.
//! `tests/structure` detects missing rows.

/// A warning from `vault/core/src/health.rs`.
pub struct Warning {
    /// The warning's text, or a unique part of it, exactly as in the source. Placeholders such as
    /// `{name}` match anything.
    pub text: &'static str,
    pub is_urgent: bool,
    /// The alerts that fire with this warning. Urgent warnings also fire `CofferUnhealthy`.
    pub alerts: &'static [&'static str],
    pub tested_by: &'static str,
}

const fn urgent(
    text: &'static str,
    alerts: &'static [&'static str],
    tested_by: &'static str,
) -> Warning {
    Warning { text, is_urgent: true, alerts, tested_by }
}

const fn other(
    text: &'static str,
    alerts: &'static [&'static str],
    tested_by: &'static str,
) -> Warning {
    Warning { text, is_urgent: false, alerts, tested_by }
}

const RENEWALS: &str = "failed_renewal_and_exposed_ca_are_reported";
const WORKLOAD_CA: &str = "workload_ca_renews_itself_and_warns_of_expiry";
const LOSSES: &str = "lost_managers_are_reported_by_all_survivors";
const FORCED: &str = "managers_left_behind_warn_and_refuse_forced_recovery";
const WAITING: &str = "changes_blocked_by_an_offline_manager_are_reported";
const WEBHOOK: &str = "failing_webhook_and_dropped_notifications_are_reported";
const DISKS: &str = "disk_problems_are_reported_by_all_managers";
const PAIR: &str = "two_managers_warn_about_their_count_and_clock_skew";
const BUDGET: &str = "single_manager_warns_about_memory_and_key_rotation";
const ALONE: &str = "single_manager_warns_about_backups_and_root_expiry";
const UNLOCKING: &str = "managers_that_would_stay_locked_are_reported_everywhere";
const SLOW: &str = "lagging_manager_is_reported_by_all_managers";
const EXPIRY: &str = "secret_expiry_is_reported_until_rotated";
const STOLEN: &str = "forged_certificate_raises_an_alarm";
const SCHEDULES: &str = "troubled_schedules_are_reported_and_counted";
const DEAD_WORKER: &str = "dead_worker_and_its_secret_holders_are_reported";
const SERVICES: &str = "crashing_and_underreplicated_services_are_reported";

const JUMP: &str = "jump_of_all_clocks_is_undone_by_setting_time_back";
const CUT_OFF: &str = "expired_certificate_on_a_cut_off_worker_is_reported";
const DIFFERS: &str = "manager_with_different_data_is_reported_and_keeps_serving";

const CLIENTS: &str = "tls_api_reloads_its_ca_and_rejects_server_certificates";

pub const WARNINGS: &[Warning] = &[
    other(
        "these ACME keys were revoked or removed",
        &[],
        "acme_key_is_revoked_with_its_token_or_creator",
    ),
    other(
        "these ACME keys are suspended since the restore",
        &[],
        "restored_acme_keys_are_suspended_until_resumed",
    ),
    other(
        "{subject} have reached {percent}% of their limit",
        &[],
        "root_frees_the_certificate_records_of_a_team",
    ),
    other(
        "changes by these callers are slowed down",
        &[],
        "audit_flood_does_not_evict_other_callers_records",
    ),
    other(
        "certificates for these services are not being renewed or reloaded",
        &["CofferRenewalsFail"],
        RENEWALS,
    ),
    other("anyone with a former manager's disk can sign certificates for workloads", &[], RENEWALS),
    other(
        "certificates for these names expire soon and have not been renewed",
        &["CofferRenewalsFail"],
        WORKLOAD_CA,
    ),
    other(
        "these services or volumes may still be using an expiring or revoked certificate",
        &["CofferRenewalsFail"],
        WORKLOAD_CA,
    ),
    other("the signing CA for workloads {status}", &[], WORKLOAD_CA),
    other("a new root for workloads has been waiting for over a day", &[], WORKLOAD_CA),
    other("these may still be running with an expired certificate", &[], CUT_OFF),
    other("these services or volumes hold an expired certificate on this node", &[], CUT_OFF),
    urgent("the cluster's time is {offset} {direction} the managers' clocks", &[], JUMP),
    other(
        "the cluster was off or its time jumped after {since}, so scheduled rotations and deletions by age are on hold",
        &[],
        JUMP,
    ),
    urgent(
        "manager {name} has stopped serving",
        &[],
        "manager_stops_when_a_restored_disk_loses_its_writes",
    ),
    urgent(
        "manager {name} has a different history",
        &[],
        "majority_keeps_serving_beside_a_manager_restored_to_leading_alone",
    ),
    urgent("the data of manager {name} differs", &[], DIFFERS),
    urgent(
        "managers {} have different data at log index {index}, and no majority agrees",
        &[],
        DIFFERS,
    ),
    urgent(
        "this manager has to rejoin",
        &["CofferLeftBehind"],
        "manager_restored_to_an_old_key_is_told_to_rejoin",
    ),
    urgent(
        "manager {name} responds, but is not catching up",
        &[],
        "voter_that_cannot_store_a_snapshot_is_reported",
    ),
    urgent("there is no leader{}: changes fail", &["CofferNoLeader"], LOSSES),
    urgent("this manager cannot serve reads", &[], SLOW),
    urgent("manager {name} is unreachable", &["CofferManagerSilent"], LOSSES),
    urgent("the certificate of manager {name} has expired", &["CofferCertificateEnds"], ALONE),
    other(
        "the certificate of manager {name} expires in {time_left}",
        &["CofferCertificateEnds"],
        PAIR,
    ),
    urgent("there are two clusters with this ID", &["CofferLeftBehind"], FORCED),
    urgent("the other managers continued without this one", &["CofferLeftBehind"], FORCED),
    urgent(
        "this manager was removed from the cluster",
        &["CofferLeftBehind"],
        "manager_warns_but_keeps_state_after_unconfirmed_removal",
    ),
    urgent(
        "the managers at {first} and {second} each report that the other was removed",
        &["CofferNoLeader"],
        "lying_managers_cannot_lead_or_trigger_forced_recovery",
    ),
    other("the {change} of {name} has not finished", &[], WAITING),
    other("manager {name} still uses its old peer key", &[], WAITING),
    other("manager {name} has not seen the removal of another manager", &[], WAITING),
    other("manager {name} is {lag} entries behind", &["CofferManagerBehind"], SLOW),
    urgent("the disk of manager {name} is not responding", &["CofferDiskHangs"], DISKS),
    urgent(
        "the disk of manager {name} is nearly full",
        &["CofferDiskFull", "CofferDiskNearlyFull"],
        DISKS,
    ),
    other("two managers are no safer than one", &[], PAIR),
    other(
        "the managers have different election timeouts",
        &[],
        "different_election_timeouts_are_reported",
    ),
    urgent(
        "the clock of manager {name} is {skew} {direction} the others'",
        &["CofferClockWrong"],
        LOSSES,
    ),
    urgent(
        "the clocks of managers {first} and {second} are {skew} apart",
        &["CofferClockWrong"],
        PAIR,
    ),
    other("values are being re-encrypted under a new data key", &[], BUDGET),
    other(
        "secrets, configs and services use {percent}% of the memory budget",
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
        "audit_tampering_on_one_manager_is_detected_by_others",
    ),
    other(
        "the audit {sink} of manager {name} is incomplete",
        &[],
        "unwritable_audit_sink_is_reported_and_catches_up",
    ),
    other("a new unlock key is pending", &[], "disks_stay_unlocked_until_the_key_is_printed"),
    other(
        "manager {name} would stay locked after a restart:",
        &["CofferWouldStayLocked"],
        UNLOCKING,
    ),
    other("manager {name} has no unlock command", &["CofferWouldStayLocked"], UNLOCKING),
    urgent("the unlock command has not unlocked this manager", &["CofferLocked"], UNLOCKING),
    other("no backups are scheduled", &[], ALONE),
    other("no backups are taken", &[], "restore_drill_leaves_the_shared_directory_alone"),
    other("the webhook is failing", &["CofferWebhookFails"], WEBHOOK),
    other("webhook notifications were dropped", &[], WEBHOOK),
    urgent("the next backup is {} minutes late", &["CofferBackupOld"], ALONE),
    other("the last backup failed on {host}", &["CofferBackupFails"], ALONE),
    other("the root certificate expires in {}", &["CofferRootEnds"], ALONE),
    urgent("the root certificate has expired", &["CofferRootEnds"], ALONE),
    urgent("the root CA key has leaked", &["CofferRootStolen"], STOLEN),
    other(
        "the disk of a former manager still holds the CA's key",
        &[],
        "removed_managers_disk_is_useless_after_root_rotation",
    ),
    other(
        "anyone with a former manager's disk can impersonate",
        &[],
        "access_state_survives_rotation_restart_and_restore",
    ),
    urgent(
        "the Docker Engine is not responding on {list}",
        &[],
        "node_with_unreachable_engine_is_reported_and_not_scheduled",
    ),
    other(
        "certificates in secrets or configs expire soon or have expired",
        &[],
        "expiring_stored_certificate_is_reported_until_replaced",
    ),
    other("these secrets expire soon", &["CofferSecretsExpiring"], EXPIRY),
    other("these secrets have expired", &["CofferSecretsExpired"], EXPIRY),
    other("tasks of these services keep failing", &[], SERVICES),
    other("these services have had too few running tasks", &[], SERVICES),
    other("the scheduled rotation of {name} needs attention", &["CofferRotationStuck"], SCHEDULES),
    other("has open items", &[], "temporary_access_is_listed_and_its_case_closes"),
    other("more scheduled rotations need attention", &["CofferRotationStuck"], SCHEDULES),
    other("these workers are down", &[], DEAD_WORKER),
    other("old versions are still in use", &[], DEAD_WORKER),
    other(
        "tasks that are still running after being told to stop",
        &[],
        "stuck_tasks_are_reported_and_root_can_kill_them",
    ),
    other(
        "the last canary failed",
        &[],
        "passing_canary_is_promoted_and_failing_canary_rolled_back",
    ),
    other(
        "these containers or units are failing",
        &[],
        "wrong_values_take_down_only_one_container",
    ),
    other(
        "are not restarted, because they would lack a volume",
        &[],
        "status_names_containers_that_need_attention",
    ),
    other(
        "have a label or setting that Coffer ignores",
        &[],
        "status_names_containers_that_need_attention",
    ),
    other(
        "cannot tell whether containers and units are running",
        &[],
        "reboot_during_a_restart_loses_no_container",
    ),
    other(
        "tasks that use these rotated values are failing",
        &[],
        "status_warns_about_untested_canaries_and_failing_tasks",
    ),
    other(
        "the last canary tested nothing",
        &[],
        "status_warns_about_untested_canaries_and_failing_tasks",
    ),
    other("these volumes are placed on no node", &[], "volume_is_only_on_the_chosen_nodes"),
    other("these volumes cannot be updated", &[], "broken_volume_keeps_its_files_across_a_restart"),
    other(
        "nodes outside their placement still hold these volumes",
        &[],
        "displaced_volume_stays_until_unused_or_evicted",
    ),
    other(
        "these {kind}s do not get everything in their folders",
        &[],
        "unfit_secrets_never_displace_a_variable",
    ),
    other(
        "containers started without the variables",
        &[],
        "containers_without_variables_are_refused_or_reported",
    ),
    urgent(
        "these containers could not start again, because a value is gone",
        &[],
        "removing_a_used_value_needs_force_and_is_urgent",
    ),
    other("a volume overrides variables", &[], "overridden_and_copied_values_are_reported"),
    other("the volume driver is off", &[], "driver_survives_a_rejoin_and_is_missed_when_off"),
    other(
        "these workers have not returned since the restore",
        &[],
        "record_is_claimed_once_and_only_after_confirmation",
    ),
    other(
        "a second machine has the key of these restored nodes",
        &[],
        "record_is_claimed_once_and_only_after_confirmation",
    ),
    other(
        "these files are newer than the cluster's",
        &[],
        "container_on_a_worker_survives_a_restore",
    ),
    other(
        "a failure has paused the restarts after a rotation",
        &[],
        "restarts_roll_node_by_node_and_stop_on_failure",
    ),
    other(
        "manager {name} cannot use the API port's address",
        &[],
        "every_manager_follows_the_api_port_setting",
    ),
    other(
        "manager {name} cannot serve Consul's API or DNS",
        &[],
        "consul_port_follows_its_setting",
    ),
    other(
        "manager {name} cannot load the API port's new certificate",
        &[],
        "operators_certificate_is_reloaded_when_rotated",
    ),
    other("manager {name} cannot load the --tls-ca", &[], CLIENTS),
    other("manager {name} accepts client certificates without an extended key usage", &[], CLIENTS),
];

/// Alerts that have no matching CLI warning.
pub const ALERTS: &[(&str, &str)] = &[
    ("CofferUnhealthy", LOSSES),
    ("CofferDown", LOSSES),
    ("CofferDiskSlow", DISKS),
    ("CofferLocked", "crash_looping_and_locked_managers_raise_alerts"),
    ("CofferElections", "crash_looping_and_locked_managers_raise_alerts"),
    ("CofferReadsFail", LOSSES),
];

/// A problem that `coffer doctor` can report about a machine.
pub struct Finding {
    pub subject: &'static str,
    /// Whether the finding is graded bad, rather than just poor.
    pub is_bad: bool,
    /// A part of the finding's message.
    pub text: &'static str,
    pub tested_by: &'static str,
}

const fn bad(subject: &'static str, text: &'static str, tested_by: &'static str) -> Finding {
    Finding { subject, is_bad: true, text, tested_by }
}

const fn poor(subject: &'static str, text: &'static str, tested_by: &'static str) -> Finding {
    Finding { subject, is_bad: false, text, tested_by }
}

const MACHINES: &str = "doctor_finds_machine_problems";
/// Kernel findings are covered by a unit test, because the doctor test cannot boot another kernel.
const KERNELS: &str = "grades_kernel_version";
/// Clock findings are covered by a unit test, because tests cannot control the machine's clock
/// synchronization.
const CLOCKS: &str = "unsynchronized_or_implausible_clock_is_reported";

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
    pub fn find(text: &str) -> &'static Self {
        let row = WARNINGS.iter().find(|row| row.text.contains(text));
        row.unwrap_or_else(|| panic!("{text} has no row in tests/src/warnings.rs"))
    }

    /// Returns whether an actual warning matches this row.
    pub fn matches(&self, actual: &str) -> bool {
        let mut parts = self.text.split(['{', '}']).step_by(2);
        let first = parts.next().unwrap_or_default();
        let Some(mut rest) = actual.strip_prefix(first) else { return false };
        parts.all(|part| {
            let position = rest.find(part);
            rest = position.map_or("", |offset| &rest[offset + part.len()..]);
            position.is_some()
        })
    }
}
