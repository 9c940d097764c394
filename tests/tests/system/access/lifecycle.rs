//! Tests permissions and logins across restarts, key rotations, a restore and quorum loss. Also
//! covers local users on a manager.

use coffer_tests::node::clean_command;
use coffer_tests::{Node, Operator, Run, binaries, cluster, needs};

use crate::access::people::{Person, as_root, assert_refused, serving_nodes};

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn access_state_survives_rotation_restart_and_restore() {
    let [old, new] = serving_nodes();
    let daemon = old.start_cluster();
    old.create_secret("db", b"value");
    let alice = Person::new("alice").invited(&old, "--role reader --names db");
    as_root(&old, "access revoke local:coffer viewer *");
    let bindings = as_root(&old, "access ls");
    for args in [&["cluster", "rotate-keys"][..], &["cluster", "ca", "--rotate", "-q"]] {
        assert_eq!(old.coffer(args).code, Some(0), "{args:?}");
    }
    daemon.kill();
    let daemon = old.start();
    assert_eq!(alice.coffer("secret read db").assert_ok(), "value");
    assert_eq!(as_root(&old, "access ls"), bindings);

    let [key, backup] =
        ["key", "backup"].map(|name| old.scratch().path(name).display().to_string());
    let output = old.coffer(&["backup", "keygen", &key]).stdout;
    let recipient = output.split_whitespace().find(|word| word.starts_with("age1")).unwrap();
    assert_eq!(old.coffer(&["backup", "save", "-r", recipient, &backup]).code, Some(0));
    daemon.stop();
    // A backup can be checked on a laptop whose current context is remote.
    alice.coffer(&format!("backup verify -i {key} {backup}")).assert_success();
    let _daemon = new.start();
    let output = new.coffer(&["backup", "restore", "-i", &key, &backup]).assert_ok();
    assert!(output.contains("Permissions were restored too"), "{output}");
    assert_eq!(as_root(&new, "access ls"), bindings);
    assert_eq!(as_root(&new, "access inspect alice --format {{.Sessions}}"), "0");
    let is_warned = || new.coffer(&["status"]).stdout.contains("login-line --rotate");
    assert!(is_warned(), "the old manager's disk has the API root's key");
    let line = as_root(&new, "access login-line --rotate --yes");
    assert!(!is_warned());
    alice.coffer(&format!("login {line} --name work")).assert_ok();
    assert_eq!(alice.coffer("secret read db").assert_ok(), "value");
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn remote_users_get_status_but_no_data_without_quorum() {
    let nodes = serving_nodes::<2>();
    let mut daemons = cluster::form(&nodes);
    nodes[0].create_secret("db", b"value");
    let alice = Person::new("alice").invited(&nodes[0], "--role developer --names *");
    daemons.pop().unwrap().kill();
    coffer_tests::wait_until("status reports the missing leader", || {
        alice.coffer("status").stdout.contains("no leader")
    });
    let run = alice.coffer("secret ls --stale");
    assert!(run.code == Some(1) && run.stdout.is_empty(), "{run:?}");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn local_group_access_can_be_replaced_with_an_identity() {
    needs::root();
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("shop-db", b"shop");
    node.create_secret("bank-db", b"bank");
    let member = Operator::new(&node).with_roles();
    assert_eq!(member.coffer(&["secret", "read", "bank-db"]).assert_ok(), "bank");
    assert_refused(
        member.coffer(&["access", "grant", "local:coffer", "admin", "*"]),
        "may not change permissions",
    );
    for role in ["developer", "operator"] {
        as_root(&node, &format!("access revoke local:coffer {role} *"));
    }
    assert_refused(
        member.coffer(&["secret", "ls", "--stale"]),
        "the group local:coffer may not see any secret",
    );
    let output = member.coffer(&["whoami"]).assert_ok();
    let uid = output.split_whitespace().skip_while(|word| *word != "user").nth(1).unwrap();
    as_root(&node, &format!("access update sam --add-user {}:{uid}", cluster::id(&node)));
    as_root(&node, "access grant sam reader shop-*");
    assert_eq!(
        member.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok_trimmed(),
        "shop-db"
    );
    assert_refused(
        node.coffer(&[
            "access",
            "update",
            "sam",
            "--add-user",
            &format!("{}:0", cluster::id(&node)),
        ]),
        "is root",
    );
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn container_root_counts_as_root_without_a_user_namespace() {
    needs::root();
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let _operator = Operator::new(&node);
    let coffer = binaries::install_binaries(node.scratch()).0;
    for (wrapper, expected) in [
        ("unshare --mount --pid --net --fork", "true"),
        ("setpriv --reuid 61239 --regid 61239 --clear-groups unshare --map-root-user", "false"),
    ] {
        let script = format!(r#"exec {wrapper} "$0" whoami --format '{{{{.Root}}}}'"#);
        let mut shell = clean_command("sh".as_ref());
        shell
            .args(["-c", &script])
            .env("COFFER_HOST", format!("unix://{}", node.socket().display()));
        assert_eq!(
            Run::execute(shell.arg(&coffer), b"").assert_ok_trimmed(),
            expected,
            "{wrapper}"
        );
    }
}
