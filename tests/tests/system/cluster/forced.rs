//! Tests `--force-new-cluster`, which creates a new cluster from one manager's state.

use coffer_tests::cluster::{form, id, join, leader, listed_status, nodes, token, voters};
use coffer_tests::{Daemon, wait_until};

// Covers case 48 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn forced_cluster_keeps_state_and_fences_off_old_managers() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let survivor_index = (leader(&nodes.each_ref()) + 1) % 3;
    let others = [(survivor_index + 1) % 3, (survivor_index + 2) % 3];
    nodes[survivor_index].create_secret("kept", b"value");
    let old_id = id(&nodes[others[0]]);
    for other in others {
        daemons[other].take().unwrap().kill();
    }
    let survivor = &nodes[survivor_index];
    let unconfirmed = survivor.coffer(&["cluster", "init", "--force-new-cluster"]);
    assert!(
        unconfirmed.code == Some(1) && unconfirmed.stderr.contains("pass --yes"),
        "{unconfirmed:?}"
    );
    assert!(
        unconfirmed.stdout.contains("1 secret,"),
        "the output should summarize the state: {unconfirmed:?}"
    );
    let output = survivor.coffer(&["cluster", "init", "--force-new-cluster", "--yes"]).assert_ok();
    assert!(output.contains("is now a manager"), "{output}");
    let names = || survivor.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok();
    assert_eq!(names(), "kept\n");
    survivor.create_secret("new", b"value");
    assert_eq!(voters(survivor), 1);
    // An old manager returns. It has no majority on its own, and the new cluster ignores it.
    let old_manager = &nodes[others[0]];
    daemons[others[0]] = Some(old_manager.start());
    wait_until("the old manager reports no leader", || {
        old_manager.coffer(&["status"]).code == Some(2)
    });
    assert!(
        listed_status(survivor, &old_id).starts_with("Down"),
        "{}",
        listed_status(survivor, &old_id)
    );
    assert_eq!(voters(survivor), 1);
    assert_eq!(
        old_manager.coffer(&["cluster", "leave", "--force"]).assert_ok_trimmed(),
        "Node left the cluster."
    );
    let output = join(old_manager, survivor, &token(survivor, "manager")).assert_ok_trimmed();
    assert_eq!(output, "This node joined a cluster as a manager.");
    assert_ne!(id(old_manager), old_id);
    assert_eq!(
        old_manager.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok(),
        "kept\nnew\n"
    );
    assert!(survivor.coffer(&["audit", "verify"]).assert_ok().contains("chain intact"));
    daemons.into_iter().flatten().for_each(Daemon::stop);
}

/// The remaining follower still receives the leader's heartbeats, but that must not block the
/// command.
#[test]
#[ignore = "slow: run .ci/run"]
fn leader_without_quorum_can_force_a_new_cluster() {
    let nodes = nodes::<4>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let leader_index = leader(&nodes.each_ref());
    for step in [1, 2] {
        daemons[(leader_index + step) % 4].take().unwrap().kill();
    }
    wait_until("the leader has lost its majority", || {
        nodes[leader_index].coffer(&["status"]).stdout.contains("no leader")
    });
    nodes[leader_index].coffer(&["cluster", "init", "--force-new-cluster", "--yes"]).assert_ok();
    nodes[leader_index].create_secret("after", b"value");
}
