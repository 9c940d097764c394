//! Tests `--force-new-cluster`, which creates a new cluster from one manager's state.

use coffer_tests::cluster::{form, id, join, leader, listed, nodes, token, voters};
use coffer_tests::{Daemon, wait_until};

// Covers case 48 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn forced_cluster_keeps_state_and_fences_off_old_managers() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let left = (leader(&nodes.each_ref()) + 1) % 3;
    let others = [(left + 1) % 3, (left + 2) % 3];
    nodes[left].secret("kept", b"value");
    let old = id(&nodes[others[0]]);
    for other in others {
        daemons[other].take().unwrap().kill();
    }
    let left = &nodes[left];
    let asked = left.coffer(&["cluster", "init", "--force-new-cluster"]);
    assert!(asked.code == Some(1) && asked.stderr.contains("pass --yes"), "{asked:?}");
    assert!(asked.stdout.contains("1 secret,"), "the output should summarize the state: {asked:?}");
    let forced = left.coffer(&["cluster", "init", "--force-new-cluster", "--yes"]).assert_ok();
    assert!(forced.contains("is now a manager"), "{forced}");
    let names = || left.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok();
    assert_eq!(names(), "kept\n");
    left.secret("new", b"value");
    assert_eq!(voters(left), 1);
    // An old manager returns. It has no majority on its own, and the new cluster ignores it.
    let back = &nodes[others[0]];
    daemons[others[0]] = Some(back.start());
    wait_until("the old manager reports no leader", || back.coffer(&["status"]).code == Some(2));
    assert!(listed(left, &old).starts_with("Down"), "{}", listed(left, &old));
    assert_eq!(voters(left), 1);
    assert_eq!(back.coffer(&["cluster", "leave", "--force"]).word(), "Node left the cluster.");
    let output = join(back, left, &token(left, "manager")).word();
    assert_eq!(output, "This node joined a cluster as a manager.");
    assert_ne!(id(back), old);
    assert_eq!(back.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok(), "kept\nnew\n");
    assert!(left.coffer(&["audit", "verify"]).assert_ok().contains("chain intact"));
    daemons.into_iter().flatten().for_each(Daemon::stop);
}

/// The remaining follower still receives the leader's heartbeats, but that must not block the
/// command.
#[test]
#[ignore = "slow: run .ci/run"]
fn leader_without_quorum_can_force_a_new_cluster() {
    let nodes = nodes::<4>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let leads = leader(&nodes.each_ref());
    for step in [1, 2] {
        daemons[(leads + step) % 4].take().unwrap().kill();
    }
    wait_until("the leader has lost its majority", || {
        nodes[leads].coffer(&["status"]).stdout.contains("no leader")
    });
    nodes[leads].coffer(&["cluster", "init", "--force-new-cluster", "--yes"]).assert_ok();
    nodes[leads].secret("after", b"value");
}
