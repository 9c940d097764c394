//! Runs this node's [`Restarts`]: surveys its containers and systemd units, saves and carries out
//! the machine's decisions, and reports to the managers.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::limits::WORKER_CALL_MAX;
use coffer_core::restarts::{Action, Restarts, Verb};
use coffer_core::service::holder::HolderReport;
use coffer_core::service::volume::VolumeReport;
use coffer_os::error_chain::chain;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::restarts_file::RestartsFile;
use super::survey::Surveyor;
use super::{Inner, Volumes, observer, units};
use crate::reports::{RoleReceiver, report_holders};

/// Changes within this window are handled as one batch.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// The initial polling interval after a change. It is short because a container starts soon after
/// its volume is mounted. The interval doubles while nothing happens.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The maximum polling interval while something may happen without notice: a unit may stop, or an
/// engine may answer again.
const PAUSE_MAX_UNNOTIFIED: Duration = Duration::from_secs(4);

struct Watcher {
    volumes: Arc<Volumes>,
    roles: RoleReceiver,
    tasks_unaudited: bool,
    surveyor: Surveyor,
    restarts: Restarts,
    file: RestartsFile,
    started_at: Instant,
    actions: JoinSet<(Action, Result<(), String>)>,
    /// The last report that the managers accepted.
    sent: Option<(VolumeReport, Instant)>,
}

/// Monitors the volumes' containers and units for as long as this node is in a cluster.
/// `tasks_unaudited` is set if this node cannot record which files its tasks open.
pub(crate) async fn watch(
    volumes: Option<Arc<Volumes>>,
    mut roles: RoleReceiver,
    tasks_unaudited: bool,
) {
    let Some(volumes) = volumes else {
        // A node without volumes still has to say once whether its tasks are audited.
        let report =
            HolderReport::Volumes(VolumeReport { tasks_unaudited, ..VolumeReport::default() });
        while report_holders(&mut roles, report.clone()).await.is_none() {
            sleep(PAUSE_FIRST).await;
        }
        return std::future::pending().await;
    };

    // The volumes outlive this function, so do not rely on a report from an earlier call.
    volumes.inner.lock().is_driver_reported = false;
    let (file, restarts) = RestartsFile::load(&volumes.state_dir);
    let mut watcher = Watcher {
        volumes,
        roles,
        tasks_unaudited,
        surveyor: Surveyor::default(),
        restarts,
        file,
        started_at: Instant::now(),
        actions: JoinSet::new(),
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
            Some(Ok((action, result))) = watcher.actions.join_next() => {
                watcher.finish(&action, result);
            }
        }

        // Let the next round see every action that has finished, not only the first.
        while let Some(Ok((action, result))) = watcher.actions.try_join_next() {
            watcher.finish(&action, result);
        }
    }
}

impl Volumes {
    /// If a volume is in use, waits until that has been reported to the managers. Call this
    /// before reporting new versions, or the old ones would look unused although a unit just
    /// loaded them.
    pub(crate) async fn wait_for_usage_report(&self, name: &str) {
        let is_reported = |Inner { ledger, files, reported, .. }: &Inner, name: &str| {
            let is_mounted = ledger.shown.contains_key(name) && files.volumes.contains_key(name);
            reported.contains(name)
                || !is_mounted && ledger.loads.values().all(|load| load.name != name)
        };
        timeout(WORKER_CALL_MAX, self.wait_until(name, is_reported)).await.ok();
    }

    /// If the driver is on, waits until the managers know. Otherwise a volume could be ready on a
    /// node where, as far as they can tell, Docker cannot mount it.
    pub(crate) async fn wait_for_driver_report(&self) {
        if self.serves_docker() {
            let reported = self.wait_until("", |inner, _| inner.is_driver_reported);
            timeout(WORKER_CALL_MAX, reported).await.ok();
        }
    }
}

impl Watcher {
    /// Performs all pending work, and returns the maximum delay before the next round.
    async fn run_round(&mut self) -> Duration {
        let survey = self.surveyor.survey(&self.volumes, &self.restarts).await;
        let has_retained_volumes = self.volumes.release_unused(&self.surveyor);
        let actions = self.restarts.step(self.started_at.elapsed(), survey);

        // Nothing may be stopped before the intent to start it again is on disk.
        let saved = self.file.save(&self.restarts).await;
        for action in actions {
            match &saved {
                Err(error) if action.verb == Verb::Restart => {
                    let reason = format!("cannot write to the state directory: {error}");
                    self.finish(&action, Err(reason));
                }
                Ok(()) | Err(_) => self.act(action).await,
            }
        }
        self.volumes.save_ledger();

        let report = self.report();
        // Nothing announces that a retention period has ended, that an engine answers again, or
        // that a unit has stopped.
        let may_change_unnoticed = has_retained_volumes
            || !report.blind_spot.is_empty()
            || !self.volumes.inner.lock().ledger.loads.is_empty();
        let is_reported = self.send(report).await;

        let idle_pause = if may_change_unnoticed { PAUSE_MAX_UNNOTIFIED } else { PAUSE_MAX };
        let max_pause = if is_reported { idle_pause } else { PAUSE_FIRST };
        self.restarts.pause().map_or(max_pause, |pause| pause.min(max_pause))
    }

    /// Signals a holder, or begins to start or restart it in the background.
    async fn act(&mut self, action: Action) {
        let Action { verb, key, id, unit } = action.clone();
        tracing::info!(holder = key, ?verb, "acting on a holder");

        if verb == Verb::Signal {
            let result = self.surveyor.signal(&self.volumes, &id).await;
            self.volumes.changed.notify_one();
            return self.finish(&action, result);
        }

        // A container of Docker Swarm is only stopped. A restart would leave it running beside the
        // replacement that Swarm starts.
        let engine_command = match verb {
            Verb::Start => "start",
            _ if self.surveyor.belongs_to_swarm(&id) => "stop",
            _ => "restart",
        };
        self.surveyor.expect_start(&self.volumes, &self.restarts, &key, &id);

        let engine = self.surveyor.engine_of(&id);
        let volumes = Arc::clone(&self.volumes);
        self.actions.spawn(async move {
            // A container's mounts identify its opens only while it runs, so record those first.
            if engine.is_some() {
                observer::flush(Arc::clone(&volumes)).await;
            }

            // A container that a unit owns is restarted through that unit.
            let result = match (unit, engine) {
                (Some(unit), _) => units::run(verb, unit).await,
                (None, Some(engine)) => {
                    let result = volumes.engine(engine).run_action(&id, engine_command).await;
                    result.map_err(|error| chain(&error))
                }
                (None, None) => Err("it is gone".to_owned()),
            };
            (action, result)
        });
    }

    fn finish(&mut self, action: &Action, result: Result<(), String>) {
        if let Err(error) = &result {
            tracing::warn!(holder = action.key, verb = ?action.verb, error, "cannot act on a holder");
        }
        self.restarts.finish(self.started_at.elapsed(), action, result);
    }

    /// Builds this node's report from the latest survey.
    fn report(&self) -> VolumeReport {
        let inner = self.volumes.inner.lock();

        // The failures of a volume that has left this node are no longer Coffer's concern.
        let mut usages = self.restarts.report().to_vec();
        for usage in &mut usages {
            if inner.is_absent(&usage.volume) && !inner.has(&usage.volume) {
                usage.holders.retain(|holder| holder.failure.is_none());
            }
        }

        let Surveyor { engine_error, systemd_error, .. } = &self.surveyor;
        let blind_spot = engine_error.as_ref().or(systemd_error.as_ref());
        let volumes_unaudited =
            inner.files.volumes.values().any(|volume| volume.is_observed == Some(false));

        let report = VolumeReport {
            serves_docker: self.volumes.serves_docker(),
            needs_driver: self.volumes.needs_driver(),
            newer_files: inner.newer_files(),
            tasks_unaudited: self.tasks_unaudited,
            volumes_unaudited,
            blind_spot: blind_spot.cloned().unwrap_or_default(),
            volumes: usages,
        };
        report.bounded()
    }

    /// Sends the report if it is due. Returns whether the managers now have it.
    async fn send(&mut self, report: VolumeReport) -> bool {
        // Resend periodically, because the managers discard entries that they cannot yet match to
        // this node's tasks.
        let is_up_to_date = self.sent.as_ref().is_some_and(|(sent, sent_at)| {
            *sent == report && (report.volumes.is_empty() || sent_at.elapsed() < PAUSE_MAX)
        });
        if is_up_to_date && !self.restarts.awaits_receipt() {
            return true;
        }

        // Until the call has succeeded, the managers may have either report. Only the volumes that
        // are in both are certain to be listed.
        self.sent = None;
        self.volumes.inner.lock().reported.retain(|name| report.volume(name).is_some());
        let request = HolderReport::Volumes(report.clone());
        let Some(receipt) = report_holders(&mut self.roles, request).await else { return false };

        // Wake the callers of `wait_for_usage_report` and `wait_for_driver_report`.
        let reported = report.volumes.iter().map(|usage| usage.volume.clone()).collect();
        self.volumes.inner.lock().reported = reported;
        if report.serves_docker && !receipt.is_deferred {
            self.volumes.inner.lock().is_driver_reported = true;
        }
        self.volumes.published.notify_waiters();

        // The managers have not stored a deferred report, so it must be sent again.
        if receipt.is_deferred {
            return false;
        }

        self.sent = Some((report, Instant::now()));
        self.restarts.accept(receipt);
        true
    }
}
