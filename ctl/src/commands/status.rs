//! `coffer status`: summarizes the cluster's health and suggests fixes.

use coffer_core::time::{format_approximate_duration, format_duration};
use coffer_proto::v1::ClusterSettings;
use serde_json::{Value, json};

use crate::args::StatusArgs;
use crate::client::{
    BackupState, CallError, Client, ControllerState, ManagerState, RejectionKind, StatusResponse,
    Warning,
};
use crate::exit::Failure;
use crate::host::Host;
use crate::human::{object_counts, whole_secs};
use crate::lines::is_json_format;
use crate::page::{Page, Tone};
use crate::{clock, out, table};

/// The exit code when the cluster responds but is unhealthy.
const CODE_UNHEALTHY: u8 = 2;
const MIB: u64 = 1 << 20;

/// Prints the cluster's status.
pub(crate) async fn show(host: &Host, args: &StatusArgs) -> Result<(), Failure> {
    let is_json = is_json_format(args.format.as_deref())?;
    let result = async { Client::connect(host).await?.status().await }.await;
    if is_json && let Err(error) = &result {
        out::line(failure_to_json(error))?;
    }
    let status = result?;

    let now = whole_secs(clock::now_ns());
    if is_json {
        out::text(status_to_json(&status))?;
    } else if args.controllers {
        controllers_page(Page::for_stdout(), &status.controllers, now).print()?;
    } else {
        status_page(Page::for_stdout(), &status, now, args.verbose).print()?;
    }
    if is_healthy(&status) { Ok(()) } else { Err(Failure::silent(CODE_UNHEALTHY)) }
}

fn is_healthy(status: &StatusResponse) -> bool {
    !all_warnings(status).iter().any(|warning| warning.urgent)
}

/// Returns the warnings to show. The daemon provides them, except for a locked manager or a
/// disconnected worker, whose warnings are generated here.
pub(super) fn all_warnings(status: &StatusResponse) -> Vec<Warning> {
    let (text, hint) = if status.locked {
        ("this manager is locked", "unlock it with the cluster's unlock key: coffer cluster unlock")
    } else if status.worker.as_ref().is_some_and(|worker| worker.manager_addr.is_empty()) {
        (
            "this node cannot reach any manager; cofferd will keep retrying",
            "check the network, this node's clock and cofferd's log. If the managers' addresses have changed, restart cofferd with --manager-addr. After a restore, do not leave: run the command that 'coffer backup confirm' prints. If this node was removed, leave and join again",
        )
    } else {
        return status.warnings.clone();
    };

    let first =
        Warning { text: text.to_owned(), hint: hint.to_owned(), urgent: true, id: String::new() };
    [vec![first], status.warnings.clone()].concat()
}

/// Describes a node that has no status, so that a script always gets its state.
fn failure_to_json(error: &CallError) -> Value {
    let has_no_cluster =
        matches!(error, CallError::Refused { refusal: RejectionKind::Precondition, .. });
    let state = if has_no_cluster { "none" } else { "unknown" };
    json!({ "State": state, "Healthy": false, "Error": error.to_string() })
}

fn node_state(status: &StatusResponse) -> &'static str {
    match status {
        StatusResponse { locked: true, .. } => "locked",
        StatusResponse { worker: Some(_), .. } => "worker",
        StatusResponse { .. } => "manager",
    }
}

/// Formats the status as one line of JSON.
fn status_to_json(status: &StatusResponse) -> String {
    let warnings = all_warnings(status).into_iter().map(
        |warning| json!({ "Text": warning.text, "Hint": warning.hint, "Urgent": warning.urgent }),
    );
    let notes = status.notes.iter().map(|note| json!({ "Text": note.text, "Hint": note.hint }));
    let managers = status.managers.iter().map(|manager| manager_to_json(manager, status));
    let settings = status.settings.as_ref().map(|settings| {
        json!({
            "CertExpirySecs": settings.cert_expiry_secs,
            "TaskHistoryLimit": settings.task_history_limit,
            "KeepDeletedSecs": settings.keep_deleted_secs,
        })
    });

    let document = json!({
        "State": node_state(status), "Healthy": is_healthy(status),
        "ClusterID": status.cluster_id, "NodeID": status.node_id, "Version": status.version,
        "Term": status.term, "LeaderID": status.leader_id,
        "AppliedIndex": status.applied, "LastIndex": status.last, "SnapshotIndex": status.snapshot,
        "Managers": Value::from_iter(managers), "Warnings": Value::from_iter(warnings),
        "DiskFree": status.disk_free, "DiskReserve": status.disk_reserve,
        "DiskStalledMs": status.disk_stalled_ms,
        "Backups": backups_to_json(&status.backups.clone().unwrap_or_default()),
        "FeatureLevel": status.level,
        "MemoryUsed": status.memory_used, "MemoryBudget": status.memory_budget,
        "CertificateExpiry": status.certificate_expiry, "RootExpiry": status.root_expiry,
        "KeyEpoch": status.key_epoch, "Secrets": status.secrets,
        "Locked": status.locked, "Autolock": status.autolock,
        "Configs": status.configs, "Services": status.services, "Nodes": status.nodes,
        "ConnectedManager": status.worker.as_ref().map(|worker| &worker.manager_addr),
        "Controllers": status.controllers.iter().map(controller_to_json).collect::<Value>(),
        "Settings": settings, "Volumes": status.volumes, "Notes": Value::from_iter(notes),
    });
    format!("{document}\n")
}

fn manager_to_json(manager: &ManagerState, status: &StatusResponse) -> Value {
    json!({
        "NodeID": manager.node_id, "Hostname": manager.hostname, "Addr": manager.addr,
        "Leader": manager.leader, "Voter": manager.voter, "Matched": manager.matched,
        "SilentMs": manager.silent_ms, "CertificateExpiry": manager.certificate_expiry,
        "Lag": replication_lag(manager, status), "ClockAheadMs": manager.clock_ahead_ms,
        "ClockUncertaintyMs": manager.clock_uncertainty_ms,
    })
}

fn backups_to_json(backups: &BackupState) -> Value {
    json!({
        "IntervalSecs": backups.every_secs, "Keep": backups.keep, "Dir": backups.dir,
        "Recipients": backups.recipients,
        "LastVerifiedAt": backups.verified_at, "LastVerifiedNodeID": backups.verified_node_id,
        "LastVerifiedIndex": backups.verified_index, "LastVerifiedBytes": backups.verified_bytes,
        "FailedAt": backups.failed_at, "FailedNodeID": backups.failed_node_id,
        "Failure": backups.failure, "ConsecutiveFailures": backups.consecutive_failures,
        "Paused": backups.is_paused,
    })
}

fn controller_to_json(controller: &ControllerState) -> Value {
    json!({
        "Name": controller.name, "SucceededAt": controller.succeeded_at,
        "FailedAt": controller.failed_at, "Failure": controller.failure,
        "Failures": controller.failures, "NextAt": controller.next_at,
    })
}

/// Adds the warnings and notes to `page`, then the summary, and then the table of managers.
/// `is_verbose` adds details of the Raft log to the last two.
fn status_page(mut page: Page, status: &StatusResponse, now: u64, is_verbose: bool) -> Page {
    let warnings = all_warnings(status);
    if warnings.is_empty() {
        page.line(Tone::Good, "Healthy.");
        page.line(Tone::Plain, "");
    }

    for warning in &warnings {
        let (tone, mark) = if warning.urgent { (Tone::Bad, "!! ") } else { (Tone::Warning, "!  ") };
        append_warning(&mut page, tone, mark, warning);
    }
    for note in &status.notes {
        append_warning(&mut page, Tone::Plain, "-  ", note);
    }

    for (label, text) in summary(status, now, is_verbose) {
        page.entry(Tone::Plain, &format!("{label:<10}"), &text);
    }

    // Only an unlocked manager knows the state of the other managers.
    if !status.locked && status.worker.is_none() {
        let header = ["MANAGER", "ADDRESS", "ROLE", "INDEX", "LAG", "SEEN", "CLOCK", "CERT"];
        let mut rows = vec![header.map(str::to_owned).to_vec()];
        rows.extend(status.managers.iter().map(|manager| row(manager, status, now)));
        if !is_verbose {
            table::remove_column(&mut rows, "INDEX");
            table::remove_column(&mut rows, "LAG");
        }
        page.line(Tone::Plain, "");
        table::append(&mut page, &rows);
    }

    page
}

fn append_warning(page: &mut Page, tone: Tone, mark: &str, warning: &Warning) {
    page.entry(tone, mark, &warning.text);
    page.entry(Tone::Plain, "   ", &warning.hint);
    page.line(Tone::Plain, "");
}

/// Returns the labeled lines that describe the cluster, as far as this node knows it.
fn summary(status: &StatusResponse, now: u64, is_verbose: bool) -> Vec<(&'static str, String)> {
    if status.locked {
        let text = format!("cofferd {} is waiting for the unlock key", status.version);
        return vec![("Locked", text)];
    }
    let Some(worker) = &status.worker else { return manager_summary(status, now, is_verbose) };

    let manager = if worker.manager_addr.is_empty() { "none" } else { &worker.manager_addr };
    vec![
        ("Cluster", status.cluster_id.clone()),
        ("Worker", status.node_id.clone()),
        ("Manager", manager.to_owned()),
        ("TLS", expiry("node certificate", status.certificate_expiry, now)),
    ]
}

/// Returns the labeled lines that describe the cluster on an unlocked manager.
fn manager_summary(
    status: &StatusResponse,
    now: u64,
    is_verbose: bool,
) -> Vec<(&'static str, String)> {
    let StatusResponse { cluster_id, level, term, applied, last, snapshot, .. } = status;
    let contents = match status.nodes {
        // Every cluster has at least one node, so a count of 0 means that this manager has not
        // received the cluster's state yet.
        0 => "not known yet: this manager is still catching up".to_owned(),
        _ => contents(status),
    };
    let memory = format!("{} of {} MiB", status.memory_used / MIB, status.memory_budget / MIB);
    let free_mib = status.disk_free / MIB;
    let certificate = expiry("node certificate", status.certificate_expiry, now);

    let mut lines = vec![
        ("Cluster", format!("{cluster_id}, feature level {level}")),
        ("Contents", contents),
        ("Backups", backups_text(&status.backups.clone().unwrap_or_default(), now)),
        ("Storage", format!("{memory} of memory used, {free_mib} MiB free on disk")),
        ("TLS", format!("{certificate}, {}", expiry("root CA", status.root_expiry, now))),
    ];
    if is_verbose {
        let log = format!("{applied} of {last} entries applied, snapshot at {snapshot}");
        lines.push(("Raft", format!("term {term}, {log}")));
    }
    if let Some(settings) = &status.settings {
        lines.push(("Settings", settings_text(settings)));
    }
    if status.unlocks_itself {
        lines.push(("Autolock", "on: this manager unlocks itself after a restart".to_owned()));
    } else if status.autolock {
        lines.push(("Autolock", "on: a restarted manager needs the unlock key".to_owned()));
    }
    lines
}

/// Counts the cluster's objects, as in `1 secret, 2 configs, 0 services, 3 nodes`.
pub(super) fn contents(status: &StatusResponse) -> String {
    object_counts([status.secrets, status.configs, status.volumes, status.services, status.nodes])
}

fn settings_text(settings: &ClusterSettings) -> String {
    let expiry = format_approximate_duration(settings.cert_expiry_secs());
    let history = settings.task_history_limit();
    let retention = format_duration(settings.keep_deleted_secs());
    format!("certificate expiry {expiry}, task history limit {history}, keep deleted {retention}")
}

/// Adds a table of the controllers to `page`, each with its last error. `now` is in Unix seconds.
fn controllers_page(mut page: Page, controllers: &[ControllerState], now: u64) -> Page {
    if controllers.is_empty() {
        let text = "This node has no controllers; they run on managers, and only while unlocked.";
        page.line(Tone::Plain, text);
        return page;
    }

    let header = ["CONTROLLER", "SUCCEEDED", "FAILURES", "NEXT", "FAILED", "ERROR"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for controller in controllers {
        // A controller without a next time runs only when the state changes.
        let next = match whole_secs(controller.next_at) {
            0 => "on next change".to_owned(),
            next_at => format!("in {}", format_approximate_duration(next_at.saturating_sub(now))),
        };
        rows.push(vec![
            controller.name.clone(),
            age(controller.succeeded_at, now).unwrap_or_else(|| "-".to_owned()),
            controller.failures.to_string(),
            next,
            age(controller.failed_at, now).unwrap_or_else(|| "-".to_owned()),
            out::printable(&controller.failure),
        ]);
    }

    table::append(&mut page, &rows);
    page
}

/// Formats how long ago something happened. Returns `None` for a time of 0, which means never.
fn age(time_ns: i64, now_secs: u64) -> Option<String> {
    match whole_secs(time_ns) {
        0 => None,
        secs => Some(format!("{} ago", format_approximate_duration(now_secs.saturating_sub(secs)))),
    }
}

/// Describes the backup schedule and the age of the latest backup.
fn backups_text(backups: &BackupState, now: u64) -> String {
    let BackupState { dir, keep, every_secs, .. } = backups;
    if backups.is_paused {
        return format!("paused since the restore; the schedule writes to {dir}");
    }

    let is_scheduled = *every_secs > 0;
    let schedule = if is_scheduled {
        format!("every {} to {dir}, {keep} kept", format_approximate_duration(*every_secs))
    } else {
        "not scheduled; see 'coffer cluster update --help'".to_owned()
    };
    match age(backups.verified_at, now) {
        Some(age) => format!("{schedule}; last backup {age}"),
        None if is_scheduled => format!("{schedule}; no backup yet"),
        None => schedule,
    }
}

fn row(manager: &ManagerState, status: &StatusResponse, now: u64) -> Vec<String> {
    let mark = if manager.node_id == status.node_id { " *" } else { "" };
    let name = if manager.hostname.is_empty() { &manager.node_id } else { &manager.hostname };
    let role = match (manager.leader, manager.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "learner",
    };
    let or_dash = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    vec![
        format!("{name}{mark}"),
        manager.addr.clone(),
        role.to_owned(),
        or_dash(manager.matched.map(|index| index.to_string())),
        or_dash(replication_lag(manager, status).map(|lag| lag.to_string())),
        or_dash(manager.silent_ms.map(|silent| format!("{silent} ms"))),
        format_clock_offset(manager, status),
        time_left(manager.certificate_expiry, now),
    ]
}

fn replication_lag(manager: &ManagerState, status: &StatusResponse) -> Option<u64> {
    Some(status.last.saturating_sub(manager.matched?))
}

/// Formats a manager's clock offset relative to the responding manager.
fn format_clock_offset(manager: &ManagerState, status: &StatusResponse) -> String {
    match manager.clock_ahead_ms {
        _ if manager.node_id == status.node_id => "here".to_owned(),
        None => "-".to_owned(),
        Some(ahead) => format!("{ahead:+} ms"),
    }
}

/// Formats the time until an expiry for a table cell. An `expires_at` of 0 means that it is
/// unknown.
fn time_left(expires_at: u64, now: u64) -> String {
    match expires_at.saturating_sub(now) {
        _ if expires_at == 0 => "-".to_owned(),
        0 => "expired".to_owned(),
        remaining => format_approximate_duration(remaining),
    }
}

fn expiry(subject: &str, expires_at: u64, now: u64) -> String {
    match expires_at.saturating_sub(now) {
        0 => format!("{subject} has expired"),
        remaining => format!("{subject} expires in {}", format_approximate_duration(remaining)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_SECS: u64 = 86_400;

    fn screen(status: &StatusResponse, now: u64) -> String {
        status_page(Page::default(), status, now, true).as_str().to_owned()
    }

    fn controllers_screen(controllers: &[ControllerState], now: u64) -> String {
        controllers_page(Page::default(), controllers, now).as_str().to_owned()
    }

    #[test]
    fn imminent_certificate_expiry_is_shown_in_minutes() {
        let text = screen(&status(vec![]), 10 * DAY_SECS - 3_540);
        assert!(text.contains("expires in 59 minutes") && !text.contains("0 days"), "{text}");
    }

    fn status(warnings: Vec<Warning>) -> StatusResponse {
        let manager = |name: &str, leader| ManagerState {
            has_audit_sink: None,
            node_id: format!("id-{name}"),
            hostname: name.to_owned(),
            addr: "10.0.0.1:2377".to_owned(),
            leader,
            voter: true,
            matched: Some(90),
            silent_ms: Some(7),
            certificate_expiry: 10 * DAY_SECS,
            clock_ahead_ms: Some(-12),
            clock_uncertainty_ms: 1,
        };
        StatusResponse {
            cluster_id: "C".to_owned(),
            node_id: "id-a".to_owned(),
            version: "0".to_owned(),
            term: 3,
            leader_id: "id-a".to_owned(),
            applied: 99,
            last: 100,
            snapshot: 50,
            managers: vec![manager("a", true), manager("b", false)],
            warnings,
            disk_free: 5 << 20,
            memory_used: 1 << 20,
            memory_budget: 8 << 20,
            certificate_expiry: 10 * DAY_SECS,
            key_epoch: 2,
            secrets: 4,
            configs: 3,
            services: 2,
            nodes: 1,
            disk_reserve: 1 << 20,
            level: 1,
            ..StatusResponse::default()
        }
    }

    #[test]
    fn controllers_are_listed_with_last_failure() {
        let controller = |name: &str, succeeded_at, next_at| ControllerState {
            name: name.to_owned(),
            succeeded_at,
            failed_at: 90_000_000_000,
            failure: "no\nleader".to_owned(),
            failures: 2,
            next_at,
        };
        let controllers =
            [controller("scheduler", 0, 0), controller("x", 40_000_000_000, 130_000_000_000)];
        let text = controllers_screen(&controllers, 100);
        let lines: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split("  ").map(str::trim).filter(|part| !part.is_empty()).collect())
            .collect();
        assert_eq!(
            lines[1],
            ["scheduler", "-", "2", "on next change", "10 seconds ago", "no leader"]
        );
        assert_eq!(lines[2][..4], ["x", "60 seconds ago", "2", "in 30 seconds"]);
    }

    #[test]
    fn empty_controller_list_explains_where_controllers_run() {
        assert!(controllers_screen(&[], 100).contains("they run on managers"));
    }

    #[test]
    fn screen_shows_leader_and_replication_lag() {
        let text = screen(&status(vec![]), DAY_SECS);
        for part in [
            "term 3",
            "a *",
            "leader",
            "voter",
            "90        10 ",
            "-12 ms",
            "here",
            "9 days",
            "Healthy.",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn raft_details_need_verbose() {
        let page = status_page(Page::default(), &status(vec![]), 0, false);
        let text = page.as_str();
        assert!(
            text.starts_with("Healthy.\n") && !text.contains("term") && !text.contains("INDEX"),
            "{text}"
        );
    }

    #[test]
    fn screen_shows_certificate_expiry() {
        let mut status = status(vec![]);
        status.root_expiry = 30 * DAY_SECS;
        let expected = "certificate expires in 9 days, root CA expires in 29 days";
        let text = screen(&status, DAY_SECS);
        assert!(text.contains(expected), "{text}");
        let text = screen(&status, 11 * DAY_SECS);
        assert!(text.contains("certificate has expired, root CA expires in 19 days"), "{text}");
        status.worker.get_or_insert_default().manager_addr = "10.0.0.1:2377".to_owned();
        let text = screen(&status, 11 * DAY_SECS);
        assert!(text.contains("node certificate has expired\n"), "{text}");
    }

    #[test]
    fn new_manager_shows_no_object_counts() {
        let mut status = status(vec![]);
        (status.nodes, status.managers[0].certificate_expiry, status.root_expiry) =
            (0, 0, DAY_SECS);
        let text = screen(&status, 0);
        assert!(text.contains("Contents  not known yet") && !text.contains("0 nodes"), "{text}");
        assert!(!text.contains("expired\n"), "{text}");
    }

    #[test]
    fn locked_manager_shows_only_unlock_hint() {
        let mut status = status(vec![]);
        (status.locked, status.autolock) = (true, true);
        let text = screen(&status, 0);
        assert!(text.contains("coffer cluster unlock") && !text.contains("Healthy"), "{text}");
        assert!(status_to_json(&status).contains("\"Healthy\":false"));
        status.locked = false;
        assert!(screen(&status, 0).contains("Autolock  on"));
    }

    #[test]
    fn duration_uses_largest_unit_that_fits_twice() {
        for (secs, expected) in [
            (0, "0 seconds"),
            (1, "1 second"),
            (119, "119 seconds"),
            (120, "2 minutes"),
            (86_400, "24 hours"),
        ] {
            assert_eq!(format_approximate_duration(secs), expected);
        }
    }

    #[test]
    fn backup_summary_shows_schedule_and_last_backup_age() {
        let mut status = status(vec![]);
        assert!(screen(&status, 0).contains("Backups   not scheduled; see 'coffer cluster update"));
        let backups = status.backups.get_or_insert_default();
        (backups.every_secs, backups.dir) = (21_600, "/b".to_owned());
        assert!(
            screen(&status, 0).contains("Backups   every 6 hours to /b, 0 kept; no backup yet")
        );
        status.backups.get_or_insert_default().verified_at = 1_000_000_000_000;
        let text = screen(&status, 1_180);
        assert!(text.contains("last backup 3 minutes ago") && !text.contains("verified"), "{text}");
        assert!(status_to_json(&status).contains("\"LastVerifiedAt\":1000000000000"));
    }

    #[test]
    fn warnings_are_shown_with_hints() {
        let text = "it burns".to_owned();
        let hint = "put it out".to_owned();
        let text =
            screen(&status(vec![Warning { text, hint, urgent: true, id: String::new() }]), 0);
        assert!(text.starts_with("!! it burns\n   put it out\n"), "{text}");
        assert!(!text.contains("Healthy"), "{text}");
    }
}
