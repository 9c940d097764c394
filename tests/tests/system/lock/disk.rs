//! Checks that a locked manager's disk holds no plaintext key, and that a crash during locking
//! loses no data.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use coffer_storage::dir::RealDir;
use coffer_storage::disk_key::DiskKey;
use coffer_storage::keyring::Keyring;
use coffer_storage::log::{LogKey, verify};
use coffer_storage::node::Membership;
use coffer_tests::{KeyFiles, Node, wait_until};

use super::{
    disk_key_file, enable_autolock, extract_unlock_key, is_locked, lock_version, parse_unlock_key,
    unlock,
};

/// Reads all files under a directory.
fn files(path: &Path) -> Vec<(String, Vec<u8>)> {
    let mut contents = Vec::new();
    for entry in fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            contents.extend(files(&path));
        } else {
            contents.push((path.display().to_string(), fs::read(&path).unwrap()));
        }
    }
    contents
}

#[track_caller]
fn assert_nowhere(node: &Node, description: &str, needle: &[u8]) {
    for (name, bytes) in files(&node.state_dir()) {
        assert!(
            !bytes.windows(needle.len()).any(|window| window == needle),
            "{description} is in {name}"
        );
    }
}

/// Builds a disk key from raw key bytes.
fn disk_key_from(bytes: &[u8; 32]) -> DiskKey {
    DiskKey::generate(|key| key.copy_from_slice(bytes)).unwrap()
}

// Covers case 35 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn locked_disk_holds_no_plaintext_key() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("s", b"value");
    let before = KeyFiles::read(&node);
    let identity = fs::read(node.state_dir().join("cluster/identity")).unwrap();
    let key = enable_autolock(&node);
    daemon.kill();
    let file = disk_key_file(&node);
    let Ok(disk_key) = DiskKey::parse_locked(&file, &parse_unlock_key(&key)) else {
        panic!("the printed key does not unlock the disk");
    };
    assert_ne!(disk_key.expose(), before.disk_key.expose(), "the disk key is new");
    assert_nowhere(&node, "the old disk key", before.disk_key.expose());
    assert_nowhere(&node, "the new disk key", disk_key.expose());
    assert_nowhere(&node, "the unlock key", parse_unlock_key(&key).expose());
    assert_nowhere(&node, "the unlock key's text", key.as_bytes());
    assert_nowhere(&node, "a data key", before.keyring.newest().bytes);
    let cluster_dir = node.state_dir().join("cluster");
    let read = |name| fs::read(cluster_dir.join(name)).unwrap();
    assert_ne!(read("identity"), identity, "the node's key is new");
    let membership = Membership::parse(disk_key.expose(), &read("node"))
        .expect("the node file is sealed under the new key");
    let keyring = Keyring::parse(disk_key.expose(), &membership.context(), &read("keyring"));
    assert!(keyring.is_ok(), "the keyring should be sealed under the new key");
    // The whole log is re-encrypted, and nothing remains under the old key.
    let log_dir = RealDir::open(&cluster_dir.join("log")).unwrap();
    let log_key =
        |bytes| LogKey { context: membership.context(), disk_key: Arc::new(disk_key_from(bytes)) };
    verify(&log_dir, &log_key(disk_key.expose()), &|| true)
        .expect("the log opens with the new key");
    assert!(verify(&log_dir, &log_key(before.disk_key.expose()), &|| true).is_err());
    let spares = fs::read_dir(cluster_dir.join("log")).unwrap().map(|entry| entry.unwrap());
    let spares = spares.filter(|entry| entry.file_name().to_string_lossy().starts_with("spare"));
    for spare in spares {
        assert!(fs::read(spare.path()).unwrap().iter().all(|byte| *byte == 0), "{spare:?}");
    }
    let daemon = node.start();
    unlock(&node, &key);
    node.coffer(&["audit", "verify"]).assert_ok();
    daemon.stop();
}

/// No matter when the daemon is killed, either the disk is unlocked or the operator has seen the
/// key.
// Covers case 35 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn crash_while_locking_the_disk_loses_nothing() {
    let node = Node::for_test();
    let mut daemon = node.start_cluster();
    node.create_secret("s", b"value");
    let mut locked_count = 0;
    let mut key = None;
    let delays = [0, 5, 10, 15, 20, 25, 30, 40, 50, 60, 80, 100, 130, 160, 200];
    // Keep doubling the delay until a kill lands after the lock, even on a slow machine.
    let longer_delays = std::iter::successors(Some(400), |delay| Some(delay * 2)).take(7);
    for delay in delays.into_iter().chain(longer_delays) {
        if delay > 200 && locked_count > 0 {
            break;
        }
        let mut command = node.coffer_command(&["cluster", "update", "--autolock=true"]);
        let output = thread::scope(|scope| {
            let run = scope.spawn(|| coffer_tests::Run::execute(&mut command, b""));
            // This sleep chooses the time of the kill. It does not wait for a condition.
            thread::sleep(Duration::from_millis(delay));
            daemon.kill();
            run.join().unwrap().stdout
        });
        if output.contains("SWMKEY-1-") {
            key = Some(extract_unlock_key(&output));
        }
        daemon = node.start();
        if is_locked(&node) {
            locked_count += 1;
            unlock(&node, key.as_ref().expect("the key was shown before the disk was locked"));
        }
        assert_eq!(node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok(), "s\n");
        if let Some(printed_key) = &key {
            // This also activates the key if the crash came between printing and activating it.
            assert_eq!(node.coffer(&["cluster", "unlock-key", "-q"]).stdout.trim(), printed_key);
            wait_until("the interrupted locking finishes", || lock_version(&node).is_some());
            let disable = node.coffer(&["cluster", "update", "--autolock=false"]);
            assert_eq!(disable.assert_ok(), "Cluster updated.\n");
            assert_eq!(lock_version(&node), None);
            key = None;
        } else {
            // The key may be pending without having been printed.
            let run = node.coffer(&["cluster", "unlock-key", "-q"]);
            if run.code == Some(0) {
                key = Some(extract_unlock_key(&run.stdout));
            }
        }
    }
    assert!(locked_count > 0, "at least one crash should come after the lock");
    daemon.stop();
}
