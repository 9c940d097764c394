//! Runs every line of the Docker Swarm guide as written, on a swarm of three engines with a
//! `cofferd` next to each.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use coffer_tests::engine::Engine;
use coffer_tests::{Daemon, Node, Run, binaries, wait_until};

use super::tutorial::{TutorialCommand, output_matches, parse_guide};

/// The node port for Coffer, because Docker Swarm already uses the default one.
const PORT: u16 = 2378;
/// Read-only commands, which are retried until their output matches.
const READ_ONLY_COMMANDS: [&str; 2] = ["volume ps", "docker exec"];

/// Three machines, and a directory that they share.
struct Machines {
    hosts: Vec<(Engine, Node)>,
    dir: PathBuf,
}

impl Machines {
    fn for_test() -> Self {
        let mut machines = Vec::new();
        for (index, engine) in Engine::start_many(3).into_iter().enumerate() {
            engine.image();
            let node = Node::for_test().on_host(engine.hosts(), index);
            let plugins = node.scratch().path("plugins");
            fs::create_dir(&plugins).unwrap();
            let plugins = plugins.display().to_string();

            // The engine lists only plugins whose sockets are in this directory. It ignores
            // symlinks.
            let mount_point = "/run/docker/plugins";
            engine.run_inside(&format!(
                "mkdir -p {mount_point} && mount --bind {plugins} {mount_point}"
            ));

            let environment = [
                ("COFFERD_PLUGIN_DIR", plugins),
                ("COFFERD_DOCKER_HOST", format!("unix://{}", engine.socket().display())),
            ];
            let environment = environment.map(|(name, value)| (name.to_owned(), value)).into();
            let node = node.listening_at(&format!("{}:{PORT}", engine.address()));
            machines.push((engine, node.with_environment(environment)));
        }

        let dir = machines[0].1.scratch().path("shared");
        fs::create_dir(&dir).unwrap();
        Self { hosts: machines, dir }
    }

    /// Runs a shell command on one machine.
    fn run(&self, index: usize, line: &str) -> Run {
        let (engine, node) = &self.hosts[index];
        let docker = engine.client();
        let coffer = binaries::coffer();
        let programs = [Path::new(docker.get_program()), coffer.as_path()];
        let programs = programs.map(|program| program.parent().unwrap().display().to_string());
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(&self.dir).env_clear();
        shell
            .env("PATH", format!("{}:/usr/bin:/bin", programs.join(":")))
            .env("DOCKER_CONFIG", &self.dir)
            .env("DOCKER_HOST", format!("unix://{}", engine.socket().display()))
            .env("COFFER_HOST", format!("unix://{}", node.socket().display()));
        Run::execute(&mut shell, b"")
    }

    /// Runs a shell command that must succeed, and returns its trimmed output.
    fn run_ok(&self, index: usize, line: &str) -> String {
        let run = self.run(index, line);
        assert_eq!(run.code, Some(0), "{line}: {run:?}");
        run.stdout.trim_end().to_owned()
    }

    fn init_swarm(&self) {
        let addresses: Vec<String> =
            self.hosts.iter().map(|(engine, _)| engine.address()).collect();
        self.run_ok(0, &format!("docker swarm init --advertise-addr {}", addresses[0]));
        let token = self.run_ok(0, "docker swarm join-token -q worker");
        for (index, address) in addresses.iter().enumerate().skip(1) {
            let manager = format!("{}:2377", addresses[0]);
            let join =
                format!("docker swarm join --advertise-addr {address} --token {token} {manager}");
            self.run_ok(index, &join);
        }
    }

    /// Runs a line of the guide, substituting this test's addresses and a local image.
    fn run_guide_line(&self, TutorialCommand { host, line, expected }: &TutorialCommand) {
        let hostname = fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
        let line = line
            .replace("10.0.0.1", &self.hosts[0].0.address())
            .replace("service create", "service create --detach --no-resolve-image")
            .replace("nginx:1.27", "box:1 sleep 1000");

        // All test machines share this host's name.
        let normalize = |line: &String| {
            let line = ["host-1", "host-2", "host-3"]
                .into_iter()
                .fold(line.clone(), |line, name| line.replace(name, hostname.trim()));
            collapse_whitespace(&line)
        };
        let expected: Vec<String> = expected.iter().map(normalize).collect();

        let run_line = || {
            let run = self.run(host - 1, &line);
            let stdout = run.stdout.lines().map(collapse_whitespace).collect::<Vec<_>>().join("\n");
            Run { stdout, ..run }
        };
        if READ_ONLY_COMMANDS.iter().any(|command| line.contains(command)) {
            return wait_until(&line, || output_matches(&run_line(), &expected));
        }

        let run = run_line();
        assert!(run.code == Some(0) && output_matches(&run, &expected), "{line}: {run:?}");
    }

    fn containers(&self) -> Vec<String> {
        (0..self.hosts.len()).map(|index| self.run_ok(index, "docker ps -q --no-trunc")).collect()
    }
}

/// Collapses whitespace, because column widths depend on their contents.
fn collapse_whitespace(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn docker_swarm_guide_works_as_written() {
    let machines = Machines::for_test();
    machines.init_swarm();
    let daemons: Vec<Daemon<'_>> = machines.hosts.iter().map(|(_, node)| node.start()).collect();
    let guide = binaries::source_tree().join("docs/how-to/docker-swarm.md");
    let (lines, _) = parse_guide(&fs::read_to_string(guide).unwrap());
    assert!(lines.len() > 10, "{lines:?}");
    for command in &lines {
        machines.run_guide_line(command);
    }
    // The guide's `cat` counts as a read by the app if it exited before it could be identified.
    machines.run_ok(0, "docker service update --quiet --force --update-parallelism 0 web");
    let before = machines.containers();
    machines.run_ok(0, "printf third | coffer secret rotate db-password -");
    let readers = || machines.run(0, "coffer volume ps --format '{{.Name}} {{.Secrets}}'");
    wait_until("all three containers are listed as holders", || {
        let output = readers().stdout;
        output.lines().filter(|line| line.ends_with("db-password@3")).count() == 3
    });
    let read_secret = "docker exec $(docker ps -q -f volume=shop) cat /run/secrets/db-password";
    for index in 0..3 {
        wait_until("the container reads the new value", || {
            machines.run(index, read_secret).stdout == "third"
        });
    }
    assert_eq!(machines.containers(), before, "no container should restart");
    let removal = machines.run(0, "coffer volume rm shop");
    assert!(removal.stderr.contains("volume shop is in use by container web."), "{removal:?}");
    machines.run_ok(0, "docker service rm web");
    wait_until("the volume is no longer in use", || {
        machines.run(0, "coffer volume rm shop").code == Some(0)
    });
    daemons.into_iter().for_each(Daemon::kill);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn global_service_recovers_after_a_rollback() {
    let machines = Machines::for_test();
    let (engine, node) = &machines.hosts[0];
    let _daemon = node.start();
    for line in [
        &format!("docker swarm init --advertise-addr {}", engine.address()),
        "coffer cluster init --volumes && printf good | coffer secret create pw -",
        "coffer volume create shop --secret pw",
        "docker service create --quiet --no-resolve-image --name web --mode global --restart-delay 1s \
        --stop-grace-period 1s --container-label coffer.on-rotation=restart \
        --mount volume-driver=coffer,source=shop,target=/run/secrets \
        box:1 sh -c 'read -r pw </run/secrets/pw; test $pw = good && sleep 1000'",
    ] {
        machines.run_ok(0, line);
    }
    let wrong = machines.run(0, "printf bad | coffer secret rotate --wait pw -");
    assert!(wrong.stderr.contains("see: docker service logs web\n"), "{wrong:?}");
    let rollback = machines.run_ok(0, "coffer secret rollback --wait pw");
    assert!(rollback.ends_with("v1 delivered to 1, opened by 1"), "{rollback}");

    machines.run_ok(0, "docker service update --quiet --container-label-rm coffer.on-rotation web");
    let stale = machines.run_ok(0, "printf next | coffer secret rotate --wait pw -");
    assert!(stale.contains("'docker service update --force web'"), "{stale}");
    machines.run_ok(0, "docker service rm web");
    wait_until("the container is gone", || machines.run_ok(0, "docker ps -aq").is_empty());
    machines.run_ok(0, "docker volume rm shop");
}
