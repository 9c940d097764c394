//! Tests a full outage after one manager has missed a key change. Any majority that restarts must
//! accept writes, even if it includes the outdated manager.

use coffer_tests::cluster::{
    form, id, leader, listed_status, nodes, status, wait_for_newer_key, wait_for_write,
};
use coffer_tests::{Daemon, Node, faketime, wait_until};

use super::offline::write_past;

const DAY_SECS: i64 = 86_400;

/// Forms a cluster, stops the last manager, and restarts the others `seconds` later.
fn leave_one_behind(nodes: &[Node; 3], seconds: i64) -> [Daemon<'_>; 2] {
    let mut daemons = form(nodes);
    let last_id = id(&nodes[2]);
    wait_for_write(&nodes[2]);
    daemons.remove(2).kill();
    wait_until("the last manager is down", || {
        listed_status(&nodes[0], &last_id).starts_with("Down")
    });
    daemons.into_iter().for_each(Daemon::stop);
    nodes.iter().for_each(|node| faketime::step(node, seconds));
    [nodes[0].start(), nodes[1].start()]
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn manager_that_missed_renewals_can_start_first() {
    let nodes = faketime::nodes::<3>();
    // A certificate is due for renewal after four fifths of its 90 days.
    let daemons = leave_one_behind(&nodes, 75 * DAY_SECS);
    wait_until("both have renewed", || {
        daemons.iter().all(|daemon| daemon.log().contains("this manager has a new certificate"))
    });
    nodes[..2].iter().for_each(wait_for_write);
    daemons.into_iter().for_each(Daemon::kill);
    let _daemons = [2, 0, 1].map(|index| nodes[index].start());
    nodes.iter().for_each(wait_for_write);
}

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn manager_that_missed_root_rotation_counts_toward_quorum() {
    let nodes = faketime::nodes::<3>();
    // A rotation does not wait for a manager that has been down this long.
    let daemons = leave_one_behind(&nodes, DAY_SECS / 2);
    wait_for_write(&nodes[0]);
    nodes[0].coffer(&["cluster", "ca", "--rotate"]).assert_success();
    daemons.into_iter().for_each(Daemon::kill);
    let _daemons = [2, 0].map(|index| nodes[index].start());
    wait_for_write(&nodes[2]);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn manager_that_missed_a_data_key_counts_toward_quorum() {
    let nodes = nodes::<3>();
    let nodes = nodes.map(|node| node.with_log_segment_size(65_536));
    let mut daemons = form(&nodes);
    nodes[2].coffer_with_input(&["config", "create", "kept", "-"], b"shown").assert_ok();
    daemons.remove(2).kill();
    let leader_node = &nodes[leader(&[&nodes[0], &nodes[1]])];
    leader_node.coffer(&["cluster", "rotate-keys", "--detach"]).assert_success();
    wait_for_newer_key(&[&nodes[0], &nodes[1]], 1);
    // The outdated manager needs a snapshot, which is sealed under the key that it missed.
    write_past(
        &[&nodes[0], &nodes[1]],
        status(leader_node).unwrap()["AppliedIndex"].as_u64().unwrap(),
    );
    daemons.into_iter().for_each(Daemon::kill);
    let _daemons = [2, 0].map(|index| nodes[index].start());
    wait_for_write(&nodes[2]);
    let run = nodes[2].coffer(&["config", "inspect", "--format", "{{.Spec.Data}}", "kept"]);
    assert_eq!(run.assert_ok_trimmed(), "c2hvd24=");
}
