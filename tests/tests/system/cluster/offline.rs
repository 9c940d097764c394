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

fn applied(node: &Node) -> u64 {
    status(node).unwrap()["AppliedIndex"].as_u64().unwrap()
}

/// Writes until each node's snapshot has passed `index` and the older log entries are purged.
pub(crate) fn write_past(nodes: &[&Node], index: u64) {
    let value = vec![b'x'; 60_000];
    let mut count = 0;
    // Wait for two snapshots, because the entries that the first covers are purged before the
    // second is taken.
    for _ in 0..2 {
        let past = |node: &Node| snapshot_index(node).max(index + 8);
        let past: Vec<_> = nodes.iter().map(|node| (*node, past(node))).collect();
        while past.iter().any(|(node, past)| snapshot_index(node) <= *past) {
            let name = format!("big-{count}");
            nodes[0].coffer_reading(&["secret", "create", &name, "-"], &value).assert_ok();
            count += 1;
            assert!(count < 400, "the log keeps growing without a snapshot");
        }
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_offline_during_log_purge_receives_a_snapshot() {
    let nodes = nodes::<3>();
    let nodes = nodes.map(|node| node.with_log_segments_of(SEGMENT));
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let away = (leader(&nodes.each_ref()) + 1) % 3;
    daemons[away].take().unwrap().kill();
    let here = [(away + 1) % 3, (away + 2) % 3];
    let before = applied(&nodes[here[0]]);
    write_past(&here.map(|one| &nodes[one]), before);
    daemons[away] = Some(nodes[away].start());
    let names = |node: &Node| node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok();
    assert_eq!(names(&nodes[away]), names(&nodes[here[0]]));
    assert!(
        snapshot_index(&nodes[away]) > before,
        "the manager should have caught up from a snapshot"
    );
    nodes[away].secret("after", b"value");
    // The installed snapshot survives a restart.
    daemons[away].take().unwrap().kill();
    daemons[away] = Some(nodes[away].start());
    assert_eq!(names(&nodes[away]), names(&nodes[here[1]]));
}

/// The manager receives a snapshot sealed under a key that it has never seen.
// Covers case 42 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn manager_catches_up_after_key_rotation_and_log_purge() {
    let nodes = nodes::<3>();
    let nodes = nodes.map(|node| node.with_log_segments_of(SEGMENT));
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    nodes[0].coffer_reading(&["config", "create", "c", "-"], b"shown").assert_ok();
    let away = (leader(&nodes.each_ref()) + 1) % 3;
    daemons[away].take().unwrap().kill();
    let here = [(away + 1) % 3, (away + 2) % 3];
    let one = &nodes[here[0]];
    let other = &nodes[here[1]];
    let before = applied(one);
    one.coffer(&["cluster", "rotate-keys"]).assert_ok();
    let newer = wait_for_newer_key(&[one, other], 1);
    write_past(&[one, other], before);
    daemons[away] = Some(nodes[away].start());
    let shown =
        |node: &Node| node.coffer(&["config", "inspect", "--format", "{{.Spec.Data}}", "c"]).stdout;
    wait_until("the manager reads a value sealed under the new key", || {
        shown(&nodes[away]) == "c2hvd24=\n"
    });
    assert_eq!(wait_for_newer_key(&nodes.each_ref(), 1), newer);
    daemons.into_iter().flatten().for_each(Daemon::stop);
}

/// Rolls a manager's whole disk back to before a change that it had applied.
// Covers case 29 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn manager_with_rolled_back_disk_serves_no_stale_data() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    nodes[0].coffer_reading(&["config", "create", "c", "-"], b"old").assert_ok();
    let away = (leader(&nodes.each_ref()) + 1) % 3;
    let back = &nodes[away];
    let here = &nodes[(away + 1) % 3];
    let shown =
        |node: &Node| node.coffer(&["config", "inspect", "--format", "{{.Spec.Data}}", "c"]).stdout;
    assert_eq!(shown(back), "b2xk\n");
    daemons[away].take().unwrap().kill();
    let older = back.scratch().path("older");
    copy(&back.state_dir(), &older);
    daemons[away] = Some(back.start());
    here.coffer_reading(&["config", "rotate", "c", "-"], b"new").assert_ok();
    wait_until("the manager has applied the change", || shown(back) == "bmV3\n");
    daemons[away].take().unwrap().kill();
    std::fs::remove_dir_all(back.state_dir()).unwrap();
    copy(&older, &back.state_dir());
    daemons[away] = Some(back.start());
    wait_until("the manager has caught up", || {
        let output = shown(back);
        assert_ne!(output, "b2xk\n", "the manager served a stale value");
        output == "bmV3\n"
    });
    back.secret("after", b"value");
    assert_eq!(shown(here), "bmV3\n", "the other managers should be unaffected");
    daemons.into_iter().flatten().for_each(Daemon::stop);
}

/// Copies a directory, preserving modes and owners because the daemon checks them.
fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(copied.success());
}
