//! Tests for restoring individual secrets, and for deleted secrets in backups.

use coffer_tests::Node;
use coffer_tests::vault_api::Client;
use serde_json::json;

use super::{IDENTITY, save, text, write_file};
use crate::access::people::{as_root, assert_refused, words};

#[test]
fn individual_secrets_are_restored_as_new_versions() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("db", b"saved");
    node.create_secret("other", b"saved");
    node.coffer_with_input(&words("secret create --json prod/key -"), br#"{"a":"b"}"#)
        .assert_success();
    let backup = text(&save(&node, "all.age"));
    let key = write_file(&node, "key", IDENTITY.as_bytes());
    for name in ["db", "other"] {
        node.coffer_with_input(&["secret", "rotate", name, "-"], b"newer").assert_success();
    }
    Client::socket(&node).post("coffer/metadata/db", &json!({"cas_required": true})).expect(204);
    as_root(&node, "secret rm --purge prod/key");
    as_root(&node, "cluster rotate-keys");

    let restore = |flags| node.coffer(&words(&format!("backup restore -i {key} {flags} {backup}")));
    assert_refused(restore("--only db --only typo"), "no secret named 'typo'");
    let restored = restore("--only db --only prod/key").assert_ok_trimmed();
    assert_eq!(restored, "db: restored as version 3\nprod/key: restored as version 1");
    for (selector, expected) in
        [("db", "saved"), ("db@previous", "newer"), ("other", "newer"), ("--field a prod/key", "b")]
    {
        assert_eq!(as_root(&node, &format!("secret read {selector}")), expected, "{selector}");
    }
    daemon.stop();
}

#[test]
fn restored_cluster_can_undelete_secrets() {
    let old = Node::for_test();
    let new = Node::for_test();
    let daemon = old.start_cluster();
    old.create_secret("db", b"saved");
    as_root(&old, "secret rm db");
    let backup = text(&save(&old, "all.age"));
    let key = write_file(&old, "key", IDENTITY.as_bytes());
    daemon.stop();
    let daemon = new.start();
    as_root(&new, &format!("backup restore -i {key} {backup}"));
    as_root(&new, "secret undelete db");
    assert_eq!(as_root(&new, "secret read db"), "saved");
    daemon.stop();
}

#[test]
fn restored_secrets_keep_their_expiry() {
    let old = Node::for_test();
    let new = Node::for_test();
    let _daemons = [old.start_cluster(), new.start()];
    as_root(&old, "secret create --generate --expires 2001-01-31 --max-age 9d --warn-before 1h db");
    let backup = text(&save(&old, "all.age"));
    let key = write_file(&old, "key", IDENTITY.as_bytes());
    as_root(&old, "secret rotate --generate --expires never db");
    for (node, flags) in [(&old, "--only db"), (&new, "")] {
        as_root(node, &format!("backup restore -i {key} {flags} {backup}"));
        let expiry = as_root(node, "secret inspect db -f {{.Expiry.MaxAge}},{{.Expiry.WarnAt}}");
        assert_eq!(expiry, "9d,2001-01-30T23:00:00Z");
        assert!(as_root(node, "status --format json").contains("expired: db on 2001-01-31"));
    }
}
