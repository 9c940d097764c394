//! Tests `coffer import compose` and `coffer export compose`, with real containers.

mod changes;
mod generated;
mod guides;
mod shapes;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::process::Command;

use coffer_tests::engine::{Engine, docker};
use coffer_tests::packages::conda;
use coffer_tests::{Node, Run, Scratch, binaries};

use super::variables::set_up_runtime;
use crate::access::people::assert_refused;

const IMPORT: &str = "coffer import compose --prefix prod/shop/ --yes --no-backup";

/// The oldest supported version, the newest that cannot list env files, and a recent one.
const OLDEST: &str = "2.29.0";
pub(crate) const USUAL: &str = "2.40.1";
const NEWEST: &str = "5.5.1";

/// Begins a Compose file. The image ignores its arguments, and waits.
const HEADER: &str = "x-app: &app {image: 'app:1', network_mode: none, hostname: app}\n";
const ENTRYPOINT: &str = r#"["sh", "-c", "trap exit TERM; sleep 1000 & wait", "sh"]"#;

/// The variables and the arguments of each container's first process.
type Processes = BTreeMap<String, (Vec<String>, Vec<String>)>;

/// A directory with a Compose project, on a host that has Docker and Coffer.
pub(crate) struct App<'a> {
    engine: &'a Engine,
    node: &'a Node,
    scratch: Scratch,
}

/// Sets up the runtime, and creates the image `app:1`.
pub(crate) fn prepare(engine: &Engine, node: &Node) {
    set_up_runtime(engine, node);
    let image = engine.dir().join("image.tar");
    let mut import = docker();
    import.env("DOCKER_HOST", format!("unix://{}", engine.socket().display()));
    import.args(["import", "-c", &format!("ENTRYPOINT {ENTRYPOINT}")]).arg(image).arg("app:1");
    Run::execute(&mut import, b"").assert_success();
}

impl<'a> App<'a> {
    pub(crate) fn new(engine: &'a Engine, node: &'a Node, compose_version: &str) -> Self {
        let scratch = Scratch::new();
        for dir in ["shop", "docker/cli-plugins"] {
            fs::create_dir_all(scratch.path(dir)).unwrap();
        }
        let compose = conda("docker-compose", compose_version).join("bin/docker-compose");
        symlink(compose, scratch.path("docker/cli-plugins/docker-compose")).unwrap();
        Self { engine, node, scratch }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.scratch.path("shop").join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        let header = if name.ends_with(".yml") { HEADER } else { "" };
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), [header, text].concat()).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Runs a script in the project's directory.
    fn run(&self, script: &str) -> Run {
        let docker = PathBuf::from(docker().get_program());
        let dirs = [docker.parent().unwrap(), binaries::programs()].map(|dir| dir.display());

        let mut shell = Command::new("timeout");
        shell.args(["5m", "sh", "-ec", script]).current_dir(self.path("")).env_clear();
        shell
            .env("PATH", format!("{}:{}:/usr/bin:/bin", dirs[0], dirs[1]))
            .env("HOME", self.scratch.dir())
            .env("DOCKER_HOST", format!("unix://{}", self.engine.socket().display()))
            .env("DOCKER_CONFIG", self.scratch.path("docker"))
            .env("COFFER_HOST", format!("unix://{}", self.node.socket().display()));
        Run::execute(&mut shell, b"")
    }

    /// Runs a script that must succeed, and returns both of its outputs.
    #[track_caller]
    pub(crate) fn output(&self, script: &str) -> String {
        let run = self.run(script);
        assert_eq!(run.code, Some(0), "{script}: {run:?}");
        run.stdout + &run.stderr
    }

    /// Starts all services with this Compose command, and returns what their programs got.
    #[track_caller]
    fn start(&self, compose: &str) -> Processes {
        self.output(&format!("{compose} --profile '*' up -d --remove-orphans"));
        self.processes()
    }

    fn processes(&self) -> Processes {
        let listing = self.output("docker inspect -f '{{.Name}} {{.State.Pid}}' $(docker ps -aq)");

        let mut processes = Processes::new();
        for (name, pid) in listing.lines().filter_map(|line| line.split_once(' ')) {
            let [mut variables, arguments] = ["environ", "cmdline"].map(|file| {
                let text = fs::read_to_string(format!("/proc/{pid}/{file}"));
                let text = text.unwrap_or_else(|_| panic!("{name} is not running"));
                text.split_terminator('\0').map(str::to_owned).collect::<Vec<_>>()
            });
            variables.retain(|entry| !entry.starts_with("COMPOSE_FILE="));
            variables.sort();
            processes.insert(name.to_owned(), (variables, arguments));
        }
        processes
    }

    fn remove_containers(&self) {
        self.output("docker ps -aq | xargs -r docker rm -f");
    }
}

#[test]
fn podman_and_an_old_compose_are_refused_by_name() {
    let scratch = Scratch::new();
    for (version, expected) in [
        ("podman version 5.4.2", "this engine is Podman"),
        ("2.26.1-4", "2.26.1-4 is too old: install version 2.29.0"),
    ] {
        let program = scratch.file("docker", format!("#!/bin/sh\necho {version}").as_bytes());
        fs::set_permissions(program, fs::Permissions::from_mode(0o755)).unwrap();

        let mut import = Command::new(binaries::coffer());
        import.args(IMPORT.split(' ').skip(1)).env("PATH", scratch.dir());
        assert_refused(Run::execute(&mut import, b""), expected);
    }
}
