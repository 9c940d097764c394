//! Monitors the containers and systemd units that use this node's volumes. It reports them to the
//! managers, signals or restarts those that opted in when a secret is rotated, and starts
//! containers whose volume was not ready in time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::limits::WORKER_CALL_MAX;
use coffer_core::service::holder::HolderReport;
use coffer_core::service::task::HeldVersion;
use coffer_core::service::volume::{
    HolderKind, OnRotation, ReportedHolder, Restart, VolumeReport, VolumeUse,
};
use coffer_os::error_chain::chain;
use coffer_runner::ContainerHolder;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::ledger::Record;
use super::survey::{Survey, TrackedHolder};
use super::trial::{Condition, Trial, next_versions};
use super::{Inner, Volumes, containers, observer, units};
use crate::reports::{RoleReceiver, report_holders};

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

/// The maximum number of versions per volume that are remembered as safe to roll back to.
const PROVEN_MAX: usize = 1_000;

/// The versions in each volume.
type Shown = BTreeMap<String, Vec<HeldVersion>>;

/// The result of a restart. For a container, it includes the ID and start time of the running
/// instance.
type RestartResult = Result<Option<(String, String)>, String>;

struct Watcher {
    volumes: Arc<Volumes>,
    roles: RoleReceiver,
    tasks_unaudited: bool,
    survey: Survey,
    /// For each volume, the holder that is being restarted, and the versions that it will get.
    restarting: BTreeMap<String, (TrackedHolder, Vec<HeldVersion>)>,
    restarts: JoinSet<(String, RestartResult)>,
    recover_until: Instant,
    /// The last report that the managers accepted.
    sent: Option<(VolumeReport, Instant)>,
}

/// Monitors the volumes' containers and units for as long as this node is in a cluster.
pub(crate) async fn watch(
    volumes: Option<Arc<Volumes>>,
    mut roles: RoleReceiver,
    tasks_unaudited: bool,
) {
    let Some(volumes) = volumes else {
        let report =
            HolderReport::Volumes(VolumeReport { tasks_unaudited, ..VolumeReport::default() });
        while report_holders(&mut roles, report.clone()).await.is_none() {
            sleep(PAUSE_FIRST).await;
        }
        return std::future::pending().await;
    };
    let mut watcher = Watcher {
        volumes,
        roles,
        tasks_unaudited,
        survey: Survey::default(),
        restarting: BTreeMap::new(),
        restarts: JoinSet::new(),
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
        // The report vouches only for these files, because the survey finds all opens of older ones.
        let shown = self.shown();
        self.survey.refresh(&self.volumes).await;
        let has_retained = self.volumes.release_unused(&self.survey);
        self.start_stranded().await;
        self.send_signals().await;
        let (holders, retries) = self.judge_holders();
        // A failing holder is already down, so its restart needs no turn.
        for tracked in retries {
            self.begin_restart(tracked);
        }
        self.volumes.save_ledger();
        let report = self.report(&holders, &shown);
        let is_busy = report.volumes.iter().any(|usage| usage.restart != Restart::Idle);
        let Some(mut turns) = self.send(report, is_busy).await else { return PAUSE_FIRST };
        // The files may have changed while the report was in flight.
        turns.retain(|volume| {
            shown.get(volume) == Some(&self.volumes.inner.lock().visible_versions(volume))
        });
        for tracked in holders
            .iter()
            .filter(|tracked| turns.contains(&tracked.volume) && wants_restart(tracked))
        {
            self.begin_restart(tracked.clone());
        }
        self.volumes.save_ledger();
        let ledger = &self.volumes.inner.lock().ledger;
        if is_busy || ledger.trials.values().any(|trial| trial.settles_after.is_some()) {
            PAUSE_FIRST
        } else if has_retained || !ledger.loads.is_empty() || !ledger.trials.is_empty() {
            PAUSE_MAX_WITH_UNITS
        } else {
            PAUSE_MAX
        }
    }

    fn shown(&self) -> Shown {
        let inner = self.volumes.inner.lock();
        inner
            .names()
            .into_iter()
            .map(|name| (name.clone(), inner.visible_versions(&name)))
            .collect()
    }

    fn report(&self, holders: &[TrackedHolder], shown: &Shown) -> VolumeReport {
        let inner = self.volumes.inner.lock();
        // A holder is reported with its old versions until its restart has succeeded.
        let restarting = self.restarting.values().map(|(tracked, _)| tracked);
        let is_settled = |tracked: &&TrackedHolder| {
            self.restarting
                .get(&tracked.volume)
                .is_none_or(|(other, _)| other.key() != tracked.key())
        };
        // A mounted volume is reported even without holders, since a container may be starting.
        let mounted = inner.ledger.shown.keys().filter(|name| inner.volumes.contains_key(*name));
        let mut uses: BTreeMap<_, _> = mounted.map(|name| (name, VolumeUse::default())).collect();
        for tracked in holders.iter().filter(is_settled).chain(restarting) {
            let entry = uses.entry(&tracked.volume).or_default();
            entry.holders.push(tracked.holder.clone());
            if wants_restart(tracked) && entry.restart == Restart::Idle {
                entry.restart = Restart::Wanted;
                entry.is_rollback = is_rollback(tracked, &inner);
            }
        }
        let with_name = |(volume, usage): (&String, _)| VolumeUse {
            volume: volume.clone(),
            shown: shown.get(volume).cloned().unwrap_or_else(|| inner.visible_versions(volume)),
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
    /// holder, or `None` if the report must be retried.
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
        let receipt =
            report_holders(&mut self.roles, HolderReport::Volumes(report.clone())).await?;
        self.volumes.inner.lock().reported =
            report.volumes.iter().map(|usage| usage.volume.clone()).collect();
        self.volumes.published.notify_waiters();
        if receipt.is_deferred {
            return None;
        }
        self.sent = Some((report, Instant::now()));
        Some(receipt.restart_turns)
    }

    /// Restarts a holder, unless another of its volume's is being restarted.
    fn begin_restart(&mut self, tracked: TrackedHolder) {
        let volume = tracked.volume.clone();
        if self.restarting.contains_key(&volume) {
            return;
        }
        let ReportedHolder { kind, name, held, failure, .. } = &tracked.holder;
        tracing::info!(volume, %kind, name, "restarting after a rotation");
        let inner = &mut *self.volumes.inner.lock();
        let next = next_versions(*kind, held, &inner.visible_versions(&volume));
        let is_failing = failure.is_some();
        if !is_failing {
            // The next daemon must notice a failure, if this one does not live to see it.
            inner
                .ledger
                .trials
                .insert(tracked.key(), Trial::before_restart(&tracked, next.clone()));
            let proven = &mut inner.ledger.proven.entry(volume.clone()).or_default().0;
            proven.retain(|version| !held.contains(version));
            proven.extend(held);
            proven.drain(..proven.len().saturating_sub(PROVEN_MAX));
        }
        let volumes = Arc::clone(&self.volumes);
        let id = tracked.id.clone();
        let container = self.survey.containers.get(&id).cloned();
        self.restarting.insert(volume.clone(), (tracked, next));
        self.restarts.spawn(async move {
            let result = match container {
                Some(user) => {
                    observer::flush(Arc::clone(&volumes)).await;
                    containers::restart(&volumes.engine, user).await.map(Some)
                }
                None if is_failing => units::revive(id).await.map(|()| None),
                None => units::restart(id).await.map(|()| None),
            };
            (volume, result)
        });
    }

    fn finish_restart(&mut self, volume: &str, outcome: RestartResult) {
        let Some((tracked, held)) = self.restarting.remove(volume) else { return };
        let ledger = &mut self.volumes.inner.lock().ledger;
        let ReportedHolder { kind, name, .. } = &tracked.holder;
        let failure = outcome.as_ref().err().map(|reason| format!("after its restart, {reason}"));
        let trial = ledger.trials.entry(tracked.key()).or_default();
        *trial = std::mem::take(trial).after_restart(held.clone(), failure);
        match outcome {
            Ok(Some((id, started_at))) => {
                let record = ledger.containers.entry((id, volume.to_owned())).or_default();
                if record.note != started_at {
                    *record = Record { name: name.clone(), note: started_at, ..Record::default() };
                }
                record.held = held;
            }
            Ok(None) => {}
            Err(reason) => {
                tracing::error!(volume, %kind, name, reason, "a restart failed; pausing further restarts");
            }
        }
    }

    /// Updates the trials. Returns all holders, and the failing ones that have new files to try.
    fn judge_holders(&mut self) -> (Vec<TrackedHolder>, Vec<TrackedHolder>) {
        let inner = &mut *self.volumes.inner.lock();
        let mut holders = self.survey.holders(inner);
        for tracked in &holders {
            if tracked.condition == Condition::Looping {
                let trial = || Trial {
                    held: tracked.started_with.clone(),
                    is_repeated: true,
                    ..Trial::default()
                };
                inner.ledger.trials.entry(tracked.key()).or_insert_with(trial);
            }
        }
        let mut retries = Vec::new();
        for (key, mut trial) in std::mem::take(&mut inner.ledger.trials) {
            let running = holders.iter().position(|tracked| tracked.key() == key);
            let mut tracked = running
                .map_or_else(|| self.survey.stopped(&key, inner), |index| holders[index].clone());
            let visible = inner.visible_versions(&tracked.volume);
            let error = if tracked.holder.kind == HolderKind::Unit {
                &self.survey.systemd_error
            } else {
                &self.survey.engine_error
            };
            let is_certain =
                error.is_none() && self.restarting.values().all(|(other, _)| other.key() != key);
            let phase = (tracked.run.clone(), tracked.condition);
            let unchanged =
                trial.steady.take().filter(|(previous, _)| is_certain && *previous == phase);
            let since = unchanged.map_or_else(Instant::now, |(_, since)| since);
            if inner.is_absent(&tracked.volume)
                || is_certain && !trial.observe(&tracked, &visible, since.elapsed())
            {
                continue;
            }
            trial.steady = Some((phase, since));
            if let Some(failure) = trial.reported_failure() {
                // The details of each run are left out, or a crash loop would fill the log.
                tracked.holder = ReportedHolder {
                    name: key.1.split_once(' ').map_or("", |(_, name)| name).to_owned(),
                    held: trial.held.clone(),
                    opened: Vec::new(),
                    is_unobserved: false,
                    failure: Some(failure),
                    ..tracked.holder
                };
                retries.extend(
                    (is_certain && trial.wants_retry(&tracked, &visible)).then(|| tracked.clone()),
                );
                holders.retain(|other| other.key() != key);
                holders.push(tracked);
            } else if let Some(index) = running {
                holders[index].holder.is_settling = trial.settles_after.is_some();
            }
            inner.ledger.trials.insert(key, trial);
        }
        (holders, retries)
    }

    async fn send_signals(&mut self) {
        let holders = self.survey.holders(&self.volumes.inner.lock());
        for tracked in holders.into_iter().filter(|tracked| tracked.is_outdated) {
            let user = self.survey.containers.get(&tracked.id);
            let Some(signal) = user.and_then(ContainerHolder::signal) else { continue };
            let versions = self.volumes.inner.lock().visible_versions(&tracked.volume);
            let container = &tracked.holder.name;
            if let Err(error) = containers::signal(
                &self.volumes.engine,
                &tracked.id,
                signal,
                self.survey.sees_processes,
            )
            .await
            {
                tracing::warn!(container, error, "cannot signal a container");
                continue;
            }
            tracing::info!(container, "signaled a container after a rotation");
            let ledger = &mut self.volumes.inner.lock().ledger;
            ledger.trials.entry(tracked.key()).or_default().reload(&tracked, versions.clone());
            if let Some(record) = ledger.containers.get_mut(&(tracked.id, tracked.volume)) {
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
        let is_candidate = |user: &&ContainerHolder| {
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

/// Returns whether a healthy holder is waiting for its turn to restart.
fn wants_restart(TrackedHolder { is_outdated, holder, .. }: &TrackedHolder) -> bool {
    *is_outdated && holder.on_rotation == OnRotation::Restart && holder.failure.is_none()
}

/// Returns whether a restart would only bring back versions that holders have run on.
fn is_rollback(TrackedHolder { volume, holder, .. }: &TrackedHolder, inner: &Inner) -> bool {
    let mut changes = next_versions(holder.kind, &holder.held, &inner.visible_versions(volume));
    changes.retain(|version| !holder.held.contains(version));
    let proven = inner.ledger.proven.get(volume).filter(|_| !changes.is_empty());
    proven.is_some_and(|proven| changes.iter().all(|version| proven.0.contains(version)))
}
