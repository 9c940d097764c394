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
            Some(Ok((action, result))) = watcher.actions.join_next() => watcher.finish(&action, result),
        }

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
        let has_retained = self.volumes.release_unused(&self.surveyor);
        let actions = self.restarts.step(self.started_at.elapsed(), survey);

        // Nothing may be stopped before the intent to start it again is on disk.
        let saved = self.file.save(&self.restarts).await;
        for action in actions {
            match &saved {
                Err(error) if action.verb == Verb::Restart => {
                    self.finish(
                        &action,
                        Err(format!("cannot write to the state directory: {error}")),
                    );
                }
                Ok(()) | Err(_) => self.act(action).await,
            }
        }
        self.volumes.save_ledger();

        let report = self.report();
        let may_change_unnoticed = has_retained
            || !report.blind_spot.is_empty()
            || !self.volumes.inner.lock().ledger.loads.is_empty();
        let idle_pause = match self.send(report).await {
            None => PAUSE_FIRST,
            Some(()) if may_change_unnoticed => PAUSE_MAX_UNNOTIFIED,
            Some(()) => PAUSE_MAX,
        };
        self.restarts.pause().unwrap_or(idle_pause).min(idle_pause)
    }

    async fn act(&mut self, action: Action) {
        let Action { verb, key, id, unit } = action.clone();
        tracing::info!(holder = key, ?verb, "acting on a holder");

        if verb == Verb::Signal {
            let result = self.surveyor.signal(&self.volumes, &id).await;
            self.volumes.changed.notify_one();
            return self.finish(&action, result);
        }

        // Restarting a container of Docker Swarm would leave it running beside its replacement.
        let command = match verb {
            Verb::Start => "start",
            _ if self.surveyor.belongs_to_swarm(&id) => "stop",
            _ => "restart",
        };
        self.surveyor.expect_start(&self.volumes, &self.restarts, &key, &id);

        let engine = self.surveyor.engine_of(&id);
        let volumes = Arc::clone(&self.volumes);
        self.actions.spawn(async move {
            if engine.is_some() {
                observer::flush(Arc::clone(&volumes)).await;
            }

            let result = match (unit, engine) {
                (Some(unit), _) => units::run(verb, unit).await,
                (None, Some(engine)) => {
                    let result = volumes.engine(engine).run_action(&id, command).await;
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

    fn report(&self) -> VolumeReport {
        let inner = self.volumes.inner.lock();

        // The failures of a volume that has left this node are no longer Coffer's concern.
        let mut volumes = self.restarts.report().to_vec();
        for usage in &mut volumes {
            if inner.is_absent(&usage.volume) && !inner.has(&usage.volume) {
                usage.holders.retain(|holder| holder.failure.is_none());
            }
        }

        let Surveyor { engine_error, systemd_error, .. } = &self.surveyor;
        let report = VolumeReport {
            serves_docker: self.volumes.serves_docker(),
            needs_driver: self.volumes.needs_driver(),
            newer_files: inner.newer_files(),
            tasks_unaudited: self.tasks_unaudited,
            volumes_unaudited: inner
                .files
                .volumes
                .values()
                .any(|volume| volume.is_observed == Some(false)),
            blind_spot: engine_error
                .as_ref()
                .or(systemd_error.as_ref())
                .cloned()
                .unwrap_or_default(),
            volumes,
        };
        report.bounded()
    }

    /// Sends the report if it is due. Returns `None` if it must be sent again.
    async fn send(&mut self, report: VolumeReport) -> Option<()> {
        // Resend periodically, because the managers discard entries that they cannot yet match to
        // this node's tasks.
        let is_up_to_date = self.sent.as_ref().is_some_and(|(sent, sent_at)| {
            *sent == report && (report.volumes.is_empty() || sent_at.elapsed() < PAUSE_MAX)
        });
        if is_up_to_date && !self.restarts.awaits_receipt() {
            return Some(());
        }

        self.sent = None;
        self.volumes.inner.lock().reported.retain(|name| report.volume(name).is_some());
        let receipt =
            report_holders(&mut self.roles, HolderReport::Volumes(report.clone())).await?;

        self.volumes.inner.lock().reported =
            report.volumes.iter().map(|usage| usage.volume.clone()).collect();
        self.volumes.inner.lock().is_driver_reported |=
            report.serves_docker && !receipt.is_deferred;
        self.volumes.published.notify_waiters();
        if receipt.is_deferred {
            return None;
        }

        self.sent = Some((report, Instant::now()));
        self.restarts.accept(receipt);
        Some(())
    }
}
