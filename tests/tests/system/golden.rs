//! Opens the state directories that released versions wrote. `tests/golden/backup-0.11/make` shows
//! what they contain.
//!
//! When a command or its output changes, update the expectations here, but never the directories.

use coffer_tests::golden::copy;
use coffer_tests::{Daemon, Node, cluster, wait_until};

use crate::access::people::as_root;
use crate::backup::dir_contents;
use crate::backup::released::{self, assert_prints};

/// Gives a stopped node a copy of a golden directory. It must advertise an address of its own,
/// because the cluster has fixed ports.
pub(crate) fn with_state(node: Node, format: &str) -> Node {
    let node = node.with_address();
    let address = node.address().unwrap().to_owned();
    let node = node.behind_proxy(&address).with_log_segment_size(64 << 10);
    copy(format, &node.state_dir());
    node
}

#[test]
fn manager_from_0_11_has_all_of_its_objects() {
    let node = with_state(Node::for_test(), "format-2");
    let _daemon = node.start();
    cluster::wait_for_write(&node);

    released::assert_secrets_and_configs(&node);
    released::assert_access_and_cases(&node);
    released::assert_workloads_and_settings(&node);

    // Neither the end of Raft's log nor the audit log is part of a backup.
    assert_eq!(as_root(&node, "secret read late"), "behind the snapshot");
    assert_prints(&node, "audit --object late", &["Secrets/Create"]);
    as_root(&node, "audit verify");
}

#[test]
fn worker_from_0_11_knows_its_cluster() {
    let node = with_state(Node::for_test(), "format-2-worker");
    let daemon = node.start();

    assert_prints(&node, "status", &["Cluster", "Worker"]);
    wait_until("it dials its manager", || daemon.log().contains("cannot reach 127.0.10.3:2377"));
}

#[test]
fn state_directory_from_0_10_is_refused_unchanged() {
    let node = with_state(Node::for_test(), "format-1");
    let before = dir_contents(&node.state_dir());

    let Err(exit) = Daemon::try_start(&node, node.cofferd()) else { panic!("the daemon started") };

    assert_eq!(exit.status.code(), Some(1), "{}", exit.log);
    for expected in ["was written by Coffer 0.10", "coffer backup save", "coffer backup restore"] {
        assert!(exit.log.contains(expected), "{}", exit.log);
    }
    assert!(dir_contents(&node.state_dir()) == before, "the state directory has changed");
    assert!(!node.run_dir().exists());
}
