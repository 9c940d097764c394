//! Tests managers that restart at a different address.

use std::io::Write;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use coffer_tests::cluster::{
    add_worker, form, id, join, leader, listed_status, nodes, status, text, token, voters,
};
use coffer_tests::hosts::Hosts;
use coffer_tests::node::unique_address;
use coffer_tests::peers::AdmitRequest;
use coffer_tests::{Daemon, Impostor, Node, wait_until};
use tonic::Code;

/// Forms a cluster of three voting managers.
fn cluster(nodes: &[Node; 3]) -> [Option<Daemon<'_>>; 3] {
    let daemons: Vec<_> = form(nodes).into_iter().map(Some).collect();
    for node in nodes {
        wait_until("all managers are voters", || voters(node) == 3);
    }
    daemons.try_into().unwrap_or_else(|_| unreachable!("there are three"))
}

/// Returns the address in a node's record.
fn recorded_addr(observer: &Node, id: &str) -> String {
    observer
        .coffer(&["node", "inspect", id, "--format", "{{.Status.Addr}}"])
        .stdout
        .trim()
        .to_owned()
}

/// Returns a node's Raft address, as shown by `coffer status`.
fn raft_addr(observer: &Node, id: &str) -> String {
    let status = status(observer).unwrap_or_default();
    let managers = status["Managers"].as_array().cloned().unwrap_or_default();
    let manager = managers.iter().find(|manager| text(manager, "NodeID") == id);
    manager.map(|manager| text(manager, "Addr")).unwrap_or_default()
}

/// Waits until every manager in `observers` has the node's new address and the node is ready.
#[track_caller]
fn wait_for_addr(observers: &[&Node], id: &str, addr: &str) {
    for node in observers {
        wait_until("the node record has the new address", || recorded_addr(node, id) == addr);
        wait_until("Raft uses the new address", || raft_addr(node, id) == addr);
    }
    wait_until("the node is ready", || listed_status(observers[0], id).starts_with("Ready"));
}

fn names(node: &Node) -> String {
    node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).stdout
}

#[test]
fn moved_follower_is_reachable_and_counts_toward_quorum() {
    let nodes = nodes::<3>();
    let mut daemons = cluster(&nodes);
    let leader_index = leader(&nodes.each_ref());
    let moved = (leader_index + 1) % 3;
    let third = (leader_index + 2) % 3;
    let node = &nodes[moved];
    let moved_id = id(&nodes[moved]);
    daemons[moved].take().unwrap().kill();
    nodes[leader_index].create_secret("meanwhile", b"value");
    let new_addr = unique_address();
    daemons[moved] = Some(Daemon::start(node, node.cofferd_moved_to(&new_addr)));
    wait_until("the moved manager has caught up", || names(node) == "meanwhile\n");
    wait_for_addr(&[&nodes[leader_index], &nodes[third], node], &moved_id, &new_addr);
    node.create_secret("from-there", b"value");
    // With the third manager down, the majority depends on the moved one.
    daemons[third].take().unwrap().kill();
    nodes[leader_index].create_secret("two-of-three", b"value");
    wait_until("the moved manager has every secret", || {
        names(node) == "from-there\nmeanwhile\ntwo-of-three\n"
    });
}

#[test]
fn manager_with_new_listen_address_counts_toward_quorum() {
    let [first, second] = nodes::<2>();
    let _first = first.start_cluster();
    let daemon = second.start();
    join(&second, &first, &token(&first, "manager")).assert_ok();
    daemon.stop();
    let second = second.listening_at(&unique_address());
    let _second = second.start();
    for (node, name) in [(&first, "one"), (&second, "two")] {
        let create = || node.coffer_with_input(&["secret", "create", name, "-"], b"value");
        wait_until("the manager accepts a write", || {
            create().code == Some(0) || names(node).contains(name)
        });
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn two_managers_move_in_turn_after_a_full_restart() {
    let nodes = nodes::<3>();
    let mut daemons = cluster(&nodes);
    let first = leader(&nodes.each_ref());
    let [second, third] = [1, 2].map(|step| (first + step) % 3);
    let ids = nodes.each_ref().map(id);
    nodes[first].create_secret("before", b"value");
    daemons.iter_mut().for_each(|daemon| daemon.take().unwrap().kill());
    let new_addrs = [unique_address(), unique_address()];
    for (index, node) in nodes.iter().enumerate() {
        let command =
            if index == first { node.cofferd_moved_to(&new_addrs[0]) } else { node.cofferd() };
        daemons[index] = Some(Daemon::start(node, command));
    }
    wait_for_addr(&nodes.each_ref(), &ids[first], &new_addrs[0]);
    // The second manager can now reach the first only at its new address.
    daemons[second].take().unwrap().kill();
    nodes[first].create_secret("between", b"value");
    let node = &nodes[second];
    daemons[second] = Some(Daemon::start(node, node.cofferd_moved_to(&new_addrs[1])));
    wait_for_addr(&nodes.each_ref(), &ids[second], &new_addrs[1]);
    daemons[third].take().unwrap().kill();
    nodes[first].create_secret("two-that-moved", b"value");
    wait_until("the moved manager has every secret", || {
        names(node) == "before\nbetween\ntwo-that-moved\n"
    });
}

#[test]
#[ignore = "slow: run .ci/run"]
fn moved_managers_find_each_other_through_one_address() {
    let nodes = nodes::<3>();
    let mut daemons = cluster(&nodes);
    let ids = nodes.each_ref().map(id);
    nodes[0].create_secret("before", b"value");
    daemons.iter_mut().for_each(|daemon| daemon.take().unwrap().kill());
    let new_addrs = [unique_address(), unique_address(), unique_address()];
    for (index, node) in nodes.iter().enumerate() {
        let mut command = node.cofferd_moved_to(&new_addrs[index]);
        if index == 1 {
            // On its own, the first manager finds no peers and logs a hint.
            let first = daemons[0].as_ref().unwrap();
            wait_until("the hint is logged", || first.log().contains("--manager-addr IP:PORT"));
            assert!(
                !first.log().contains("cluster leave"),
                "the log must not advise a voter to leave"
            );
        }
        if index > 0 {
            command.args(["--manager-addr", &new_addrs[0]]);
        }
        daemons[index] = Some(Daemon::start(node, command));
    }
    for (id, addr) in ids.iter().zip(&new_addrs) {
        wait_for_addr(&nodes.each_ref(), id, addr);
    }
    wait_until("the cluster serves reads again", || names(&nodes[1]) == "before\n");
    nodes[2].create_secret("after", b"value");
}

#[test]
fn worker_finds_moved_manager_through_manager_addr() {
    let [manager, worker] = nodes::<2>();
    let daemons = [manager.start_cluster(), worker.start()];
    add_worker(&worker, &manager);
    daemons.into_iter().for_each(Daemon::kill);
    let new_addr = unique_address();
    let _manager = Daemon::start(&manager, manager.cofferd_moved_to(&new_addr));
    wait_for_addr(&[&manager], &id(&manager), &new_addr);
    let is_connected = || worker.coffer(&["status"]).code == Some(0);
    let mut command = worker.cofferd();
    command.args(["--manager-addr", &new_addr]);
    let daemon = Daemon::start(&worker, command);
    wait_until("the worker has a session", is_connected);
    daemon.stop();
    let _daemon = worker.start();
    wait_until("the worker reconnects to the remembered address", is_connected);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn client_chosen_listen_address_persists_until_leave() {
    let hosts = Hosts::for_test(1);
    let node = Node::for_test();
    let node = node.on_host(&hosts, 0).listening_at("0.0.0.0:2377");
    let is_open = |port: u16| TcpStream::connect((hosts.address(0), port)).is_ok();
    let daemon = node.start();
    // Only Docker clients send a listen address.
    let body = r#"{"ListenAddr":"0.0.0.0:2400"}"#;
    let mut socket = UnixStream::connect(node.socket()).unwrap();
    write!(socket, "POST /swarm/init HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .unwrap();
    let response = std::io::read_to_string(socket).unwrap();
    assert!(response.contains(" 200 OK"), "{response}");
    let join_command = node.coffer(&["cluster", "join-token", "worker"]).assert_ok();
    assert!(join_command.contains(&format!("{}:2400", hosts.address(0))), "{join_command}");
    daemon.stop();
    let daemon = node.start();
    assert_eq!((is_open(2400), is_open(2377)), (true, false));
    node.coffer(&["cluster", "leave", "--force"]).assert_ok();
    node.coffer(&["cluster", "init"]).assert_ok();
    assert_eq!((is_open(2400), is_open(2377)), (false, true));
    daemon.stop();
}

#[test]
fn single_manager_records_its_new_address() {
    let [node] = nodes::<1>();
    let daemon = node.start_cluster();
    daemon.kill();
    let new_addr = unique_address();
    let _daemon = Daemon::start(&node, node.cofferd_moved_to(&new_addr));
    wait_for_addr(&[&node], &id(&node), &new_addr);
    let command = node.coffer(&["cluster", "join-token", "manager"]).assert_ok();
    assert!(command.contains(&new_addr), "{command}");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_cannot_claim_another_managers_address() {
    let nodes = nodes::<3>();
    let mut daemons = cluster(&nodes);
    let ids = nodes.each_ref().map(id);
    let addresses = nodes.each_ref().map(|node| node.address().unwrap().to_owned());
    daemons[2].take().unwrap().kill();
    // An attacker with a manager's files can act only as that manager, and cannot claim an address
    // that is unreachable or belongs to another one.
    let impostor = Impostor::from_node(&nodes[2]);
    for addr in [&addresses[1], &unique_address()] {
        let request = AdmitRequest {
            addr: addr.clone(),
            hostname: "host".to_owned(),
            engine_version: "0".to_owned(),
        };
        let refused = impostor.call(&nodes[0], "/coffer.v1.Managers/Admit", &request).unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "{addr}: {refused:?}");
    }
    // A real manager that advertises another manager's address logs an error, and remains reachable
    // at its old address.
    let mut command = nodes[2].cofferd();
    command.args(["--advertise-addr", &addresses[1]]);
    let misconfigured = Daemon::start(&nodes[2], command);
    let text = format!("{} is the address of manager {}", addresses[1], ids[1]);
    wait_until("the conflict is logged", || misconfigured.log().contains(&text));
    for node in &nodes {
        for (id, addr) in ids.iter().zip(&addresses) {
            assert_eq!((&recorded_addr(node, id), &raft_addr(node, id)), (addr, addr));
        }
    }
    nodes[2].create_secret("from-the-third", b"value");
    misconfigured.stop();
    let new_addr = unique_address();
    daemons[2] = Some(Daemon::start(&nodes[2], nodes[2].cofferd_moved_to(&new_addr)));
    wait_for_addr(&nodes.each_ref(), &ids[2], &new_addr);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn new_manager_follows_a_moved_and_rekeyed_leader() {
    let [first, second] = nodes::<2>();
    let daemons = [first.start_cluster(), second.start()];
    // Nothing listens at the advertised address yet, so the new manager receives no entries.
    let advertised = unique_address();
    let token = token(&first, "manager");
    let remote = first.address().unwrap();
    let args = ["cluster", "join", "--advertise-addr", &advertised, "--token", &token, remote];
    let mut join_process = second.coffer_command(&args).stderr(Stdio::null()).spawn().unwrap();
    wait_until("the new manager is admitted", || daemons[1].log().contains("joined as a manager"));
    daemons.into_iter().for_each(Daemon::kill);
    join_process.wait().unwrap();
    let leader = Daemon::start(&first, first.cofferd_moved_to(&unique_address()));
    first.coffer(&["node", "renew", &id(&first)]).assert_ok();
    wait_until("the key changes", || leader.log().contains("this manager has a new peer key"));
    let _second = Daemon::start(&second, second.cofferd_moved_to(&advertised));
    wait_until("both managers are voters", || voters(&first) == 2);
}
