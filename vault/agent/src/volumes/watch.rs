//! Monitors the containers and systemd units that use this node's volumes. It reports them to the
//! managers, signals or restarts those that opted in when a secret is rotated, and starts
//! containers whose volume was not ready in time.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::TaskId;
use coffer_core::limits::WORKER_CALL_MAX;
use coffer_core::service::task::HeldVersion;
use coffer_core::service::volume::{
    Consumer, HolderKind, OnRotation, Restart, VolumeReport, VolumeUse,
};
use coffer_os::error_chain::chain;
use coffer_runner::VolumeUser;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::ledger::Record;
use super::survey::{Survey, TrackedConsumer};
use super::{Inner, RESTART_SETTLE, Volumes, containers, units};
use crate::reports::RoleReceiver;

/// Changes within this window are handled as one batch.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// The initial polling interval after a change. It is short because a container starts soon after
/// its volume is mounted. The interval doubles while nothing happens.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The maximum polling interval while systemd units use credentials. It is shorter because this
/// daemon is not notified when a unit stops.
const PAUSE_MAX_WITH_UNITS: Duration = Duration::from_secs(4);
/// How long to keep checking stopped containers after a sign that one of them could not mount its
/// volume.
const RECOVERY_WINDOW: Duration = Duration::from_mins(2);

/// The result of a restart. For a container, it includes the ID and start time of the running
/// instance.
type RestartResult = Result<Option<(String, String)>, String>;

struct Watcher {
    volumes: Arc<Volumes>,
    roles: RoleReceiver,
    tasks_unaudited: bool,
    survey: Survey,
    /// For each volume, the consumer that is being restarted, and the versions that it will get.
    restarting: BTreeMap<String, (TrackedConsumer, Vec<HeldVersion>)>,
    restarts: JoinSet<(String, RestartResult)>,
    /// For each volume with a failed restart, the consumer's current healthy run and when that run
    /// was first seen.
    recovered: BTreeMap<String, (String, Instant)>,
    recover_until: Instant,
    /// The last report that the managers accepted.
    sent: Option<(VolumeReport, Instant)>,
}

/// Monitors the volumes' containers and units for as long as this node is in a cluster.
pub(crate) async fn watch(
    volumes: Option<Arc<Volumes>>,
    roles: RoleReceiver,
    tasks_unaudited: bool,
) {
    let Some(volumes) = volumes else { return std::future::pending().await };
    let mut watcher = Watcher {
        volumes,
        roles,
        tasks_unaudited,
        survey: Survey::default(),
        restarting: BTreeMap::new(),
        restarts: JoinSet::new(),
        recovered: BTreeMap::new(),
        recover_until: Instant::now() + RECOVERY_WINDOW,
        sent: None,
    };
    let mut pause = PAUSE_FIRST;
    loop {
        let max_pause = watcher.run_round().await;
        tokio::select! {
            () = sleep(pause.min(max_pause)) => pause = PAUSE_MAX.min(pause * 2),
            () = watcher.volumes.changed.notified() => {
                sleep(DEBOUNCE).await;
                pause = PAUSE_FIRST;
            }
            Some(Ok((volume, outcome))) = watcher.restarts.join_next() => watcher.finish_restart(&volume, outcome),
        }
    }
}

impl Volumes {
    /// If a volume is in use, waits until that has been reported to the managers. Call this
    /// before reporting new versions, or the old ones would look unused although a unit just
    /// loaded them.
    pub(crate) async fn wait_for_usage_report(&self, name: &str) {
        let is_reported = |Inner { ledger, volumes, reported, .. }: &Inner, name: &str| {
            let is_mounted = ledger.shown.contains_key(name) && volumes.contains_key(name);
            reported.contains(name)
                || !is_mounted && ledger.loads.values().all(|load| load.name != name)
        };
        timeout(WORKER_CALL_MAX, self.wait_until(name, is_reported)).await.ok();
    }
}

impl Watcher {
    /// Performs all pending work, and returns the maximum delay before the next round.
    async fn run_round(&mut self) -> Duration {
        self.survey.refresh(&self.volumes).await;
        let has_retained = self.volumes.release_unused(&self.survey);
        self.start_stranded().await;
        self.send_signals().await;
        let consumers = self.survey.consumers(&self.volumes.inner.lock());
        for (volume, failure) in self.clear_failures(&consumers) {
            self.revive(volume, failure);
        }
        self.volumes.save_ledger();
        let report = self.report(&consumers);
        let is_busy = report.volumes.iter().any(|usage| usage.restart != Restart::Idle);
        let Some(turns) = self.send(report, is_busy).await else { return PAUSE_FIRST };
        // Restart only if the report is still accurate, because the files may have changed while it
        // was in flight.
        if self.sent.as_ref().is_some_and(|(sent, _)| *sent == self.report(&consumers)) {
            for volume in turns {
                self.restart_next(volume, &consumers);
            }
        }
        match is_busy {
            true => PAUSE_FIRST,
            false if !has_retained && self.volumes.inner.lock().ledger.loads.is_empty() => {
                PAUSE_MAX
            }
            false => PAUSE_MAX_WITH_UNITS,
        }
    }

    fn report(&self, consumers: &[TrackedConsumer]) -> VolumeReport {
        let inner = self.volumes.inner.lock();
        // A consumer is reported with its old versions until its restart has succeeded.
        let restarting = self.restarting.values().map(|(tracked, _)| tracked);
        let is_settled = |tracked: &&TrackedConsumer| {
            self.restarting.get(&tracked.volume).is_none_or(|(other, _)| other.id != tracked.id)
        };
        // A mounted volume is reported even without consumers, since a container may be starting.
        let mounted = inner.ledger.shown.keys().filter(|name| inner.volumes.contains_key(*name));
        let mut uses: BTreeMap<_, _> = mounted.map(|name| (name, VolumeUse::default())).collect();
        for tracked in consumers.iter().filter(is_settled).chain(restarting) {
            let entry = uses.entry(&tracked.volume).or_default();
            entry.consumers.push(tracked.consumer.clone());
            if wants_restart(tracked) {
                entry.restart = Restart::Wanted;
            }
        }
        for (volume, failure) in &inner.ledger.failures {
            let reason = format!("{} failed after its restart: {}", failure.name, failure.note);
            uses.entry(volume).or_default().restart = Restart::Failed(reason);
        }
        let with_name = |(volume, usage): (&String, _)| VolumeUse {
            volume: volume.clone(),
            shown: inner.visible_versions(volume),
            ..usage
        };
        // An engine error is irrelevant if no volume was ever mounted, since no container can be
        // using one.
        let engine_error =
            self.survey.engine_error.as_ref().filter(|_| !inner.ledger.shown.is_empty());
        let report = VolumeReport {
            serves_docker: self.volumes.serves_docker(),
            needs_driver: inner.needs_driver,
            newer_files: inner.newer_files(),
            tasks_unaudited: self.tasks_unaudited,
            volumes_unaudited: inner
                .volumes
                .values()
                .any(|volume| volume.is_observed == Some(false)),
            blind_spot: engine_error
                .or(self.survey.systemd_error.as_ref())
                .cloned()
                .unwrap_or_default(),
            volumes: uses.into_iter().map(with_name).collect(),
        };
        report.bounded()
    }

    /// Sends the report if it is due. Returns the volumes for which this node may now restart a
    /// consumer, or `None` if the report must be retried.
    async fn send(&mut self, report: VolumeReport, is_busy: bool) -> Option<Vec<String>> {
        // Resend periodically, because the managers discard entries that they cannot yet match to
        // this node's tasks.
        let is_up_to_date = |(sent, sent_at): &(VolumeReport, Instant)| {
            *sent == report && (report.volumes.is_empty() || sent_at.elapsed() < PAUSE_MAX)
        };
        if !is_busy && self.sent.as_ref().is_some_and(is_up_to_date) {
            return Some(Vec::new());
        }
        self.sent = None;
        self.volumes.inner.lock().reported.retain(|name| report.volume(name).is_some());
        let role = self.roles.borrow_and_update().clone()?;
        let response = tokio::select! {
            result = timeout(WORKER_CALL_MAX, role.report_volumes(&report)) => result.ok()?,
            // Release the reference to a manager that is shutting down.
            _ = self.roles.changed() => return None,
        };
        let turns =
            response.inspect_err(|error| tracing::debug!(error, "cannot report volumes")).ok()?;
        self.volumes.inner.lock().reported =
            report.volumes.iter().map(|usage| usage.volume.clone()).collect();
        self.volumes.published.notify_waiters();
        self.sent = Some((report, Instant::now()));
        Some(turns)
    }

    fn restart_next(&mut self, volume: String, consumers: &[TrackedConsumer]) {
        let next =
            consumers.iter().find(|tracked| tracked.volume == volume && wants_restart(tracked));
        let Some(next) = next.filter(|_| !self.restarting.contains_key(&volume)) else { return };
        tracing::info!(volume, kind = %next.consumer.kind, name = next.consumer.name, "restarting after a rotation");
        let engine = self.volumes.engine.clone();
        let id = next.id.clone();
        let container = self.survey.containers.get(&id).cloned();
        self.begin_restart(next.clone(), async move {
            match container {
                Some(user) => containers::restart(engine, user).await.map(Some),
                None => units::restart(id).await.map(|()| None),
            }
        });
    }

    /// Starts a container or unit with the new versions after a failed restart left it stopped. It
    /// is already down, so this node does not need the managers' permission to restart it.
    fn revive(&mut self, volume: String, failure: Record) {
        let Some((kind, name)) = failure.name.split_once(' ') else { return };
        let to_tracked = |kind, id: &str| {
            let name = name.to_owned();
            let held = failure.held.clone();
            let consumer = Consumer { kind, name, held, on_rotation: OnRotation::Restart };
            let volume = volume.clone();
            let id = id.to_owned();
            TrackedConsumer { volume, id, consumer, is_outdated: true, healthy_run: String::new() }
        };
        let is_match = |user: &&VolumeUser| {
            user.name == name
                && user.state == "exited"
                && user.on_rotation() == OnRotation::Restart
                && !user.belongs_to_swarm()
                && failure.note.starts_with(containers::EXITED)
        };
        if kind == HolderKind::Unit.to_string() {
            let revival = units::revive(name.to_owned());
            self.begin_restart(to_tracked(HolderKind::Unit, name), async {
                revival.await.map(|()| None)
            });
        } else if let Some(user) = self.survey.containers.values().find(is_match).cloned() {
            let tracked = to_tracked(HolderKind::Container, &user.id);
            self.begin_restart(tracked, containers::revive(self.volumes.engine.clone(), user));
        }
    }

    fn begin_restart(
        &mut self,
        tracked: TrackedConsumer,
        restart: impl Future<Output = RestartResult> + Send + 'static,
    ) {
        let volume = tracked.volume.clone();
        if let Entry::Vacant(entry) = self.restarting.entry(volume.clone()) {
            entry.insert((tracked, self.volumes.inner.lock().visible_versions(&volume)));
            self.restarts.spawn(async move { (volume, restart.await) });
        }
    }

    fn finish_restart(&mut self, volume: &str, outcome: RestartResult) {
        let Some((tracked, held)) = self.restarting.remove(volume) else { return };
        let ledger = &mut self.volumes.inner.lock().ledger;
        match outcome {
            Ok(Some((id, started_at))) => {
                let record = Record { name: tracked.consumer.name, held, note: started_at };
                ledger.containers.insert((id, tracked.volume), record);
            }
            Ok(None) => {}
            Err(reason) => {
                let name = describe(&tracked);
                tracing::error!(volume, name, reason, "a restart failed; pausing further restarts");
                ledger.failures.insert(tracked.volume, Record { name, held, note: reason });
            }
        }
    }

    /// Clears a recorded restart failure after the next rotation or rollback, or once the container
    /// or unit stays up. Returns the failures for which new versions are available and whose
    /// container or unit is still stopped.
    fn clear_failures(&mut self, consumers: &[TrackedConsumer]) -> Vec<(String, Record)> {
        let mut stopped = Vec::new();
        let inner = &mut *self.volumes.inner.lock();
        let mut recovered = std::mem::take(&mut self.recovered);
        for (volume, failure) in inner.ledger.failures.clone() {
            let is_match = |tracked: &&TrackedConsumer| {
                tracked.volume == volume
                    && strip_task_id(&describe(tracked)) == strip_task_id(&failure.name)
            };
            let run = consumers
                .iter()
                .find(is_match)
                .filter(|tracked| !tracked.is_outdated && !tracked.healthy_run.is_empty());
            let previous = recovered.remove(&volume);
            let since = run.map(|tracked| match previous {
                Some((run, since)) if run == tracked.healthy_run => (run, since),
                _ => (tracked.healthy_run.clone(), Instant::now()),
            });
            let versions = inner.visible_versions(&volume);
            let is_fixed =
                since.as_ref().is_some_and(|(_, since)| since.elapsed() >= 2 * RESTART_SETTLE);
            let is_superseded = !versions.is_empty() && versions != failure.held;
            if !is_fixed && !is_superseded && !inner.is_absent(&volume) {
                self.recovered.extend(since.map(|since| (volume, since)));
                continue;
            }
            inner.ledger.failures.remove(&volume);
            if is_superseded && !consumers.iter().any(|tracked| is_match(&tracked)) {
                stopped.push((volume, failure));
            }
        }
        stopped
    }

    async fn send_signals(&self) {
        let consumers = self.survey.consumers(&self.volumes.inner.lock());
        for tracked in consumers.into_iter().filter(|tracked| tracked.is_outdated) {
            let user = self.survey.containers.get(&tracked.id);
            let Some(signal) = user.and_then(VolumeUser::signal) else { continue };
            let versions = self.volumes.inner.lock().visible_versions(&tracked.volume);
            let result = containers::signal(&self.volumes.engine, &tracked.id, signal).await;
            let container = tracked.consumer.name;
            if let Err(error) = result {
                tracing::warn!(container, error, "cannot signal a container");
            } else if let Some(record) =
                self.volumes.inner.lock().ledger.containers.get_mut(&(tracked.id, tracked.volume))
            {
                tracing::info!(container, "signaled a container after a rotation");
                record.held = versions;
            }
        }
    }

    /// Starts containers whose volume could not be mounted earlier, because Docker does not retry
    /// them.
    async fn start_stranded(&mut self) {
        let was_refused = std::mem::take(&mut self.volumes.inner.lock().has_refused_mount);
        if was_refused || self.survey.engine_error.is_some() {
            self.recover_until = Instant::now() + RECOVERY_WINDOW;
        }
        if !self.volumes.serves_docker()
            || Instant::now() > self.recover_until
            || self.survey.engine_error.is_some()
        {
            return;
        }
        let is_candidate = |user: &&VolumeUser| {
            ["exited", "created"].contains(&user.state.as_str()) && !user.belongs_to_swarm()
        };
        for user in self.survey.containers.values().filter(is_candidate) {
            let Ok(details) = self.volumes.engine.inspect(&user.id).await else { continue };
            let (was_refused, is_served) = {
                let inner = self.volumes.inner.lock();
                let mut names = user.volumes.iter();
                (
                    names.clone().any(|name| inner.ledger.failed_mounts.contains(name)),
                    names.all(|name| inner.has(name)),
                )
            };
            if !containers::is_stranded(&details, was_refused) {
                continue;
            }
            self.recover_until = Instant::now() + RECOVERY_WINDOW;
            let container = &user.name;
            if !is_served {
                continue;
            }
            if let Err(error) = self.volumes.engine.run_action(&user.id, "start").await {
                tracing::warn!(container, error = chain(&error), "cannot start a container");
            } else {
                tracing::info!(container, "started a container now that its volume is available");
            }
        }
    }
}

fn wants_restart(tracked: &TrackedConsumer) -> bool {
    tracked.is_outdated && tracked.consumer.on_rotation == OnRotation::Restart
}

fn describe(tracked: &TrackedConsumer) -> String {
    format!("{} {}", tracked.consumer.kind, tracked.consumer.name)
}

/// Strips the task ID that Docker Swarm appends to a name, since it changes with each replacement.
fn strip_task_id(name: &str) -> &str {
    let parts = name.rsplit_once('.').filter(|(_, task)| TaskId::parse(task).is_ok());
    parts.map_or(name, |(slot, _)| slot)
}

#[cfg(test)]
mod tests {
    #[test]
    fn replacements_of_a_swarm_container_share_its_slot() {
        assert_eq!(super::strip_task_id("web.1.0k3v9a7zq1x8m2c5b4n6d0f1g"), "web.1");
        assert_eq!(super::strip_task_id("shop.service"), "shop.service");
    }
}
