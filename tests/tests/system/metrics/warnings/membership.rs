//! Tests membership changes that wait for a manager that is down, and a manager that missed its
//! removal.

use coffer_tests::cluster::{demote, id, join, nodes, token, voters, wait_for_listed_status};
use coffer_tests::wait_until;

use super::{WatchedNode, form_cluster, wait_for_warning, wait_until_cleared};

const UNFINISHED: &str = "the {change} of {name} has not finished";
const OLD_KEY: &str = "manager {name} still uses its old peer key";
const UNSEEN: &str = "manager {name} has not seen the removal of another manager";
const REMOVED: &str = "this manager was removed from the cluster";

#[test]
#[ignore = "slow: run .ci/run"]
fn changes_blocked_by_an_offline_manager_are_reported() {
    let nodes = nodes::<5>();
    let managers = form_cluster(&nodes[..4], &[]);
    let first = &nodes[0];
    let offline = &managers[2];
    let removed = &managers[3];
    let joining = &nodes[4];
    let online = [&managers[0], &managers[1]];
    let offline_id = id(offline.node);
    let removed_id = id(removed.node);
    offline.kill();
    wait_for_listed_status(first, &offline_id, "Down Unreachable");
    demote(first, &removed_id);
    wait_for_warning(UNSEEN, &online);

    first.coffer(&["node", "renew", "self"]).assert_ok();
    wait_for_warning(OLD_KEY, &online);

    let _joining = WatchedNode::start(joining, &[]);
    let joined = join(joining, first, &token(first, "manager"));
    assert_eq!(joined.code, Some(1), "{joined:?}");
    wait_for_warning(UNFINISHED, &online);
    assert_eq!(voters(first), 3);

    offline.restart(&[]);
    wait_until("the new manager votes", || voters(first) == 4);
    for warning in [UNSEEN, OLD_KEY, UNFINISHED] {
        wait_until_cleared(warning, &online);
    }
}

/// A manager must not erase its state when only one peer reports that it was removed.
#[test]
#[ignore = "slow: run .ci/run"]
fn manager_warns_but_keeps_state_after_unconfirmed_removal() {
    let nodes = nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let removed = &managers[2];
    let removed_id = id(&nodes[2]);
    removed.kill();
    wait_for_listed_status(&nodes[0], &removed_id, "Down Unreachable");
    demote(&nodes[0], &removed_id);
    nodes[0].coffer(&["node", "rm", &removed_id]).assert_ok();
    managers[1].stop();
    removed.restart(&[]);
    wait_for_warning(REMOVED, &[removed]);
    assert!(removed.node.state_dir().join("cluster/keyring").exists());
}
