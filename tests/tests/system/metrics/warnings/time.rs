//! Tests wrong clocks: on one manager, on all of them, and after a long outage.

use std::fs;
use std::time::Duration;

use coffer_core::limits::CLOCK_JUMP_SETTLE_NS;
use coffer_core::time::Timestamp;
use coffer_os::clock;
use coffer_pki::pem::pem_to_der;
use coffer_pki::validity::Validity;
use coffer_tests::cluster::{
    add_worker, cluster_time, form, has_session, id, join, leader, status, token, voters,
    wait_for_write,
};
use coffer_tests::hosts::Hosts;
use coffer_tests::vault_api::{Client, with_api_port};
use coffer_tests::wait::{assert_holds_for, wait_for, wait_until};
use coffer_tests::{Authority, Node, faketime};
use data_encoding::HEXLOWER;
use serde_json::{Value, json};

use super::{WatchedNode, form_cluster, wait_for_warning, wait_until_cleared};
use crate::access::issuer::Issuer;
use crate::access::people::words;
use crate::backup::{IDENTITY, RECIPIENT};

const DAY: i64 = 86_400;
const JUMP: i64 = 400 * DAY;
const AHEAD: &str = "the cluster's time is";
const HOLD: &str = "are on hold";

#[track_caller]
fn run(node: &Node, line: &str) -> String {
    let run = node.coffer(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(run.code, Some(0), "{line}: {run:?}");
    run.stdout
}

/// Returns how many whole days a date is ahead of the real time.
fn days_ahead(date: Timestamp) -> i64 {
    (date.signed_since(clock::now()) / 1_000_000_000 + DAY / 2).div_euclid(DAY)
}

/// Returns how many days the cluster's time is ahead of the real time, if the manager can tell.
fn cluster_days_ahead(node: &Node) -> Option<i64> {
    cluster_time(node).map(days_ahead)
}

/// Returns the day on which the first CRL in `pem` was issued, which is its first `UTCTime`.
fn crl_issue_date(pem: &str) -> Timestamp {
    let crls = pem_to_der(&pem.replace("X509 CRL", "CERTIFICATE")).unwrap();
    let time = crls[0].windows(15).find(|bytes| matches!(bytes, [0x17, 13, .., b'Z'])).unwrap();
    let [year, month, day] = [2, 4, 6].map(|start| String::from_utf8_lossy(&time[start..][..2]));
    Timestamp::parse(&format!("20{year}-{month}-{day}")).unwrap()
}

fn is_valid_now(certificate: &[u8]) -> bool {
    Validity::from_first_certificate(certificate).is_some_and(|validity| {
        (validity.not_before_secs..validity.not_after_secs).contains(&clock::now().secs())
    })
}

/// Creates things that a jump in time would destroy.
fn create_expiring_objects(node: &Node) {
    node.create_secret("removed", b"value");
    run(node, "secret rm removed");
    run(node, "secret create db --generate --rotate-every 30d");
    run(node, "cluster join-token create --role worker --ttl 2160h");
    run(node, "access token create app -q --role reader --names db --addr 127.0.0.1:1");
}

#[track_caller]
fn assert_nothing_deleted(node: &Node) {
    assert!(run(node, "secret ls --deleted").contains("removed"));
    assert_eq!(run(node, "secret versions db").lines().count(), 2, "no round has run");
    // Read the whole log, because each poll of a waiting test adds records.
    let audit = run(node, "audit tail -n 100000 --node self");
    assert!(audit.contains("removed") && !audit.contains("dropped"), "{audit}");
}

#[track_caller]
fn assert_nothing_expired(node: &Node) {
    assert!(!run(node, "access token ls").contains("expired"));
    assert!(run(node, "cluster join-token ls").contains("good"));
}

/// Logs in through Vault's API. It retries, because a login fails during an election.
#[track_caller]
fn wait_for_login(client: &Client, method: &str, body: &Value) {
    wait_until(&format!("the {method} login succeeds"), || {
        client.post(&format!("auth/{method}/login"), body).status == 200
    });
}

/// Trusts a new issuer, and returns a login with a JWT that is valid for an hour of real time.
fn create_jwt_login(node: &Node) -> Value {
    let issuer = Issuer::start_at("127.0.0.1");
    let add_command = format!("access issuer add ci --kind jwt --url {} --keys -", issuer.url());
    node.coffer_with_input(&words(&add_command), issuer.state().keys().as_bytes()).assert_success();
    run(node, "access trust job ci sub=build");
    let audience = coffer_pki::jwt::audience(run(node, "whoami --format {{.ClusterID}}").trim());
    let jwt = issuer.state().sign(&audience, &json!({"sub": "build"}));
    json!({"role": "job", "jwt": jwt})
}

fn wait_until_healthy(node: &Node) {
    wait_until("the node is healthy", || node.coffer(&["status"]).stdout.contains("Healthy."));
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn leader_with_a_wrong_clock_hands_over_without_damage() {
    let nodes = faketime::nodes::<3>().map(with_api_port);
    let managers = form_cluster(&nodes, &[]);
    let first_leader = leader(&nodes.each_ref());
    let skewed = &nodes[first_leader];
    create_expiring_objects(skewed);
    let client = Client::for_node(skewed);
    let jwt_login = create_jwt_login(skewed);
    faketime::step(skewed, JUMP);
    wait_until("another manager leads", || leader(&nodes.each_ref()) != first_leader);
    let dir = skewed.scratch().path("tls");
    for should_restart in [false, true] {
        if should_restart {
            managers[first_leader].kill();
            managers[first_leader].restart(&[]);
        }
        wait_for_write(skewed);
        assert_eq!(wait_for("the time", || cluster_days_ahead(skewed)), 0);
        run(skewed, &format!("cert issue --force -o {} web", dir.display()));
        assert!(is_valid_now(&fs::read(dir.join("cert.pem")).unwrap()));
        assert_nothing_expired(skewed);
        wait_for_login(&client, "jwt", &jwt_login);
        for line in ["cert roots --crl", "cluster ca crl"] {
            let days = days_ahead(crl_issue_date(&run(skewed, line)));
            assert!((-1..=0).contains(&days), "{line} is dated {days} days ahead");
        }
    }

    faketime::step(skewed, 0);
    for node in &nodes {
        wait_until_healthy(node);
        assert_nothing_deleted(node);
        assert_nothing_expired(node);
    }
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn outvoted_manager_accepts_the_certificate_of_an_issuer() {
    let hosts = Hosts::for_test(3);
    let nodes = [0, 1, 2].map(|index| {
        let node = Node::for_test().on_host(&hosts, index);
        let environment = faketime::environment(&node);
        node.with_environment(environment)
    });
    let daemons = form(&nodes);
    let issuer = Issuer::start_at(&hosts.outside_address());
    faketime::step(&nodes[2], JUMP);
    wait_until("it is outvoted", || daemons[2].log().contains("this manager's clock is wrong"));
    wait_until("it has handed over", || leader(&nodes.each_ref()) != 2);
    wait_for_write(&nodes[2]);
    run(&nodes[2], &format!("access issuer add ci --kind jwt {}", issuer.flags()));
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn outvoted_manager_reaches_the_external_ca() {
    let [first, second] = &faketime::nodes::<2>();
    let authority = Authority::start();
    let daemons = [first.start(), second.start()];
    let spec = authority.spec("sign");
    run(first, &format!("cluster init --external-ca {spec},cacert={}", authority.root().display()));
    join(second, first, &token(first, "manager")).assert_ok();
    faketime::step(second, JUMP);
    wait_until("it is outvoted", || daemons[1].log().contains("this manager's clock is wrong"));
    wait_until("it has handed over", || leader(&[first, second]) == 0);
    wait_for_write(second);
    let signed_before = authority.signed_count();
    run(second, &format!("cluster update --external-ca {spec}"));
    assert!(authority.signed_count() > signed_before);
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn follower_with_a_corrected_clock_leads_without_damage() {
    let nodes = faketime::nodes::<3>().map(with_api_port);
    let managers = form_cluster(&nodes, &[]);
    let first_leader = leader(&nodes.each_ref());
    let follower = &managers[(first_leader + 1) % 3];
    let node = follower.node;
    let has_logged = |text| follower.daemon.borrow().as_ref().unwrap().log().contains(text);
    create_expiring_objects(node);
    let client = Client::for_node(node);
    let token = run(node, "access token create -q job");
    let token_login = json!({"role_id": "job", "secret_id": token.trim()});

    faketime::step(node, JUMP);
    wait_until("the follower is outvoted", || has_logged("this manager's clock is wrong"));
    // Outlast the delay after which a lone manager would follow its clock.
    let duration = Duration::from_nanos(CLOCK_JUMP_SETTLE_NS) + Duration::from_secs(2);
    assert_holds_for("the cluster's time is right", duration, || {
        cluster_days_ahead(node).is_none_or(|days| days == 0)
    });
    faketime::step(node, 0);
    wait_until("the clock is corrected", || has_logged("clock agrees with the others again"));
    wait_for_login(&client, "approle", &token_login);

    for (offset, remaining) in [(2, 2), (0, 1)] {
        let node_id = id(&nodes[(first_leader + offset) % 3]);
        wait_until("the manager is demoted", || {
            node.coffer(&["node", "demote", &node_id]).code == Some(0) && voters(node) == remaining
        });
    }
    wait_for_write(node);
    assert_eq!(wait_for("the time", || cluster_days_ahead(node)), 0);
    assert_nothing_deleted(node);
    assert_nothing_expired(node);
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn minority_of_wrong_clocks_cannot_move_the_time() {
    let nodes = faketime::nodes::<5>();
    let mut managers = form_cluster(&nodes[..2], &[]);
    create_expiring_objects(&nodes[0]);
    for wrong_count in [1, 2] {
        // First one of two managers starts with a wrong clock, and then two of five.
        managers.iter().for_each(WatchedNode::kill);
        nodes[..wrong_count].iter().for_each(|node| faketime::step(node, JUMP));
        managers.iter().rev().for_each(|manager| manager.restart(&[]));
        for node in &nodes[..managers.len()] {
            wait_for_write(node);
            assert_eq!(wait_for("the time", || cluster_days_ahead(node)), 0);
            assert_nothing_expired(node);
        }
        for node in &nodes[managers.len()..] {
            // This also shows that the manager with the wrong clock can admit nodes.
            managers.push(WatchedNode::start(node, &[]));
            join(node, &nodes[0], &token(&nodes[0], "manager")).assert_ok();
        }
    }
    assert_nothing_deleted(&nodes[0]);
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn jump_of_all_clocks_is_undone_by_setting_time_back() {
    let nodes = faketime::nodes::<4>();
    let managers = form_cluster(&nodes[..3], &[]);
    let watched = [&managers[0], &managers[1], &managers[2]];
    let worker = WatchedNode::start(&nodes[3], &[]);
    let node = &nodes[0];
    add_worker(worker.node, node);
    create_expiring_objects(node);
    let script = "while :; do sed '1d;/END/Q' /run/secrets/tls/cert.pem | tr -d '\\n'; echo; sleep 0.3; done";
    let create_command =
        "service create --name api --cert tls --constraint node.role==manager -- sh -c";
    node.coffer(&create_command.split(' ').chain([script]).collect::<Vec<_>>()).assert_success();
    let task_has_valid_certificate = || {
        let logs = node.coffer(&["service", "logs", "--tail", "1", "api"]).stdout;
        let base64 = logs.split_whitespace().last()?;
        let pem = format!("-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n");
        Validity::from_first_certificate(pem.as_bytes()).map(|_| is_valid_now(pem.as_bytes()))
    };
    wait_until("the task has a certificate", || task_has_valid_certificate() == Some(true));

    nodes.iter().for_each(|node| faketime::step(node, JUMP));
    wait_for_warning(HOLD, &watched);
    assert!(run(node, "cluster join-token ls").contains("expired"));
    wait_until("the task has a future certificate", || task_has_valid_certificate() == Some(false));
    wait_until("the manager has renewed", || {
        fs::read_to_string(nodes[1].scratch().path("cofferd.err"))
            .unwrap()
            .contains("has a new certificate")
    });
    wait_until("the worker has renewed", || {
        worker.daemon.borrow().as_ref().unwrap().log().contains("has a new certificate")
    });
    wait_for_write(node);
    run(node, "cluster join-token create --role manager --ttl 1h");
    nodes[..3].iter().for_each(assert_nothing_deleted);

    nodes.iter().for_each(|node| faketime::step(node, 0));
    wait_for_warning(AHEAD, &watched);
    wait_until("the task has a valid certificate", || task_has_valid_certificate() == Some(true));
    for manager in &nodes[..3] {
        let log = fs::read_to_string(manager.scratch().path("cofferd.err")).unwrap();
        assert!(!log.contains("certificates per hour"), "the rate limit delayed it: {log}");
    }
    assert!(node.coffer(&["cluster", "time", "--end-hold"]).stderr.contains("the hold cannot end"));
    let follower = &nodes[(leader(&[&nodes[0], &nodes[1], &nodes[2]]) + 1) % 3];
    let unconfirmed = follower.coffer(&["cluster", "time", "--set-back"]);
    assert!(
        unconfirmed.code == Some(1) && unconfirmed.stdout.contains("of app"),
        "{unconfirmed:?}"
    );
    run(follower, "cluster time --set-back --yes");
    wait_until_cleared(HOLD, &watched);
    for node in &nodes[..3] {
        wait_until_healthy(node);
        assert_eq!(cluster_days_ahead(node), Some(0));
        assert_nothing_deleted(node);
        assert_nothing_expired(node);
        let expiry = status(node).unwrap()["CertificateExpiry"].as_u64();
        assert_eq!(days_ahead(Timestamp::from_secs(expiry.unwrap())), 90);
    }
    worker.kill();
    worker.restart(&[]);
    wait_until("the worker has a session", || has_session(worker.node));
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn worker_renews_its_certificate_soon_after_a_jump() {
    let [manager, worker] = &faketime::nodes::<2>();
    let _manager_daemon = manager.start_cluster();
    let daemon = worker.start();
    add_worker(worker, manager);
    wait_until("the worker has a session", || has_session(worker));
    // The certificate is due but still valid, so the session does not end.
    faketime::step(worker, 85 * DAY);
    wait_until("the worker has renewed", || daemon.log().contains("has a new certificate"));
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn wrong_time_in_a_backup_can_be_set_back() {
    let [old, new] = &faketime::nodes::<2>();
    let daemon = old.start_cluster();
    create_expiring_objects(old);
    daemon.stop();
    faketime::step(old, JUMP);
    let daemon = old.start();
    wait_for_write(old);
    let backup = old.scratch().path("backup");
    run(old, &format!("backup save -r {RECIPIENT} {}", backup.display()));
    daemon.stop();

    let restored = WatchedNode::start(new, &[]);
    let key = new.scratch().file("key", IDENTITY.as_bytes());
    run(new, &format!("backup restore -i {} {}", key.display(), backup.display()));
    wait_for_warning(AHEAD, &[&restored]);
    run(new, "cluster time --set-back --yes");
    restored.kill();
    restored.restart(&[]);
    assert_eq!(cluster_days_ahead(new), Some(0));
    assert!(run(new, "secret ls --deleted").contains("removed"));
    assert!(!run(new, "access token ls").contains("expired"));
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn outage_deletes_nothing_until_the_hold_ends() {
    let [node] = &faketime::nodes::<1>();
    let manager = WatchedNode::start(node, &[]);
    run(node, "cluster init");
    create_expiring_objects(node);
    for _ in 0..2 {
        manager.kill();
        faketime::step(node, JUMP);
        manager.restart(&[]);
        assert!(run(node, "cluster join-token ls").contains("expired"));
        wait_for_warning(HOLD, &[&manager]);
        assert_eq!(cluster_days_ahead(node), Some(400));
        assert_nothing_deleted(node);
    }
    run(node, "cluster time --end-hold");
    wait_until_cleared(HOLD, &[&manager]);
    wait_until("the trash is purged", || !run(node, "secret ls --deleted").contains("removed"));
    wait_until("a round has run", || run(node, "secret versions db").lines().count() > 2);
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn clock_of_the_client_does_not_extend_a_token() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let line = "access token create app --addr 127.0.0.1:1 --for 2h --format json";
    let mut command = node.coffer_command(&line.split(' ').collect::<Vec<_>>());
    command.envs(faketime::environment(&node));
    faketime::step(&node, 100 * DAY);
    let token: Value = serde_json::from_slice(&command.output().unwrap().stdout).unwrap();
    let tomorrow = clock::now().plus(Timestamp::from_secs(86_400).nanos()).to_second();
    assert!(token["ExpiresAt"].as_str().unwrap() < tomorrow.as_str());
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn clock_of_the_client_does_not_delay_an_expiry() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let environment = faketime::environment(&node);
    faketime::step(&node, 100 * DAY);
    for (action, days) in [("create --generate", 10), ("rotate --generate", 20), ("update", 30)] {
        let line = format!("secret {action} --expires {days}d key");
        let mut command = node.coffer_command(&words(&line));
        assert!(command.envs(environment.clone()).output().unwrap().status.success(), "{line}");
        let expiry = run(&node, "secret inspect --format {{.Expiry.ExpiresAt}} key");
        assert_eq!(days_ahead(Timestamp::parse(expiry.trim()).unwrap()), days, "{line}");
    }
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn workload_root_from_a_jump_issues_valid_certificates() {
    let [node] = &faketime::nodes::<1>();
    node.start_cluster().stop();
    faketime::step(node, JUMP);
    let manager = WatchedNode::start(node, &[]);
    wait_for_write(node);
    let dir = node.scratch().path("tls");
    let issue_command = format!("cert issue --force -o {} web", dir.display());
    run(node, &issue_command);

    faketime::step(node, 0);
    wait_for_warning(AHEAD, &[&manager]);
    run(node, "cluster time --set-back --yes");
    wait_until("the CA is repaired", || node.coffer(&words(&issue_command)).code == Some(0));
    for file in ["cert.pem", "ca.pem"] {
        assert!(is_valid_now(&fs::read(dir.join(file)).unwrap()), "{file}");
    }
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn cluster_created_during_a_jump_admits_nodes_afterward() {
    let [node, worker] = &faketime::nodes::<2>();
    faketime::step(node, JUMP);
    let manager = WatchedNode::start(node, &[]);
    run(node, "cluster init");

    faketime::step(node, 0);
    wait_for_warning(AHEAD, &[&manager]);
    run(node, "cluster time --set-back --yes");
    wait_until_healthy(node);
    let _worker_daemon = worker.start();
    add_worker(worker, node);
    wait_until("the worker has a session", || has_session(worker));
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn revocation_stays_published_during_a_hold() {
    let [node] = &faketime::nodes::<1>();
    let daemon = node.start_cluster();
    run(node, &format!("cert issue -o {} web", node.scratch().path("tls").display()));
    let serial = run(node, "cert ls -q");
    run(node, &format!("cert revoke {}", serial.trim()));
    daemon.stop();
    faketime::step(node, JUMP);
    let _daemon = node.start();
    wait_for_write(node);
    let crls = pem_to_der(&run(node, "cert roots --crl").replace("X509 CRL", "CERTIFICATE"));
    assert!(HEXLOWER.encode(&crls.unwrap().concat()).contains(serial.trim()));
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn workers_reconnect_after_all_clocks_were_behind() {
    let nodes = faketime::nodes::<3>();
    let [manager, renewed, joined] = &nodes;
    let _manager = WatchedNode::start(manager, &[]);
    let founder = WatchedNode::start(renewed, &[]);
    // The founder of a cluster would take its own expired certificate for an outage, after which
    // all workers may return.
    run(renewed, "cluster init");
    join(manager, renewed, &token(renewed, "manager")).assert_ok();
    run(manager, &format!("node demote {}", id(renewed)));
    wait_until("the founder is a worker", || has_session(renewed));
    let wait_for_expiry = |node, days| {
        wait_until(&format!("the certificate expires in {days} days"), || {
            let expiry_secs = status(node).and_then(|status| status["CertificateExpiry"].as_u64());
            expiry_secs.is_some_and(|secs| days_ahead(Timestamp::from_secs(secs)) == days)
        });
    };

    nodes.iter().for_each(|node| faketime::step(node, -JUMP));
    wait_for_expiry(manager, -310);
    wait_for_expiry(renewed, -310);

    // A running process notices a step only after a while, and this one has no certificate to show it.
    let newcomer = WatchedNode::start(joined, &[]);
    add_worker(joined, manager);

    nodes.iter().for_each(|node| faketime::step(node, 0));
    for worker in [&founder, &newcomer] {
        worker.kill();
        worker.restart(&[]);
        wait_for_expiry(worker.node, 90);
        wait_until("the worker has a session", || has_session(worker.node));
    }
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn lone_manager_resumes_at_once_after_a_short_outage() {
    const OUTAGE_SECS: u64 = 30;
    let [node] = &faketime::nodes::<1>();
    node.start_cluster().stop();
    faketime::step(node, OUTAGE_SECS.cast_signed());
    let _daemon = node.start();
    assert_holds_for("the time includes the outage", Duration::from_secs(3), || {
        // Allow a second for rounding.
        let earliest_secs = clock::now().secs() + OUTAGE_SECS - 1;
        wait_for("the time", || cluster_time(node)).secs() >= earliest_secs
    });
}
