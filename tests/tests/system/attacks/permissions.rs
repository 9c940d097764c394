//! Privilege escalation attempts by members of the socket's group, and by workers that claim
//! another node's hostname.

use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;

use coffer_tests::cluster::{form, id, join, nodes, token, wait_for_listed_status};
use coffer_tests::{Node, Operator, needs, wait_until};

#[track_caller]
fn assert_root_only(operator: &Operator, args: &[&str]) {
    let run = operator.coffer(args);
    let is_refused = run.code == Some(1) && run.stderr.contains("only root may");
    // Check that no join token or unlock key is printed. Both start with "SWM".
    assert!(is_refused && !run.stdout.contains("SWM"), "{args:?}: {run:?}");
}

/// Sends a GET request to the Docker API and returns the raw response.
fn docker(node: &Node, path: &str) -> String {
    let mut stream = UnixStream::connect(node.socket()).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: d\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn socket_group_member_cannot_escalate_to_manager_or_root() {
    needs::root();
    let nodes = nodes::<3>();
    let (managers, worker) = nodes.split_at(2);
    let mut daemons = form(managers);
    daemons.push(worker[0].start());
    let [worker_token, manager_token] = ["worker", "manager"].map(|role| token(&managers[0], role));
    join(&worker[0], &managers[0], &worker_token).assert_ok();
    let worker = id(&worker[0]);
    // Try both the leader and a follower, which forwards calls.
    for node in managers {
        let operator = Operator::new(node).with_roles();
        for args in [
            &["cluster", "join-token", "-q", "manager"][..],
            &["cluster", "join-token", "-q", "--rotate", "manager"],
            &["cluster", "join-token", "create", "-q", "--role", "manager"],
            &["node", "promote", &worker],
            &["node", "demote", &id(&managers[0])],
            &["node", "update", "--role", "manager", "--label-add", "a=b", &worker],
            &["node", "reenroll", &id(&managers[1])],
            &["node", "reenroll", &worker],
            &["node", "renew", &worker],
            &["cluster", "ca", "--rotate", "--detach"],
            &["cluster", "update", "--autolock=true"],
            &["cluster", "unlock-key"],
            &["cluster", "leave", "--force"],
            &["cluster", "init", "--force-new-cluster", "-y"],
            &["service", "create", "--name", "evil", "--user", "1000", "--", "id"],
        ] {
            assert_root_only(&operator, args);
        }
        let swarm = operator.run_as(|node| docker(node, "/v1.41/swarm"));
        assert!(swarm.starts_with("HTTP/1.1 200") && swarm.contains(&worker_token), "{swarm}");
        assert!(swarm.contains("only root may see the managers' join token"), "{swarm}");
        assert!(!swarm.contains(&manager_token), "the managers' token is shown");

        // Commands that cannot escalate privileges are still allowed.
        assert_eq!(
            operator.coffer(&["cluster", "join-token", "-q", "worker"]).assert_ok_trimmed(),
            worker_token
        );
        operator.coffer(&["node", "update", "--label-add", "rack=a", &worker]).assert_ok();
        operator.coffer(&["node", "update", "--availability", "pause", &worker]).assert_ok();
    }
    assert_eq!(token(&managers[0], "manager"), manager_token, "the token should be unchanged");
    let role = managers[0].coffer(&["node", "inspect", "--format", "{{.Spec.Role}}", &worker]);
    assert_eq!(role.assert_ok_trimmed(), "worker");
}

#[test]
fn spoofed_hostname_gains_no_secret_or_role() {
    let nodes = nodes::<2>();
    let [manager, worker] = &nodes;
    let _daemons = [manager.start_cluster(), worker.start()];
    // Both nodes run on this machine, so the worker reports the same hostname as the manager.
    join(worker, manager, &token(manager, "worker")).assert_ok();
    let manager_id = id(manager);
    let worker_id = id(worker);
    let hostname =
        manager.coffer(&["node", "inspect", "--format", "{{.Description.Hostname}}", &manager_id]);
    let hostname = hostname.assert_ok_trimmed();
    wait_for_listed_status(manager, &worker_id, "Ready");

    let refused = manager.coffer(&["node", "promote", &hostname]);
    let mentions_both =
        [&manager_id, &worker_id].iter().all(|id| refused.stderr.contains(id.as_str()));
    assert!(refused.code == Some(1) && mentions_both, "{refused:?}");

    manager.create_secret("pw", b"value");
    manager.coffer(&["node", "update", "--availability", "drain", &manager_id]).assert_ok();
    let constraint = format!("node.hostname=={hostname}");
    let create_args = ["service", "create", "--detach", "--name", "db", "--secret", "pw"];
    let command =
        ["--constraint", &constraint, "--", "sh", "-c", "cat /run/secrets/pw; echo; sleep 999"];
    manager.coffer(&[&create_args[..], &command].concat()).assert_ok();
    let hint = format!("coffer node confirm {worker_id}");
    wait_until("the task shows the hint", || docker(manager, "/v1.41/tasks").contains(&hint));
    assert_eq!(manager.coffer(&["node", "ps", "-q", &worker_id]).assert_ok(), "");
    let output = manager.coffer(&["node", "confirm", &worker_id]).assert_ok();
    assert_eq!(output, format!("Node {worker_id} is confirmed as {hostname}.\n"));
    manager.wait_for_logs("db", "value");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn only_root_can_reach_the_proxied_docker_engine() {
    needs::root();
    let [node] = nodes::<1>();
    let socket = node.scratch().path("docker.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let response =
                b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\nConnection: close\r\n\r\nengine";
            if matches!(stream.read(&mut [0; 4096]), Ok(1..)) {
                stream.write_all(response).ok();
            }
        }
    });
    let host = ("COFFERD_DOCKER_HOST".to_owned(), format!("unix://{}", socket.display()));
    let node = node.with_environment(vec![host]);
    let _daemon = node.start_cluster();
    let operator = Operator::new(&node);
    for path in ["/v1.41/containers/json", "/containers/json", "/images/../volumes", "/exec/a/json"]
    {
        assert!(docker(&node, path).ends_with("engine"), "{path}");
        let output = operator.run_as(|node| docker(node, path));
        assert!(output.contains("none is available to you on this node"), "{path}: {output}");
    }
}
