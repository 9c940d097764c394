//! Renders this node's metrics. `docs/how-to/monitoring.md` lists all of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::feature::Level;
use coffer_core::health::warnings;
use coffer_core::node::NodeStatus;
use coffer_core::node::election::ElectionReason;
use coffer_core::number::saturate;
use coffer_core::secret::Class;
use coffer_manager::Manager;
use coffer_memory::WipingAllocator;
use coffer_storage::watch::DiskState;

use super::cluster_health::{ClusterHealth, ManagerHealth};
use super::text::{Family, Labels, MetricsWriter, number};
use crate::node::{CallError, Daemon};

pub(super) const fn metric_family(name: &'static str, help: &'static str) -> Family {
    Family { name, help }
}

fn bool_value(flag: bool) -> f64 {
    f64::from(u8::from(flag))
}

pub(super) fn count(count: usize) -> f64 {
    number(saturate::<u64>(count))
}

/// Renders the metrics page.
pub(crate) async fn render_page(daemon: Arc<Daemon>) -> String {
    let mut text = MetricsWriter::default();
    write_process(&mut text);
    write_call_counters(&mut text, &daemon);

    let manager = daemon.manager();
    // Drop the reference before waiting, so that this request does not delay the daemon's shutdown.
    drop(daemon);

    let is_locked = matches!(manager, Err(CallError::Locked));
    text.gauge(
        metric_family("coffer_locked", "Whether this manager is waiting for its unlock key."),
        bool_value(is_locked),
    );
    text.gauge(
        metric_family("coffer_manager", "Whether this node is a serving manager."),
        bool_value(manager.is_ok()),
    );

    if let Ok(manager) = manager {
        text.gauge(
            metric_family("coffer_events_memory_bytes", "Memory used by the history of events."),
            count(manager.consensus().events().memory_bytes()),
        );
        let health = ClusterHealth::collect(&manager).await;
        write_consensus(&mut text, &health);
        write_leader_changes(&mut text, &manager);
        write_members(&mut text, &health.managers);
        write_disk(&mut text, &manager, &health);
        write_state_gauges(&mut text, &health);
        write_expiry(&mut text, &health);
        write_workload_certificates(&mut text, &health);
        super::rotation::write(&mut text, &health);
        write_audit(&mut text, &health);
        write_warning_gauges(&mut text, &health);
        write_controllers(&mut text, &manager);
        write_webhook(&mut text, &health);
    }

    text.finish()
}

fn write_autolock(text: &mut MetricsWriter, ClusterHealth { facts, .. }: &ClusterHealth) {
    text.gauge(
        metric_family("coffer_autolock", "Whether autolock is enabled."),
        bool_value(facts.has_autolock),
    );
    text.gauge(
        metric_family(
            "coffer_would_stay_locked",
            "Whether this manager should unlock itself but could not.",
        ),
        bool_value(facts.would_stay_locked()),
    );
}

fn write_process(text: &mut MetricsWriter) {
    let build = metric_family("coffer_build_info", "The version of cofferd.");
    text.gauges(build, &[(&[("version", env!("CARGO_PKG_VERSION"))], 1.0)]);
    let level = metric_family(
        "coffer_feature_level_supported",
        "The highest feature level that this cofferd supports.",
    );
    text.gauge(level, f64::from(Level::max_supported().0));
    let memory =
        metric_family("process_resident_memory_bytes", "Resident memory size of the daemon.");
    text.gauges(memory, &sample(resident_bytes()));
    let heap = metric_family("coffer_heap_bytes", "Memory that is allocated and not yet freed.");
    text.gauge(heap, count(WipingAllocator::live_bytes()));
    let files =
        metric_family("process_open_fds", "Number of file descriptors that the daemon has open.");
    let open_fds = std::fs::read_dir("/proc/self/fd").map(|entries| entries.count()).ok();
    text.gauges(files, &sample(open_fds.map(count)));
}

/// Returns one unlabeled sample, or none if the value is unknown.
fn sample(value: Option<f64>) -> Vec<(Labels<'static>, f64)> {
    let no_labels: Labels<'static> = &[];
    value.map(|value| (no_labels, value)).into_iter().collect()
}

fn resident_bytes() -> Option<f64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split(' ').nth(1)?.parse().ok()?;
    let page_size = u64::try_from(rustix::param::page_size()).ok()?;
    Some(number(pages.saturating_mul(page_size)))
}

fn write_call_counters(text: &mut MetricsWriter, daemon: &Daemon) {
    let meters = daemon.metrics();
    let family = metric_family(
        "coffer_proposals_total",
        "Changes proposed through this manager, from any source.",
    );
    text.counter(family, meters.proposals.value());
    let refusals = meters.refusals.values();
    let labels: Vec<_> =
        refusals.iter().map(|(reason, count)| ([("reason", *reason)], *count)).collect();
    let samples: Vec<(Labels<'_>, f64)> =
        labels.iter().map(|(labels, count)| (&labels[..], number(*count))).collect();
    text.counters(
        metric_family(
            "coffer_refusals_total",
            "Changes that were rejected or timed out, by reason.",
        ),
        &samples,
    );
    let family = metric_family("coffer_reads_total", "Linearizable reads.");
    text.counter(family, meters.reads.value());
    let family = metric_family(
        "coffer_reads_failed_total",
        "Linearizable reads that no leader confirmed in time.",
    );
    text.counter(family, meters.reads_failed.value());
    let family = metric_family(
        "coffer_forged_certificates_total",
        "Certificates presented to this manager that the root CA signed but no manager issued.",
    );
    text.counter(family, meters.forged.seen().0);
    let failures = meters.failed_handshakes.values();
    let labels = ["api", "consul", "node"].map(|port| [("port", port)]);
    let samples = labels.each_ref().map(|labels| {
        let [(_, port)] = labels;
        (&labels[..], number(failures.get(port).copied().unwrap_or(0)))
    });
    let family = metric_family(
        "coffer_handshakes_failed_total",
        "TLS handshakes and PROXY protocol headers that failed, by port.",
    );
    text.counters(family, &samples);

    let help = "Connections to the node port that were refused because of overload.";
    let family = metric_family("coffer_handshakes_refused_total", help);
    text.counter(family, meters.refused_handshakes.value());
    let help = "TLS handshakes that workers and joining nodes completed with this manager.";
    let family = metric_family("coffer_worker_handshakes_total", help);
    text.counter(family, meters.worker_handshakes.value());

    let calls = meters.calls.values();
    let by_code: BTreeMap<String, u64> = calls
        .into_iter()
        .map(|(code, count)| (format!("{:?}", tonic::Code::from(code)), count))
        .collect();
    let labels: Vec<_> =
        by_code.iter().map(|(code, count)| ([("code", code.as_str())], *count)).collect();
    let samples: Vec<(Labels<'_>, f64)> =
        labels.iter().map(|(labels, count)| (&labels[..], number(*count))).collect();
    text.counters(
        metric_family("coffer_calls_total", "Calls on the socket, by gRPC status code."),
        &samples,
    );
}

fn write_consensus(text: &mut MetricsWriter, health: &ClusterHealth) {
    let ClusterHealth { raft_status, facts, view, .. } = health;
    let applied = view.applied_index();
    for (name, help, value) in [
        ("coffer_raft_term", "The current Raft term.", number(raft_status.term)),
        (
            "coffer_raft_leader",
            "Whether this manager is the leader.",
            bool_value(raft_status.is_leader),
        ),
        (
            "coffer_raft_leader_known",
            "Whether there is a leader that has been heard from recently.",
            bool_value(facts.has_leader),
        ),
        (
            "coffer_manager_excluded",
            "Whether the other managers removed this one, or forced a new cluster without it.",
            bool_value(facts.exclusion.is_some()),
        ),
        (
            "coffer_raft_last_index",
            "Index of the last entry in this manager's log.",
            number(raft_status.last_index),
        ),
        (
            "coffer_raft_applied_index",
            "Index of the last entry that this manager has applied.",
            number(applied),
        ),
        (
            "coffer_raft_snapshot_index",
            "Index of the last entry in the newest snapshot.",
            number(raft_status.snapshot_index),
        ),
        ("coffer_feature_level", "The cluster's feature level.", f64::from(view.state.level().0)),
    ] {
        text.gauge(metric_family(name, help), value);
    }
}

fn write_leader_changes(text: &mut MetricsWriter, manager: &Manager) {
    let labels = ElectionReason::ALL.map(|reason| ([("reason", reason.label())], reason));
    let samples = labels
        .each_ref()
        .map(|(labels, reason)| (&labels[..], number(manager.consensus().leader_changes(*reason))));

    let help = "Changes of leader that this manager has seen, by reason.";
    text.counters(metric_family("coffer_raft_leader_changes_total", help), &samples);
}

/// Writes a family with one sample for each manager that has a value.
fn write_member_gauges(
    text: &mut MetricsWriter,
    managers: &[ManagerHealth],
    family: Family,
    value: impl Fn(&ManagerHealth) -> Option<f64>,
) {
    let values = managers.iter().filter_map(|manager| Some((manager, value(manager)?)));
    let labels: Vec<_> =
        values.map(|(manager, value)| ([("node_id", manager.node_id.as_str())], value)).collect();
    let samples: Vec<(Labels<'_>, f64)> =
        labels.iter().map(|(labels, value)| (&labels[..], *value)).collect();
    text.gauges(family, &samples);
}

fn write_controllers(text: &mut MetricsWriter, manager: &Manager) {
    let statuses = manager.controllers().all();
    let labels: Vec<_> =
        statuses.iter().map(|(name, status)| ([("controller", *name)], status)).collect();
    let failures: Vec<(Labels<'_>, f64)> =
        labels.iter().map(|(labels, status)| (&labels[..], f64::from(status.failures))).collect();
    let help = "Consecutive failed runs of the controller.";
    text.gauges(metric_family("coffer_controller_failures", help), &failures);
    let succeeded =
        labels.iter().filter_map(|(labels, status)| Some((labels, status.succeeded_at?)));
    let succeeded: Vec<(Labels<'_>, f64)> =
        succeeded.map(|(labels, time)| (&labels[..], number(time.secs()))).collect();
    let help = "Time of the controller's last successful run.";
    text.gauges(metric_family("coffer_controller_success_timestamp_seconds", help), &succeeded);
}

fn write_webhook(text: &mut MetricsWriter, health: &ClusterHealth) {
    let status = &health.facts.webhook;
    let family =
        metric_family("coffer_webhook_failing", "Whether deliveries to the webhook keep failing.");
    text.gauge(family, bool_value(status.failure.is_some()));
    let family = metric_family("coffer_webhook_queued_events", "Events awaiting delivery.");
    text.gauge(family, count(health.view.state.webhook().map_or(0, |webhook| webhook.queue.len())));
    let family =
        metric_family("coffer_webhook_delivered_total", "Notifications that the webhook accepted.");
    text.counter(family, status.delivered);
    let family = metric_family("coffer_webhook_dropped_total", "Notifications that were dropped.");
    text.counter(family, status.dropped);
}

fn write_members(text: &mut MetricsWriter, managers: &[ManagerHealth]) {
    let last_index =
        managers.iter().filter_map(|manager| manager.facts.matched).max().unwrap_or_default();
    let mut family = |name, help, value: &dyn Fn(&ManagerHealth) -> Option<f64>| {
        write_member_gauges(text, managers, metric_family(name, help), value);
    };

    family("coffer_raft_member_voter", "Whether the manager is a voter.", &|manager| {
        Some(bool_value(manager.facts.is_voter))
    });
    family(
        "coffer_raft_member_matched_index",
        "Index of the last entry on the manager's disk.",
        &|manager| manager.facts.matched.map(number),
    );
    family(
        "coffer_raft_member_lag_entries",
        "Number of entries by which the manager lags.",
        &|manager| manager.facts.matched.map(|index| number(last_index.saturating_sub(index))),
    );
    family(
        "coffer_raft_member_silent_seconds",
        "Time since the manager last responded to the leader.",
        &|manager| manager.facts.silent_ms.map(|ms| number(ms) / 1e3),
    );

    family(
        "coffer_certificate_expiry_timestamp_seconds",
        "Expiry time of the manager's certificate.",
        &|manager| {
            (manager.facts.certificate_expiry_secs > 0)
                .then(|| number(manager.facts.certificate_expiry_secs))
        },
    );
    let help = "Time after which renewal of the manager's certificate is overdue.";
    family("coffer_certificate_renewal_overdue_timestamp_seconds", help, &|manager| {
        let overdue_secs = manager.facts.certificate_late_secs();
        (manager.facts.certificate_expiry_secs > 0).then(|| number(overdue_secs))
    });

    family(
        "coffer_clock_difference_seconds",
        "How far the manager's clock is ahead of the local clock.",
        &|manager| {
            let ahead = manager.facts.clock?.ahead_ns;
            let size = number(ahead.unsigned_abs()) / 1e9;
            Some(if ahead < 0 { -size } else { size })
        },
    );
    family(
        "coffer_clock_uncertainty_seconds",
        "Margin of error of the clock difference.",
        &|manager| Some(number(manager.facts.clock?.within_ns) / 1e9),
    );
}

fn write_disk(text: &mut MetricsWriter, manager: &Manager, health: &ClusterHealth) {
    let facts = &health.facts;
    text.gauge(
        metric_family(
            "coffer_disk_free_bytes",
            "Free space on the disk that holds the state directory.",
        ),
        number(facts.disk_free),
    );
    text.gauge(
        metric_family("coffer_disk_reserve_bytes", "Free space below which writes are rejected."),
        number(facts.disk_reserve),
    );

    let disk = manager.consensus().disk();
    let is_stalled = matches!(disk.state(), DiskState::Hangs { .. });
    text.gauge(
        metric_family("coffer_disk_stalled", "Whether the disk is unresponsive."),
        bool_value(is_stalled),
    );

    let labels: Vec<_> =
        disk.writers().iter().map(|(files, pulse)| ([("files", *files)], pulse)).collect();
    let samples: Vec<_> =
        labels.iter().map(|(labels, pulse)| (&labels[..], pulse.flushes())).collect();
    text.histogram(
        metric_family("coffer_flush_seconds", "Time taken to flush a batch to disk."),
        &samples,
    );
}

fn write_audit(text: &mut MetricsWriter, health: &ClusterHealth) {
    let facts = &health.facts;
    let recent = facts.audit_findings.iter().filter(|finding| finding.is_recent(facts.now_secs));
    text.gauge(
        metric_family(
            "coffer_audit_findings",
            "Audit logs found truncated, rewritten or dropped too early in the past week.",
        ),
        count(recent.count()),
    );

    let sinks: Vec<_> =
        facts.audit_sinks.iter().map(|sink| ([("sink", sink.name)], sink)).collect();
    let lag: Vec<_> =
        sinks.iter().map(|(labels, sink)| (&labels[..], number(sink.backlog))).collect();
    text.gauges(
        metric_family(
            "coffer_audit_sink_lag_records",
            "Audit records not yet delivered to a sink.",
        ),
        &lag,
    );

    let missed: Vec<_> =
        sinks.iter().map(|(labels, sink)| (&labels[..], number(sink.missed))).collect();
    text.counters(
        metric_family(
            "coffer_audit_sink_missed_total",
            "Audit records dropped before they were delivered to a sink.",
        ),
        &missed,
    );
}

fn write_state_gauges(text: &mut MetricsWriter, health: &ClusterHealth) {
    let state = &health.view.state;
    let facts = &health.facts;
    text.gauge(
        metric_family(
            "coffer_values_memory_bytes",
            "Memory used by secrets, configs and services.",
        ),
        number(facts.memory_used),
    );
    text.gauge(
        metric_family(
            "coffer_values_memory_budget_bytes",
            "Memory limit for secrets, configs and services.",
        ),
        number(facts.memory_budget),
    );

    let volumes = state.volumes().count();
    for (name, help, value) in [
        ("coffer_secrets", "Number of secrets.", count(state.of_class(Class::Secret).len())),
        ("coffer_configs", "Number of configs.", count(state.of_class(Class::Config).len())),
        ("coffer_services", "Number of services.", count(state.services().len() - volumes)),
        ("coffer_volumes", "Number of volumes.", count(volumes)),
        (
            "coffer_key_epoch",
            "The epoch of the data key that new values are sealed under.",
            f64::from(state.epoch().0),
        ),
        (
            "coffer_key_rotating",
            "Whether values are being re-encrypted.",
            bool_value(facts.is_rotating),
        ),
        (
            "coffer_root_certificate_expiry_timestamp_seconds",
            "Expiry time of the root CA certificate.",
            number(facts.root_expiry_secs),
        ),
    ] {
        text.gauge(metric_family(name, help), value);
    }
    write_autolock(text, health);

    let backups = &facts.backups;
    let interval_secs = backups.schedule.as_ref().map_or(0, |schedule| schedule.every_secs);
    let backup = backups.completed.map_or(0, |backup| backup.at.secs());
    let failed = backups.failed.as_ref().map_or(0, |failed| failed.consecutive);
    for (name, help, value) in [
        (
            "coffer_backup_interval_seconds",
            "Interval between scheduled backups; 0 if disabled.",
            number(interval_secs),
        ),
        (
            "coffer_backup_last_verified_timestamp_seconds",
            "Time of the last verified scheduled backup; 0 if there is none.",
            number(backup),
        ),
        (
            "coffer_backup_consecutive_failures",
            "Consecutive failures of scheduled backups.",
            f64::from(failed),
        ),
    ] {
        text.gauge(metric_family(name, help), value);
    }

    let count_nodes = |status| count(state.nodes().filter(|node| node.status == status).count());
    text.gauges(
        metric_family("coffer_nodes", "Number of nodes in the cluster, by state."),
        &[
            (&[("state", "ready")], count_nodes(NodeStatus::Ready)),
            (&[("state", "down")], count_nodes(NodeStatus::Down)),
            (&[("state", "unknown")], count_nodes(NodeStatus::Unknown)),
        ],
    );
}

fn write_expiry(text: &mut MetricsWriter, health: &ClusterHealth) {
    let problems = &health.facts.expiry;
    let family = metric_family("coffer_secrets_expiring", "Secrets that expire soon.");
    text.gauge(family, count(problems.expiring.len()));
    let family =
        metric_family("coffer_secrets_expired", "Secrets past their expiry date or maximum age.");
    text.gauge(family, count(problems.expired.len()));
}

fn write_workload_certificates(text: &mut MetricsWriter, health: &ClusterHealth) {
    let workload = health.view.state.workload();
    let problems = &health.facts.certificates;
    let family = metric_family(
        "coffer_workload_certificates",
        "Workload certificates that have not expired.",
    );
    text.gauge(family, count(workload.records.unexpired_count()));
    let family = metric_family(
        "coffer_workload_renewals_failing",
        "Services and outside certificates whose renewal or reload has failed or is overdue.",
    );
    text.gauge(
        family,
        count(problems.failing.len() + problems.unloaded.len() + problems.overdue.len()),
    );
}

fn write_warning_gauges(text: &mut MetricsWriter, health: &ClusterHealth) {
    let warnings = warnings(&health.facts);
    let urgent = warnings.iter().filter(|warning| warning.is_urgent).count();
    text.gauges(
        metric_family("coffer_warnings", "Warnings that coffer status shows."),
        &[
            (&[("urgent", "true")], count(urgent)),
            (&[("urgent", "false")], count(warnings.len() - urgent)),
        ],
    );
}
