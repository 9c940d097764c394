//! Tests managers that were removed while they were down, and the safety checks of
//! `--force-new-cluster`.

use coffer_tests::cluster::{form, id, nodes, voters, wait_for_write};
use coffer_tests::wait_until;

const FORCE: [&str; 4] = ["cluster", "init", "--force-new-cluster", "--yes"];

#[test]
#[ignore = "slow: run .ci/run"]
fn removed_manager_reports_removal_and_refuses_forced_recovery() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    let manager = &nodes[0];
    let removed = &nodes[2];
    let removed_id = id(removed);
    wait_for_write(removed);
    daemons.remove(2).kill();
    wait_for_write(manager);
    manager.coffer(&["node", "demote", &removed_id]).assert_success();
    manager.coffer(&["node", "rm", "--force", &removed_id]).assert_success();
    // The manager must learn of its removal even though its certificate is no longer trusted.
    manager.coffer(&["cluster", "ca", "--rotate"]).assert_success();
    let _daemon = removed.start();
    wait_until("status reports the removal", || {
        removed.coffer(&["status"]).stdout.contains("was removed")
    });
    let status = removed.coffer(&["status"]);
    assert_eq!(status.code, Some(2), "{status:?}");
    assert!(!status.stdout.contains("--force-new-cluster"), "{status:?}");
    let refused = removed.coffer(&FORCE);
    assert!(refused.code == Some(1) && refused.stderr.contains("removed"), "{refused:?}");
    removed.coffer(&["cluster", "leave", "--force"]).assert_success();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn forced_recovery_is_refused_while_a_leader_exists() {
    let nodes = nodes::<3>();
    let _daemons = form(&nodes);
    nodes.iter().for_each(wait_for_write);
    let refused = nodes[2].coffer(&FORCE);
    assert!(refused.code == Some(1) && refused.stderr.contains("leader"), "{refused:?}");
    wait_for_write(&nodes[2]);
    assert_eq!(voters(&nodes[2]), 3);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn compromised_root_rotation_demotes_offline_managers() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    let manager = &nodes[0];
    let down_id = id(&nodes[2]);
    daemons.remove(2).kill();
    wait_for_write(manager);
    manager.coffer(&["cluster", "ca", "--rotate", "--compromised", "--detach"]).assert_success();
    wait_until("two voters remain", || voters(manager) == 2);
    assert_eq!(
        manager.coffer(&["node", "inspect", "-f", "{{.Spec.Role}}", &down_id]).assert_ok_trimmed(),
        "worker"
    );
}

#[test]
fn a_refused_compromised_rotation_demotes_no_manager() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    let manager = &nodes[0];
    daemons.remove(2).kill();
    wait_for_write(manager);
    manager.coffer(&["cluster", "ca", "--rotate", "--detach"]).assert_success();
    let refused = manager.coffer(&["cluster", "ca", "--rotate", "--compromised", "--detach"]);
    assert_eq!(refused.code, Some(1), "a rotation is under way: {refused:?}");
    assert_eq!(voters(manager), 3);
}
