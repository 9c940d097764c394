//! Tests tasks that run as containers on a node's Docker Engine. They read their secrets like any
//! other task.

use std::fs;

use coffer_tests::engine::Engine;
use coffer_tests::registry::Registry;
use coffer_tests::supervisor::{assert_reads_survived, kill_daemon};
use coffer_tests::{Daemon, Node, Run, wait_for, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// A script that prints the secret whenever it changes.
const READER: &str = "echo conf $(cat /etc/app/conf) $(cat /plain) $A $(id -u); while :; do \
    now=$(cat /run/secrets/pw) || echo failed; [ \"$now\" = \"$old\" ] || echo \"reads $now\"; old=$now; done";

/// Returns an engine with an image, and a node that uses it to run containers.
fn node() -> (Engine, &'static str, Node) {
    let engine = Engine::for_test();
    let image = engine.image();
    let environment = engine.environment();
    (engine, image, Node::for_test().with_environment(environment))
}

pub(super) fn containers(engine: &Engine) -> Vec<Value> {
    let response = engine.call("GET", "/containers/json?all=1", "").expect("the engine responds");
    let containers: Value = serde_json::from_str(&response.body).expect("the output is valid JSON");
    containers.as_array().cloned().unwrap_or_default()
}

pub(super) fn states(node: &Node, service: &str) -> String {
    let format = "{{.CurrentState}}|{{.Error}}";
    node.coffer(&["service", "ps", "--no-trunc", "--format", format, service]).stdout
}

// Covers case D47 in docs/attacks.md.
#[test]
#[ignore = "needs Docker: run .ci/run"]
fn container_reads_secrets_across_rotations_and_daemon_kills() {
    let (engine, image, node) = node();
    let daemon = Daemon::start(&node, node.supervisor());
    node.coffer(&["cluster", "init"]).assert_ok();
    node.create_secret("pw", b"one");
    node.coffer_with_input(&["config", "create", "conf", "-"], b"port=1").assert_ok();
    node.coffer_with_input(&["config", "create", "plain", "-"], b"plain").assert_ok();
    let grants =
        ["--secret", "pw", "--config", "source=conf,target=/etc/app/conf", "--config", "plain"];
    let create_args = ["service", "create", "-d", "--name", "web", "-e", "A={{.Service.Name}}"];
    let health = ["--health-cmd", "test -e /run/secrets/pw", "--health-interval", "100ms"];
    let args = [&create_args[..], &grants, &health, &[image, "sh", "-c", READER]].concat();
    wait_until("the cluster supports images", || node.coffer(&args).code == Some(0));
    let (output, _) = node.wait_for_logs("web", "reads one");
    assert!(output.contains("conf port=1 plain web 0"), "{output}");
    node.assert_no_mount();
    wait_until("the task is healthy", || states(&node, "web").starts_with("Running"));
    let [container] = &containers(&engine)[..] else { panic!("expected exactly one container") };
    let task = node.coffer(&["service", "ps", "-q", "--no-trunc", "web"]).assert_ok_trimmed();
    assert_eq!(container["Names"][0].as_str(), Some(&*format!("/web.1.{task}")));
    assert_eq!(container["Labels"]["com.docker.swarm.service.name"], "web");
    for round in 0..2 {
        kill_daemon(&node);
        let value = format!("value-{round}");
        node.coffer_with_input(&["secret", "rotate", "pw", "-"], value.as_bytes()).assert_ok();
        let logs = node.wait_for_logs("web", &format!("reads {value}"));
        assert_reads_survived(&daemon, logs, round + 1);
    }
    let [current] = &containers(&engine)[..] else { panic!("expected exactly one container") };
    assert_eq!(current["Id"], container["Id"], "the container should not be replaced");
    assert!(states(&node, "web").starts_with("Running"), "{}", states(&node, "web"));
    node.coffer(&["service", "rm", "web"]).assert_ok();
    wait_until("the container is gone", || containers(&engine).is_empty());
    // With `--secret-update restart`, the container is replaced only when a value changes.
    let restart_args = ["--secret", "pw", "--secret-update", "restart", image, "sh", "-c", READER];
    node.coffer(&[&create_args[..], &restart_args].concat()).assert_ok();
    node.wait_for_logs("web", "reads value-1");
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"last").assert_ok();
    node.wait_for_logs("web", "reads last");
    assert_eq!(states(&node, "web").lines().count(), 2, "{}", states(&node, "web"));
    node.coffer(&["service", "rm", "web"]).assert_ok();
    daemon.stop();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn exited_container_is_reported_and_removed() {
    let (engine, image, node) = node();
    let daemon = node.start_cluster();
    let create = |name: &str, flags: &[&str], command: &[&str]| {
        let create_args =
            ["service", "create", "-d", "--restart-condition", "none", "--name", name];
        let args = [&create_args[..], flags, command].concat();
        wait_until("the cluster supports images", || node.coffer(&args).code == Some(0));
    };
    create("code", &[], &[image, "sh", "-c", "echo out; echo err >&2; exit 3"]);
    create("entry", &["--entrypoint", "echo 'from here'"], &[image, "to", "there"]);
    create("nothing", &[], &[image, "/no/such/program"]);
    create("missing", &[], &["localhost/no/such/image"]);
    node.coffer_with_input(&["config", "create", "conf", "-"], b"x").assert_ok();
    create("over", &["--config", "source=conf,target=/bin"], &[image, "true"]);
    wait_until("the task has failed", || states(&node, "code").contains("Failed"));
    assert!(states(&node, "code").contains("task: non-zero exit (3)"), "{}", states(&node, "code"));
    let (out, err) = node.wait_for_logs("code", "err");
    assert!(out.contains("out") && err.contains("err"), "{out}{err}");
    node.wait_for_logs("entry", "from here to there");
    wait_until("the task is complete", || states(&node, "entry").contains("Complete"));
    for (name, reason) in [
        ("nothing", "/no/such/program"),
        ("missing", "no/such/image"),
        ("over", "cannot overwrite directory"),
    ] {
        wait_until("the task is rejected", || states(&node, name).contains("Rejected"));
        assert!(states(&node, name).contains(reason), "{}", states(&node, name));
    }
    create(
        "deaf",
        &["--stop-grace-period", "100ms"],
        &[image, "sh", "-c", "trap '' TERM; echo ready; while :; do sleep 1; done"],
    );
    node.wait_for_logs("deaf", "ready");
    // If the container's helper process is killed, the daemon still finds and removes the
    // container.
    let helper = wait_for("the container's helper", || {
        let name_of = |pid| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        daemon.process_tree().into_iter().find(|process| name_of(process.pid) == "cofferd-docker\n")
    });
    let helper = Pid::from_raw(helper.pid.try_into().unwrap()).unwrap();
    kill_process(helper, Signal::KILL).unwrap();
    wait_until("no container is left", || containers(&engine).is_empty());
    assert!(states(&node, "deaf").contains("helper process"), "{}", states(&node, "deaf"));
    daemon.stop();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn image_health_check_applies_unless_the_service_overrides_it() {
    let (engine, image, node) = node();
    let daemon = node.start_cluster();
    let docker = |args: &[&str]| {
        let mut docker = engine.client();
        docker.env("DOCKER_HOST", format!("unix://{}", engine.socket().display())).args(args);
        Run::execute(&mut docker, b"").assert_ok()
    };
    docker(&["create", "--name", "base", image, "true"]);
    let check = "HEALTHCHECK --interval=100ms --retries=2 CMD test ! -e /sick";
    docker(&["commit", "--change", check, "base", "box:2"]);
    docker(&["rm", "base"]);
    let create = |name: &str, flags: &[&str]| {
        let script = "echo up; sleep 1; touch /sick; sleep 1000";
        let create_args =
            ["service", "create", "-d", "--restart-condition", "none", "--name", name];
        let args = [&create_args[..], flags, &["box:2", "sh", "-c", script]].concat();
        wait_until("the cluster supports images", || node.coffer(&args).code == Some(0));
    };
    create("left-alone", &["--no-healthcheck"]);
    create("watched", &[]);
    wait_until("the unhealthy task fails", || states(&node, "watched").contains("Failed"));
    assert!(states(&node, "watched").contains("unhealthy"), "{}", states(&node, "watched"));
    assert!(states(&node, "left-alone").contains("Running"), "{}", states(&node, "left-alone"));
    let output = node.coffer(&["service", "inspect", "left-alone"]).assert_ok();
    assert!(output.contains("NONE"), "{output}");
    daemon.stop();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn container_starts_with_its_service_settings() {
    let (engine, image, node) = node();
    let daemon = node.start_cluster();
    let dir = node.scratch().path("shared");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("file"), "from the node").unwrap();
    node.create_secret("pw", b"one");
    let bind = format!("type=bind,source={},target=/shared,readonly", dir.display());
    let flags = [
        "--mount",
        &bind,
        "--mount",
        "source=data-{{.Task.Slot}},target=/data",
        "--mount",
        "type=tmpfs,target=/t,tmpfs-size=1m",
        // The secrets are mounted on top of this tmpfs.
        "--mount",
        "type=tmpfs,target=/run",
        "--container-label",
        "a=b",
        "--limit-pids",
        "50",
        "--oom-score-adj",
        "300",
        "--ulimit",
        "nofile=64:128",
        "--cap-drop",
        "ALL",
        "--add-host",
        "db:10.0.0.1",
        "--publish",
        "8080:80",
        "--read-only",
        "--secret",
        "pw",
    ];
    let script = "echo reads $(cat /run/secrets/pw) $(cat /shared/file) $(cat /etc/hosts); \
                  touch /data/x /t/x /run/x && echo writes; touch /x || echo closed; sleep 1000";
    let create_args = ["service", "create", "-d", "--name", "web"];
    let args = [&create_args[..], &flags, &[image, "sh", "-c", script]].concat();
    wait_until("the cluster supports images", || node.coffer(&args).code == Some(0));
    let (output, _) = node.wait_for_logs("web", "closed");
    assert!(output.contains("reads one from the node") && output.contains("writes"), "{output}");
    assert!(output.contains("10.0.0.1 db"), "{output}");
    let [container] = &containers(&engine)[..] else { panic!("expected exactly one container") };
    assert_eq!(container["Labels"]["a"], "b");
    let path = format!("/containers/{}/json", container["Id"].as_str().unwrap());
    let details: Value =
        serde_json::from_str(&engine.call("GET", &path, "").unwrap().body).unwrap();
    let host_config = &details["HostConfig"];
    assert_eq!(host_config["OomScoreAdj"], 300);
    let port = &host_config["PortBindings"]["80/tcp"][0]["HostPort"];
    assert_eq!(
        (port, &host_config["ReadonlyRootfs"]),
        (&"8080".into(), &true.into()),
        "{host_config}"
    );
    assert!(host_config["Mounts"].to_string().contains("data-1"), "{host_config}");
    // A limit that this kernel does not support must not be dropped silently.
    let is_logged = || daemon.log().contains("ignored some task options");
    assert!(host_config["PidsLimit"] == 50 || is_logged(), "{host_config}");
    let output = node.coffer(&["service", "inspect", "-f", "{{json .Spec}}", "web"]).assert_ok();
    for part in ["\"Target\":\"/shared\"", "\"PublishedPort\":8080", "\"CapabilityDrop\":[\"ALL\"]"]
    {
        assert!(output.contains(part), "{part}: {output}");
    }
    // Only one task per node can publish a given port.
    node.coffer(&["service", "scale", "-d", "web=2"]).assert_ok();
    let update_args = ["service", "update", "-q", "--publish-rm", "80", "--network", "host", "web"];
    node.coffer(&update_args).assert_ok();
    let (output, _) = node.wait_for_logs("web", "closed");
    assert!(output.contains("reads one"), "{output}");
    daemon.stop();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn private_image_is_pulled_with_a_registry_secret() {
    let (engine, image, node) = node();
    let registry = Registry::serve_image(&engine, image);
    let daemon = node.start_cluster();
    let create_args = ["secret", "create", "ghcr", "-"];
    assert_eq!(node.coffer_with_input(&create_args, b"user:password\n").code, Some(0));
    let registry_addr = engine.host(registry.port());
    let image = format!("{registry_addr}/private/box:1");
    let create_once = ["service", "create", "-d", "--restart-condition", "none", "--name"];
    let create = |name: &str, flags: &[&str]| {
        let args = [&create_once[..], &[name], flags, &[&image, "echo", "it", "runs"]].concat();
        wait_until("the cluster supports images", || node.coffer(&args).code == Some(0));
    };
    create("stranger", &[]);
    wait_until("the task is rejected", || states(&node, "stranger").contains("Rejected"));
    let reason = states(&node, "stranger");
    assert!(reason.contains("cannot fetch image") && !reason.contains("password"), "{reason}");
    create("friend", &["--registry-secret", "ghcr"]);
    node.wait_for_logs("friend", "it runs");
    let by_digest = format!("{registry_addr}/private/box@{}", registry.digest);
    node.create_secret("wrong", b"user:wrong");
    node.create_secret("second", b"user:password");
    for (name, flags, state) in [
        ("anonymous", &[][..], "a private image needs"),
        ("guesser", &["--registry-secret", "wrong"], "a private image needs"),
        ("partner", &["--registry-secret", "second"], "Complete"),
    ] {
        node.coffer(&[&create_once[..], &[name], flags, &[&by_digest, "true"]].concat())
            .assert_success();
        wait_until(&format!("{name}: {state}"), || states(&node, name).contains(state));
    }
    create("thief", &[]);
    wait_until("the cached image is refused", || {
        states(&node, "thief").contains("a private image needs")
    });
    // No task holds the registry secret, and it cannot be removed while a service refers to it.
    assert!(!node.coffer(&["secret", "versions", "ghcr"]).assert_ok().contains("friend"));
    assert_ne!(node.coffer(&["secret", "rm", "ghcr"]).code, Some(0));
    // Docker's client sends its own registry credentials.
    assert_eq!(engine.call("DELETE", &format!("/images/{image}?force=1"), "").unwrap().status, 200);
    let dir = node.scratch().path("client");
    fs::create_dir(&dir).unwrap();
    let login =
        format!("{{\"auths\": {{\"{registry_addr}\": {{\"auth\": \"dXNlcjpwYXNzd29yZA==\"}}}}}}");
    fs::write(dir.join("config.json"), login).unwrap();
    let docker = |args: &[&str]| {
        let mut docker = engine.client();
        docker.env("DOCKER_CONFIG", &dir);
        docker.env("DOCKER_HOST", format!("unix://{}", node.socket().display())).args(args);
        Run::execute(&mut docker, b"")
    };
    let auth_flags = ["--with-registry-auth", "--no-resolve-image", "--restart-condition", "none"];
    let service_args = ["--name", "other", &image, "echo", "it", "runs"];
    docker(&[&["service", "create", "-d"][..], &auth_flags, &service_args].concat()).assert_ok();
    node.wait_for_logs("other", "it runs");
    let names = || node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok();
    assert!(names().contains("other.registry-auth"), "{}", names());
    docker(&["service", "rm", "other"]).assert_ok();
    assert_eq!(names(), "ghcr\nsecond\nwrong\n");
    daemon.stop();
}
