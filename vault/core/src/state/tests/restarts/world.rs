//! Connects simulated hosts to the real [`State`], and advances them one second at a time.

use std::collections::{BTreeMap, BTreeSet};

use super::super::held::{held, service, task};
use super::super::nodes::{managers, node_id};
use super::super::volumes::report_volumes;
use super::super::*;
use super::engine::{App, Files, Status};
use super::host::Host;
use crate::restarts::Verb;
use crate::service::Mode;
use crate::service::holder::HolderReport;
use crate::service::task::HeldVersion;
use crate::service::volume::{Proof, VolumeReport};
use crate::state::command::{NewTask, NodeAction};
use crate::state::{ChangeState, DeliveryProblems, Verdict};

/// Each volume has one secret, whose number is its index plus `FIRST_SECRET`.
pub(super) const VOLUMES: [&str; 3] = ["shop", "bank", "mail"];
const FIRST_SECRET: u8 = 5;
/// How long the managers take to notice that a node is gone.
const DOWN_AFTER_SECS: u64 = 5;

/// A broken promise.
pub(super) type Violation = String;

pub(super) struct World {
    pub now: u64,
    pub state: State,
    pub hosts: Vec<Host>,
    /// How long apps survive with each wrong version.
    pub lifetimes: BTreeMap<HeldVersion, u64>,
    /// The secrets whose latest change was a rollback.
    pub rolled_back: BTreeSet<ObjectId>,
    /// The versions that each host has started a container with.
    pub used: BTreeSet<(u8, HeldVersion)>,
    /// The apps that have run for 30 s with a version, and where.
    pub precedents: BTreeSet<(&'static str, HeldVersion, u8)>,
    /// How many of a hundred reports are lost or late, and of a hundred actions kill the daemon.
    pub unreliability: u64,
    /// The kinds of fault and phase that have occurred.
    pub coverage: BTreeSet<&'static str>,
    pub log: Vec<String>,
    random: u64,
    checked_index: u64,
}

pub(super) fn secret_of(volume: &str) -> u8 {
    (FIRST_SECRET..).zip(VOLUMES).find(|(_, name)| *name == volume).unwrap().0
}

fn volume_id(volume: &str) -> ServiceId {
    service(secret_of(volume) + 100)
}

impl World {
    /// Starts each host's apps with good values, and lets them settle.
    pub(super) fn new(seed: u64, apps: Vec<Vec<App>>) -> Self {
        let hosts: Vec<_> = (2..).zip(apps).map(|(number, apps)| Host::new(number, apps)).collect();
        let mut world = Self {
            now: 0,
            state: managers(hosts.len().try_into().unwrap()),
            hosts,
            lifetimes: BTreeMap::new(),
            rolled_back: BTreeSet::new(),
            used: BTreeSet::new(),
            precedents: BTreeSet::new(),
            unreliability: 0,
            coverage: BTreeSet::new(),
            log: Vec::new(),
            random: seed,
            checked_index: 0,
        };

        for volume in VOLUMES {
            world.create_volume(volume);
        }
        for index in 0..world.hosts.len() {
            world.deliver(index);
            let host = &mut world.hosts[index];
            for (container, _) in &mut host.containers {
                container.start(0, Some(&host.files)).unwrap();
            }
        }

        world.run_for(12).unwrap();
        world
    }

    fn create_volume(&mut self, name: &str) {
        let number = secret_of(name);
        self.apply(create_secret(number, name));

        let spec = spec_with_grants(name, vec![grant(id(number), name, "pw")]);
        let spec = Box::new(ServiceSpec { mode: Mode::Volume, ..spec });
        self.apply(Action::Service(ServiceAction::Create(volume_id(name), spec)));

        let copies = self.hosts.iter().map(|host| {
            TaskChange::Create(NewTask {
                id: task(number * 10 + host.number),
                service: volume_id(name),
                slot: 0,
                node: node_id(host.number),
                attempt: 0,
                beside: Vec::new(),
            })
        });
        self.apply(Action::Service(ServiceAction::ChangeTasks(copies.collect())));
    }

    /// Returns a number below `limit`, from a `SplitMix64` generator.
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    pub(super) fn note(&mut self, kind: &'static str, detail: impl std::fmt::Debug) {
        self.coverage.insert(kind);
        self.log.push(format!("{:4} s  {kind}: {detail:?}", self.now));
    }

    pub(super) fn apply(&mut self, action: Action) -> Outcome {
        let command = at(Timestamp::from_secs(self.now + 1).nanos(), action);
        self.state.run(self.state.index() + 1, command)
    }

    pub(super) fn current(&self, volume: &str) -> HeldVersion {
        let number = secret_of(volume);
        held(number, self.state.any_value(id(number)).unwrap().current())
    }

    /// Writes a new value. If it has a `lifetime`, apps crash that long after they start with it.
    pub(super) fn rotate(&mut self, volume: &str, lifetime: Option<u64>) {
        let number = secret_of(volume);
        let version = self.state.any_value(id(number)).unwrap().next;
        self.apply(rotate(vec![new_version(number, version)]));

        self.lifetimes.extend(lifetime.map(|secs| (held(number, version), secs)));
        self.rolled_back.remove(&id(number));
        self.note("edit", (volume, version, lifetime));
    }

    /// Returns to the newest earlier version that works, if there is one.
    pub(super) fn roll_back(&mut self, volume: &str) {
        let number = secret_of(volume);
        let mut targets = self.state.rollback_targets(self.state.any_value(id(number)).unwrap());
        targets.retain(|version| !self.lifetimes.contains_key(&held(number, *version)));
        let Some(version) = targets.first().copied() else { return };

        self.apply(Action::Secret(SecretAction::Rollback(
            Class::Secret,
            vec![id(number)],
            vec![version],
        )));
        self.rolled_back.insert(id(number));
        self.note("rollback", (volume, version));
    }

    pub(super) fn skip_failing(&mut self, volume: &str) {
        self.apply(Action::Service(ServiceAction::SkipFailing(volume_id(volume))));
    }

    pub(super) fn leave_stopped(&mut self, volume: &str, name: &str) -> Outcome {
        let volume = volume_id(volume);
        self.apply(Action::Service(ServiceAction::LeaveStopped(volume, name.to_owned())))
    }

    pub(super) fn verdict(&self, volume: &str) -> Verdict {
        let secret = self.state.any_value(id(secret_of(volume))).unwrap();
        self.state.verdict(secret, &self.state.holders(secret))
    }

    pub(super) fn problems(&self) -> DeliveryProblems {
        self.state.delivery_problems(Timestamp::from_secs(self.now + 1))
    }

    pub(super) fn stop_by_hand(&mut self, host: usize, name: &str) {
        let index = self.hosts[host].index_of(name);
        let (container, history) = &mut self.hosts[host].containers[index];
        if !matches!(container.status, Status::Running | Status::Restarting { .. })
            || history.interrupted_run.is_some()
        {
            return;
        }

        container.stop(self.now, false);
        history.is_stopped_by_hand = true;
        history.is_stop_unseen = true;
        history.longest_run_secs.clear();
        self.note("manual stop", (host, name));
    }

    pub(super) fn start_by_hand(&mut self, host: usize, name: &str) {
        let Host { containers, files, daemon, is_engine_up, .. } = &mut self.hosts[host];
        let (container, history) =
            containers.iter_mut().find(|(container, _)| container.app.name == name).unwrap();
        if container.status != Status::Exited || !*is_engine_up {
            return;
        }

        // The person sees any error, and then it is theirs.
        let result = container.start(self.now, daemon.as_ref().map(|_| &*files));
        history.is_stopped_by_hand = false;
        history.is_excused = result.is_err() && history.interrupted_run.is_none();
        self.hosts[host].wake();
        self.note("manual start", (host, name));
    }

    pub(super) fn reboot(&mut self, host: usize, is_power_cut: bool) {
        self.hosts[host].stop_daemon(self.now);
        self.hosts[host].stop_engine(self.now, is_power_cut);
        self.hosts[host].files.clear();
        self.note(if is_power_cut { "power cut" } else { "reboot" }, host);
    }

    pub(super) fn run_for(&mut self, secs: u64) -> Result<(), Violation> {
        (0..secs).try_for_each(|_| self.tick())
    }

    pub(super) fn tick(&mut self) -> Result<(), Violation> {
        self.now += 1;
        for index in 0..self.hosts.len() {
            self.track_presence(index);
            self.run_engine(index);
            self.run_daemon(index)?;
        }

        if self.checked_index != self.state.index() {
            self.checked_index = self.state.index();
            self.check_screens()?;
        }
        Ok(())
    }

    fn track_presence(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let is_ready = host.daemon.is_some() || self.now < host.offline_since + DOWN_AFTER_SECS;
        if std::mem::replace(&mut host.is_ready, is_ready) != is_ready {
            let status = if is_ready { NodeStatus::Ready } else { NodeStatus::Down };
            let node = node_id(host.number);
            self.apply(Action::Node(NodeAction::Report(vec![(node, status)])));
        }
    }

    fn run_engine(&mut self, host: usize) {
        for index in 0..self.hosts[host].containers.len() {
            let is_doomed = self.is_doomed(host, index);
            let Host { number, containers, files, daemon, .. } = &mut self.hosts[host];
            let (container, history) = &mut containers[index];
            let before = (container.status, container.runs);
            let name = container.app.name;

            let uptime = self.now - container.started_at;
            if container.has_process() {
                history.longest_run_secs.values_mut().for_each(|secs| *secs = uptime.max(*secs));
                for version in container.held.values().flatten() {
                    self.used.insert((*number, *version));
                    self.precedents.extend((uptime >= 30).then_some((name, *version, *number)));
                }
            }

            if is_doomed {
                container.crash(self.now);
                // Coffer vouches only for the first 30 s of its own restarts.
                history.is_excused = history.longest_run_secs.values().all(|secs| *secs >= 30);
            }
            let result = container.tick(self.now, daemon.as_ref().map(|_| &*files));
            history.is_excused |= container.is_blocked && history.interrupted_run.is_none();

            if history.interrupted_run.is_some_and(|run| run != container.runs) {
                history.interrupted_run = None;
            }
            if container.status == Status::Running {
                history.is_excused = false;
            }

            let after = (container.status, container.runs);
            let request = daemon.as_mut().filter(|_| result.is_some()).and_then(|daemon| {
                daemon.requests.extract_if(.., |action| action.id == name).next()
            });
            if let Some((action, result)) = request.zip(result) {
                self.hosts[host].finish(self.now, &action, result);
            }
            if after != before {
                self.hosts[host].wake();
                self.note(if is_doomed { "crash" } else { "engine" }, (host, name, after));
            }
        }
    }

    /// Returns whether a container crashes now, from a wrong value or a mismatch with its server.
    fn is_doomed(&self, host: usize, index: usize) -> bool {
        let host = &self.hosts[host];
        let (container, _) = &host.containers[index];
        let uptime = self.now - container.started_at;
        if container.status != Status::Running {
            return false;
        }

        let server = container.app.server.map(|name| &host.containers[host.index_of(name)].0);
        let is_rejected = server.filter(|server| server.has_process()).is_some_and(|server| {
            let mut shared = container.held.iter();
            shared.any(|(name, held)| server.held.get(name).is_some_and(|other| other != held))
        });

        let mut lifetimes =
            container.held.values().flatten().filter_map(|held| self.lifetimes.get(held));
        is_rejected || lifetimes.any(|lifetime| uptime >= *lifetime)
    }

    /// Gives a host the newest files, as its session with the managers would.
    fn deliver(&mut self, index: usize) {
        let broken_volume = self.hosts[index].broken_volume;
        let available = VOLUMES.into_iter().filter(|name| Some(*name) != broken_volume);
        let files: Files =
            available.map(|name| (name.to_owned(), vec![self.current(name)])).collect();
        if files == self.hosts[index].files {
            return;
        }

        let number = self.hosts[index].number;
        let reports = files.iter().map(|(name, versions)| TaskReport {
            task: task(secret_of(name) * 10 + number),
            status: TaskStatus {
                state: TaskState::Running,
                at: Timestamp::default(),
                error: String::new(),
                exit_code: None,
                container: None,
            },
            held: Some(versions.clone()),
            seen: self.state.index(),
        });
        self.apply(Action::Service(ServiceAction::ReportTasks(node_id(number), reports.collect())));

        self.hosts[index].files = files;
        self.hosts[index].wake();
    }

    fn run_daemon(&mut self, index: usize) -> Result<(), Violation> {
        while self.hosts[index].late_reports.front().is_some_and(|(due, _)| *due <= self.now) {
            let (_, report) = self.hosts[index].late_reports.pop_front().unwrap();
            self.store(index, report);
        }

        if self.hosts[index].daemon.is_some() && self.below(100) >= self.unreliability {
            self.deliver(index);
        }
        if self.hosts[index].daemon.as_ref().is_none_or(|daemon| daemon.next_step > self.now) {
            return Ok(());
        }

        let actions = self.hosts[index].step(self.now);
        self.hosts[index].daemon.as_mut().unwrap().next_step = u64::MAX;
        for action in &actions {
            self.note(
                if action.verb == Verb::Start { "start" } else { "restart" },
                (index, &action.id),
            );
            self.check_action(index, action)?;
        }
        self.note_phases(index);

        for action in actions {
            if self.below(100) < self.unreliability {
                self.note("kill between two actions", index);
                self.hosts[index].stop_daemon(self.now);
                return Ok(());
            }
            self.hosts[index].perform(self.now, action);
        }

        self.send_report(index);
        let is_engine_up = self.hosts[index].is_engine_up;
        let daemon = self.hosts[index].daemon.as_mut().unwrap();
        let idle_secs = if daemon.is_reported && is_engine_up { 30 } else { 1 };
        let pause =
            daemon.restarts.pause().map_or(idle_secs, |pause| pause.as_secs().min(idle_secs));
        daemon.next_step = daemon.next_step.min(self.now + pause);
        Ok(())
    }

    fn note_phases(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let uses = host.daemon.as_ref().unwrap().restarts.report();

        for holder in uses.iter().flat_map(|usage| &usage.holders) {
            let phase = match (&holder.failure, holder.proof) {
                (Some(failure), _) if failure.reason.contains("given up") => "given up",
                (Some(failure), _) if failure.is_recovering => "recovering",
                (Some(failure), _) if failure.is_down => "down",
                (Some(_), _) => "failing",
                (None, Proof::Pending) => "unproven",
                (None, Proof::Brief) => "watched",
                (None, Proof::Full) => "proven",
                (None, Proof::None) if !holder.dependency.is_empty() => "awaits dependency",
                (None, Proof::None) if !holder.missing_volume.is_empty() => "lacks volume",
                (None, Proof::None) => "idle",
            };
            self.coverage.insert(phase);

            // An intent is withdrawn if its request never reached the engine.
            let (container, history) = host
                .containers
                .iter_mut()
                .find(|(container, _)| container.app.name == holder.name)
                .unwrap();
            let is_withdrawn = holder.failure.is_none() && holder.proof != Proof::Pending;
            if is_withdrawn
                && container.status == Status::Running
                && history.interrupted_run.take().is_some()
            {
                history.longest_run_secs.clear();
            }
        }
    }

    fn send_report(&mut self, index: usize) {
        let report = self.hosts[index].report();
        let daemon = self.hosts[index].daemon.as_mut().unwrap();
        let is_news = daemon.last_report.as_ref() != Some(&report) || !daemon.is_reported;
        if !is_news && !daemon.restarts.awaits_receipt() {
            return;
        }
        daemon.last_report = Some(report.clone());
        daemon.is_reported = false;

        // Reports share one connection, so none overtakes another.
        let is_delayed = !self.hosts[index].late_reports.is_empty();
        if is_delayed || self.below(100) < self.unreliability {
            if self.below(2) == 0 {
                return self.note("lost report", index);
            }
            let due = self.now + self.below(4);
            self.hosts[index].late_reports.push_back((due, report));
            return self.note("late report", index);
        }

        self.store(index, report);
        let receipt = self.state.receipt(node_id(self.hosts[index].number));
        let daemon = self.hosts[index].daemon.as_mut().unwrap();
        daemon.is_reported = true;
        daemon.restarts.accept(receipt);
    }

    fn store(&mut self, index: usize, report: VolumeReport) {
        let node = node_id(self.hosts[index].number);
        let now = Timestamp::from_secs(self.now + 1);
        let report = HolderReport::Volumes(report);

        if let Some(HolderReport::Volumes(changed)) =
            self.state.filter_holder_report(node, report, now)
        {
            self.apply(report_volumes(node, changed));
        }
    }

    pub(super) fn is_done(&self, volume: &str) -> bool {
        self.verdict(volume).state <= ChangeState::Stale
    }
}
