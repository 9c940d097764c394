//! Tests restoring a backup of a cluster that has autolock enabled.

use coffer_tests::wire::Wire;
use coffer_tests::{Node, wait_until};

use super::{IDENTITY, save, text, write_file};
use crate::lock::run_with_closed_stdout;

/// Extracts the unlock key from a command's output.
#[track_caller]
fn extract_unlock_key(output: &str) -> String {
    let key = output.split_whitespace().find(|word| word.starts_with("SWMKEY-1-"));
    key.unwrap_or_else(|| panic!("no unlock key in {output:?}")).to_owned()
}

fn unlock(node: &Node, key: &str) -> coffer_tests::Run {
    node.coffer_with_input(&["cluster", "unlock"], format!("{key}\n").as_bytes())
}

#[test]
fn restored_cluster_gets_a_new_unlock_key() {
    let old = Node::for_test();
    let new = Node::for_test();
    let daemon = old.start_cluster();
    old.create_secret("pw", b"behind a lock");
    let old_key = extract_unlock_key(&old.coffer(&["cluster", "update", "--autolock=true"]).stdout);
    let backup = text(&save(&old, "locked.age"));
    daemon.stop();
    let key = write_file(&new, "key.txt", IDENTITY.as_bytes());

    let new_daemon = new.start();
    let output = new.coffer(&["backup", "restore", "-i", &key, &backup]).assert_ok();
    assert!(output.contains("The unlock key has also been rotated."), "{output}");
    let new_key = extract_unlock_key(&output);
    assert_ne!(new_key, old_key);
    assert_eq!(new.coffer(&["cluster", "unlock-key", "-q"]).assert_ok().trim(), new_key);
    new_daemon.stop();

    let new_daemon = new.start();
    assert_eq!(unlock(&new, &old_key).code, Some(1), "the old unlock key should be rejected");
    wait_until("the pause after a wrong key is over", || unlock(&new, &new_key).code == Some(0));
    assert!(new.coffer(&["secret", "ls", "-q"]).assert_ok().lines().count() == 1);
    new_daemon.stop();
}

#[test]
fn an_interrupted_restore_leaves_the_disk_unlocked() {
    let old = Node::for_test();
    let new = Node::for_test();
    let _old = old.start();
    let old_key = extract_unlock_key(&old.coffer(&["cluster", "init", "--autolock"]).assert_ok());
    let backup = text(&save(&old, "locked.age"));
    let key = write_file(&new, "key.txt", IDENTITY.as_bytes());
    let daemon = new.start();
    run_with_closed_stdout(&new, &["backup", "restore", "-i", &key, &backup]);
    Wire::of(&new).call("/coffer.v1.Cluster/AwaitLock", Vec::new()).expect("the disk settles");
    daemon.kill();
    let _daemon = new.start();
    new.coffer(&["secret", "ls"]).assert_ok();
    assert!(new.coffer(&["status"]).stdout.contains("a new unlock key is pending"));
    assert_ne!(extract_unlock_key(&new.coffer(&["cluster", "unlock-key"]).stdout), old_key);
}
