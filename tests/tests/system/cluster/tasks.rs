//! Tests tasks on workers. They receive their secrets, follow rotations and keep running without a
//! manager, and any manager can serve their logs.

use std::net::Shutdown;

use coffer_tests::cluster::{
    find_leader, form, id, join, leader, nodes, status, token, wait_for_listed_status,
};
use coffer_tests::processes::find_oldest_by_argument;
use coffer_tests::{Impostor, Node, needs, wait_for, wait_until};
use serde_json::Value;

/// A script that prints the secret whenever it changes.
const READER: &str = "while :; do now=$(cat /run/secrets/pw); [ \"$now\" = \"$old\" ] || echo \"reads $now\"; old=$now; sleep 0.02; done";

fn join_as_worker(worker: &Node, manager: &Node) -> String {
    join(worker, manager, &token(manager, "worker")).assert_ok_trimmed();
    let node_id = id(worker);
    wait_for_listed_status(manager, &node_id, "Ready");
    node_id
}

fn count_in_logs(manager: &Node, text: &str) -> usize {
    manager.coffer(&["service", "logs", "web"]).stdout.matches(text).count()
}

// Covers cases 61, D8 in docs/attacks.md.
#[test]
fn worker_task_reads_its_secret_and_follows_rotations() {
    let nodes = nodes::<2>();
    let [first, worker] = &nodes;
    let manager = first.start_cluster();
    let daemon = worker.start();
    join_as_worker(worker, first);
    first.create_secret("pw", b"one");
    let create_args = ["service", "create", "--name", "web", "--constraint", "node.role==worker"];
    let marker = format!("reader-of-{}", worker.scratch().name());
    let script = format!("{READER} # {marker}");
    let command = ["--secret", "pw", "--", "sh", "-c", &script];
    first.coffer(&[&create_args[..], &command].concat()).assert_ok();
    first.wait_for_logs("web", "reads one");
    first.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    first.wait_for_logs("web", "reads two");
    first.coffer(&["secret", "rollback", "pw"]).assert_ok();
    wait_until("the task reads the first value again", || count_in_logs(first, "reads one") == 2);
    let find_task = || find_oldest_by_argument(&marker);
    let before = find_task();
    // The task is unaffected while the manager is down.
    manager.stop();
    assert_eq!(find_task(), before);
    let _manager = first.start();
    wait_until("a leader is elected", || find_leader(&[first]).is_some());
    first.coffer_with_input(&["secret", "rotate", "pw", "-"], b"three").assert_ok();
    first.wait_for_logs("web", "reads three");
    assert_eq!(
        (count_in_logs(first, "reads"), count_in_logs(first, "reads one")),
        (4, 2),
        "the task should not have restarted"
    );
    wait_until("the service is listed as holding the version", || {
        let versions = first.coffer(&["secret", "versions", "pw"]).assert_ok();
        versions.lines().any(|line| line.contains("web") && line.contains('3'))
    });
    first.coffer(&["service", "rm", "web"]).assert_ok();
    wait_until("the task has exited", || find_task().is_none());
    daemon.stop();
    worker.assert_nothing_runs();
}

/// Changes the role of a node that runs a task, and checks that the task keeps running.
fn assert_task_survives(change: &str, initial_role: &str, expected_status: &str) {
    let [first, second] = nodes::<2>();
    let _manager = first.start_cluster();
    let daemon = second.start();
    join(&second, &first, &token(&first, initial_role)).assert_ok();
    let node_id = id(&second);
    first.create_secret("pw", b"one");
    let marker = format!("reader-of-{}", second.scratch().name());
    let constraint = format!("node.id=={node_id}");
    let script = format!("{READER} # {marker}");
    let create_args =
        ["service", "create", "--name", "web", "--constraint", &constraint, "--secret", "pw"];
    first.coffer(&[&create_args[..], &["--", "sh", "-c", &script]].concat()).assert_ok();
    first.wait_for_logs("web", "reads one");
    let tasks = || first.coffer(&["service", "ps", "-q", "web"]).assert_ok();
    let before = tasks();

    first.coffer(&["node", change, &node_id]).assert_ok();
    wait_until("the node has its new role", || {
        let is_worker = |status: Value| status["ConnectedManager"].is_string();
        status(&second).is_some_and(|status| is_worker(status) == (change == "demote"))
    });
    wait_for_listed_status(&first, &node_id, expected_status);
    first.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    let (output, _) = first.wait_for_logs("web", "reads two");
    assert_eq!(output.matches("reads one").count(), 1, "the task's log should be kept: {output}");
    wait_until("the task reports the new version", || {
        let args = ["secret", "versions", "--format", "{{.Version}} {{.HeldBy}}", "pw"];
        first.coffer(&args).assert_ok().lines().any(|line| line == "2 web")
    });
    assert_eq!(tasks(), before);
    assert!(!daemon.log().contains("still reading from this manager"), "{}", daemon.log());
    daemon.stop();
    assert_eq!(find_oldest_by_argument(&marker), None);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn a_task_survives_the_promotion_of_its_node() {
    assert_task_survives("promote", "worker", "Ready Reachable");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn a_task_survives_the_demotion_of_its_node() {
    assert_task_survives("demote", "manager", "Ready");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn any_manager_serves_logs_from_all_nodes() {
    let nodes = nodes::<4>();
    let mut daemons: Vec<_> = form(&nodes[..3]).into_iter().map(Some).collect();
    let worker = nodes[3].start();
    join_as_worker(&nodes[3], &nodes[1]);
    let create_args = ["service", "create", "--name", "web", "--mode", "global"];
    let command = ["--", "sh", "-c", "echo from $$; exec sleep 1000"];
    nodes[0].coffer(&[&create_args[..], &command].concat()).assert_ok();
    for node in &nodes[..3] {
        wait_until("logs from all four tasks arrive", || count_in_logs(node, "from ") == 4);
    }
    // Incomplete logs must be reported as incomplete.
    worker.kill();
    for node in &nodes[..3] {
        let partial = node.coffer(&["service", "logs", "web"]);
        assert_eq!(partial.code, Some(1), "{partial:?}");
        let errors = partial.stderr.matches("missing because they are unreachable");
        assert_eq!(errors.count(), 1, "{partial:?}");
    }
    drop(daemons.drain(..));
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn worker_reopens_its_output_connection_within_a_session() {
    needs::root();
    let [first, worker] = nodes::<2>();
    let manager = first.start_cluster();
    let daemon = worker.start();
    join_as_worker(&worker, &first);
    first.create_secret("pw", b"one");
    let create_args = ["service", "create", "--name", "web", "--constraint", "node.role==worker"];
    let command =
        ["--secret", "pw", "--", "sh", "-c", "cat /run/secrets/pw; echo; exec sleep 1000"];
    first.coffer(&[&create_args[..], &command].concat()).assert_ok();
    let wait_for_output = || {
        wait_until("the worker's logs arrive", || count_in_logs(&first, "| one") == 1);
        wait_until("the worker's secret opens arrive", || {
            first.coffer(&["audit", "--log", "opens"]).stdout.contains("service/web")
        });
    };
    wait_for_output();
    // The test cannot tell the session and output connections apart, so close each in turn until it
    // closes only the output connection.
    let sessions = || daemon.log().matches("opened a session").count();
    for attempt in 0.. {
        // Rotate the leader's key. The session stays open, but a new connection requires the worker
        // to learn the new key.
        first.coffer(&["node", "renew", "self"]).assert_ok();
        wait_until("the leader's key changes", || {
            manager.log().matches("this manager has a new peer key").count() > attempt
        });
        let connections = wait_for("exactly two connections", || {
            Some(daemon.tcp_connections()).filter(|connections| connections.len() == 2)
        });
        let before = sessions();
        connections[(attempt + 1) % 2].shutdown(Shutdown::Both).unwrap();
        drop(connections);
        wait_for_output();
        if sessions() == before {
            break;
        }
        assert!(attempt < 20, "the session never survived");
    }
    daemon.stop();
}

#[test]
fn follower_rejects_a_log_listener() {
    let nodes = nodes::<2>();
    let _daemons = form(&nodes);
    let leader_index = leader(&nodes.each_ref());
    let caller = Impostor::from_node(&nodes[leader_index]).without_forwarding();
    let path = "/docker.swarmkit.v1.LogBroker/ListenSubscriptions";
    let response = caller.first_response(&nodes[1 - leader_index], path, Vec::new());
    assert_eq!(response.unwrap_err().message(), "this manager is not the leader");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn template_is_rendered_on_the_tasks_node() {
    let nodes = nodes::<2>();
    let [first, worker] = &nodes;
    let manager = first.start_cluster();
    let daemon = worker.start();
    let node_id = join_as_worker(worker, first);
    first.create_secret("pw", b"one");
    let create_args = ["config", "create", "--template-driver", "golang", "app", "-"];
    first.coffer_with_input(&create_args, b"{{secret \"pw\"}} at {{.Node.ID}}").assert_ok();
    let create_args = ["service", "create", "--name", "web", "--constraint", "node.role==worker"];
    let script = "while :; do cat /run/configs/app; echo; sleep 0.1; done";
    let command = ["--secret", "pw", "--config", "app", "--", "sh", "-c", script];
    first.coffer(&[&create_args[..], &command].concat()).assert_ok();
    first.wait_for_logs("web", &format!("one at {node_id}"));
    first.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    first.wait_for_logs("web", &format!("two at {node_id}"));
    first.coffer(&["service", "rm", "web"]).assert_ok();
    drop((manager, daemon));
}
