//! Tests containers that get a volume's secrets as environment variables.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::{Duration, Instant};

use coffer_tests::console::Console;
use coffer_tests::engine::Engine;
use coffer_tests::scratch::{Scratch, random_name};
use coffer_tests::{Node, Run, binaries, cluster, needs, wait_until};

use super::compose::{new_compose, node_for_engine, run_script};
use super::notifications::docker;
use super::warning;
use crate::access::people::{assert_refused, words};
use crate::console::browser;
use crate::secrets::environments::{QUOTED_FILE, edit, import, import_and_wait, undo};

const MOUNT: &str = "--mount=type=volume,volume-driver=coffer,source=shop,target=/run/secrets";
const RESTART: &str = "--runtime=coffer --label=coffer.on-rotation=restart";
/// A script that prints `A` and `B`, and fails without `A`.
const APP: &str = r#"trap exit TERM; echo "$A$B"; test "$A" || exit 3; sleep 1000 & wait"#;

/// Runs a script that can call `coffer` and `docker`.
fn shell(engine: &Engine, node: &Node, script: &str) -> Run {
    fs::create_dir_all(node.scratch().path("shop")).unwrap();
    run_script(node, "false", &engine.socket(), script)
}

fn setup_command(engine: &Engine) -> String {
    let dir = engine.dir().display();
    format!("coffer volume setup-docker --config-file {dir}/daemon.json --pid-file {dir}/pid")
}

pub(crate) fn set_up_runtime(engine: &Engine, node: &Node) {
    shell(engine, node, &format!("{} --yes", setup_command(engine))).assert_success();
}

fn create_shop(engine: &Engine, node: &Node, text: &str) {
    import_and_wait(node, "prod/", text);
    node.coffer(&words("volume create shop --folder prod/ --env")).assert_success();
    set_up_runtime(engine, node);
}

fn start(engine: &Engine, node: &Node, name: &str, flags: &str) {
    let line = format!("docker run -d --network=none --name {name} {MOUNT} {flags} box:1");
    shell(engine, node, &format!("{line} sh -c '{APP}'")).assert_success();
    wait_until("the container is listed", || states(node).contains(name));
    wait_until("the app has started", || !starts(engine, name).is_empty());
}

/// Returns what `APP` printed at each start.
fn starts(engine: &Engine, name: &str) -> Vec<String> {
    docker(engine, &["logs", name]).stdout.lines().map(str::to_owned).collect()
}

fn states(node: &Node) -> String {
    node.coffer(&words("volume ps --format {{.Name}}:{{.State}}")).stdout.replace('\n', " ")
}

/// Searches the engine's state and logs, the node's state, and the files that containerd puts in
/// `/tmp`.
#[track_caller]
pub(crate) fn assert_not_on_disk(engine: &Engine, node: &Node, value: &str) {
    let script = r#"grep -rlsF -D skip -e "$0" "$@"; grep -lsF -D skip -d skip -e "$0" /tmp/*"#;
    let mut search = Command::new("sh");
    search.args(["-c", script, value]).arg(engine.dir()).arg(node.state_dir());
    assert_eq!(String::from_utf8_lossy(&search.output().unwrap().stdout), "");
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn exec_and_health_checks_get_variables_without_the_daemon() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let daemon = node.start_cluster();
    let password = random_name();
    create_shop(&engine, &node, &format!("A=1\nPW={password}"));
    let probe = "--health-interval=200ms --health-cmd='test $PW && touch /probed'";
    start(&engine, &node, "web", &format!("--runtime=coffer -e A=0 -e B=b {probe}"));
    let run = |script: &str| shell(&engine, &node, script);
    wait_until("the audit names the container", || {
        node.coffer(&words("audit reads prod/PW")).stdout.contains("container web")
    });
    assert!(import_and_wait(&node, "prod/", "A=2").stderr.contains("docker restart web"));
    let holders = node.coffer(&words("volume ps --format {{.Secrets}}"));
    assert!(holders.stdout.contains("prod/A@1"), "{holders:?}");
    assert!(holders.stderr.contains("sets A itself"), "{holders:?}");

    daemon.stop();
    let output = run("docker exec web sh -c 'busybox rm -f /probed; echo $A $PW'").assert_ok();
    assert_eq!(output, format!("1 {password}\n"));
    assert_eq!(run("docker exec -e A=3 web sh -c 'echo $A'").assert_ok(), "3\n");
    wait_until("a health check passes", || run("docker exec web ls /probed").code == Some(0));
    assert!(!run("docker inspect web").stdout.contains(&password));
    assert_not_on_disk(&engine, &node, &password);
    run("docker kill -s USR1 web").assert_success();

    let _daemon = node.start();
    wait_until("the container still holds the old value", || states(&node) == "web:stale ");
    run("docker restart web").assert_success();
    wait_until("it starts with the new value", || starts(&engine, "web") == ["1b", "2b"]);
    wait_until("it holds the new value", || states(&node) == "web:opened ");
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn each_change_to_a_folder_causes_one_restart() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    let lines = Vec::from_iter((0..100).map(|number| format!("V{number}=1")));
    create_shop(&engine, &node, &format!("A=1\n{}", lines.join("\n")));
    start(&engine, &node, "web", RESTART);
    start(&engine, &node, "plain", "--runtime=coffer");
    import_and_wait(&node, "prod/", "B=b");
    assert_eq!(starts(&engine, "web"), ["1", "1b"]);
    assert_eq!(states(&node), "plain:stale web:opened ");
    node.coffer_with_input(&words("secret rotate --wait prod/V0 -"), b"\0").assert_success();
    edit(&node, "s/=1/=2/; s/B=b/C=c/").assert_success();
    assert_eq!(starts(&engine, "web"), ["1", "1b", "2"]);
}

#[test]
#[ignore = "needs Docker and Chromium: run .ci/run"]
fn file_pasted_in_a_browser_reaches_a_container_and_is_undone() {
    let home = Scratch::new();
    let mut script = browser::script("environment.mjs", &home);
    let engine = Engine::for_test();
    let nodes = [node_for_engine(&engine), Node::for_test()].map(Node::with_address);
    let _daemons = cluster::form(&nodes);
    let [leader, follower] = &nodes;
    import(leader, "prod/", "A=1\nOLD=unused");
    import(leader, "staging/", "A=staging\nB=b\nONLY_STAGING=yes");
    leader.coffer(&words("volume create shop --folder prod/ --env --node self")).assert_success();
    set_up_runtime(&engine, leader);
    start(&engine, leader, "web", RESTART);
    let console = Console::start_without_opening(follower.coffer_command(&["console"]));
    script.arg(&console.link).env("COFFER_HOST", format!("unix://{}", leader.socket().display()));
    browser::run(&mut script);
    assert_eq!(starts(&engine, "web"), ["1", "2two words", "1"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn removing_a_needed_variable_stops_after_one_container() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    create_shop(&engine, &node, "A=a\nB=b");
    let names = ["first", "second"];
    for name in names {
        start(&engine, &node, name, RESTART);
    }
    let change = edit(&node, "/^A=/d");
    assert!(change.code == Some(1) && change.stderr.contains("see: docker logs"), "{change:?}");
    undo(&node, &change, "--wait");
    let histories = BTreeSet::from(names.map(|name| starts(&engine, name).join(" ")));
    assert_eq!(Vec::from_iter(histories), ["ab", "ab b ab"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn rollback_advice_names_the_secret_that_caused_the_failure() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    create_shop(&engine, &node, "A=a\nB=1");
    let names = ["first", "second"];
    for name in names {
        start(&engine, &node, name, RESTART);
    }
    let coffer = |command, input: &str| node.coffer_with_input(&words(command), input.as_bytes());
    let advice = |command, input| {
        let error = assert_refused(coffer(command, input), "a holder is failing");
        let commands = error.lines().filter_map(|line| line.split_once("secret rollback --wait "));
        commands.map(|(_, arguments)| arguments.to_owned()).collect::<Vec<_>>()
    };
    let rotation = coffer("secret rotate --wait prod/B -", "2");
    assert!(rotation.code == Some(0) && rotation.stderr.contains("Ctrl-C only"), "{rotation:?}");
    assert_eq!(advice("secret rotate --wait prod/A -", ""), ["--to 1 prod/A"]);
    assert_eq!(advice("secret rotate --wait prod/B -", "2"), ["--to 1 prod/A"]);
    assert_eq!(advice("secret rotate --wait prod/B -", "3"), ["--to 1 prod/A", "--to 2 prod/B"]);
    assert_eq!(advice("secret rollback --wait --to 2 prod/B", ""), ["--to 1 prod/A"]);
    coffer("secret rollback --wait --to 1 prod/A", "").assert_success();
    for name in names {
        assert_eq!(starts(&engine, name).last().unwrap(), "a2");
    }

    // The failing container itself remembers which versions worked.
    docker(&engine, &words("rm --force second")).assert_success();
    wait_until("one container is left", || states(&node) == "first:opened ");
    assert_eq!(advice("secret rotate --wait prod/A -", ""), ["--to 1 prod/A"]);
    assert_eq!(advice("secret rotate --wait prod/B -", "4"), ["--to 1 prod/A", "--to 2 prod/B"]);
    assert_eq!(advice("secret rollback --wait --to 2 prod/B", ""), ["--to 1 prod/A"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn containers_without_variables_are_refused_or_reported() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    let run = |script: &str| shell(&engine, &node, script);
    let settings = engine.dir().join("daemon.json");
    fs::write(&settings, r#"{"shutdown-timeout": 7}"#).unwrap();
    assert_refused(run(&setup_command(&engine)), "pass --yes");
    assert!(run("coffer doctor").stdout.contains("coffer volume setup-docker"));
    create_shop(&engine, &node, "A=1");
    assert!(run("coffer doctor").stdout.contains("containers can get variables"));
    let driverless_node = Node::for_test();
    let _other_daemon = driverless_node.start_cluster();
    assert!(shell(&engine, &driverless_node, "coffer doctor").stdout.contains("COFFERD_VOLUMES=1"));
    assert!(fs::read_to_string(settings).unwrap().contains("shutdown-timeout"));
    assert_eq!(run("docker info -f {{.DefaultRuntime}}").stdout, "runc\n");

    start(&engine, &node, "files", "-e A=0 --label coffer.env=false");
    start(&engine, &node, "forgetful", "-e A=0");
    wait_until("the status warns", || warning(&node, "containers started without").is_some());
    let warnings = run("coffer volume ps").stderr;
    assert!(warnings.contains("container forgetful") && !warnings.contains("container files"));

    // This image has no shell, and imitates a volume whose variable is a file on the host.
    let root = node.scratch().path("shop/root");
    fs::create_dir_all(root.join("run/secrets/..data")).unwrap();
    fs::write(root.join("run/secrets/..data/.coffer-variables"), "A=A").unwrap();
    symlink("/etc/passwd", root.join("run/secrets/..data/A")).unwrap();
    fs::copy(engine.dir().join("image/bin/busybox"), root.join("env")).unwrap();
    let changes = r#"-c 'VOLUME /run/secrets' -c 'USER 1000' -c 'ENTRYPOINT ["/env"]'"#;
    run(&format!("tar -cC root . | docker import {changes} - bare")).assert_success();
    let line = "docker run --rm --network=none --read-only --runtime=coffer";
    let refusal = run(&format!("{line} bare"));
    assert!(refusal.stderr.contains("mounts no volume that is meant for variables"), "{refusal:?}");
    assert!(run(&format!("{line} {MOUNT},volume-nocopy bare")).assert_ok().contains("\nA=1\n"));
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn swarm_service_gets_variables_from_the_init_helper() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    let password = random_name();
    import_and_wait(&node, "prod/", &format!("A=1\nPW={password}"));
    node.coffer(&words("volume create shop --folder prod/ --env")).assert_success();
    let helper = binaries::build_init(node.scratch().dir());
    // The engine insists on having an init of its own, although the mount hides it.
    symlink(engine.dir().join("image/bin/busybox"), engine.dir().join("bin/docker-init")).unwrap();
    // Swarm's scheduler needs the driver in the engine's list, which leaves out symbolic links.
    let plugins = node.scratch().path("plugins");
    engine.run_inside(&format!("mount --bind {} /run/docker/plugins", plugins.display()));
    let script = format!(
        "docker swarm init --advertise-addr {}
        docker service create -d --name web --init --user 1000 --restart-delay 1s {MOUNT} \
            --no-resolve-image --container-label coffer.on-rotation=restart \
            --mount type=bind,src={},dst=/sbin/docker-init,ro box:1 sh -c '{APP}'",
        engine.address(),
        helper.display()
    );
    shell(&engine, &node, &script).assert_success();
    let output = || shell(&engine, &node, "docker logs $(docker ps -q)").stdout;
    wait_until("the task has started", || output() == "1\n" && states(&node).contains(":opened"));
    assert_eq!(node.coffer(&words("volume ps")).stderr, "");
    import_and_wait(&node, "prod/", "B=b");
    assert_eq!(output(), "1b\n");
    assert_not_on_disk(&engine, &node, &password);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn init_helper_starts_over_if_the_volume_changes() {
    needs::root();
    let scratch = Scratch::new();
    // The first list is a pipe, so that the volume can change exactly while the helper reads it.
    let script = r#"mount -t tmpfs none /run; mkdir -p /run/secrets/1 /run/secrets/2; cd /run/secrets
        mkfifo 1/.coffer-variables; ln -s 1 ..data
        echo A=A >2/.coffer-variables; echo new >2/A
        { ln -sfn 2 ..data; echo A=A; } >1/.coffer-variables &
        exec "$0" -- printenv A"#;
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "sh", "-ec", script]).arg(binaries::build_init(scratch.dir()));
    assert_eq!(Run::execute(&mut unshare, b"").stdout.trim(), "new");
}

/// A Swarm task may exit by itself just before Coffer stops it.
#[test]
#[ignore = "needs Docker: run .ci/run"]
fn stopping_a_stopped_container_succeeds() {
    let engine = Engine::for_test();
    docker(&engine, &["run", "--network=none", "--name=done", engine.image(), "true"]);
    let client = coffer_runner::Engine::at(engine.socket());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(client.run_action("done", "stop")).unwrap();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn overridden_and_copied_values_are_reported() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    create_shop(&engine, &node, "A=1\nPW=leaked-one\nFROM_IMAGE=new");
    let image = engine.dir().join("image.tar");
    let build = format!("docker import -c 'ENV FROM_IMAGE=old' {} box:1", image.display());
    shell(&engine, &node, &build).assert_success();

    start(&engine, &node, "web", "--runtime=coffer -e A=0 -e URL=db://leaked-one@db");
    wait_until("the status names the variable", || {
        warning(&node, "a volume overrides variables").is_some_and(|text| text.ends_with(" (A)"))
    });
    assert!(node.coffer(&words("volume ps")).stderr.contains("sets A itself"));

    import_and_wait(&node, "prod/", "PW=safe-again");
    docker(&engine, &words("restart web")).assert_success();
    wait_until("the container holds both versions", || {
        let holder =
            node.coffer(&words("volume ps --format {{.State}}:{{.Secrets}}:{{.Reason}}")).stdout;
        ["stale:", "prod/PW@1", "prod/PW@2", "recreate it"].iter().all(|text| holder.contains(text))
    });

    docker(&engine, &words("rm -f web")).assert_success();
    start(&engine, &node, "web", "--runtime=coffer");
    wait_until("a new container has neither", || {
        states(&node) == "web:opened " && warning(&node, "a volume overrides variables").is_none()
    });
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn docker_can_stop_containers_after_coffer_is_uninstalled() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    create_shop(&engine, &node, "A=1");
    let run = |script: &str| shell(&engine, &node, script).assert_ok_trimmed();

    let installed = node.scratch().path("with space");
    let setup = setup_command(&engine);
    run(&format!(
        "mkdir '{0}'; cp $(which coffer) '{0}'; '{0}'/{setup} --yes",
        installed.display()
    ));
    let pids = ["first", "second"].map(|name| {
        start(&engine, &node, name, "--runtime=coffer");
        run(&format!("docker inspect -f {{{{.State.Pid}}}} {name}"))
    });

    fs::remove_dir_all(installed).unwrap();
    run("docker stop first; ! docker start first 2>&1");
    run(&format!("{setup} --remove --yes; {setup} --remove"));
    assert!(!run("docker info -f {{.Runtimes}}").contains("coffer:"));
    run("docker stop second; docker rm first second");

    for pid in pids {
        assert!(!fs::exists(format!("/proc/{pid}")).unwrap(), "Docker has lost process {pid}");
    }
}

#[test]
#[ignore = "needs Compose 2: run .ci/interop docker"]
fn variables_equal_those_of_composes_env_file() {
    const PROJECT: &str = "
x-app: &app {image: 'box:1', network_mode: none, hostname: app, command: cat /proc/self/environ}
services:
  before: {<<: *app, env_file: app.env}
  after: {<<: *app, runtime: coffer, volumes: ['quoted:/run/secrets']}
volumes:
  quoted: {driver: coffer, name: quoted}";
    let compose = new_compose();
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    set_up_runtime(&engine, &node);
    import_and_wait(&node, "quoted/", QUOTED_FILE);
    node.coffer(&words("volume create quoted --folder quoted/ --env")).assert_success();
    node.scratch().file("shop/app.env", QUOTED_FILE.as_bytes());
    node.scratch().file("shop/compose.yml", PROJECT.as_bytes());
    let [before, after] = ["before", "after"].map(|service| {
        let line = format!("docker compose run -T --rm {service}");
        let run = run_script(&node, &compose, &engine.socket(), &line);
        assert!(run.stdout.contains("UNICODE="), "{run:?}");
        run.stdout.split('\0').map(str::to_owned).collect::<BTreeSet<_>>()
    });
    assert_eq!(before, after);
}

#[test]
fn runtime_refuses_to_write_variables_to_disk() {
    let mut runtime = Command::new(binaries::coffer());
    runtime.args(["oci-runtime", "/run/coffer", "create", "--bundle", "/proc"]);
    assert_refused(Run::execute(&mut runtime, b""), "would be written to disk");
}

#[test]
#[ignore = "a benchmark: run .ci/long variables"]
fn hundred_variables_add_little_to_a_start() {
    const PAIRS: usize = 51;
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let _daemon = node.start_cluster();
    let lines = Vec::from_iter((0..100).map(|number| format!("V{number}={}", random_name())));
    create_shop(&engine, &node, &lines.join("\n"));
    node.scratch().file("shop/.env", lines.join("\n").as_bytes());
    let script = format!(
        "docker create --network=none --name docker --env-file .env box:1 sleep 1000
        docker create --network=none --name coffer --runtime=coffer {MOUNT} box:1 sleep 1000"
    );
    shell(&engine, &node, &script).assert_success();
    let time_start = |name: &str| {
        let start = Instant::now();
        let response = engine.call("POST", &format!("/containers/{name}/start"), "").unwrap();
        let elapsed = start.elapsed();
        assert_eq!(response.status, 204, "{response:?}");
        docker(&engine, &["kill", name]).assert_success();
        elapsed
    };
    let mut pairs = [(); PAIRS].map(|()| ["docker", "coffer"].map(time_start));
    pairs.sort_by_key(|[plain, coffer]| coffer.saturating_sub(*plain));
    let [plain, coffer] = pairs[PAIRS / 2];
    let ratio = coffer.div_duration_f64(plain);
    println!("median pair: {plain:?} with --env-file, {coffer:?} with Coffer ({ratio:.2})");
    assert!(coffer < plain + Duration::from_millis(50));
}
