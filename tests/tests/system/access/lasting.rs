//! Rights and logins over a cluster's life: restarts, new keys, a restore, a lost majority; and users of a manager's own machine.

use coffer_tests::node::{clean, is_root};
use coffer_tests::{Node, Operator, Run, binaries, cluster, skipped};

use crate::access::people::{Person, as_root, refused, serving_nodes};

#[test]
fn a_login_and_a_revocation_outlive_new_keys_a_restart_and_a_restore() {
    let Some([old, new]) = serving_nodes() else { return };
    let daemon = old.start_cluster();
    old.secret("db", b"value");
    let alice = Person::new("alice").invited(&old, "--role reader --names db");
    as_root(&old, "access revoke local:coffer developer *");
    let bindings = as_root(&old, "access ls");
    for line in [&["swarm", "rotate-keys"][..], &["swarm", "ca", "--rotate", "-q"]] {
        assert_eq!(old.coffer(line).code, Some(0), "{line:?}");
    }
    daemon.kill();
    let daemon = old.start();
    assert_eq!(alice.coffer("secret read db").said(), "value");
    assert_eq!(as_root(&old, "access ls"), bindings);

    let [key, backup] =
        ["key", "backup"].map(|name| old.scratch().path(name).display().to_string());
    let said = old.coffer(&["backup", "keygen", &key]).stdout;
    let recipient = said.split_whitespace().find(|word| word.starts_with("age1")).unwrap();
    assert_eq!(old.coffer(&["backup", "save", "-r", recipient, &backup]).code, Some(0));
    daemon.end();
    let _daemon = new.start();
    let restored = new.coffer(&["backup", "restore", "-i", &key, &backup]).said();
    assert!(restored.contains("Rights are as they were when the backup was made"), "{restored}");
    assert_eq!(as_root(&new, "access ls"), bindings);
    assert_eq!(as_root(&new, "access inspect alice --format {{.Sessions}}"), "0");
    let is_warned = || new.coffer(&["status"]).stdout.contains("login-line --rotate");
    assert!(is_warned(), "the old manager's disk has the API root's key");
    let line = as_root(&new, "access login-line --rotate --yes");
    assert!(!is_warned());
    alice.coffer(&format!("login {line} --name work")).said();
    assert_eq!(alice.coffer("secret read db").said(), "value");
}

#[test]
fn without_a_majority_somebody_on_another_machine_gets_the_status_and_nothing_stale() {
    let Some(nodes) = serving_nodes::<2>() else { return };
    let mut daemons = cluster::form(&nodes);
    nodes[0].secret("db", b"value");
    let alice = Person::new("alice").invited(&nodes[0], "--role developer --names *");
    daemons.pop().unwrap().kill();
    coffer_tests::wait_until("she sees what is wrong", || {
        alice.coffer("status").stdout.contains("no leader")
    });
    let listed = alice.coffer("secret ls --stale");
    assert!(listed.code == Some(1) && listed.stdout.is_empty(), "{listed:?}");
}

#[test]
fn a_member_of_the_group_keeps_its_rights_until_they_are_revoked_and_can_be_an_identity() {
    if !is_root() {
        return skipped("needs root: it calls as another user");
    }
    let Some(node) = Node::for_test() else { return };
    let _daemon = node.start_cluster();
    node.secret("shop-db", b"shop");
    node.secret("bank-db", b"bank");
    let member = Operator::of(&node);
    assert_eq!(member.coffer(&["secret", "read", "bank-db"]).said(), "bank");
    refused(
        member.coffer(&["access", "grant", "local:coffer", "admin", "*"]),
        "may not change rights",
    );
    for role in ["developer", "operator"] {
        as_root(&node, &format!("access revoke local:coffer {role} *"));
    }
    refused(
        member.coffer(&["secret", "ls", "--stale"]),
        "the group local:coffer may not see any secret",
    );
    let said = member.coffer(&["whoami"]).said();
    let uid = said.split_whitespace().skip_while(|word| *word != "user").nth(1).unwrap();
    as_root(&node, &format!("access update sam --add-user {}:{uid}", cluster::id(&node)));
    as_root(&node, "access grant sam reader shop-*");
    assert_eq!(member.coffer(&["secret", "ls", "--format", "{{.Name}}"]).word(), "shop-db");
    refused(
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
fn root_of_a_container_that_has_the_socket_is_root_unless_it_has_users_of_its_own() {
    if !is_root() {
        return skipped("needs root: it calls as another user");
    }
    let Some(node) = Node::for_test() else { return };
    let _daemon = node.start_cluster();
    let _opens_the_socket = Operator::of(&node);
    let coffer = binaries::installed(node.scratch()).0;
    for (inside, expected) in [
        ("unshare --mount --pid --net --fork", "true"),
        ("setpriv --reuid 61239 --regid 61239 --clear-groups unshare --map-root-user", "false"),
    ] {
        let script = format!(r#"exec {inside} "$0" whoami --format '{{{{.Root}}}}'"#);
        let mut shell = clean("sh".as_ref());
        shell
            .args(["-c", &script])
            .env("COFFER_HOST", format!("unix://{}", node.socket().display()));
        assert_eq!(Run::of(shell.arg(&coffer), b"").word(), expected, "{inside}");
    }
}
