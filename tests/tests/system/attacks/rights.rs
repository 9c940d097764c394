//! Members of the socket's group who would be root, and workers that say they are somebody else.

use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;

use coffer_tests::cluster::{form, id, join, nodes, token, wait_listed};
use coffer_tests::node::is_root;
use coffer_tests::{Node, Operator, skipped, wait_until};

#[track_caller]
fn assert_roots(operator: &Operator, args: &[&str]) {
    let run = operator.coffer(args);
    let is_refused = run.code == Some(1) && run.stderr.contains("only root may");
    // Tokens and unlock keys begin so.
    assert!(is_refused && !run.stdout.contains("SWM"), "{args:?}: {run:?}");
}

/// What Docker's API answers.
fn docker(node: &Node, path: &str) -> String {
    let mut stream = UnixStream::connect(node.socket()).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: d\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn a_member_of_the_sockets_group_makes_no_manager_and_runs_nothing_as_root() {
    if !is_root() {
        return skipped("needs root, to be another user");
    }
    let Some(nodes) = nodes::<3>() else { return };
    let (managers, worker) = nodes.split_at(2);
    let mut daemons = form(managers);
    daemons.push(worker[0].start());
    let [of_workers, of_managers] = ["worker", "manager"].map(|role| token(&managers[0], role));
    join(&worker[0], &managers[0], &of_workers).said();
    let worker = id(&worker[0]);
    // By a manager that leads and by one that hands calls on.
    for node in managers {
        let operator = Operator::of(node);
        for args in [
            &["swarm", "join-token", "-q", "manager"][..],
            &["swarm", "join-token", "-q", "--rotate", "manager"],
            &["swarm", "join-token", "create", "-q", "--role", "manager"],
            &["node", "promote", &worker],
            &["node", "demote", &id(&managers[0])],
            &["node", "update", "--role", "manager", "--label-add", "a=b", &worker],
            &["node", "reenroll", &id(&managers[1])],
            &["node", "reenroll", &worker],
            &["node", "renew", &worker],
            &["swarm", "ca", "--rotate", "--detach"],
            &["swarm", "update", "--autolock=true"],
            &["swarm", "unlock-key"],
            &["swarm", "leave", "--force"],
            &["swarm", "init", "--force-new-cluster", "-y"],
            &["service", "create", "--name", "evil", "--user", "1000", "--", "id"],
        ] {
            assert_roots(&operator, args);
        }
        let swarm = operator.does(|node| docker(node, "/v1.41/swarm"));
        assert!(swarm.starts_with("HTTP/1.1 200") && swarm.contains(&of_workers), "{swarm}");
        assert!(swarm.contains("only root may see the managers' join token"), "{swarm}");
        assert!(!swarm.contains(&of_managers), "the managers' token is shown");

        // All else goes on.
        assert_eq!(operator.coffer(&["swarm", "join-token", "-q", "worker"]).word(), of_workers);
        operator.coffer(&["node", "update", "--label-add", "rack=a", &worker]).said();
        operator.coffer(&["node", "update", "--availability", "pause", &worker]).said();
    }
    assert_eq!(token(&managers[0], "manager"), of_managers, "nothing was changed");
    let role = managers[0].coffer(&["node", "inspect", "--format", "{{.Spec.Role}}", &worker]);
    assert_eq!(role.word(), "worker");
}

#[test]
fn a_worker_gets_neither_a_secret_nor_a_role_by_what_it_calls_itself() {
    let Some(nodes) = nodes::<2>() else { return };
    let [manager, worker] = &nodes;
    let _daemons = [manager.start_cluster(), worker.start()];
    // Both are on this machine, so the worker calls itself as the manager does.
    join(worker, manager, &token(manager, "worker")).said();
    let (own, liar) = (id(manager), id(worker));
    let hostname =
        manager.coffer(&["node", "inspect", "--format", "{{.Description.Hostname}}", &own]);
    let hostname = hostname.word();
    wait_listed(manager, &liar, "Ready");

    let refused = manager.coffer(&["node", "promote", &hostname]);
    let names_both = [&own, &liar].iter().all(|id| refused.stderr.contains(id.as_str()));
    assert!(refused.code == Some(1) && names_both, "{refused:?}");

    manager.secret("pw", b"value");
    manager.coffer(&["node", "update", "--availability", "drain", &own]).said();
    let constraint = format!("node.hostname=={hostname}");
    let create = ["service", "create", "--detach", "--name", "db", "--secret", "pw"];
    let command =
        ["--constraint", &constraint, "--", "sh", "-c", "cat /run/secrets/pw; echo; sleep 999"];
    manager.coffer(&[&create[..], &command].concat()).said();
    let cure = format!("coffer node confirm {liar}");
    wait_until("its task says what to do", || docker(manager, "/v1.41/tasks").contains(&cure));
    assert_eq!(manager.coffer(&["node", "ps", "-q", &liar]).said(), "");
    let said = manager.coffer(&["node", "confirm", &liar]).said();
    assert_eq!(said, format!("Node {liar} is confirmed as {hostname}.\n"));
    manager.logs_with("db", "value");
}

#[test]
fn the_docker_engine_behind_a_manager_answers_to_root_alone() {
    if !is_root() {
        return skipped("needs root, to be another user");
    }
    let Some([node]) = nodes::<1>() else { return };
    let socket = node.scratch().path("docker.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\nConnection: close\r\n\r\nengine";
            if matches!(stream.read(&mut [0; 4096]), Ok(1..)) {
                stream.write_all(answer).ok();
            }
        }
    });
    let host = ("COFFERD_DOCKER_HOST".to_owned(), format!("unix://{}", socket.display()));
    let node = node.with_environment(vec![host]);
    let _daemon = node.start_cluster();
    let operator = Operator::of(&node);
    for path in ["/v1.41/containers/json", "/containers/json", "/images/../volumes", "/exec/a/json"]
    {
        assert!(docker(&node, path).ends_with("engine"), "{path}");
        let said = operator.does(|node| docker(node, path));
        assert!(said.contains("none is open to you here"), "{path}: {said}");
    }
}
