//! A Compose app that was imported. Its password changes before each fault, so that the faults hit
//! its restarts.

use coffer_tests::Run;
use coffer_tests::engine::Engine;

use super::APP_MANAGER;
use super::cluster::Cluster;
use crate::access::people::words;
use crate::operations::settle::require;
use crate::volumes::compose_apps::{App, USUAL};
use crate::volumes::notifications::docker;

/// The server gets the password as an argument, and the client within a variable. Each prints it
/// when it starts. If `/slow` exists, only a second signal stops it.
const PROJECT: &str = r#"
x-logging: &logging
  <<: *app
  restart: unless-stopped
  stop_grace_period: 100s
  entrypoint:
    - sh
    - -c
    - |
      trap 'trap exit TERM; echo stopping; test -e /slow || exit' TERM
      busybox rm -f /slow
      echo "$$0$$URL"
      while :; do sleep 1000 & wait; done
services:
  server:
    <<: *logging
    command: ["${PASSWORD}"]
    healthcheck: {test: "busybox grep -q ${PASSWORD} /proc/1/cmdline", interval: 2s}
  client:
    <<: *logging
    command: [""]
    environment: {URL: "db://${PASSWORD}"}
    labels: {coffer.watch-for: "0"}
    depends_on: {server: {condition: service_healthy}}
"#;
/// Each container's name, and what it prints before the password's number.
const CONTAINERS: [(&str, &str); 2] = [("shop-server-1", "pw"), ("shop-client-1", "db://pw")];
const STOPPING: &str = "stopping";

impl Cluster<'_> {
    /// Imports the app once, and starts a copy of its files on each engine.
    pub fn import_app(&self) {
        let original = App::new(&self.engines[APP_MANAGER], &self.nodes[APP_MANAGER], USUAL);
        original.write("compose.yml", PROJECT);
        original.write(".env", "PASSWORD=pw0\n");
        original.output("coffer import compose --prefix store/ --all-nodes --yes --no-backup");
        original.output("grep -q '^PASSWORD=.{coffer:' .env");

        for (engine, node) in self.engines.iter().zip(self.nodes) {
            let app = App::new(engine, node, USUAL);
            app.output(&format!("cp -a {}. .; docker compose up -d", original.path("").display()));
        }
    }

    /// Rotates the password. If any of the nodes that will reboot has an engine, waits until one of
    /// its containers is in the middle of its restart, where it stays until the reboot.
    pub fn begin_app_restarts(&mut self, rebooting: &[usize]) {
        let mut candidates = rebooting.to_vec();
        candidates.retain(|index| *index < self.engines.len());
        if candidates.is_empty() {
            return self.rotate_password();
        }

        let index = self.pick(candidates);
        let (name, _) = CONTAINERS[self.random.below(CONTAINERS.len())];
        docker(&self.engines[index], &["exec", name, "touch", "/slow"]).assert_success();
        self.rotate_password();

        self.wait("the Compose app's restart", || {
            let log = log(&self.engines[index], name);
            require(log.lines().last() == Some(STOPPING), &log)
        });
        self.journal.count("check", "a reboot interrupted a restart");
        self.journal.log(&format!("{name} on {index} is restarting"));
    }

    fn rotate_password(&mut self) {
        self.password += 1;
        let password = format!("pw{}", self.password);

        self.wait("the Compose app's rotation", || {
            let mut rotate =
                self.manager().coffer_command(&words("secret rotate store/PASSWORD -"));
            let run = Run::execute(&mut rotate, password.as_bytes());
            require(run.code == Some(0), &run.stderr)
        });
    }

    /// Waits until every container runs with the current password.
    pub fn check_app(&self) {
        for (index, engine) in self.engines.iter().enumerate() {
            for (name, prefix) in CONTAINERS {
                let what = format!("{name} on {index}");
                self.wait(&what, || check_container(engine, name, prefix, self.password));
            }
        }
    }

    pub fn remove_app(&self) {
        for engine in self.engines.iter() {
            docker(engine, &["rm", "-f", CONTAINERS[0].0, CONTAINERS[1].0]);
        }
    }
}

fn log(engine: &Engine, name: &str) -> String {
    docker(engine, &["logs", name]).stdout
}

/// Checks that a container is up, and has the current password.
fn check_container(engine: &Engine, name: &str, prefix: &str, current: u64) -> Result<(), String> {
    check_log(&log(engine, name), prefix, current)?;

    let format = "{{.State.Status}} {{with .State.Health}}{{.Status}}{{end}}";
    let state = docker(engine, &["inspect", "-f", format, name]).stdout;
    require(["running", "running healthy"].contains(&state.trim()), &state)
}

/// Checks that each run had a real password, and none older than the run before. Docker may finish
/// a restart while it shuts down, so the number of runs is not known.
fn check_log(log: &str, prefix: &str, current: u64) -> Result<(), String> {
    let mut previous = 0;
    for line in log.lines().filter(|line| *line != STOPPING) {
        let number = line.strip_prefix(prefix).and_then(|number| number.parse().ok());
        let number = number.filter(|number| (previous..=current).contains(number));
        previous = number.unwrap_or_else(|| panic!("the app started with {line:?}:\n{log}"));
    }

    let expected = format!("{prefix}{current}");
    require(log.lines().last() == Some(&expected), &format!("expected {expected}:\n{log}"))
}
