//! Tests exposure reports and cases through the command line.

mod random;
mod speed;

use coffer_tests::console::Console;
use coffer_tests::receiver::Receiver;
use coffer_tests::vault_api::{self, create_token_with_role};
use coffer_tests::{Daemon, Node, Run, cluster, needs, wait_until};
use serde_json::{Value, json};

use super::people::{as_root, assert_refused, serving_nodes, words};
use super::revocation::program;
use crate::backup::{IDENTITY, RECIPIENT};
use crate::volumes::credentials::{read_credential, request_credential};
use crate::volumes::warning;

/// Returns a report as JSON, and checks that its exit code says whether items are open.
#[track_caller]
pub(crate) fn report(node: &Node, subject: &str) -> Value {
    let run = node.coffer(&["exposure", "--format", "json", subject]);
    let report: Value = run.stdout.parse().unwrap_or_else(|_| panic!("{run:?}"));
    let is_open = report["Items"].as_array().unwrap().iter().any(|item| item["Closed"].is_null());
    assert_eq!(run.code, Some(if is_open { 2 } else { 0 }), "{run:?}");
    report
}

#[track_caller]
pub(crate) fn item(node: &Node, subject: &str, name: &str) -> Value {
    let report = report(node, subject);
    let found = report["Items"].as_array().unwrap().iter().find(|item| item["Item"] == name);
    found.unwrap_or_else(|| panic!("no item {name}: {report:#}")).clone()
}

fn rotate(node: &Node, arguments: &str, value: &str) -> Run {
    node.coffer_with_input(&words(&format!("secret rotate {arguments} -")), value.as_bytes())
}

/// Reads a file as the unit that has the volume's name.
fn load(node: &Node, volume: &str, file: &str) -> Option<String> {
    read_credential(request_credential(node, &format!("{volume}.service"), file))
}

fn restore<'a>(old: &Node, new: &'a Node) -> Daemon<'a> {
    let [key, backup] =
        ["key", "backup"].map(|name| old.scratch().path(name).display().to_string());
    std::fs::write(&key, IDENTITY).unwrap();
    as_root(old, &format!("backup save -r {RECIPIENT} {backup}"));
    let daemon = new.start();
    let output = as_root(new, &format!("backup restore -i {key} {backup}"));
    assert!(output.contains("Cases opened since"), "{output}");
    daemon
}

#[test]
fn temporary_access_is_listed_and_its_case_closes() {
    let [node] = &serving_nodes();
    let _daemon = node.start_cluster();
    node.create_secret("prod/stripe", b"first");
    node.create_secret("dev/level", b"debug");
    let bob = program(node, "bob", "developer", "dev/*");
    as_root(node, "access grant bob reader prod/* --for 1h");
    bob.coffer("secret read prod/stripe").assert_success();
    as_root(node, "access revoke bob reader prod/*");
    let summary = as_root(node, "access rm bob");
    assert!(summary.contains("known to have read these secrets:\n  prod/stripe\n"), "{summary}");
    assert_refused(node.coffer(&words("exposure bobb")), "no identity, token or node");

    as_root(node, "exposure open bob --reason left");
    assert!(warning(node, "has open items").unwrap().contains("prod/stripe (exposed)"));
    assert_refused(
        node.coffer(&words("exposure accept bob dev/ typo --reason x")),
        "no open item matches",
    );
    rotate(node, "prod/stripe", "second").assert_success();
    wait_until("status follows", || as_root(node, "status").contains("prod/stripe (replaced)"));
    let page = Console::start(node).get("case?number=1").text();
    assert!(page.contains("Open items: 2 of 2") && page.contains("(read v1)"), "{page}");
    for line in [
        "secret rollback prod/stripe",
        "secret activate prod/stripe@1",
        "secret rollback --prefix prod/ stripe@1",
    ] {
        assert_refused(node.coffer(&words(line)), "version 1 of prod/stripe was exposed");
    }
    let old_value = json!({"data": {"value": "first"}});
    vault_api::Client::admin(node)
        .post("prod/data/stripe", &old_value)
        .assert_refused(400, "was exposed");

    as_root(node, "exposure confirm bob prod/stripe");
    let unconfirmed = node.coffer(&words("exposure accept bob dev/ --reason mistake"));
    assert_eq!(unconfirmed.stdout, "This closes these items:\n  dev/level\n");
    assert_refused(unconfirmed, "pass --yes");
    as_root(node, "exposure accept -y bob dev/ --reason mistake");
    as_root(node, "exposure reopen case:1 dev/level");
    as_root(node, "exposure accept -y bob dev/ --reason harmless");
    assert!(as_root(node, "audit --changes --format {{.Detail}}").contains("mistake"));
    let closed = as_root(node, "exposure case:1");
    for text in ["Closed:", "root confirmed its revocation", "root accepted it", ": harmless"] {
        assert!(closed.contains(text), "{closed}");
    }
    assert_eq!(warning(node, "has open items"), None);
    as_root(node, "secret rollback --force prod/stripe");
    assert_eq!(item(node, "bob", "prod/stripe")["State"], "exposed");
    wait_until("the case reopens", || warning(node, "has open items").is_some());
}

#[test]
fn admins_token_is_listed_frozen_and_adopted() {
    let [node] = &serving_nodes();
    let _daemon = node.start_cluster();
    node.create_secret("prod/db", b"first");
    let alice = program(node, "alice", "admin", "*");
    let token = alice.coffer("access token create -q ci --role reader --names prod/*").stdout;
    let client = vault_api::Client::for_node(node).with_token(token.trim());
    let summary = as_root(node, "access rm alice");
    assert!(
        summary.contains("of ci, by alice") && summary.contains("cluster:root-ca"),
        "{summary}"
    );
    rotate(node, "prod/db", "second").assert_success();
    assert_eq!(item(node, "alice", "prod/db")["Versions"], json!([1, 2]));
    let unconfirmed = node.coffer(&words("exposure open alice"));
    assert!(
        unconfirmed.code == Some(1)
            && unconfirmed.stdout.starts_with("These stop working:\n  token:"),
        "{unconfirmed:?}"
    );
    for (line, status) in [
        ("exposure ls", 200),
        ("exposure open -y alice", 403),
        ("exposure adopt -y alice token:*", 200),
    ] {
        as_root(node, line);
        client.get("prod/data/db").expect(status);
    }
    let id = as_root(node, "access token ls -q");
    as_root(node, &format!("exposure open -y token:{id}"));
    client.get("prod/data/db").expect(403);
    assert_eq!(item(node, "case:2", "prod/db")["Read"], json!([2]));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn clusters_keys_are_confirmed_only_after_their_replacement() {
    let [node] = &serving_nodes();
    let _daemon = node.start_cluster();
    let run = |line: &str| node.coffer(&words(line)).assert_success();
    run("cluster update --autolock=true");
    run("cert ca rotate --compromised -y -d");
    Receiver::start().subscribe(node);
    program(node, "alice", "admin", "*");
    run("exposure open -y alice");
    let confirm = || node.coffer(&words("exposure confirm -y alice cluster:*"));
    assert_eq!(confirm().stderr.matches("is still exposed").count(), 9);
    for line in [
        "cluster ca --rotate --compromised",
        "cluster rotate-keys",
        "cluster unlock-key --rotate",
        "access login-line --rotate --yes",
        "cert ca rotate --compromised -y -d",
    ] {
        run(line);
    }
    Receiver::start().subscribe(node);
    assert!(confirm().assert_ok().contains("Every item is closed: 8 confirmed, 2 disabled."));
}

#[test]
fn certificate_from_a_planted_login_is_listed() {
    let [node] = &serving_nodes();
    let _daemon = node.start_cluster();
    let token = program(node, "alice", "admin", "*")
        .coffer("access token create -q ci --role certifier --names *")
        .stdout;
    as_root(node, "exposure open -y alice");
    // Resuming her lets her make a token that the case has not frozen.
    assert_refused(node.coffer(&words("access resume alice")), "case:1 is open for alice");
    node.coffer(&words("access resume --yes alice")).assert_success();
    let late = program(node, "alice", "admin", "*").coffer("access token create -q ci").stdout;
    let request = json!({"common_name": "web.coffer.internal"});
    for (token, status) in [(token, 403), (late, 200)] {
        vault_api::Client::for_node(node)
            .with_token(token.trim())
            .post("pki/issue/default", &request)
            .expect(status);
    }
    as_root(node, "access suspend alice");
    assert_refused(node.coffer(&words("exposure rotate alice")), "may still have a login or token");
    as_root(node, "access rm ci");
    assert_eq!(item(node, "alice", "certs:user:ci")["State"], "exposed");
}

#[test]
fn certificate_from_an_unadopted_binding_is_listed() {
    let [node] = &serving_nodes();
    let _daemon = node.start_cluster();
    let token = create_token_with_role(node, "ci", "viewer", "nothing");
    program(node, "alice", "admin", "*").coffer("access grant ci certifier *").assert_success();
    as_root(node, "exposure open -y alice");
    vault_api::Client::for_node(node)
        .with_token(&token)
        .post("pki/issue/default", &json!({"common_name": "web.coffer.internal"}))
        .expect(200);
    as_root(node, "access revoke ci certifier *");
    assert!(item(node, "alice", "certs:user:ci")["Why"].to_string().contains("no one adopted"));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn stolen_workers_join_token_stops_working() {
    for create in
        ["cluster join-token -q worker", "cluster join-token create -q --role worker --uses 9"]
    {
        let [manager, stolen, other, thief] = &cluster::nodes();
        let _manager = manager.start_cluster();
        let _workers = [stolen, other, thief].map(Node::start);
        let token = as_root(manager, create);
        for worker in [stolen, other] {
            cluster::join(worker, manager, &token).assert_ok();
        }

        let open = format!("exposure open node:{}", cluster::id(stolen));
        let unconfirmed = manager.coffer(&words(&open));
        assert!(unconfirmed.stdout.contains("(also used by"), "{unconfirmed:?}");

        as_root(manager, &format!("{open} --yes"));
        assert_refused(cluster::join(thief, manager, &token), "valid join token");
        as_root(manager, "exposure confirm case:1 cluster:nodes");
        assert!(as_root(manager, "exposure ls").contains("closed"));
    }
}

#[test]
fn lead_sees_and_closes_only_the_teams_items() {
    let [node] = &serving_nodes();
    let _daemon = node.start_cluster();
    node.create_secret("bank/db", b"pin");
    program(node, "bob", "reader", "bank/*");
    as_root(node, "secret cp bank/db shop/db");
    as_root(node, "exposure open -y bob --reason bank-fraud");
    as_root(node, "exposure open bank/db@1");
    let lead = program(node, "lead", "admin", "shop/*");
    let stranger = program(node, "stranger", "admin", "blog/*");
    for line in ["exposure bob", "exposure --format json case:2", "exposure ls", "status"] {
        let output = lead.coffer(line).stdout;
        assert!(
            output.to_lowercase().contains("case") && !output.contains("bank"),
            "{line}: {output}"
        );
        let output = stranger.coffer(line).stdout;
        assert!(!output.contains("case:") && !output.contains("/db"), "{line}: {output}");
    }
    assert_refused(lead.coffer("exposure accept bob bank/db --reason x"), "no open item matches");
    lead.coffer("exposure accept -y bob * --reason x").assert_success();
    assert_eq!(item(node, "bob", "shop/db")["Closed"]["By"], "lead");
    assert_eq!(item(node, "bob", "bank/db")["State"], "exposed");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn frozen_volume_keeps_its_files_until_it_is_adopted() {
    needs::root();
    let [node] = &serving_nodes();
    let daemon = node.start_cluster();
    node.create_secret("shop/db", b"first");
    node.coffer(&words("volume create witness --folder shop/")).assert_success();
    program(node, "bob", "developer", "*")
        .coffer("volume create shop --folder shop/ --cert web")
        .assert_success();
    let certificate = as_root(node, "cert ps -q shop");
    assert!(!as_root(node, "exposure open -y bob").contains("cluster:worker-token"));
    rotate(node, "shop/db", "second").assert_success();
    let created = node.coffer_with_input(&words("secret create shop/new -"), b"new");
    assert!(created.stderr.contains("volume shop: it is frozen"), "{created:?}");
    daemon.kill();
    let _daemon = node.start();
    wait_until("other volumes follow", || load(node, "witness", "new").is_some());
    wait_until("the volume is served", || load(node, "shop", "db").is_some());
    assert_eq!(
        ["db", "new"].map(|file| load(node, "shop", file)),
        [Some("first".to_owned()), None]
    );
    assert!(node.coffer(&words("exposure rotate bob")).stderr.contains("pass --yes"));

    as_root(node, "exposure adopt bob volume:shop");
    wait_until("it catches up", || load(node, "shop", "new").is_some());
    assert_eq!(load(node, "shop", "db").unwrap(), "second");
    assert_eq!(item(node, "bob", "shop/db")["Versions"], json!([1]));
    as_root(node, "exposure rotate bob");
    assert!(as_root(node, &format!("cert inspect {certificate}")).contains("revoked"));
    wait_until("it has a new certificate", || {
        !["", &certificate].contains(&&*as_root(node, "cert ps -q shop"))
    });
    assert_eq!(item(node, "bob", "certs:service:shop")["State"], "disabled");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn case_survives_its_leader_and_a_restore() {
    let [nodes @ .., restored] = &serving_nodes::<4>();
    let mut daemons = cluster::form(nodes);
    let leader = cluster::leader(&nodes.each_ref());
    let node = &nodes[(leader + 1) % 3];
    let receiver = Receiver::start();
    receiver.subscribe(node);
    as_root(node, "secret create shop/key --generate --rotate-every 1d");
    node.create_secret("shop/db", b"first");
    node.create_secret("bank/db", b"other");
    create_token_with_role(node, "bob", "reader", "shop/*");
    as_root(node, "exposure open -y bob");
    receiver.wait_for("warning.began", "shop/db (exposed)");
    as_root(node, "exposure rotate -d bob");
    daemons.remove(leader).kill();
    cluster::wait_for_write(node);
    wait_until("the next leader finishes", || {
        as_root(node, "secret inspect --format {{.Rotation.Rounds}} shop/key") == "2"
    });
    assert_eq!(item(node, "bob", "shop/key")["State"], "replaced");
    as_root(node, "exposure confirm bob shop/key");

    let _daemon = restore(node, restored);
    assert_eq!(item(restored, "case:1", "shop/db")["State"], "exposed");
    assert!(item(restored, "case:1", "bank/db")["Why"].to_string().contains("cannot tell"));
    assert!(restored.coffer(&words("audit reads shop/db")).stderr.contains("before the restore"));
    as_root(restored, "exposure accept-gap --reason drill");
    let after = restored.coffer(&words("exposure -q bob"));
    assert_eq!(after.stdout, "shop/db\n");
    assert!(after.stderr.contains("root accepted that: drill"), "{after:?}");
}
