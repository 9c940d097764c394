//! Tests what a root CA rotation leaves behind on a full disk, on all disks, and in a backup.

use coffer_pki::identity::{IdentityError, pem_to_der, verify_chain};
use coffer_tests::cluster::{form, nodes};
use coffer_tests::impostor::credentials;
use coffer_tests::{KeyFiles, Node, wait_until};

const IDENTITY: &str = "AGE-SECRET-KEY-1QURSWPC8QURSWPC8QURSWPC8QURSWPC8QURSWPC8QURSWPC8QURSKMP32K";
const RECIPIENT: &str = "age1zwlyl6h27gzv0lfntr7fcqrjrzqazap8sy5zylkxwneh7llf0dksu37mwt";

fn root(node: &Node) -> String {
    node.coffer(&["cluster", "ca"]).assert_ok()
}

fn file(node: &Node, name: &str) -> String {
    node.scratch().path(name).to_str().expect("test paths are UTF-8").to_owned()
}

// Covers cases C61, C63, C64 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn root_rotation_survives_full_disk_and_erases_old_key() {
    let [first, second, third] = nodes::<3>();
    let managers = [first, second];
    let daemons = form(&managers);
    let [first, second] = &managers;
    let old_root = root(first);
    let backup = file(first, "backup");
    first.coffer(&["backup", "save", "-r", RECIPIENT, &backup]).assert_ok();
    let epoch = KeyFiles::read(first).keyring.newest().epoch;

    // This manager cannot store the new root, so the rotation must wait for it.
    let blocker = second.state_dir().join("cluster/identity.new");
    std::fs::create_dir(&blocker).expect("the directory can be created");
    first.coffer(&["cluster", "ca", "--rotate", "-d"]).assert_ok();
    let stall_count = || daemons[1].log().matches("root rotation is stalled").count();
    wait_until("the write has failed three times", || stall_count() >= 3);
    let status = first.coffer(&["cluster", "ca", "--status"]).assert_ok();
    assert!(status.contains("rotated CA certificates: 1/2 nodes"), "{status}");
    assert_eq!(root(first), old_root);
    std::fs::remove_dir(&blocker).expect("the directory is empty");
    wait_until("the rotation finishes", || managers.iter().all(|node| root(node) != old_root));

    // The old root's key was sealed under a data key that no longer exists.
    wait_until("the data key is gone", || {
        managers.iter().all(|node| KeyFiles::read(node).keyring.key(epoch).is_none())
    });

    // A backup still has the old key. Restoring it yields a separate cluster, which this one does
    // not trust.
    let _third = third.start();
    let key = file(&third, "identity");
    std::fs::write(&key, IDENTITY).expect("the file is writable");
    let restored = third.coffer(&["backup", "restore", "-i", &key, &backup]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    assert_eq!(root(&third), old_root);
    let chain = pem_to_der(&credentials(&third).chain).expect("the chain is valid PEM");
    let chain: Vec<&[u8]> = chain.iter().map(Vec::as_slice).collect();
    let now_secs = coffer_os::clock::now().secs();
    assert_eq!(verify_chain(&chain, &root(first), now_secs), Err(IdentityError::UnknownIssuer));
}
