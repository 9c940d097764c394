//! Renders this node's metrics. `docs/how-to/monitoring.md` lists all of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::feature::Level;
use coffer_core::health::{HealthFacts, ManagerFacts, warnings};
use coffer_core::node::NodeStatus;
use coffer_core::node::election::ElectionReason;
use coffer_core::secret::Class;
use coffer_manager::Manager;
use coffer_manager::metrics::Metrics;
use coffer_memory::WipingAllocator;
use coffer_storage::watch::DiskState;

use super::cluster_health::{ClusterHealth, ManagerHealth};
use super::text::{MetricsWriter, count, number};
use crate::node::{CallError, Daemon};

/// Renders the metrics page. Only a serving manager has metrics about the cluster.
pub(crate) async fn render_page(daemon: Arc<Daemon>) -> String {
    let mut text = MetricsWriter::default();
    write_process(&mut text);
    write_changes_and_reads(&mut text, daemon.metrics());
    write_connections(&mut text, daemon.metrics());

    let manager = daemon.manager();
    // Drop the reference before waiting, so that this request does not delay the daemon's shutdown.
    drop(daemon);

    let help = "Whether this manager is waiting for its unlock key.";
    text.gauge("coffer_locked", help).value(matches!(manager, Err(CallError::Locked)));

    let help = "Whether this node is a serving manager.";
    text.gauge("coffer_manager", help).value(manager.is_ok());

    let Ok(manager) = manager else { return text.finish() };

    let help = "Memory used by the history of events.";
    text.gauge("coffer_events_memory_bytes", help)
        .value(count(manager.consensus().events().memory_bytes()));

    let health = ClusterHealth::collect(&manager).await;
    write_consensus(&mut text, &manager, &health);
    write_replication(&mut text, &health.managers);
    write_certificates_and_clocks(&mut text, &health.managers);
    write_disk(&mut text, &manager, &health.facts);
    write_contents(&mut text, &health);
    write_keys(&mut text, &health);
    write_backups(&mut text, &health.facts);
    write_nodes(&mut text, &health);
    write_expiry(&mut text, &health);
    super::rotation::write(&mut text, &health);
    write_audit(&mut text, &health.facts);
    write_warning_gauges(&mut text, &health.facts);
    write_controllers(&mut text, &manager);
    write_webhook(&mut text, &health);
    text.finish()
}

fn write_process(text: &mut MetricsWriter) {
    let help = "The version of cofferd.";
    text.gauge("coffer_build_info", help).by_label("version", [(env!("CARGO_PKG_VERSION"), 1.0)]);

    let help = "The highest feature level that this cofferd supports.";
    text.gauge("coffer_feature_level_supported", help).value(Level::max_supported().0);

    let help = "Resident memory size of the daemon.";
    text.gauge("process_resident_memory_bytes", help).value_if_known(resident_bytes());

    let help = "Memory that is allocated and not yet freed.";
    text.gauge("coffer_heap_bytes", help).value(count(WipingAllocator::live_bytes()));

    let open_fds = std::fs::read_dir("/proc/self/fd").map(|entries| count(entries.count()));
    let help = "Number of file descriptors that the daemon has open.";
    text.gauge("process_open_fds", help).value_if_known(open_fds.ok());
}

fn resident_bytes() -> Option<f64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split(' ').nth(1)?.parse().ok()?;
    let page_size = u64::try_from(rustix::param::page_size()).ok()?;
    Some(number(pages.saturating_mul(page_size)))
}

fn write_changes_and_reads(text: &mut MetricsWriter, metrics: &Metrics) {
    let help = "Changes proposed through this manager, from any source.";
    text.counter("coffer_proposals_total", help).value(number(metrics.proposals.value()));

    let refusals = metrics.refusals.values().into_iter();
    let help = "Changes that were rejected or timed out, by reason.";
    text.counter("coffer_refusals_total", help)
        .by_label("reason", refusals.map(|(reason, total)| (reason, number(total))));

    let help = "Linearizable reads.";
    text.counter("coffer_reads_total", help).value(number(metrics.reads.value()));

    let help = "Linearizable reads that no leader confirmed in time.";
    text.counter("coffer_reads_failed_total", help).value(number(metrics.reads_failed.value()));
}

/// Writes the counters of forged certificates, TLS handshakes and calls on the socket.
fn write_connections(text: &mut MetricsWriter, metrics: &Metrics) {
    let (forged_total, _) = metrics.forged.seen();
    let help =
        "Certificates presented to this manager that the root CA signed but no manager issued.";
    text.counter("coffer_forged_certificates_total", help).value(number(forged_total));

    // List every port, even before its first failure.
    let failures = metrics.failed_handshakes.values();
    let by_port = ["api", "consul", "node"]
        .map(|port| (port, number(failures.get(port).copied().unwrap_or(0))));
    let help = "TLS handshakes and PROXY protocol headers that failed, by port.";
    text.counter("coffer_handshakes_failed_total", help).by_label("port", by_port);

    let help = "Connections to the node port that were refused because of overload.";
    text.counter("coffer_handshakes_refused_total", help)
        .value(number(metrics.refused_handshakes.value()));

    let help = "TLS handshakes that workers and joining nodes completed with this manager.";
    text.counter("coffer_worker_handshakes_total", help)
        .value(number(metrics.worker_handshakes.value()));

    let mut by_code = BTreeMap::new();
    for (code, total) in metrics.calls.values() {
        by_code.insert(format!("{:?}", tonic::Code::from(code)), number(total));
    }
    let help = "Calls on the socket, by gRPC status code.";
    text.counter("coffer_calls_total", help).by_label("code", by_code);
}

/// Writes this manager's own position in Raft.
fn write_consensus(text: &mut MetricsWriter, manager: &Manager, health: &ClusterHealth) {
    let ClusterHealth { raft_status, facts, view, .. } = health;
    let help = "The current Raft term.";
    text.gauge("coffer_raft_term", help).value(number(raft_status.term));

    let help = "Whether this manager is the leader.";
    text.gauge("coffer_raft_leader", help).value(raft_status.is_leader);

    let help = "Whether there is a leader that has been heard from recently.";
    text.gauge("coffer_raft_leader_known", help).value(facts.has_leader);

    let help = "Whether the other managers removed this one, or forced a new cluster without it.";
    text.gauge("coffer_manager_excluded", help).value(facts.exclusion.is_some());

    let help = "Index of the last entry in this manager's log.";
    text.gauge("coffer_raft_last_index", help).value(number(raft_status.last_index));

    let help = "Index of the last entry that this manager has applied.";
    text.gauge("coffer_raft_applied_index", help).value(number(view.applied_index()));

    let help = "Index of the last entry in the newest snapshot.";
    text.gauge("coffer_raft_snapshot_index", help).value(number(raft_status.snapshot_index));

    let help = "The cluster's feature level.";
    text.gauge("coffer_feature_level", help).value(view.state.level().0);

    let changes = ElectionReason::ALL
        .map(|reason| (reason.label(), number(manager.consensus().leader_changes(reason))));
    let help = "Changes of leader that this manager has seen, by reason.";
    text.counter("coffer_raft_leader_changes_total", help).by_label("reason", changes);
}

/// Returns a sample for each manager that has a value, labeled with its node ID.
fn per_manager(
    managers: &[ManagerHealth],
    value: impl Fn(&ManagerFacts) -> Option<f64>,
) -> impl Iterator<Item = (&String, f64)> {
    managers.iter().filter_map(move |manager| Some((&manager.node_id, value(&manager.facts)?)))
}

fn write_replication(text: &mut MetricsWriter, managers: &[ManagerHealth]) {
    let voters = per_manager(managers, |facts| Some(facts.is_voter.into()));
    let help = "Whether the manager is a voter.";
    text.gauge("coffer_raft_member_voter", help).by_label("node_id", voters);

    let matched = per_manager(managers, |facts| facts.matched.map(number));
    let help = "Index of the last entry on the manager's disk.";
    text.gauge("coffer_raft_member_matched_index", help).by_label("node_id", matched);

    let last_index = managers.iter().filter_map(|manager| manager.facts.matched).max().unwrap_or(0);
    let lag =
        per_manager(managers, |facts| Some(number(last_index.saturating_sub(facts.matched?))));
    let help = "Number of entries by which the manager lags.";
    text.gauge("coffer_raft_member_lag_entries", help).by_label("node_id", lag);

    let silence = per_manager(managers, |facts| Some(number(facts.silent_ms?) / 1e3));
    let help = "Time since the manager last responded to the leader.";
    text.gauge("coffer_raft_member_silent_seconds", help).by_label("node_id", silence);
}

/// Writes each manager's certificate times and clock offset.
fn write_certificates_and_clocks(text: &mut MetricsWriter, managers: &[ManagerHealth]) {
    // An expiry of 0 means that this node does not have the manager's record yet.
    let expiry = per_manager(managers, |facts| {
        (facts.certificate_expiry_secs > 0).then(|| number(facts.certificate_expiry_secs))
    });
    let help = "Expiry time of the manager's certificate.";
    text.gauge("coffer_certificate_expiry_timestamp_seconds", help).by_label("node_id", expiry);

    let overdue_at = per_manager(managers, |facts| {
        (facts.certificate_expiry_secs > 0).then(|| number(facts.certificate_late_secs()))
    });
    let help = "Time after which renewal of the manager's certificate is overdue.";
    text.gauge("coffer_certificate_renewal_overdue_timestamp_seconds", help)
        .by_label("node_id", overdue_at);

    let difference = per_manager(managers, |facts| {
        let ahead_ns = facts.clock?.ahead_ns;
        let secs = number(ahead_ns.unsigned_abs()) / 1e9;
        Some(if ahead_ns < 0 { -secs } else { secs })
    });
    let help = "How far the manager's clock is ahead of the local clock.";
    text.gauge("coffer_clock_difference_seconds", help).by_label("node_id", difference);

    let uncertainty = per_manager(managers, |facts| Some(number(facts.clock?.within_ns) / 1e9));
    let help = "Margin of error of the clock difference.";
    text.gauge("coffer_clock_uncertainty_seconds", help).by_label("node_id", uncertainty);
}

fn write_disk(text: &mut MetricsWriter, manager: &Manager, facts: &HealthFacts) {
    let help = "Free space on the disk that holds the state directory.";
    text.gauge("coffer_disk_free_bytes", help).value(number(facts.disk_free));

    let help = "Free space below which writes are rejected.";
    text.gauge("coffer_disk_reserve_bytes", help).value(number(facts.disk_reserve));

    let disk = manager.consensus().disk();
    let help = "Whether the disk is unresponsive.";
    text.gauge("coffer_disk_stalled", help).value(matches!(disk.state(), DiskState::Hangs { .. }));

    let flushes = disk.writers().iter().map(|(files, activity)| (*files, activity.flushes()));
    let help = "Time taken to flush a batch to disk.";
    text.histogram("coffer_flush_seconds", help).histograms_by_label("files", flushes);
}

fn write_contents(text: &mut MetricsWriter, ClusterHealth { view, facts, .. }: &ClusterHealth) {
    let help = "Memory used by secrets, configs and services.";
    text.gauge("coffer_values_memory_bytes", help).value(number(facts.memory_used));

    let help = "Memory limit for secrets, configs and services.";
    text.gauge("coffer_values_memory_budget_bytes", help).value(number(facts.memory_budget));

    let help = "Number of secrets.";
    text.gauge("coffer_secrets", help).value(count(view.state.of_class(Class::Secret).len()));

    let help = "Number of configs.";
    text.gauge("coffer_configs", help).value(count(view.state.of_class(Class::Config).len()));

    // A volume is stored as a service.
    let volumes = view.state.volumes().count();
    let help = "Number of services.";
    text.gauge("coffer_services", help).value(count(view.state.services().len() - volumes));

    let help = "Number of volumes.";
    text.gauge("coffer_volumes", help).value(count(volumes));
}

fn write_keys(text: &mut MetricsWriter, ClusterHealth { view, facts, .. }: &ClusterHealth) {
    let help = "The epoch of the data key that new values are sealed under.";
    text.gauge("coffer_key_epoch", help).value(view.state.epoch().0);

    let help = "Whether values are being re-encrypted.";
    text.gauge("coffer_key_rotating", help).value(facts.is_rotating);

    let help = "Expiry time of the root CA certificate.";
    text.gauge("coffer_root_certificate_expiry_timestamp_seconds", help)
        .value(number(facts.root_expiry_secs));

    let help = "Whether autolock is enabled.";
    text.gauge("coffer_autolock", help).value(facts.has_autolock);

    let help = "Whether this manager should unlock itself but could not.";
    text.gauge("coffer_would_stay_locked", help).value(facts.would_stay_locked());
}

fn write_backups(text: &mut MetricsWriter, HealthFacts { backups, .. }: &HealthFacts) {
    let help = "Interval between scheduled backups; 0 if disabled.";
    text.gauge("coffer_backup_interval_seconds", help)
        .value(number(backups.schedule.as_ref().map_or(0, |schedule| schedule.every_secs)));

    let help = "Time of the last verified scheduled backup; 0 if there is none.";
    text.gauge("coffer_backup_last_verified_timestamp_seconds", help)
        .value(number(backups.completed.map_or(0, |backup| backup.at.secs())));

    let help = "Consecutive failures of scheduled backups.";
    text.gauge("coffer_backup_consecutive_failures", help)
        .value(backups.failed.as_ref().map_or(0, |failed| failed.consecutive));
}

fn write_nodes(text: &mut MetricsWriter, health: &ClusterHealth) {
    let statuses = [
        ("ready", NodeStatus::Ready),
        ("down", NodeStatus::Down),
        ("unknown", NodeStatus::Unknown),
    ];
    let counts = statuses.map(|(label, status)| {
        (label, count(health.view.state.nodes().filter(|node| node.status == status).count()))
    });
    let help = "Number of nodes in the cluster, by state.";
    text.gauge("coffer_nodes", help).by_label("state", counts);
}

fn write_expiry(text: &mut MetricsWriter, ClusterHealth { view, facts, .. }: &ClusterHealth) {
    let help = "Secrets that expire soon.";
    text.gauge("coffer_secrets_expiring", help).value(count(facts.expiry.expiring.len()));

    let help = "Secrets past their expiry date or maximum age.";
    text.gauge("coffer_secrets_expired", help).value(count(facts.expiry.expired.len()));

    let help = "Workload certificates that have not expired.";
    text.gauge("coffer_workload_certificates", help)
        .value(count(view.state.workload().records.unexpired_count()));

    let problems = &facts.certificates;
    let help =
        "Services and outside certificates whose renewal or reload has failed or is overdue.";
    text.gauge("coffer_workload_renewals_failing", help)
        .value(count(problems.failing.len() + problems.unloaded.len() + problems.overdue.len()));
}

fn write_audit(text: &mut MetricsWriter, facts: &HealthFacts) {
    let recent = facts.audit_findings.iter().filter(|finding| finding.is_recent(facts.now_secs));
    let help = "Audit logs found truncated, rewritten or dropped too early in the past week.";
    text.gauge("coffer_audit_findings", help).value(count(recent.count()));

    let sinks = &facts.audit_sinks;
    let help = "Audit records not yet delivered to a sink.";
    text.gauge("coffer_audit_sink_lag_records", help)
        .by_label("sink", sinks.iter().map(|sink| (sink.name, number(sink.backlog))));

    let help = "Audit records dropped before they were delivered to a sink.";
    text.counter("coffer_audit_sink_missed_total", help)
        .by_label("sink", sinks.iter().map(|sink| (sink.name, number(sink.missed))));
}

fn write_warning_gauges(text: &mut MetricsWriter, facts: &HealthFacts) {
    let warnings = warnings(facts);
    let urgent = warnings.iter().filter(|warning| warning.is_urgent).count();
    let help = "Warnings that coffer status shows.";
    text.gauge("coffer_warnings", help)
        .by_label("urgent", [("true", count(urgent)), ("false", count(warnings.len() - urgent))]);
}

fn write_controllers(text: &mut MetricsWriter, manager: &Manager) {
    let statuses = manager.controllers().all();
    let failures = statuses.iter().map(|(name, status)| (name, f64::from(status.failures)));
    let help = "Consecutive failed runs of the controller.";
    text.gauge("coffer_controller_failures", help).by_label("controller", failures);

    let successes = statuses
        .iter()
        .filter_map(|(name, status)| Some((name, number(status.succeeded_at?.secs()))));
    let help = "Time of the controller's last successful run.";
    text.gauge("coffer_controller_success_timestamp_seconds", help)
        .by_label("controller", successes);
}

fn write_webhook(text: &mut MetricsWriter, health: &ClusterHealth) {
    let status = &health.facts.webhook;
    let help = "Whether deliveries to the webhook keep failing.";
    text.gauge("coffer_webhook_failing", help).value(status.failure.is_some());

    let help = "Events awaiting delivery.";
    text.gauge("coffer_webhook_queued_events", help)
        .value(count(health.view.state.webhook().map_or(0, |webhook| webhook.queue.len())));

    let help = "Notifications that the webhook accepted.";
    text.counter("coffer_webhook_delivered_total", help).value(number(status.delivered));

    let help = "Notifications that were dropped.";
    text.counter("coffer_webhook_dropped_total", help).value(number(status.dropped));
}
