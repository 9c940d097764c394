//! Tests volumes for containers that are not tasks, by running the Compose documentation as
//! written.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use coffer_tests::engine::{Engine, docker};
use coffer_tests::packages::{conda, debian};
use coffer_tests::wait::{WAIT_TIMEOUT, assert_holds_for};
use coffer_tests::{Node, Run, binaries, cluster, needs, wait_until};
use rustix::process::Signal;

/// The Debian packages for Compose and its Python dependencies.
const PACKAGES: [&str; 20] = [
    "docker-compose",
    "python3-attr",
    "python3-cached-property",
    "python3-certifi",
    "python3-chardet",
    "python3-charset-normalizer",
    "python3-distro",
    "python3-docker",
    "python3-dockerpty",
    "python3-docopt",
    "python3-dotenv",
    "python3-idna",
    "python3-jsonschema",
    "python3-pyrsistent",
    "python3-requests",
    "python3-six",
    "python3-texttable",
    "python3-urllib3",
    "python3-websocket",
    "python3-yaml",
];

/// Returns the Compose file and the commands from the documentation, with a local image that needs
/// no network.
fn documented_example() -> (String, String) {
    let text = fs::read_to_string(binaries::source_tree().join("docs/how-to/docker.md")).unwrap();
    let (_, section) = text.split_once("## Plain Compose").expect("the guide has this section");
    let mut blocks = section.split("```").skip(1).step_by(2);
    let file = blocks
        .next()
        .and_then(|block| block.strip_prefix("yaml\n"))
        .expect("the section has a YAML block");
    let lines = blocks
        .next()
        .and_then(|block| block.strip_prefix("sh\n"))
        .expect("the section has a shell block");
    let image = "image: box:1\n    command: sleep 1000\n    network_mode: none";
    (file.replace("image: nginx:1.27", image), lines.to_owned())
}

/// Returns the shell command for Debian's Compose 1.29.
pub(super) fn old_compose() -> String {
    needs::programs(&["/usr/bin/python3"]);
    let root = debian("compose", &PACKAGES);
    let root = root.display();
    format!(
        "PYTHONPATH={root}/usr/lib/python3/dist-packages /usr/bin/python3 {root}/usr/bin/docker-compose"
    )
}

pub(crate) fn new_compose() -> String {
    conda("docker-compose", "2.40.1").join("bin/docker-compose").display().to_string()
}

/// Returns the shell commands that let an engine find a node's volume driver.
pub(crate) fn link_driver(node: &Node) -> String {
    let socket = node.scratch().path("plugins/coffer.sock").display().to_string();
    format!("mkdir -p /run/docker/plugins && ln -s {socket} /run/docker/plugins/coffer.sock")
}

/// Returns a node that serves volumes to this engine.
pub(crate) fn node_for_engine(engine: &Engine) -> Node {
    engine.image();
    let node = Node::for_test();
    let plugins = node.scratch().path("plugins");
    engine.run_inside(&link_driver(&node));
    let environment = [
        ("COFFERD_VOLUMES", "1".to_owned()),
        ("COFFERD_PLUGIN_DIR", plugins.display().to_string()),
        ("COFFERD_DOCKER_HOST", format!("unix://{}", engine.socket().display())),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value)).into();
    node.with_environment(environment)
}

/// Runs a script in the node's `shop` directory, using the given Compose and Docker socket.
pub(crate) fn run_script(node: &Node, compose: &str, socket: &Path, script: &str) -> Run {
    // Compose is a standalone program here, so redirect `docker compose` to it.
    let prelude = format!(
        "docker() {{ if [ \"$1\" = compose ]; then shift; {compose} \"$@\"; \
         else command docker \"$@\"; fi; }}\n"
    );
    let mut shell = Command::new("timeout");
    let dir = node.scratch().path("shop");
    shell.arg(WAIT_TIMEOUT.as_secs().to_string());
    shell.args(["sh", "-ec", &format!("{prelude}{script}")]).current_dir(&dir);
    let docker = docker();
    let coffer = binaries::coffer();
    let programs = [docker.get_program().as_ref(), coffer.as_path()];
    let programs = programs.map(|program| program.parent().unwrap().display().to_string());
    shell
        .env("PATH", format!("{}:/usr/bin:/bin", programs.join(":")))
        .env("DOCKER_HOST", format!("unix://{}", socket.display()))
        .env("DOCKER_CONFIG", &dir)
        .env("COFFER_HOST", format!("unix://{}", node.socket().display()));
    Run::execute(&mut shell, b"")
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn compose_volume_secrets_rotate_and_survive_daemon_restarts() {
    let compose = old_compose();
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let daemon = node.start_cluster();
    node.create_secret("db-password", b"one");
    let dir = node.scratch().path("shop");
    let (file, lines) = documented_example();
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("compose.yml"), file).unwrap();
    let shell = |script: &str| run_script(&node, &compose, &engine.socket(), script);
    let run = shell(&lines);
    assert!(run.code == Some(0) && run.stdout.ends_with("one"), "{run:?}");
    // Use plain `docker exec`, because Compose queries the volumes each time and the daemon will be
    // down for a while.
    let read_secret = || shell("docker exec $(docker ps -q) cat /run/secrets/db-password");
    let rotate = |value: &[u8]| {
        node.coffer_with_input(&["secret", "rotate", "db-password", "-"], value).assert_ok();
    };
    // The example's `cat` counts as a read by the app if it exited before it could be identified.
    shell("docker restart -t 0 $(docker ps -q)").assert_ok();
    rotate(b"two");
    wait_until("the container is listed as a holder", || {
        node.coffer(&["volume", "ps", "shop"]).stdout.contains("db-password@2")
    });
    assert_eq!(read_secret().stdout, "two");
    let nested = "source=db-password,target=sub/dir/pw";
    node.coffer(&["volume", "update", "shop", "--secret-add", nested]).assert_ok();
    wait_until("the nested secret appears", || {
        shell("docker exec $(docker ps -q) cat /run/secrets/sub/dir/pw").stdout == "two"
    });
    let removal = node.coffer(&["volume", "rm", "shop"]);
    assert!(removal.stderr.contains("volume shop is in use by"), "{removal:?}");
    // The volume's memory and mount belong to the kernel, so both outlive the daemon.
    daemon.stop_with(Signal::KILL);
    let run = read_secret();
    assert_eq!(run.stdout, "two", "{run:?}");
    let daemon = node.start();
    rotate(b"three");
    wait_until("the restarted daemon updates the volume", || read_secret().stdout == "three");
    let overwrite = shell("docker compose exec -T web sh -c 'echo x > /run/secrets/db-password'");
    assert!(overwrite.stderr.contains("Read-only file system"), "{overwrite:?}");
    let refused = shell("docker volume create -d coffer -o a=b x");
    assert!(refused.stderr.contains("a volume takes no options"), "{refused:?}");
    node.coffer(&["volume", "rm", "--force", "shop"]).assert_ok();
    wait_until("the secret disappears with the volume", || {
        read_secret().stderr.contains("No such file or directory")
    });
    let down = shell("docker compose down -v -t 0");
    assert_eq!(down.code, Some(0), "{down:?}");
    wait_until("no mount is left", || !node.run_dir().join("volumes").exists());
    daemon.stop();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn slow_engine_causes_no_advice_to_turn_the_driver_on() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);

    // The node's first report waits for the engine, and the volume does not.
    engine.signal(Signal::STOP);
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    node.coffer(&["volume", "create", "-d", "shop", "--secret", "pw"]).assert_ok();
    assert_holds_for("the driver is not said to be off", Duration::from_secs(1), || {
        !node.coffer(&["volume", "ls"]).stderr.contains("Docker cannot mount")
    });
    engine.signal(Signal::CONT);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn container_keeps_its_volume_across_promotion_and_demotion() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let [manager] = cluster::nodes();
    let node = node.with_address();
    let _daemons = [manager.start_cluster(), node.start()];
    let id = cluster::add_worker(&node, &manager);
    manager.create_secret("db-password", b"initial");
    manager
        .coffer(&["volume", "create", "shop", "--all-nodes", "--secret", "db-password"])
        .assert_success();
    fs::create_dir(node.scratch().path("shop")).unwrap();
    let shell = |script: &str| run_script(&node, "false", &engine.socket(), script);
    let volume = "--volume-driver coffer -v shop:/run/secrets";
    shell(&format!("docker run -d --name web --network none {volume} box:1 sleep 1000"))
        .assert_success();
    for change in ["promote", "demote"] {
        manager.coffer(&["node", change, &id]).assert_ok();
        manager
            .coffer_with_input(&["secret", "rotate", "db-password", "-"], change.as_bytes())
            .assert_ok();
        wait_until("the container reads the new version", || {
            let run = shell("docker exec web cat /run/secrets/db-password");
            assert_eq!(run.code, Some(0), "no read should fail during the role change: {run:?}");
            run.stdout == change
        });
    }
    shell("docker rm -f web").assert_success();
}

/// A Compose project with a long-running service, and a job that calls it by name and exits.
const PROJECT: &str = r#"
services:
  web:
    image: box:1
    command: sh -c 'echo read $$(cat /run/secrets/db-password); exec httpd -f -h /run/secrets'
    volumes: ["secrets:/run/secrets"]
  job:
    image: box:1
    profiles: [once]
    command: sh -c '{ echo GET /db-password HTTP/1.0; echo; } | nc web 80; echo; exit 3'
volumes:
  secrets: { driver: coffer, name: shop }
"#;

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn compose_v1_and_v2_work_through_coffers_socket() {
    let compose_v1 = old_compose();
    let engine = Engine::with_networks();
    let node = node_for_engine(&engine);
    let daemon = node.start_cluster();
    node.create_secret("db-password", b"one");
    node.coffer(&["volume", "create", "shop", "--secret", "db-password"]).assert_ok();
    fs::create_dir(node.scratch().path("shop")).unwrap();
    node.scratch().file("shop/compose.yml", PROJECT.as_bytes());
    run_compose_lifecycle(&node, &compose_v1);
    run_compose_lifecycle(&node, &new_compose());
    daemon.stop();
}

fn run_compose_lifecycle(node: &Node, compose: &str) {
    let run = |script: &str| run_script(node, compose, &node.socket(), script);
    let output = |script: &str| {
        let run = run(script);
        assert_eq!(run.code, Some(0), "{compose}: {script}: {run:?}");
        run.stdout
    };
    output("docker compose up -d");
    let listing = output("docker compose ps");
    assert!(listing.lines().any(|line| line.contains("web") && line.contains("Up")), "{listing}");
    wait_until("the container's output appears", || {
        output("docker compose logs web").contains("read one")
    });
    assert_eq!(output("docker compose exec -T web cat /run/secrets/db-password"), "one");
    // In the foreground, Compose follows the container until it exits.
    let job = run("docker compose --profile once up --exit-code-from job job");
    assert!(job.code == Some(3) && job.stdout.contains(" one\n"), "{compose}: {job:?}");
    output("docker compose --profile once down -v -t 0");
    assert_eq!(output("docker ps -aq; docker network ls -q -f type=custom"), "");
}
