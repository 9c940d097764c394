//! Generates a cluster and its faults from a seed.

use std::collections::BTreeSet;

use super::engine::{App, POLICIES, Status};
use super::world::{VOLUMES, Violation, World};

const NAMES: [&str; 4] = ["api", "cron", "proxy", "redis"];
const EXIT_CODES: [i64; 4] = [0, 1, 137, 143];
const FAULT_SECS: u64 = 100;
/// How long a blocked start lasts in the few runs in which Coffer should give up.
const LONG_BLOCK_SECS: u64 = 700;
const RECOVERY_SECS_MAX: u64 = 1_500;

/// Every kind of fault and phase.
pub(super) const KINDS: [&str; 27] = [
    "awaits dependency",
    "blocked start",
    "broken volume",
    "crash",
    "daemon restart",
    "down",
    "edit",
    "engine restart",
    "failing",
    "given up",
    "idle",
    "kill between two actions",
    "lacks volume",
    "late report",
    "lost report",
    "manual start",
    "manual stop",
    "power cut",
    "proven",
    "reboot",
    "recovering",
    "restart",
    "rollback",
    "start",
    "unproven",
    "watched",
    "wrong value",
];

/// Runs one seed, and returns the kinds of fault and phase that occurred. An error has the log.
pub(super) fn run(seed: u64) -> Result<BTreeSet<&'static str>, Violation> {
    let mut dice = World::new(seed, vec![Vec::new()]);
    let apps = dice.random_apps();
    let mut world = World::new(dice.below(u64::MAX), apps.clone());

    match world.suffer().and_then(|()| world.recover()) {
        Ok(()) => Ok(world.coverage),
        Err(violation) => {
            let apps = apps
                .iter()
                .enumerate()
                .flat_map(|(host, apps)| apps.iter().map(move |app| format!("{host} {app:?}")));
            let reports = world.state.volume_reports().map(|report| format!("{report:?}"));
            let lines: Vec<_> = apps.chain(world.log.clone()).chain(reports).collect();
            Err(format!("{}\nseed {seed}, at {} s: {violation}", lines.join("\n"), world.now))
        }
    }
}

impl World {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[usize::try_from(self.below(choices.len().try_into().unwrap())).unwrap()]
    }

    /// Returns the apps of each host. Most hosts run most of the same project.
    fn random_apps(&mut self) -> Vec<Vec<App>> {
        let mut project = Vec::new();
        for (index, name) in NAMES.into_iter().enumerate() {
            let volumes = self.pick(&[
                &["shop"][..],
                &["shop"],
                &["bank"],
                &["shop", "bank"],
                &["bank", "mail"],
            ]);
            // Servers sort after their clients, so that the order of names is the wrong one.
            let server = NAMES.get(index + 1 + self.pick(&[0, 1, 4, 4])).copied();
            project.push(App {
                volumes: volumes.to_vec(),
                policy: self.pick(&POLICIES),
                has_health_check: self.below(3) == 0,
                server,
                stop_secs: self.pick(&[1, 1, 4, 12]),
                stop_code: self.pick(&EXIT_CODES),
                crash_code: self.pick(&EXIT_CODES),
                ..App::new(name)
            });
        }

        let mut hosts = Vec::new();
        for _ in 0..self.pick(&[1, 2, 2, 3, 5]) {
            let mut apps = project.clone();
            apps.retain(|_| self.below(3) > 0);

            let names: Vec<_> = apps.iter().map(|app| app.name).collect();
            for app in &mut apps {
                app.server = app.server.filter(|server| names.contains(server));
            }
            if self.below(4) == 0 {
                apps.push(App {
                    has_opted_in: false,
                    policy: self.pick(&POLICIES),
                    ..App::new("plain")
                });
            }
            hosts.push(apps);
        }
        hosts
    }

    fn suffer(&mut self) -> Result<(), Violation> {
        self.unreliability = self.pick(&[0, 5, 20]);
        let fault_interval = self.pick(&[4, 10, 40]);

        self.edit();
        for _ in 0..FAULT_SECS {
            for host in 0..self.hosts.len() {
                self.repair_something(host);
            }
            if self.below(25) == 0 {
                self.edit();
            }
            if self.below(fault_interval) == 0 {
                self.inject_fault();
            }
            self.tick()?;
        }
        Ok(())
    }

    fn edit(&mut self) {
        let volume = self.pick(&["shop", "shop", "bank", "mail"]);
        let lifetime = self.pick(&[None, None, None, Some(1), Some(4), Some(8), Some(28)]);
        if self.below(5) == 0 {
            return self.roll_back(volume);
        }

        self.rotate(volume, lifetime);
        self.coverage.extend(lifetime.map(|_| "wrong value"));
    }

    fn inject_fault(&mut self) {
        let host = usize::try_from(self.below(self.hosts.len().try_into().unwrap())).unwrap();
        let names: Vec<_> =
            self.hosts[host].containers.iter().map(|(container, _)| container.app.name).collect();
        if names.is_empty() {
            return;
        }
        let name = self.pick(&names);

        match self.below(9) {
            0 => self.reboot(host, false),
            1 => self.reboot(host, true),
            2 => {
                self.hosts[host].stop_engine(self.now, false);
                self.note("engine restart", host);
            }
            3 | 4 => {
                self.hosts[host].stop_daemon(self.now);
                self.note("daemon restart", host);
            }
            5 => self.stop_by_hand(host, name),
            6 => self.start_by_hand(host, name),
            7 => {
                let index = self.hosts[host].index_of(name);
                self.hosts[host].containers[index].0.is_blocked = true;
                self.note("blocked start", (host, name));
            }
            _ => {
                let volume = self.pick(&VOLUMES);
                self.hosts[host].broken_volume = Some(volume);
                self.note("broken volume", (host, volume));
            }
        }
    }

    /// The engine and the daemon come back in either order.
    fn repair_something(&mut self, index: usize) {
        let choice = self.below(40);
        let host = &mut self.hosts[index];

        match choice {
            0..8 if host.daemon.is_none() => host.start_daemon(self.now),
            8..16 if !host.is_engine_up => host.start_engine(self.now),
            16 => host.broken_volume = None,
            _ => return,
        }
        self.note("repair", (index, choice));
    }

    /// Ends the faults, makes the values good, and checks that everything comes to rest.
    fn recover(&mut self) -> Result<(), Violation> {
        self.unreliability = 0;
        for host in &mut self.hosts {
            host.broken_volume = None;
            host.start_daemon(self.now);
            host.start_engine(self.now);
        }

        for volume in VOLUMES {
            if self.lifetimes.contains_key(&self.current(volume)) && self.below(2) == 0 {
                self.roll_back(volume);
            }
            if self.lifetimes.contains_key(&self.current(volume)) {
                self.rotate(volume, None);
            }
        }

        let is_blocked = self
            .hosts
            .iter()
            .flat_map(|host| &host.containers)
            .any(|(container, _)| container.is_blocked);
        if is_blocked && self.below(10) == 0 {
            self.run_for(LONG_BLOCK_SECS)?;
        }
        for (container, _) in self.hosts.iter_mut().flat_map(|host| &mut host.containers) {
            container.is_blocked = false;
        }
        self.note("faults end", ());

        for _ in 0..RECOVERY_SECS_MAX / 10 {
            self.run_for(10)?;
            self.help_where_asked();
            if self.find_straggler().is_none()
                && self.is_healthy()
                && VOLUMES.iter().all(|volume| self.is_done(volume))
            {
                return Ok(());
            }
        }

        Err(format!("no recovery: {:?}", self.find_straggler()))
    }

    /// Does by hand what Coffer has said that it cannot do, if it was not expected to.
    fn help_where_asked(&mut self) {
        for host in 0..self.hosts.len() {
            for (container, history) in self.hosts[host].containers.clone() {
                let name = container.app.name;
                let failure =
                    self.hosts[host].reported(name).and_then(|holder| holder.failure.as_ref());
                let Some(failure) = failure.filter(|failure| !failure.is_recovering) else {
                    continue;
                };

                let is_theirs =
                    history.is_excused || history.is_stopped_by_hand && history.is_stop_unseen;
                if container.status == Status::Exited
                    && (is_theirs || failure.reason.contains("given up"))
                {
                    self.start_by_hand(host, name);
                }
            }
        }
    }
}
