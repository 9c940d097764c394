//! Tests for removing, undeleting and purging secrets.

use std::fs;

use coffer_tests::{Daemon, Node, cluster, wait_until};

use crate::access::people::{Person, as_root, assert_refused, serving_nodes, words};

const DELETED: &str = "secret ls --deleted --format {{.Name}}";

fn wait_for_record(node: &Node, name: &str, expected: &str) {
    let query =
        format!("audit --object {name} --format {{{{.Call}}}},{{{{.Who}}}},{{{{.Detail}}}}");
    wait_until(expected, || as_root(node, &query).contains(expected));
}

#[test]
fn deleted_secret_survives_key_rotation_and_restart() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let id = node.create_secret("db", b"one");
    node.coffer_with_input(&words("secret rotate db -"), b"two").assert_success();
    as_root(&node, "secret rm db");
    assert_refused(node.coffer(&["secret", "read", &id]), "not found");
    // The rotation destroys the old data key and writes a snapshot.
    as_root(&node, "cluster update --keep-deleted 30d");
    as_root(&node, "cluster rotate-keys");
    daemon.stop();
    let daemon = node.start();
    assert!(node.coffer(&["status"]).stdout.contains("keep deleted 30d"));
    assert_eq!(as_root(&node, "secret ls --deleted -q"), id);
    as_root(&node, "secret undelete DB");
    assert_eq!(as_root(&node, &format!("secret read {id}")), "two");
    as_root(&node, "secret rollback db");
    assert_eq!(as_root(&node, "secret read db"), "one");
    assert_eq!(as_root(&node, DELETED), "");
    daemon.stop();
}

#[test]
fn reused_name_is_undeleted_and_purged_through_a_follower() {
    let nodes = cluster::nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let node = &nodes[1 - cluster::leader(&[&nodes[0], &nodes[1]])];
    let [first, ..] = [b"1", b"2", b"3"].map(|value| {
        let id = node.create_secret("db", value);
        as_root(node, "secret rm db");
        id
    });
    as_root(node, "secret undelete db");
    assert_eq!(as_root(node, "secret read db"), "3");
    assert_refused(node.coffer(&["secret", "undelete", &first]), "already exists");
    let purge = node.coffer(&words("secret rm --purge db"));
    assert!(purge.code == Some(0) && purge.stderr.contains("can still be"), "{purge:?}");
    as_root(node, &format!("secret undelete {first}"));
    assert_eq!(as_root(node, "secret read db"), "1");
    assert_refused(node.coffer(&["secret", "rm", "--purge", &first[..8]]), "a full ID");
    as_root(node, "secret rm db");
    assert_eq!(as_root(node, DELETED), "db\ndb");
    as_root(node, "secret rm --purge db");
    assert_refused(node.coffer(&words("secret undelete db")), "deleted secret db not found");
}

#[test]
fn prefix_undeletes_several_batches_and_reports_taken_names() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let dir = node.scratch().path("values");
    fs::create_dir(&dir).unwrap();
    (0..260).for_each(|i| fs::write(dir.join(format!("shop-{i}")), "old").unwrap());
    let ids = as_root(&node, &format!("secret create --from-dir {}", dir.display()));
    node.create_secret("other", b"old");
    as_root(&node, &format!("secret rm other {ids}"));
    node.create_secret("shop-0", b"new");
    node.create_secret("shop-1", b"new");
    as_root(&node, "secret rm shop-1");
    assert_refused(
        node.coffer(&words("secret undelete --prefix shop-")),
        "cannot undelete shop-0:",
    );
    assert_eq!(as_root(&node, DELETED), "other\nshop-0\nshop-1");
    assert_eq!(as_root(&node, "secret read shop-1"), "new");
    daemon.stop();
}

#[test]
fn expired_secret_is_purged_and_audited() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("prod/Shop/db", b"one");
    node.coffer_with_input(&words("config create motd -"), b"hello").assert_success();
    as_root(&node, "secret rm prod/Shop/db");
    as_root(&node, "config rm motd");
    assert_eq!(as_root(&node, DELETED), "prod/Shop/db");
    assert_refused(node.coffer(&words("config ls --deleted")), "only for secrets");
    assert_refused(node.coffer(&words("cluster update --keep-deleted 366d")), "at most 365d");
    as_root(&node, "cluster update --keep-deleted 1s");
    wait_for_record(&node, "prod/Shop/db", "purge,-,purged after the retention period");
    as_root(&node, "cluster update --keep-deleted 0");
    node.create_secret("db", b"two");
    as_root(&node, "secret rm db");
    assert_eq!(as_root(&node, DELETED), "");
    daemon.stop();
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn team_cannot_see_or_evict_other_deleted_secrets() {
    let [node] = serving_nodes();
    let mut command = node.cofferd();
    command.args(["--memory-budget", "400000"]);
    let daemon = Daemon::start(&node, command);
    as_root(&node, "cluster init");
    let dev = Person::new("dev").invited(&node, "--role developer --names prod/shop/*");
    let [hidden, ..] = ["prod/bank/db", "prod/shop/z", "prod/shop/a"].map(|name| {
        let id = node.create_secret(name, &[b'v'; 10_000]);
        as_root(&node, &format!("secret rm {name}"));
        id
    });
    for reference in [hidden.as_str(), "prod/bank/db"] {
        assert_refused(dev.coffer(&format!("secret undelete {reference}")), "not found");
        assert_refused(dev.coffer(&format!("secret rm --purge {reference}")), "not found");
    }
    let create = |bytes| dev.coffer_with_input("secret create prod/shop/new -", &vec![b'v'; bytes]);
    assert_refused(create(110_000), "--prefix-share");
    assert_eq!(dev.coffer(DELETED).assert_ok_trimmed(), "prod/shop/a\nprod/shop/z");
    create(85_000).assert_success();
    assert_eq!(as_root(&node, DELETED), "prod/bank/db\nprod/shop/a");
    wait_for_record(&node, "prod/shop/z", "purge,dev,purged early to free memory");
    assert_eq!(as_root(&node, &format!("{DELETED} prod/bank/")), "prod/bank/db");
    assert_eq!(dev.coffer("secret undelete --prefix prod/").assert_ok_trimmed(), "prod/shop/a");
    daemon.stop();
}
