//! Tests the certificate files of tasks: their delivery, renewal and notifications.

use std::collections::BTreeSet;
use std::time::Duration;

use coffer_os::entropy;
use coffer_pki::workload::{Summary, key_matches};
use coffer_proto::{swarmkit, v1};
use coffer_tests::engine::Engine;
use coffer_tests::{
    Daemon, Impostor, Node, Wire, assert_holds_for, cluster, faketime, needs, processes,
    supervisor, wait_for, wait_until,
};
use prost::Message as _;
use rustix::process::Signal;
use tonic::Code;

/// Defines `show`, which prints the key and the certificate on one line.
const SHOW: &str = r#"show() {
  echo "read $(cat /run/secrets/web/key.pem /run/secrets/web/cert.pem | while read -r line; do printf '%s|' "$line"; done)"
}; trap exit TERM"#;
const ON_HUP: &str = "trap show HUP; show";
/// A reload command that fails until the task has received SIGUSR1.
const GATED: &str = "web,per=task,exec=test -e /dev/shm/open && kill -HUP $(cat /dev/shm/pid)";
const GATE: &str = "echo $$ >/dev/shm/pid; trap 'touch /dev/shm/open' USR1; trap show HUP; show";

/// Returns a script that runs `setup` and then waits for signals.
pub(crate) fn program(setup: &str) -> String {
    format!("{SHOW}; {setup}; sleep 9999 & while :; do wait; done")
}

/// Returns the serial of a PEM certificate, after checking that the key matches it.
#[track_caller]
pub(crate) fn serial_of(key: &str, chain: &str) -> String {
    assert!(key_matches(key, chain, &entropy::source()), "the key does not match: {chain}");
    Summary::from_pem(chain).unwrap().serial.unwrap().to_string()
}

/// Returns the serial of each pair that `show` printed.
pub(crate) fn parse_serials(log: &str) -> Vec<String> {
    let to_serial = |(_, pair): (&str, &str)| {
        let pair = pair.replace('|', "\n");
        let (key, chain) = pair.split_at(pair.find("-----BEGIN CERTIFICATE").expect(log));
        serial_of(key, chain)
    };
    log.lines().filter_map(|line| line.split_once("read ")).map(to_serial).collect()
}

fn reads(node: &Node, service: &str) -> Vec<String> {
    parse_serials(&node.coffer(&["service", "logs", service]).stdout)
}

#[track_caller]
fn wait_for_reads(node: &Node, service: &str, count: usize) -> Vec<String> {
    wait_for(&format!("{count} reads by {service}"), || {
        Some(reads(node, service)).filter(|serials| serials.len() == count)
    })
}

/// Waits until all of a service's certificates meet a condition, and returns them.
#[track_caller]
pub(crate) fn wait_for_status(
    node: &Node,
    service: &str,
    condition: impl Fn(&v1::TaskCert) -> bool,
) -> Vec<v1::TaskCert> {
    let request = v1::TaskCertsRequest { service: service.to_owned() }.encode_to_vec();
    wait_for(&format!("the certificate status of {service}"), || {
        let response = Wire::of(node).call("/coffer.v1.Certs/Tasks", request.clone()).ok()?;
        let certs = v1::TaskCertsResponse::decode(&response[..]).unwrap().certs;
        (!certs.is_empty() && certs.iter().all(&condition)).then_some(certs)
    })
}

pub(crate) fn is_settled(cert: &v1::TaskCert) -> bool {
    cert.is_current && cert.is_loaded && cert.error.is_empty()
}

pub(crate) fn renew(node: &Node, service: &str) {
    node.coffer(&["cert", "renew", "-d", service]).assert_ok();
}

/// Creates a service. The last of `flags` is either `--` or an image.
#[track_caller]
fn create(node: &Node, name: &str, cert: &str, flags: &[&str], setup: &str) {
    let create_args = ["service", "create", "-d", "--name", name, "--cert", cert];
    let command = ["sh", "-c", &program(setup), &marker(node, name)];
    node.coffer(&[&create_args, flags, &command].concat()).assert_ok();
}

fn marker(node: &Node, service: &str) -> String {
    format!("{}-{service}-task", node.scratch().name())
}

fn signal(node: &Node, service: &str, signal: Signal) {
    processes::find_oldest_by_argument(&marker(node, service)).unwrap().signal(signal).unwrap();
}

#[track_caller]
fn wait_for_error(node: &Node, text: &str) {
    wait_until(text, || node.coffer(&["cert", "ps", "web"]).stdout.contains(text));
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn every_delivery_mode_sets_owners_and_renews() {
    needs::root();
    needs::fuse();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let setup = format!(
        "cd /run/secrets/web; cat key.pem cert.pem | cmp - both.pem && test -O key.pem && echo $(stat -Lc %n:%a *); cd /; {ON_HUP}"
    );
    let modes = &["shared", "memory", "strict"];
    for mode in modes {
        create(&node, mode, "web,signal=HUP", &["--isolation", mode, "--"], &setup);
    }
    for mode in modes {
        node.wait_for_logs(mode, "both.pem:400 ca.pem:444 cert.pem:444 key.pem:400");
        wait_for_reads(&node, mode, 1);
        renew(&node, mode);
        let serials = wait_for_reads(&node, mode, 2);
        assert_ne!(serials[0], serials[1], "{mode}");
        assert_eq!(wait_for_status(&node, mode, is_settled)[0].serial, serials[1]);
    }
    create(
        &node,
        "owned",
        "web,uid=7,gid=8,mode=0440",
        &["--"],
        "stat -Lc %u:%g:%a /run/secrets/web/key.pem",
    );
    node.wait_for_logs("owned", "7:8:440");
    wait_until("the opens are audited", || {
        node.coffer(&["audit", "opens"]).stdout.contains("/cat")
    });
    node.coffer(&["audit", "verify"]).assert_ok();
    daemon.stop();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn keys_are_shared_per_service_and_private_per_task() {
    let [manager, worker] = cluster::nodes();
    let _daemons = [manager.start_cluster(), worker.start()];
    let id = cluster::add_worker(&worker, &manager);
    let count_distinct =
        |name, count| BTreeSet::from_iter(wait_for_reads(&manager, name, count)).len();
    for (scope, keys) in [("service", 1), ("task", 2)] {
        create(
            &manager,
            scope,
            &format!("web,per={scope},signal=HUP"),
            &["--mode", "global", "--"],
            ON_HUP,
        );
        assert_eq!(count_distinct(scope, 2), keys);
        renew(&manager, scope);
        assert_eq!(count_distinct(scope, 4), 2 * keys);
    }
    // Both tasks ask again after a revocation, but only the holder gets new files and a signal.
    let revoked = wait_for_status(&manager, "task", is_settled).remove(0).serial;
    manager.coffer(&["cert", "revoke", &revoked]).assert_ok();
    wait_for_status(&manager, "task", |cert| is_settled(cert) && cert.serial != revoked);
    assert_eq!(count_distinct("task", 5), 5);
    for (change, count) in [("promote", 7), ("demote", 9)] {
        manager.coffer(&["node", change, &id]).assert_ok();
        renew(&manager, "task");
        assert_eq!(count_distinct("task", count), count);
    }
}

#[test]
fn worker_cannot_fetch_another_nodes_certificate() {
    let [manager, worker] = cluster::nodes();
    let _daemons = [manager.start_cluster(), worker.start()];
    cluster::add_worker(&worker, &manager);
    let thief = Impostor::from_node(&worker);
    for (role, expected) in [("worker", Ok(())), ("manager", Err(Code::PermissionDenied))] {
        create(&manager, role, "web", &["--constraint", &format!("node.role=={role}"), "--"], ":");
        let task_id = wait_for_status(&manager, role, is_settled).remove(0).task_id;
        let request = swarmkit::TaskCertificateRequest { task_id, ..Default::default() };
        let response =
            thief.call(&manager, "/docker.swarmkit.v1.Dispatcher/TaskCertificate", &request);
        assert_eq!(response.map(drop).map_err(|status| status.code()), expected);
    }
}

#[test]
fn worker_gets_its_address_only_over_a_direct_connection() {
    let nodes = cluster::nodes::<3>();
    let [first, second, worker] = &nodes;
    let _daemons = (cluster::form(&nodes[..2]), worker.start());
    cluster::add_worker(worker, first);
    first.coffer(&["cert", "profile", "create", "hosts", "--ip", "node"]).assert_ok();
    let cert = "source=hosts,target=web,per=task,ip=node";
    create(first, "web", cert, &["--constraint", "node.role==worker", "--"], ":");
    let issued = wait_for_status(first, "web", is_settled).remove(0);
    assert!(first.coffer(&["cert", "inspect", &issued.serial]).assert_ok().contains("127.0.0.1"));

    let follower = &nodes[1 - cluster::leader(&[first, second])];
    let key = coffer_pki::workload::NewKey::generate(
        coffer_pki::workload::KeyType::P256,
        &entropy::source(),
    )
    .unwrap();
    let request = swarmkit::TaskCertificateRequest {
        task_id: issued.task_id,
        csr: key.csr.into(),
        ..Default::default()
    };
    let path = "/docker.swarmkit.v1.Dispatcher/TaskCertificate";
    let refused = Impostor::from_node(worker).call(follower, path, &request).unwrap_err();
    assert!(refused.message().contains("address is unknown"), "{refused:?}");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn worker_connects_directly_after_the_manager_rotates_its_key() {
    let [manager, worker] = cluster::nodes();
    let daemon = manager.start_cluster();
    let _worker_daemon = worker.start();
    cluster::add_worker(&worker, &manager);
    manager.coffer(&["cert", "profile", "create", "hosts", "--ip", "node"]).assert_ok();
    let deliver_certificate = |service| {
        let cert = "source=hosts,target=web,per=task,ip=node";
        create(&manager, service, cert, &["--constraint", "node.role==worker", "--"], ":");
        wait_for_status(&manager, service, is_settled);
    };
    deliver_certificate("before");
    manager.coffer(&["node", "renew", "self"]).assert_ok();
    wait_until("the key changes", || daemon.log().contains("this manager has a new peer key"));
    deliver_certificate("after");
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn task_certificate_is_renewed_when_due() {
    let node = Node::for_test();
    let environment = faketime::environment(&node);
    let node = node.with_environment(environment);
    let _daemon = node.start_cluster();
    for scope in ["service", "task"] {
        create(&node, scope, &format!("web,per={scope},ttl=1h,signal=HUP"), &["--"], ON_HUP);
        wait_for_reads(&node, scope, 1);
    }
    faketime::step(&node, 45 * 60);
    for scope in ["service", "task"] {
        let serials = wait_for_reads(&node, scope, 2);
        assert_ne!(serials[0], serials[1]);
    }
}

#[test]
fn refusal_rejects_new_tasks_and_running_ones_retry() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let profile =
        |verb, flag, name| node.coffer(&["cert", "profile", verb, "shop", flag, name]).assert_ok();
    profile("create", "--dns", "a.example");
    profile("update", "--dns-add", "b.example");
    let cert = "source=shop,target=web,dns=a.example,per=task,signal=HUP";
    create(&node, "web", cert, &["--"], ON_HUP);
    create(&node, "late", cert, &["--constraint", "node.labels.ready==yes", "--"], ON_HUP);
    wait_for_reads(&node, "web", 1);
    profile("update", "--dns-rm", "a.example");
    node.coffer(&["node", "update", "--label-add", "ready=yes", &cluster::id(&node)]).assert_ok();
    wait_until("the new task is rejected with the reason", || {
        let tasks = node.coffer(&["service", "ps", "--no-trunc", "late"]).stdout;
        ["Rejected", "certificate web: ", "b.example"].iter().all(|text| tasks.contains(text))
    });
    renew(&node, "web");
    wait_for_error(&node, "cannot renew");
    signal(&node, "web", Signal::HUP);
    wait_for_reads(&node, "web", 2);
    profile("update", "--dns-add", "a.example");
    let serials = wait_for_reads(&node, "web", 3);
    assert!(serials[0] == serials[1] && serials[1] != serials[2], "{serials:?}");
    wait_for_status(&node, "web", is_settled);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn task_waits_while_its_certificate_is_rate_limited() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    node.coffer(&["cert", "profile", "create", "shop", "--dns", "a.example", "--per-hour", "1"])
        .assert_ok();
    create(&node, "web", "source=shop,target=web,per=task", &["--"], ON_HUP);
    wait_for_reads(&node, "web", 1);
    node.coffer(&["service", "update", "-d", "--force", "web"]).assert_ok();
    wait_for_error(&node, "per hour");
    node.coffer(&["cert", "profile", "update", "shop", "--per-hour", "3600"]).assert_ok();
    wait_for_reads(&node, "web", 2);
    assert_eq!(node.coffer(&["service", "ps", "-q", "web"]).stdout.lines().count(), 2);
}

#[test]
fn renewal_waits_for_the_handler_and_keeps_pinned_secrets() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    let setup = r#"reload() { show; echo "pw $(cat /run/secrets/pw)"; }; trap 'trap reload HUP' USR1; show"#;
    create(
        &node,
        "web",
        "web,signal=HUP",
        &["--secret", "pw", "--secret-update", "pinned", "--"],
        setup,
    );
    let first = wait_for_reads(&node, "web", 1).remove(0);
    let task = wait_for_status(&node, "web", is_settled).remove(0).task_id;
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    renew(&node, "web");
    wait_for_status(&node, "web", |cert| cert.serial != first && !cert.is_loaded);
    signal(&node, "web", Signal::USR1);
    node.wait_for_logs("web", "pw one");
    assert_eq!(wait_for_status(&node, "web", is_settled)[0].task_id, task);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn files_do_not_change_while_the_command_runs() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let cert = "web,exec=until test -e /dev/shm/open; do sleep 0.1; done";
    let health = ["--health-cmd", "true", "--health-interval", "200ms", "--"];
    create(&node, "web", cert, &health, GATE);
    wait_for_reads(&node, "web", 1);
    renew(&node, "web");
    let second =
        wait_for_status(&node, "web", |cert| cert.is_current && !cert.is_loaded).remove(0).serial;
    renew(&node, "web");
    assert_holds_for("the files are unchanged", Duration::from_secs(1), || {
        let cert = wait_for_status(&node, "web", |_| true).remove(0);
        cert.serial == second && cert.error.is_empty()
    });
    signal(&node, "web", Signal::USR1);
    assert_ne!(wait_for_status(&node, "web", is_settled)[0].serial, second);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn key_and_failed_command_survive_a_killed_daemon() {
    needs::root();
    let [manager, worker] = cluster::nodes();
    let manager_daemon = manager.start_cluster();
    let supervisor = Daemon::start(&worker, worker.supervisor());
    cluster::add_worker(&worker, &manager);
    // On SIGUSR2, the task proves that it has read its files by starting a process.
    let done_marker = marker(&manager, "done");
    let setup = format!(r#"{GATE}; trap 'show; sh -c "sleep 9999; :" $DONE &' USR2"#);
    let flags = ["--constraint", "node.role==worker", "-e", &format!("DONE={done_marker}"), "--"];
    create(&manager, "web", GATED, &flags, &setup);
    wait_for_reads(&manager, "web", 1);
    renew(&manager, "web");
    wait_for_error(&manager, "the reload command exited with code 1");
    let before = wait_for_status(&manager, "web", |cert| !cert.is_loaded).remove(0);

    manager_daemon.kill();
    let old_daemon = supervisor::wait_for_daemon(&worker);
    old_daemon.signal(Signal::KILL).unwrap();
    wait_until("a new daemon runs", || {
        supervisor::wait_for_daemon(&worker) != old_daemon && cluster::status(&worker).is_some()
    });
    signal(&manager, "web", Signal::USR2);
    wait_for("a read without a manager", || processes::find_oldest_by_argument(&done_marker));
    signal(&manager, "web", Signal::USR1);
    let _manager_daemon = manager.start();
    assert_eq!(wait_for_status(&manager, "web", is_settled)[0].task_id, before.task_id);
    let expected = [before.serial.clone(), before.serial];
    wait_until("the command has run", || reads(&manager, "web").ends_with(&expected));
    supervisor.stop();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn container_is_notified_by_signal_or_command() {
    let engine = Engine::for_test();
    let image = engine.image();
    let node = Node::for_test();
    let node = node.with_environment(engine.environment());
    let daemon = node.start_cluster();
    for (name, cert) in [("signaled", "web,signal=HUP"), ("web", GATED)] {
        create(&node, name, cert, &[image], GATE);
        wait_for_reads(&node, name, 1);
        renew(&node, name);
    }
    wait_for_error(&node, "the reload command exited with code 1");
    signal(&node, "web", Signal::USR1);
    for name in ["signaled", "web"] {
        assert_eq!(
            wait_for_status(&node, name, is_settled)[0].serial,
            wait_for_reads(&node, name, 2)[1]
        );
    }
    daemon.stop();
}
