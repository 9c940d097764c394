//! One simulated host: its engine, and a daemon that runs the real [`Restarts`].

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::engine::{App, Container, Files, Status};
use crate::restarts::{Action, Mount, Observation, Restarts, Settings, Survey, Verb, holder_key};
use crate::service::volume::{HolderKind, OnRotation, ReportedHolder, VolumeReport};

/// The real history of a container, for the checks to compare with Coffer's actions.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// The run that Coffer has decided to end, until there is another.
    pub interrupted_run: Option<u64>,
    /// Its longest run since Coffer restarted it for a change, by the volume that changed.
    pub longest_run_secs: BTreeMap<String, u64>,
    pub is_stopped_by_hand: bool,
    /// Whether Coffer has had no chance to see why it is down.
    pub is_stop_unseen: bool,
    /// Whether it is down for a reason that Coffer is not expected to repair.
    pub is_excused: bool,
}

pub(super) struct Daemon {
    pub restarts: Restarts,
    started_at: u64,
    pub next_step: u64,
    /// The restarts that the engine is working on.
    pub requests: Vec<Action>,
    pub last_report: Option<VolumeReport>,
    /// Whether the managers have that report.
    pub is_reported: bool,
}

pub(super) struct Host {
    pub number: u8,
    pub containers: Vec<(Container, History)>,
    pub is_engine_up: bool,
    pub daemon: Option<Daemon>,
    /// The saved [`Restarts`], while the daemon is not running.
    disk: String,
    pub files: Files,
    /// A volume that cannot be built on this host.
    pub broken_volume: Option<&'static str>,
    /// Reports that the daemon has given up on, each with the time at which it arrives after all.
    pub late_reports: VecDeque<(u64, VolumeReport)>,
    pub is_ready: bool,
    pub offline_since: u64,
}

impl Host {
    pub(super) fn new(number: u8, apps: Vec<App>) -> Self {
        let containers = apps.into_iter().map(|app| (Container::new(app), History::default()));
        let mut host = Self {
            number,
            containers: containers.collect(),
            is_engine_up: true,
            daemon: None,
            disk: serde_json::to_string(&Restarts::default()).unwrap(),
            files: Files::new(),
            broken_volume: None,
            late_reports: VecDeque::new(),
            is_ready: true,
            offline_since: 0,
        };
        host.start_daemon(0);
        host
    }

    pub(super) fn start_daemon(&mut self, now: u64) {
        self.daemon.get_or_insert_with(|| Daemon {
            restarts: serde_json::from_str(&self.disk).unwrap(),
            started_at: now,
            next_step: now,
            requests: Vec::new(),
            last_report: None,
            is_reported: false,
        });
    }

    /// The real daemon saves after each step, which leaves the same file as saving here.
    pub(super) fn stop_daemon(&mut self, now: u64) {
        if let Some(daemon) = self.daemon.take() {
            self.disk = serde_json::to_string(&daemon.restarts).unwrap();
            self.offline_since = now;
        }
    }

    pub(super) fn stop_engine(&mut self, now: u64, is_power_cut: bool) {
        for (container, history) in &mut self.containers {
            history.is_excused |= container.status != Status::Exited
                && history.interrupted_run != Some(container.runs);
            if !is_power_cut && now.is_multiple_of(2) && history.interrupted_run.is_some() {
                container.finish_restart_in_shutdown(now, &self.files, now.is_multiple_of(4));
                history.interrupted_run = Some(container.runs);
            }
            container.shut_down(is_power_cut);
        }
        self.is_engine_up = false;

        let requests = self.daemon.as_mut().map(|daemon| std::mem::take(&mut daemon.requests));
        for action in requests.into_iter().flatten() {
            self.finish(now, &action, Err("the connection was closed".to_owned()));
        }
        self.wake();
    }

    pub(super) fn start_engine(&mut self, now: u64) {
        if std::mem::replace(&mut self.is_engine_up, true) {
            return;
        }

        let files = self.daemon.as_ref().map(|_| &self.files);
        for (container, history) in &mut self.containers {
            if container.boot(now, files) {
                history.is_stopped_by_hand = false;
                history.is_excused = container.is_blocked && history.interrupted_run.is_none();
            }
        }
        self.wake();
    }

    /// The engine calls the driver whenever a container starts or stops.
    pub(super) fn wake(&mut self) {
        if let Some(daemon) = &mut self.daemon {
            daemon.next_step = 0;
        }
    }

    pub(super) fn index_of(&self, name: &str) -> usize {
        self.containers.iter().position(|(container, _)| container.app.name == name).unwrap()
    }

    /// Runs one step of the machine, and returns its actions.
    pub(super) fn step(&mut self, now: u64) -> Vec<Action> {
        let mut survey = Survey { shown: self.files.clone(), ..Survey::default() };
        survey.mounted = self.files.keys().cloned().collect();
        if self.is_engine_up {
            survey.answering.insert(HolderKind::Container);
            let containers = self.containers.iter();
            survey.holders =
                containers.map(|(container, _)| self.observe(container, now)).collect();
        }

        for (container, history) in &mut self.containers {
            history.is_stop_unseen &= !container.has_kill_event || container.has_process();
        }

        let daemon = self.daemon.as_mut().unwrap();
        daemon.restarts.step(Duration::from_secs(now - daemon.started_at), survey)
    }

    fn observe(&self, container: &Container, now: u64) -> Observation {
        let App { name, has_opted_in, server, shares_network, .. } = container.app;
        let facts = container.facts(now);

        let mounts = container.app.volumes.iter().map(|volume| {
            let held = container.held.get(*volume).cloned().unwrap_or_default();
            let next = self.files.get(*volume).cloned();
            let team = container.app.team.to_owned();
            let mount = Mount { opened: held.clone(), held, next, team, ..Mount::default() };
            ((*volume).to_owned(), mount)
        });
        let settings = Settings {
            on_rotation: if has_opted_in { OnRotation::Restart } else { OnRotation::Nothing },
            image: name.to_owned(),
            has_health_check: container.app.has_health_check,
            has_restart_policy: facts.has_restart_policy(),
            service: Some(name.to_owned()),
            depends_on: Vec::from_iter(server.map(str::to_owned)),
            network_owner: server
                .filter(|_| shares_network)
                .map(|name| holder_key(HolderKind::Container, name)),
            ..Settings::default()
        };

        Observation {
            key: holder_key(HolderKind::Container, name),
            kind: HolderKind::Container,
            name: name.to_owned(),
            id: name.to_owned(),
            run: container.runs.to_string(),
            condition: facts.condition(),
            restarts: container.restart_count,
            settings,
            mounts: mounts.collect(),
            credentials: Vec::new(),
            probe: None,
            has_reloaded: false,
            is_run_inherited: container.is_left_over,
        }
    }

    /// Passes an action to the engine.
    pub(super) fn perform(&mut self, now: u64, action: Action) {
        let index = self.index_of(&action.id);
        let (container, _) = &mut self.containers[index];

        if action.verb == Verb::Restart {
            container.stop(now, true);
            self.daemon.as_mut().unwrap().requests.push(action);
        } else {
            let result = container.start(now, Some(&self.files));
            self.finish(now, &action, result);
        }
    }

    pub(super) fn finish(&mut self, now: u64, action: &Action, result: Result<(), String>) {
        if let Some(daemon) = &mut self.daemon {
            daemon.restarts.finish(Duration::from_secs(now - daemon.started_at), action, result);
        }
        self.wake();
    }

    pub(super) fn report(&self) -> VolumeReport {
        VolumeReport {
            volumes: self.daemon.as_ref().unwrap().restarts.report().to_vec(),
            blind_spot: if self.is_engine_up { "" } else { "cannot query Docker" }.to_owned(),
            ..VolumeReport::default()
        }
    }

    /// Returns what the daemon would tell the managers about a container.
    pub(super) fn reported(&self, name: &str) -> Option<&ReportedHolder> {
        let uses = self.daemon.as_ref()?.restarts.report().iter();
        uses.flat_map(|usage| &usage.holders).find(|holder| holder.name == name)
    }
}
