//! Tests managers that were offline while the log advanced.

use std::path::Path;
use std::process::Command;

use coffer_tests::cluster::{form, leader, nodes, status, wait_for_newer_key};
use coffer_tests::{Daemon, Node, wait_until};

/// A small log segment size, so that a snapshot is taken and the log is purged after a few hundred
/// KiB.
const SEGMENT: u32 = 65_536;

fn snapshot_index(node: &Node) -> u64 {
    status(node).unwrap()["SnapshotIndex"].as_u64().unwrap()
}

fn applied_index(node: &Node) -> u64 {
    status(node).unwrap()["AppliedIndex"].as_u64().unwrap()
}

/// Writes until each node's snapshot has passed `index` and the older log entries are purged.
pub(crate) fn write_past(nodes: &[&Node], index: u64) {
    let value = vec![b'x'; 60_000];
    let mut count = 0;
    // Wait for two snapshots, because the entries that the first covers are purged before the
    // second is taken.
    for _ in 0..2 {
        let threshold_of = |node: &Node| snapshot_index(node).max(index + 8);
        let thresholds: Vec<_> = nodes.iter().map(|node| (*node, threshold_of(node))).collect();
        while thresholds.iter().any(|(node, threshold)| snapshot_index(node) <= *threshold) {
            let name = format!("big-{count}");
            nodes[0].coffer_with_input(&["secret", "create", &name, "-"], &value).assert_ok();
            count += 1;
            assert!(count < 400, "the log keeps growing without a snapshot");
        }
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_offline_during_log_purge_receives_a_snapshot() {
    let nodes = nodes::<3>();
    let nodes = nodes.map(|node| node.with_log_segment_size(SEGMENT));
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let offline = (leader(&nodes.each_ref()) + 1) % 3;
    daemons[offline].take().unwrap().kill();
    let online = [(offline + 1) % 3, (offline + 2) % 3];
    let before = applied_index(&nodes[online[0]]);
    write_past(&online.map(|index| &nodes[index]), before);
    daemons[offline] = Some(nodes[offline].start());
    let names = |node: &Node| node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok();
    assert_eq!(names(&nodes[offline]), names(&nodes[online[0]]));
    assert!(
        snapshot_index(&nodes[offline]) > before,
        "the manager should have caught up from a snapshot"
    );
    nodes[offline].create_secret("after", b"value");
    // The installed snapshot survives a restart.
    daemons[offline].take().unwrap().kill();
    daemons[offline] = Some(nodes[offline].start());
    assert_eq!(names(&nodes[offline]), names(&nodes[online[1]]));
}

/// The manager receives a snapshot sealed under a key that it has never seen.
// Covers case 42 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn manager_catches_up_after_key_rotation_and_log_purge() {
    let nodes = nodes::<3>();
    let nodes = nodes.map(|node| node.with_log_segment_size(SEGMENT));
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    nodes[0].coffer_with_input(&["config", "create", "c", "-"], b"shown").assert_ok();
    let offline = (leader(&nodes.each_ref()) + 1) % 3;
    daemons[offline].take().unwrap().kill();
    let online = [(offline + 1) % 3, (offline + 2) % 3];
    let first = &nodes[online[0]];
    let second = &nodes[online[1]];
    let before = applied_index(first);
    first.coffer(&["cluster", "rotate-keys"]).assert_ok();
    let new_epoch = wait_for_newer_key(&[first, second], 1);
    write_past(&[first, second], before);
    daemons[offline] = Some(nodes[offline].start());
    let read_config =
        |node: &Node| node.coffer(&["config", "inspect", "--format", "{{.Spec.Data}}", "c"]).stdout;
    wait_until("the manager reads a value sealed under the new key", || {
        read_config(&nodes[offline]) == "c2hvd24=\n"
    });
    assert_eq!(wait_for_newer_key(&nodes.each_ref(), 1), new_epoch);
    daemons.into_iter().flatten().for_each(Daemon::stop);
}

/// Rolls a manager's whole disk back to before a change that it had applied.
// Covers case 29 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn manager_with_rolled_back_disk_serves_no_stale_data() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    nodes[0].coffer_with_input(&["config", "create", "c", "-"], b"old").assert_ok();
    let offline = (leader(&nodes.each_ref()) + 1) % 3;
    let rolled_back = &nodes[offline];
    let peer = &nodes[(offline + 1) % 3];
    let read_config =
        |node: &Node| node.coffer(&["config", "inspect", "--format", "{{.Spec.Data}}", "c"]).stdout;
    assert_eq!(read_config(rolled_back), "b2xk\n");
    daemons[offline].take().unwrap().kill();
    let old_state = rolled_back.scratch().path("older");
    copy(&rolled_back.state_dir(), &old_state);
    daemons[offline] = Some(rolled_back.start());
    peer.coffer_with_input(&["config", "rotate", "c", "-"], b"new").assert_ok();
    wait_until("the manager has applied the change", || read_config(rolled_back) == "bmV3\n");
    daemons[offline].take().unwrap().kill();
    std::fs::remove_dir_all(rolled_back.state_dir()).unwrap();
    copy(&old_state, &rolled_back.state_dir());
    daemons[offline] = Some(rolled_back.start());
    wait_until("the manager has caught up", || {
        let output = read_config(rolled_back);
        assert_ne!(output, "b2xk\n", "the manager served a stale value");
        output == "bmV3\n"
    });
    rolled_back.create_secret("after", b"value");
    assert_eq!(read_config(peer), "bmV3\n", "the other managers should be unaffected");
    daemons.into_iter().flatten().for_each(Daemon::stop);
}

/// Copies a directory, preserving modes and owners because the daemon checks them.
fn copy(from: &Path, to: &Path) {
    let exit_status = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(exit_status.success());
}
