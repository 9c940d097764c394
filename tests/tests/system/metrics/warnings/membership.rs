//! Tests membership changes that wait for a manager that is down, and a manager that missed its
//! removal.

use coffer_tests::cluster::{demote, id, join, nodes, token, voters, wait_listed};
use coffer_tests::wait_until;

use super::{WatchedNode, form, wait_for_warning, wait_until_cleared};

const UNFINISHED: &str = "the {change} of {name} has not finished";
const OLD_KEY: &str = "manager {name} still uses its old peer key";
const UNSEEN: &str = "manager {name} has not seen the removal of another manager";
const REMOVED: &str = "this manager was removed from the cluster";

#[test]
#[ignore = "slow: run .ci/run"]
fn changes_blocked_by_an_offline_manager_are_reported() {
    let nodes = nodes::<5>();
    let all = form(&nodes[..4], &[]);
    let first = &nodes[0];
    let down = &all[2];
    let gone = &all[3];
    let joining = &nodes[4];
    let up = [&all[0], &all[1]];
    let down_id = id(down.node);
    let gone_id = id(gone.node);
    down.kill();
    wait_listed(first, &down_id, "Down Unreachable");
    demote(first, &gone_id);
    wait_for_warning(UNSEEN, &up);

    first.coffer(&["node", "renew", "self"]).assert_ok();
    wait_for_warning(OLD_KEY, &up);

    let _joining = WatchedNode::start(joining, &[]);
    let joined = join(joining, first, &token(first, "manager"));
    assert_eq!(joined.code, Some(1), "{joined:?}");
    wait_for_warning(UNFINISHED, &up);
    assert_eq!(voters(first), 3);

    down.restart(&[]);
    wait_until("the new manager votes", || voters(first) == 4);
    for warning in [UNSEEN, OLD_KEY, UNFINISHED] {
        wait_until_cleared(warning, &up);
    }
}

/// A manager must not erase its state when only one peer reports that it was removed.
#[test]
#[ignore = "slow: run .ci/run"]
fn manager_warns_but_keeps_state_after_unconfirmed_removal() {
    let nodes = nodes::<3>();
    let all = form(&nodes, &[]);
    let gone = &all[2];
    let gone_id = id(&nodes[2]);
    gone.kill();
    wait_listed(&nodes[0], &gone_id, "Down Unreachable");
    demote(&nodes[0], &gone_id);
    nodes[0].coffer(&["node", "rm", &gone_id]).assert_ok();
    all[1].end();
    gone.restart(&[]);
    wait_for_warning(REMOVED, &[gone]);
    assert!(gone.node.state_dir().join("cluster/keyring").exists());
}
