//! The data for `coffer status`. It combines reports from all reachable managers, so that each
//! shows the same status. It also works without a majority.

use coffer_agent::worker::Worker;
use coffer_core::access::{Kind, Verb};
use coffer_core::cluster::Cluster;
use coffer_core::cluster::backups::Backups;
use coffer_core::cluster::clocks::ClockOffset;
use coffer_core::health::unlock::locked_warnings;
use coffer_core::health::{Warning, warnings};
use coffer_core::health::{driver_warning, local_expiry_warning};
use coffer_core::number::saturate;
use coffer_core::state::State;
use coffer_manager::admission::certificate_lifetime_secs;
use coffer_manager::controller_status::ControllerStatus;
use coffer_manager::{Manager, own_certificate};
use coffer_proto::v1;
use coffer_storage::watch::DiskState;

use crate::api::admission::Reader;
use crate::api::convert::{HIDDEN, nanos};
use crate::metrics::cluster_health::{ClusterHealth, ManagerHealth};

/// Returns the status of a locked manager, which cannot read its own identity from disk.
pub(in crate::api) fn locked(unlock_failure: Option<&str>) -> v1::StatusResponse {
    v1::StatusResponse {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        locked: true,
        autolock: true,
        warnings: locked_warnings(unlock_failure).into_iter().map(warning).collect(),
        ..v1::StatusResponse::default()
    }
}

/// Returns a worker's status, including the manager that it is connected to. `expired` lists
/// the holders of expired certificates on this node.
pub(in crate::api) async fn worker_status(
    worker: &Worker,
    expired: &[String],
    needs_driver: bool,
) -> v1::StatusResponse {
    let can_read = worker.session_status().through.is_some() && worker.can_read().await;
    let manager_peer = worker.session_status().through;

    let mut warnings = Vec::new();
    if manager_peer.is_some() && !can_read {
        warnings.push(v1::Warning {
            text: "the managers did not confirm in time that they have a majority".to_owned(),
            hint: "run coffer status on a manager; this node's tasks keep running".to_owned(),
            urgent: true,
            id: "no-majority".to_owned(),
        });
    }
    warnings.extend(local_expiry_warning(expired).map(warning));
    warnings.extend(driver_warning(needs_driver.then(coffer_os::hostname).as_slice()).map(warning));

    v1::StatusResponse {
        cluster_id: worker.membership().cluster.to_string(),
        node_id: worker.node_id().to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        certificate_expiry: worker.claim().map_or(0, |claim| claim.not_after_secs),
        warnings,
        worker: Some(v1::WorkerState {
            manager_addr: manager_peer.map_or_default(|peer| peer.addr),
        }),
        ..v1::StatusResponse::default()
    }
}

/// Converts a warning to its API message.
pub(in crate::api) fn warning(warning: Warning) -> v1::Warning {
    v1::Warning {
        text: warning.text,
        hint: warning.hint,
        urgent: warning.is_urgent,
        id: warning.topic.id,
    }
}

/// Returns the cluster status as seen from a serving manager.
pub(in crate::api) async fn manager_status(reader: &Reader) -> v1::StatusResponse {
    let manager = &*reader.manager;
    let ClusterHealth { view, raft_status, managers, mut facts } =
        ClusterHealth::collect(manager).await;
    let state = &view.state;
    let permissions = reader.permissions_in(&view.state);
    permissions.filter_health_facts(state, &mut facts);

    let mut controllers: Vec<_> = manager.controllers().all().into_iter().map(controller).collect();
    if !permissions.may(Verb::See, Kind::Secret, "*") {
        // Hide failure messages from this caller, because they may name a secret.
        for controller in controllers.iter_mut().filter(|controller| !controller.failure.is_empty())
        {
            HIDDEN.clone_into(&mut controller.failure);
        }
    }

    let warnings = warnings(&facts).into_iter().map(warning);
    let volumes = permissions
        .list(Kind::Service, state.services(), None)
        .filter(|service| service.spec.is_volume())
        .count();

    v1::StatusResponse {
        cluster_id: manager.membership().cluster.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        term: raft_status.term,
        leader_id: raft_status.leader_member().map_or_default(|member| member.node_id.clone()),
        applied: raft_status.applied_index,
        last: facts.last_index,
        snapshot: raft_status.snapshot_index,
        warnings: warnings.collect(),
        notes: coffer_core::health::notes(&facts.delivery)
            .into_iter()
            .chain(facts.exposure.note())
            .chain(coffer_core::health::backup_note(&facts, !state.secrets().is_empty()))
            .map(|(text, hint)| v1::Warning { text, hint, ..v1::Warning::default() })
            .collect(),
        disk_free: facts.disk_free,
        disk_reserve: facts.disk_reserve,
        disk_stalled_ms: disk_stalled_ms(manager),
        memory_used: facts.memory_used,
        memory_budget: facts.memory_budget,
        certificate_expiry: certificate_expiry_secs(manager, state),
        root_expiry: facts.root_expiry_secs,
        key_epoch: state.epoch().0,
        level: state.level().0,
        secrets: saturate::<u64>(permissions.count(Kind::Secret, state.secrets())),
        configs: saturate::<u64>(permissions.count(Kind::Config, state.configs())),
        services: saturate::<u64>(permissions.count(Kind::Service, state.services()) - volumes),
        volumes: saturate::<u64>(volumes),
        nodes: saturate::<u64>(state.nodes().count()),
        node_id: manager.node_id().to_string(),
        managers: managers.into_iter().map(manager_state).collect(),
        locked: false,
        worker: None,
        backups: Some(backups(&facts.backups)),
        controllers,
        autolock: facts.has_autolock,
        unlocks_itself: facts.has_autolock
            && facts.unlock.has_command
            && !facts.would_stay_locked(),
        unlock_key_pending: facts.is_unlock_key_pending,
        settings: state.cluster().map(|cluster| settings(cluster)),
    }
}

/// Returns all settings, including those left at their defaults.
pub(in crate::api) fn settings(cluster: &Cluster) -> v1::ClusterSettings {
    v1::ClusterSettings {
        task_history_limit: i64::try_from(cluster.settings.tasks_kept()).ok(),
        cert_expiry_secs: Some(certificate_lifetime_secs(cluster)),
        labels: Some(v1::Labels { labels: cluster.settings.labels.as_map().clone() }),
        force_rotate: Some(cluster.settings.force_rotate),
        keep_deleted_secs: Some(cluster.settings.deleted_kept_secs()),
        api: None,
    }
}

/// Returns the expiry time from this manager's node record, or from the certificate if the record
/// has not arrived yet.
fn certificate_expiry_secs(manager: &Manager, state: &State) -> u64 {
    let in_use = || own_certificate::current_claim(manager).map_or(0, |claim| claim.not_after_secs);
    state.node(manager.node_id()).map_or_else(in_use, |node| node.certificate_expiry_secs)
}

fn controller((name, status): (&'static str, ControllerStatus)) -> v1::ControllerState {
    let ControllerStatus { succeeded_at, failed, failures, next_at } = status;
    let (failed_at, failure) = failed.unzip();
    v1::ControllerState {
        name: name.to_owned(),
        succeeded_at: succeeded_at.map_or(0, nanos),
        failed_at: failed_at.map_or(0, nanos),
        failure: failure.unwrap_or_default(),
        failures,
        next_at: next_at.map_or(0, nanos),
    }
}

fn backups(backups: &Backups) -> v1::BackupState {
    let mut state = v1::BackupState { is_paused: backups.is_paused, ..Default::default() };
    if let Some(schedule) = &backups.schedule {
        (state.every_secs, state.keep) = (schedule.every_secs, schedule.keep);
        state.dir.clone_from(&schedule.dir);
        state.recipients = saturate::<u32>(schedule.recipients.len());
    }
    if let Some(backup) = backups.completed {
        (state.verified_at, state.verified_node_id) = (nanos(backup.at), backup.node.to_string());
        (state.verified_index, state.verified_bytes) = (backup.index, backup.bytes);
    }
    if let Some(failure) = &backups.failed {
        (state.failed_at, state.failed_node_id) = (nanos(failure.at), failure.node.to_string());
        (state.failure, state.consecutive_failures) = (failure.reason.clone(), failure.consecutive);
    }
    state
}

/// Returns how long this manager's disk has been unresponsive, or 0 if it is responding.
pub(in crate::api) fn disk_stalled_ms(manager: &Manager) -> u64 {
    match manager.consensus().disk().state() {
        DiskState::Responsive => 0,
        DiskState::Hangs { since } => u64::try_from(since.elapsed().as_millis()).unwrap_or(0),
    }
}

fn manager_state(health: ManagerHealth) -> v1::ManagerState {
    let ManagerHealth { node_id, addr, is_leader, has_audit_sink, facts } = health;
    let within_ms = |offset: ClockOffset| offset.within_ns.div_ceil(1_000_000);
    v1::ManagerState {
        node_id,
        hostname: facts.hostname,
        addr,
        leader: is_leader,
        has_audit_sink,
        voter: facts.is_voter,
        matched: facts.matched,
        silent_ms: facts.silent_ms,
        certificate_expiry: facts.certificate_expiry_secs,
        clock_ahead_ms: facts.clock.map(ClockOffset::ahead_ms),
        clock_uncertainty_ms: facts.clock.map_or(0, within_ms),
    }
}
