//! A fake Docker Engine. `records` holds it to what real engines do.

use std::collections::BTreeMap;

use crate::restarts::docker::{ContainerFacts, UNAVAILABLE};
use crate::service::task::HeldVersion;

/// The versions in each volume.
pub(super) type Files = BTreeMap<String, Vec<HeldVersion>>;

pub(super) const POLICIES: [&str; 4] = ["no", "on-failure", "always", "unless-stopped"];
/// The exit code of a container that was running when the power failed.
const POWER_CUT: i64 = 255;

/// How a container was created, and how its program behaves.
#[derive(Clone, Debug)]
pub(super) struct App {
    pub name: &'static str,
    pub volumes: Vec<&'static str>,
    pub team: &'static str,
    pub policy: &'static str,
    pub has_opted_in: bool,
    pub has_health_check: bool,
    /// The app that it depends on. It crashes unless their shared volumes have the same values.
    pub server: Option<&'static str>,
    pub shares_network: bool,
    pub stop_secs: u64,
    pub stop_code: i64,
    pub crash_code: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Running,
    /// It was told to stop, and exits at this time.
    Stopping {
        until: u64,
        is_restart: bool,
    },
    /// Its policy starts it again at this time.
    Restarting {
        until: u64,
    },
    Exited,
}

#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Container {
    pub app: App,
    pub status: Status,
    pub runs: u64,
    pub started_at: u64,
    pub restart_count: u64,
    pub held: Files,
    /// Whether its starts fail for a reason that has nothing to do with Coffer.
    pub is_blocked: bool,
    pub error: String,
    exit_code: i64,
    /// The engine keeps this across a reboot, but does not show it.
    is_manually_stopped: bool,
    pub has_kill_event: bool,
    /// Whether its run outlived the engine that began it, and so was stopped by the next one.
    pub is_left_over: bool,
}

impl App {
    pub(super) fn new(name: &'static str) -> Self {
        Self {
            name,
            volumes: vec!["shop"],
            team: "",
            policy: "unless-stopped",
            has_opted_in: true,
            has_health_check: false,
            server: None,
            shares_network: false,
            stop_secs: 1,
            stop_code: 143,
            crash_code: 3,
        }
    }
}

impl Container {
    pub(super) fn new(app: App) -> Self {
        Self {
            app,
            status: Status::Exited,
            runs: 0,
            started_at: 0,
            restart_count: 0,
            held: Files::new(),
            is_blocked: false,
            error: String::new(),
            exit_code: 0,
            is_manually_stopped: false,
            has_kill_event: false,
            is_left_over: false,
        }
    }

    pub(super) fn has_process(&self) -> bool {
        matches!(self.status, Status::Running | Status::Stopping { .. })
    }

    /// `docker start`. There are no `files` while cofferd is not running.
    pub(super) fn start(&mut self, now: u64, files: Option<&Files>) -> Result<(), String> {
        if self.status != Status::Exited {
            return Ok(());
        }
        self.launch(now, files)?;
        self.restart_count = 0;
        Ok(())
    }

    fn launch(&mut self, now: u64, files: Option<&Files>) -> Result<(), String> {
        self.error = match files {
            None => "error looking up volume plugin coffer: plugin \"coffer\" not found".to_owned(),
            Some(files) if self.app.volumes.iter().any(|name| !files.contains_key(*name)) => {
                format!("VolumeDriver.Mount: a volume {UNAVAILABLE}")
            }
            Some(_) if self.is_blocked => "port is already allocated".to_owned(),
            Some(_) => String::new(),
        };
        let Some(files) = files.filter(|_| self.error.is_empty()) else {
            self.status = Status::Exited;
            self.exit_code = if self.exit_code == 0 { 128 } else { self.exit_code };
            return Err(self.error.clone());
        };

        self.held = files.clone();
        self.held.retain(|name, _| self.app.volumes.contains(&name.as_str()));
        self.status = Status::Running;
        self.runs += 1;
        self.started_at = now;
        self.exit_code = 0;
        self.is_manually_stopped = false;
        self.has_kill_event = false;
        self.is_left_over = false;
        Ok(())
    }

    /// Begins a `docker stop` or a `docker restart`.
    pub(super) fn stop(&mut self, now: u64, is_restart: bool) {
        let until = match self.status {
            Status::Running => now + self.app.stop_secs,
            Status::Stopping { until, .. } => until,
            Status::Restarting { .. } | Status::Exited => now,
        };
        self.has_kill_event |= self.status != Status::Exited;
        self.is_manually_stopped = true;
        self.status = Status::Stopping { until, is_restart };
    }

    pub(super) fn crash(&mut self, now: u64) {
        self.exit_code = self.app.crash_code;
        self.status = Status::Exited;

        if self.policy_starts_it() {
            let delay = 1 << self.restart_count.min(4);
            self.status = Status::Restarting { until: now + delay };
            self.restart_count += 1;
        }
    }

    fn policy_starts_it(&self) -> bool {
        match self.app.policy {
            "always" => true,
            "unless-stopped" => !self.is_manually_stopped,
            "on-failure" => self.exit_code != 0,
            _ => false,
        }
    }

    /// Lets time pass. Returns the result of a `docker restart` that has just ended.
    pub(super) fn tick(&mut self, now: u64, files: Option<&Files>) -> Option<Result<(), String>> {
        match self.status {
            Status::Stopping { until, is_restart } if until <= now => {
                self.status = Status::Exited;
                // A container that was waiting to restart keeps the code of its crash.
                if self.exit_code == 0 {
                    self.exit_code = self.app.stop_code;
                }
                is_restart.then(|| self.start(now, files))
            }
            Status::Restarting { until } if until <= now => {
                self.launch(now, files).ok();
                None
            }
            _ => None,
        }
    }

    pub(super) fn shut_down(&mut self, is_power_cut: bool) {
        let was_running = self.has_process();
        if was_running {
            self.exit_code = if is_power_cut { POWER_CUT } else { self.app.stop_code };
        }
        self.status = Status::Exited;
        self.has_kill_event = self.is_left_over && was_running;
    }

    /// Docker 26 may finish a restart while it shuts down. The container still counts as stopped by
    /// hand. If it `is_late`, it leaves the new run for its successor to stop.
    pub(super) fn finish_restart_in_shutdown(&mut self, now: u64, files: &Files, is_late: bool) {
        if matches!(self.status, Status::Stopping { is_restart: true, .. }) {
            self.launch(now, Some(files)).ok();
            self.is_manually_stopped = true;
            self.is_left_over = is_late && self.has_process();
        }
    }

    /// Returns whether the engine has tried to start it.
    pub(super) fn boot(&mut self, now: u64, files: Option<&Files>) -> bool {
        let is_started = self.policy_starts_it();
        if is_started {
            self.start(now, files).ok();
        }
        is_started
    }

    pub(super) fn facts(&self, now: u64) -> ContainerFacts {
        let status = match self.status {
            Status::Running | Status::Stopping { .. } => "running",
            Status::Restarting { .. } => "restarting",
            Status::Exited => "exited",
        };
        let health = match now - self.started_at {
            _ if !self.app.has_health_check => "",
            0..3 => "starting",
            _ => "healthy",
        };

        ContainerFacts {
            status: status.to_owned(),
            exit_code: self.exit_code,
            error: self.error.clone(),
            health: health.to_owned(),
            restart_policy: self.app.policy.to_owned(),
            was_killed: self.has_kill_event,
            belongs_to_swarm: false,
        }
    }
}
