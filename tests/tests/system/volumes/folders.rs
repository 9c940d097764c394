//! Tests volumes and services that follow folders.

use std::collections::BTreeMap;

use coffer_tests::vault_api::{self, create_token_with_role};
use coffer_tests::{Node, cluster, needs, wait_until, wait_until_none};
use serde_json::json;

use super::credentials::{self, read_credential, request_credential};
use super::restore::{join_command, rejoin, save};
use super::warning;
use crate::access::people::{Person, as_root, assert_refused, serving_nodes, words};
use crate::secrets::environments::{edit, import, shell};

const INCOMPLETE: &str = "do not get everything in their folders";

/// Returns the variables that `shop.service` would start with.
fn variables(node: &Node) -> Option<String> {
    let json = read_credential(request_credential(node, "shop.service", "coffer.env"))?;
    let response: Result<BTreeMap<String, String>, String> = serde_json::from_str(&json).ok()?;
    let entries = response.ok()?.into_iter().map(|(name, value)| format!("{name}={value}"));
    Some(Vec::from_iter(entries).join(" "))
}

#[track_caller]
fn wait_for_variables(node: &Node, expected: &str) {
    wait_until_none(expected, || {
        let actual = variables(node);
        Vec::from_iter((actual.as_deref() != Some(expected)).then_some(actual))
    });
}

#[track_caller]
fn run(node: &Node, line: &str) {
    node.coffer(&words(line)).assert_success();
}

#[test]
fn tasks_get_a_folder_as_files_and_variables() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    import(&node, "prod/", "A=1\nB=\"2\\n\"");
    let create = "coffer service create -d --folder prod/ --update-monitor 1s";
    let script = format!(
        r#"{create} --name files -- sh -c 'while :; do echo [$(ls /run/secrets)]; sleep 0.1; done'
        {create} --name variables --folder-env -- sh -c 'echo "[$A ${{#B}} $C]"; exec sleep 1000'"#
    );
    shell(&node, &script).assert_success();
    node.wait_for_logs("files", "[A B]");
    node.wait_for_logs("variables", "[1 2 ]");
    edit(&node, "s/A=1/C=3/").assert_success();
    node.wait_for_logs("files", "[B C]");
    node.wait_for_logs("variables", "[ 2 3]");
    edit(&node, "s/C=3/C=4/").assert_success();
    node.wait_for_logs("variables", "[ 2 4]");
    assert_eq!(as_root(&node, "service ps -q variables").lines().count(), 3);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn fields_written_by_vaults_clients_become_variables() {
    needs::root();
    let [manager, worker] = cluster::nodes();
    let _manager = manager.start_cluster();
    let daemon = worker.start();
    cluster::add_worker(&worker, &manager);
    let put = |data| {
        vault_api::Client::socket(&manager).post("secret/data/shop/env", &json!({ "data": data }))
    };

    import(&manager, "base/", "A=base\nB=base");
    put(json!({ "A": "1", "db-port": 5432, "NODE_OPTIONS": "-r x" })).expect(200);
    let create = manager.coffer(&words(
        "volume create shop --all-nodes --env --folder base/ --secret secret/shop/env",
    ));
    assert!(create.stderr.contains("pass --allow NODE_OPTIONS"), "{create:?}");
    assert!(as_root(&manager, "status").contains(INCOMPLETE));
    wait_for_variables(&worker, "A=1 B=base DB_PORT=5432");

    // A field that goes uncovers the folder's variable.
    put(json!({ "C": "2", "NODE_OPTIONS": "-r y" })).expect(200);
    wait_for_variables(&worker, "A=base B=base C=2");
    run(&manager, "volume update shop --allow NODE_OPTIONS --fixed-names");
    wait_for_variables(&worker, "A=base B=base C=2 NODE_OPTIONS=-r y");
    assert!(!as_root(&manager, "status").contains(INCOMPLETE));

    daemon.stop();
    let _daemon = worker.start();
    put(json!({ "C": "\0" })).expect(400);
    put(json!({ "C": "3", "NEW": "4" })).expect(200);
    wait_for_variables(&worker, "A=base B=base C=3");

    run(&manager, "volume update shop --folder-rm base/ --fixed-names");
    wait_for_variables(&worker, "C=3 NEW=4");
    run(&manager, "secret rollback secret/shop/env");
    wait_for_variables(&worker, "C=2");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn volume_follows_layered_folders_across_a_restart() {
    needs::root();
    let [manager, worker] = cluster::nodes();
    let daemon = manager.start_cluster();
    let _worker = worker.start();
    cluster::add_worker(&worker, &manager);
    import(&manager, "base/", "A=base\nB=base");
    import(&manager, "prod/", "B=prod\nEMPTY=");
    let create = "volume create shop --all-nodes --env --folder base/ --folder";
    assert_refused(manager.coffer(&words(&format!("{create} prdo/"))), "has no secrets");
    run(&manager, &format!("{create} prod/"));
    wait_for_variables(&worker, "A=base B=prod EMPTY=");
    daemon.stop();
    let _daemon = manager.start();
    cluster::wait_for_write(&manager);
    shell(&manager, "printf x | coffer config create prod/CONFIG -").assert_success();
    assert_refused(manager.coffer(&words("secret rm prod/B")), "volume shop");
    for (script, expected) in [
        ("printf 1 | coffer secret create prod/api-key -", "A=base API_KEY=1 B=prod EMPTY="),
        ("coffer secret mv -y prod/api-key prod/C", "A=base B=prod C=1 EMPTY="),
        ("coffer secret mv -y prod/C other/C", "A=base B=prod EMPTY="),
        ("coffer secret cp -y other/C prod/A", "A=1 B=prod EMPTY="),
        ("coffer secret rm -y prod/B", "A=1 B=base EMPTY="),
    ] {
        let change = shell(&manager, script);
        assert!(change.stderr.contains("followed by volume shop"), "{script}: {change:?}");
        wait_for_variables(&worker, expected);
    }
    run(&manager, "secret undelete prod/B");
    run(&manager, "volume update shop --fixed-names");
    import(&manager, "prod/", "A=2\nNEW=1");
    wait_for_variables(&worker, "A=2 B=prod EMPTY=");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn folder_is_followed_across_an_outage_and_a_restore() {
    needs::root();
    let [manager, restored, worker] = &cluster::nodes();
    let old_daemon = manager.start_cluster();
    let worker_daemon = worker.start();
    cluster::add_worker(worker, manager);
    import(manager, "prod/", "A=1\nB=1");
    run(manager, "volume create shop --all-nodes --env --folder prod/");
    wait_for_variables(worker, "A=1 B=1");
    worker_daemon.stop();
    import(manager, "prod/", "A=2\nC=2\nNODE_OPTIONS=2");
    run(manager, "secret rm -y prod/B");
    let _worker_daemon = worker.start();
    wait_for_variables(worker, "A=2 C=2");

    let restore = save(manager);
    old_daemon.stop();
    let _restored_daemon = restored.start();
    run(restored, &restore);
    wait_until("the status still warns", || warning(restored, INCOMPLETE).is_some());
    rejoin(worker, &join_command(&as_root(restored, "backup confirm --yes"))).assert_success();
    import(restored, "prod/", "D=3");
    wait_for_variables(worker, "A=2 C=2 D=3");
    run(restored, "secret rm -y prod/NODE_OPTIONS");
    wait_until("the warning ends", || warning(restored, INCOMPLETE).is_none());
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn unfit_secrets_never_displace_a_variable() {
    let node = credentials::node();
    let _daemon = node.start_cluster();
    import(&node, "prod/", "A=good\nB=good\nDB_URL=good\nENV=prod");
    run(&node, "volume create shop --folder prod/ --env");
    let oversized = b"hunter2".repeat(20_000);
    for (line, value, message) in [
        ("create prod/NUL", &b"hunter2\0"[..], "prod/NUL is left out"),
        ("create prod/BIG", &oversized, "prod/BIG is left out"),
        ("create prod/2FA", b"hunter2", "prod/2FA is left out: its name"),
        ("create prod/DB-URL", b"hunter2", "prod/DB_URL also sets DB_URL"),
        ("create prod/A/B", b"hunter2", "prod/A/B is left out: its path"),
        ("create prod/NODE_OPTIONS", b"hunter2", "pass --allow NODE_OPTIONS"),
        ("create --template-driver golang prod/T", b"hunter2", "it is a template"),
        ("rotate prod/A", b"hunter2\xff", "prod/A stays at version 1"),
        ("rotate prod/A", b"hunter2\0", "prod/A stays at version 1"),
        ("rotate prod/ENV", b"$(hunter2)", "prod/ENV stays at version 1"),
    ] {
        let write = node.coffer_with_input(&words(&format!("secret {line} -")), value);
        assert!(write.stderr.contains(message) && !write.stderr.contains("hunter2"), "{write:?}");
    }
    node.coffer_with_input(&words("secret rotate --json prod/B -"), br#"{"a":"b"}"#);
    vault_api::Client::socket(&node).delete("prod/data/B");
    import(&node, "prod/", "MARK=1");
    wait_for_variables(&node, "A=good B=good DB_URL=good ENV=prod MARK=1");
    wait_until("the status warns", || warning(&node, INCOMPLETE).is_some());
    let grant = "volume update shop --secret-add source=prod/NUL,env=NAMED";
    assert_refused(node.coffer(&words(grant)), "cannot set NAMED from secret prod/NUL");

    run(&node, "volume update shop --allow NODE_OPTIONS");
    import(&node, "prod/", "A=new");
    wait_for_variables(&node, "A=new B=good DB_URL=good ENV=prod MARK=1 NODE_OPTIONS=hunter2");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn outgrown_folder_keeps_its_files_and_their_rotations() {
    let node = credentials::node();
    let _daemon = node.start_cluster();
    import(&node, "prod/", "Z=1");
    run(&node, "volume create shop --folder prod/ --env");
    let lines = Vec::from_iter((0..1_000).map(|number| format!("V{number}=1")));
    assert!(import(&node, "prod/more/", &lines.join("\n")).stderr.contains("too large"));
    import(&node, "prod/", "Z=2");
    wait_for_variables(&node, "Z=2");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn one_folders_writer_cannot_disturb_another_folder() {
    let node = credentials::node();
    let _daemon = node.start_cluster();
    import(&node, "base/", "A=base");
    node.create_secret("base/db/user", b"base");
    import(&node, "prod/", "A=prod\nDB_USER=prod");
    run(&node, "volume create shop --folder base/ --folder prod/ --env");
    assert!(import(&node, "prod/", "ENV='$(id)'").stderr.contains("prod/ENV is left out"));
    assert!(import(&node, "prod/", "db=1").stderr.contains("prod/db is left out"));
    let lines = Vec::from_iter((0..1_000).map(|number| format!("V{number}=1")));
    import(&node, "prod/more/", &lines.join("\n"));
    run(&node, "secret rm -y prod/A prod/DB_USER");
    wait_for_variables(&node, "A=base DB_USER=base");

    // JSON needs six bytes for this character.
    let large = vec![1; 70_000];
    for name in ["base/A", "base/db/user"] {
        node.coffer_with_input(&["secret", "rotate", name, "-"], &large).assert_success();
    }
    wait_until("the large values arrive", || {
        variables(&node).is_some_and(|text| text.len() > 140_000)
    });
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn fixed_names_belong_to_their_own_folder() {
    let node = credentials::node();
    let _daemon = node.start_cluster();
    import(&node, "base/", "BASH_ENV=base");
    import(&node, "prod/", "A=1");
    import(&node, "extra/", "B=1");
    run(
        &node,
        "volume create shop --folder base/ --folder prod/ --env --allow BASH_ENV --fixed-names",
    );
    import(&node, "prod/", "A=2\nBASH_ENV=prod");
    wait_for_variables(&node, "A=2 BASH_ENV=base");
    run(&node, "volume update shop --folder base/ --folder prod/ --folder extra/");
    wait_for_variables(&node, "A=2 B=1 BASH_ENV=base");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn emptying_a_followed_folder_is_never_silent() {
    let node = credentials::node();
    let _daemon = node.start_cluster();
    import(&node, "prod/", "A=1\nB=2");
    run(&node, "volume create shop --folder prod/ --env");
    assert_refused(node.coffer(&words("secret mv -y prod/ new/")), "volume shop would lose");
    for line in ["secret mv prod/A new/", "secret rm prod/A", "secret rm prod/"] {
        assert_refused(node.coffer(&words(line)), "volume shop will lose A");
    }
    run(&node, "secret rm -y prod/");
    wait_until("the status warns", || warning(&node, INCOMPLETE).is_some());
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn failed_volume_keeps_a_usable_list_of_variables() {
    let node = credentials::node();
    let _daemon = node.start_cluster();
    import(&node, "base/", "API_KEY=base\nGONE=1");
    import(&node, "prod/", "A=1");
    node.create_secret("NAMED", b"1");
    run(&node, "volume create shop --folder base/ --folder prod/ --secret NAMED --env");
    node.coffer_with_input(&words("secret rotate --force NAMED -"), b"\0").assert_success();
    import(&node, "prod/", "api-key=prod");
    run(&node, "secret rm -y base/GONE");
    wait_for_variables(&node, "A=1 API_KEY=base NAMED=1");
    let index = read_credential(request_credential(&node, "shop.service", ".coffer-variables"));
    assert_eq!(index.unwrap(), "A=A\nAPI_KEY=API_KEY\nNAMED=NAMED\n");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn files_with_their_own_mode_are_not_variables() {
    let node = credentials::node();
    let _daemon = node.start_cluster();
    import(&node, "prod/", "A=1\nKEY=2\nOTHER=3");
    let grants = "--secret source=prod/KEY,mode=0400 --secret source=prod/OTHER,mode=0400,env=B";
    assert_refused(node.coffer(&words(&format!("volume create shop {grants}"))), "add --env");
    shell(&node, "printf 4 | coffer config create level -").assert_success();
    let configs = "--config level --config source=level,target=other,env=C";
    run(&node, &format!("volume create shop --folder prod/ --env --cert web {grants} {configs}"));
    wait_for_variables(&node, "A=1 B=3 C=4");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn following_needs_a_lasting_permission_to_the_whole_folder() {
    needs::root();
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    import(&node, "prod/", "A=1");
    let token = create_token_with_role(&node, "ci", "deployer", "shop");
    let ci = Person::without_key("ci").with_token(&node, &token);
    let create = "volume create shop --folder prod/ --env";
    for binding in ["deployer prod/A", "developer prod/* --for 1h"] {
        run(&node, &format!("access grant ci {binding}"));
        assert_refused(ci.coffer(create), "prod/*");
    }
    run(&node, "access grant ci deployer prod/*");
    ci.coffer(create).assert_success();
    assert!(as_root(&node, "access who read secret/prod/NEW").contains("shop"));

    run(&node, "access revoke ci deployer prod/*");
    assert!(import(&node, "prod/", "A=2\nNEW=1").stderr.contains("ci approved its folders"));
    wait_for_variables(&node, "A=2");
    wait_until("the status warns", || warning(&node, INCOMPLETE).is_some());
    run(&node, "volume update shop");
    wait_for_variables(&node, "A=2 NEW=1");
    wait_until("the warning ends", || warning(&node, INCOMPLETE).is_none());
}
