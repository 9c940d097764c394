//! Tests an unmodified Docker Engine as a worker for managers that run `cofferd`.

mod client;
mod failures;
mod images;
mod import;
mod managers;
mod mixed;
mod real_stacks;
mod stacks;
mod suites;
mod swarm;
pub(crate) mod tutorial;
mod unavailable;

use coffer_tests::engine::Engine;
use coffer_tests::{Node, cluster, faketime, wait_for, wait_until};
use serde_json::Value;

use images::{containers, states};

const DAY: i64 = 86_400;
const PORT: u16 = 2377;

/// Returns a manager that listens on an address the engine can reach.
fn manager(engine: &Engine) -> Node {
    Node::for_test().listening_at(&engine.host(PORT))
}

fn inspect(manager: &Node, id: &str) -> Value {
    let output = manager.coffer(&["node", "inspect", id]).assert_ok();
    let nodes: Value = serde_json::from_str(&output).expect("the output is valid JSON");
    nodes[0].clone()
}

/// Returns the ID of the only worker that a manager lists.
fn worker(manager: &Node) -> Option<String> {
    let format = "{{.ID}} {{.ManagerStatus}}";
    let lines = manager.coffer(&["node", "ls", "--format", format]).stdout;
    let mut ids = lines.lines().filter_map(|line| line.strip_suffix(' '));
    ids.next().map(str::to_owned)
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn engine_joins_as_worker_and_is_drained_and_removed() {
    let engine = Engine::for_test();
    let node = manager(&engine);
    let daemon = node.start_cluster();
    let refused = engine.join(&engine.host(PORT), &cluster::token(&node, "manager"));
    assert!(refused.body.contains("a Docker Engine can only join as a worker"), "{refused:?}");
    assert_eq!(worker(&node), None, "the rejected join should leave no node record");
    let response = engine.leave();
    assert!([200, 503].contains(&response.status), "{response:?}");
    let token = cluster::token(&node, "worker");
    let joined = engine.join(&engine.host(PORT), &token);
    assert_eq!(joined.status, 200, "{joined:?}\n{}", engine.log());
    let id = wait_for("the engine is listed", || worker(&node));
    cluster::wait_for_listed_status(&node, &id, "Ready");
    assert_eq!(engine.swarm()["NodeID"], id.as_str());
    let record = inspect(&node, &id);
    let description = &record["Description"];
    let version = description["Engine"]["EngineVersion"].as_str().unwrap_or_default();
    assert!(version.starts_with(|c: char| c.is_ascii_digit()), "{record}");
    assert_eq!(description["Engine"]["Labels"]["shelf"], "3", "{record}");
    assert_eq!(description["Platform"]["OS"], "linux", "{record}");
    assert_eq!(record["Spec"]["Role"], "worker");
    // The engine follows a root CA rotation like any other node.
    let rotation = node.coffer(&["cluster", "ca", "--rotate"]);
    assert!(rotation.stdout.contains("rotated TLS certificates: 2/2 nodes"), "{rotation:?}");
    cluster::wait_for_listed_status(&node, &id, "Ready");
    let kinds = node.coffer(&["cluster", "ca", "log", "--format", "{{.Kind}}"]).assert_ok();
    assert_eq!(kinds.lines().filter(|kind| *kind == "root").count(), 2, "{kinds}");
    let output = node.coffer(&["node", "renew", &id]).assert_ok();
    assert!(output.ends_with("has a new certificate.\n"), "{output}");
    let promotion = node.coffer(&["node", "promote", &id]);
    assert!(promotion.stderr.contains("is a Docker Engine"), "{promotion:?}");
    node.coffer(&["node", "update", "--availability", "drain", &id]).assert_ok();
    assert_eq!(inspect(&node, &id)["Spec"]["Availability"], "drain");
    let removal = node.coffer(&["node", "rm", &id]);
    assert!(removal.stderr.contains("is not down and can't be removed"), "{removal:?}");
    node.coffer(&["node", "rm", "--force", &id]).assert_ok();
    wait_until("the removed engine is rejected", || {
        engine.log().contains("may not make this call")
    });
    assert_eq!(worker(&node), None);
    assert_eq!(engine.leave().status, 200);
    // The engine rejoins as a new node. The token was rotated along with the root CA.
    let token = cluster::token(&node, "worker");
    assert_eq!(engine.join(&engine.host(PORT), &token).status, 200);
    let new_id = wait_for("the engine is listed", || worker(&node));
    assert_ne!(new_id, id);
    daemon.stop();
}

/// The manager issues the certificate with its clock 75 days behind, so four fifths of the lifetime
/// have already passed. The engine should renew it as usual and continue over new connections.
#[test]
#[ignore = "needs Docker: run .ci/run"]
fn an_engine_renews_its_certificate() {
    let engine = Engine::for_test();
    let node = manager(&engine);
    let node = {
        let environment = faketime::environment(&node);
        node.with_environment(environment)
    };
    faketime::step(&node, -75 * DAY);
    let _daemon = node.start_cluster();
    let joined = engine.join(&engine.host(PORT), &cluster::token(&node, "worker"));
    assert_eq!(joined.status, 200, "{joined:?}\n{}", engine.log());
    let id = wait_for("the engine is listed", || worker(&node));
    cluster::wait_for_listed_status(&node, &id, "Ready");
    let expiry = || inspect(&node, &id)["CertificateExpiry"].as_u64().unwrap_or_default();
    let first_expiry = expiry();
    faketime::step(&node, 0);
    wait_until("the engine has a newer certificate", || {
        expiry() > first_expiry + 70 * DAY.unsigned_abs()
    });
    cluster::wait_for_listed_status(&node, &id, "Ready");
}

/// A script that prints its secret and configs, and exits on SIGTERM.
const READER: &str = "echo reads $(cat /run/secrets/pw) $(cat /etc/conf) $(cat /plain) $A; trap 'exit 0' TERM; \
    while :; do sleep 0.1; done";

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn engine_runs_services_and_replaces_tasks_on_secret_rotation() {
    let engine = Engine::for_test();
    let image = engine.image();
    let node = manager(&engine);
    let daemon = node.start_cluster();
    let joined = engine.join(&engine.host(PORT), &cluster::token(&node, "worker"));
    assert_eq!(joined.status, 200, "{joined:?}\n{}", engine.log());
    let id = wait_for("the engine is listed", || worker(&node));
    cluster::wait_for_listed_status(&node, &id, "Ready");
    node.create_secret("pw", b"one");
    node.coffer_with_input(&["config", "create", "conf", "-"], b"port=1").assert_ok();
    let template = ["config", "create", "--template-driver", "golang", "plain", "-"];
    node.coffer_with_input(&template, b"{{if secret `pw`}}plain{{end}}").assert_ok();
    let grants =
        ["--secret", "pw", "--config", "source=conf,target=/etc/conf", "--config", "plain"];
    let create_args = ["service", "create", "-d", "--name", "web", "-e", "A={{.Service.Name}}"];
    let args = [&create_args[..], &grants, &[image, "sh", "-c", READER]].concat();
    wait_until("the cluster supports images", || node.coffer(&args).code == Some(0));
    node.wait_for_logs("web", "reads one port=1 plain web");
    wait_until("the task is healthy", || states(&node, "web").starts_with("Running"));
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    node.wait_for_logs("web", "reads two port=1 plain web");
    let running_count = || {
        let is_running = |container: &Value| container["State"] == "running";
        containers(&engine).into_iter().filter(is_running).count()
    };
    wait_until("only the new container is running", || running_count() == 1);
    let holders = node.coffer(&["secret", "versions", "pw"]).assert_ok();
    assert!(holders.lines().any(|line| line.starts_with('2') && line.contains("web")), "{holders}");
    // An exit status from the engine is shown like any other task's.
    let create_once = ["service", "create", "-d", "--restart-condition", "none", "--name"];
    node.coffer(
        &[&create_once[..], &["code", image, "sh", "-c", "echo last words; exit 3"]].concat(),
    )
    .assert_ok();
    wait_until("the task has failed", || states(&node, "code").contains("task: non-zero exit (3)"));
    node.wait_for_logs("code", "last words");
    // The engine must never evaluate a template, whether a team wrote it or a team's template
    // produced it.
    let quoted = ["quoted", "-e", "A={{`{{.Task.ID}}`}}", image, "sh", "-c", "echo $A"];
    node.coffer(&[&create_once[..], &quoted].concat()).assert_ok();
    node.wait_for_logs("quoted", "{{.Task.ID}}");
    let bomb = "A={{$a := `0123456789`}}{{range 30}}{{$a = print $a $a}}{{end}}";
    node.coffer(&[&create_once[..], &["bomb", "-e", bomb, image, "true"]].concat()).assert_ok();
    wait_until("the manager rejects the template", || {
        states(&node, "bomb").contains("MiB of work")
    });
    node.coffer(&["service", "rm", "quoted", "bomb"]).assert_ok();
    // The engine accepts a TTY and a log driver, and reports each task's container ID.
    let tty_args = ["service", "create", "-d", "--name", "tty", "--tty", "--log-driver", "local"];
    node.coffer(&[&tty_args[..], &["--stop-grace-period", "0s", image, "sleep", "1000"]].concat())
        .assert_ok();
    let container = wait_for("the container ID is reported", || {
        let output =
            node.coffer(&["service", "ps", "--format", "{{.ContainerID}}", "tty"]).assert_ok();
        Some(output.trim().to_owned()).filter(|id| !id.is_empty())
    });
    let details = engine.call("GET", &format!("/containers/{container}/json"), "").unwrap().body;
    assert!(
        details.contains(r#""Tty":true"#) && details.contains(r#""Type":"local""#),
        "{details}"
    );
    node.coffer(&["service", "rm", "tty"]).assert_ok();
    // Draining the node stops its containers.
    node.coffer(&["node", "update", "--availability", "drain", &id]).assert_ok();
    wait_until("no container is running", || running_count() == 0);
    node.coffer(&["node", "update", "--availability", "active", &id]).assert_ok();
    wait_until("the task is running again", || states(&node, "web").starts_with("Running"));
    node.coffer(&["service", "rm", "web", "code"]).assert_ok();
    wait_until("no container is left", || containers(&engine).is_empty());
    let tasks = || node.coffer(&["node", "ps", "-q", &id]).assert_ok();
    wait_until("no task is listed", || tasks().is_empty());
    node.coffer(&["secret", "destroy", "-f", "--version", "1", "pw"]).assert_ok();
    daemon.stop();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn joining_with_dockers_token_explains_the_mistake() {
    let engine = Engine::for_test();
    let [coffer, joiner] = cluster::nodes::<2>();
    let _daemons = (coffer.start_cluster(), joiner.start());
    let docker = format!("{}:{PORT}", engine.address());
    let init = serde_json::json!({ "ListenAddr": docker, "AdvertiseAddr": docker });
    let response = engine.call("POST", "/swarm/init", &init.to_string()).unwrap();
    assert_eq!(response.status, 200, "{response:?}");
    let swarm: Value =
        serde_json::from_str(&engine.call("GET", "/swarm", "").unwrap().body).unwrap();
    let dockers_token = swarm["JoinTokens"]["Worker"].as_str().unwrap();
    for token in [dockers_token, &cluster::token(&coffer, "worker")] {
        let run = joiner.coffer(&["cluster", "join", "--token", token, &docker]);
        assert!(run.stderr.contains("is a Docker Swarm manager, not a Coffer manager"), "{run:?}");
    }
    let nodes: Value =
        serde_json::from_str(&engine.call("GET", "/nodes", "").unwrap().body).unwrap();
    assert_eq!(nodes.as_array().unwrap().len(), 1, "no node was added to Docker's swarm");
    let run = cluster::join(&joiner, &coffer, dockers_token);
    assert!(run.stderr.contains("'docker swarm join-token' does not work"), "{run:?}");
}
