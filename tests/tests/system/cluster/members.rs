//! Tests managers that are demoted, are removed or leave.

use std::time::{Duration, Instant};

use coffer_tests::cluster::{
    form, id, join, leader, listed, nodes, token, voters, wait_for_newer_key, wait_for_write,
    wait_listed,
};
use coffer_tests::{Daemon, Node, wait_until};

fn demoting(is_leader: bool, is_by_itself: bool) {
    let nodes = nodes::<3>();
    let _daemons = form(&nodes);
    nodes[0].coffer_reading(&["config", "create", "c", "-"], b"shown").assert_ok();
    let old_tokens = ["worker", "manager"].map(|role| token(&nodes[0], role));
    let first = leader(&nodes.each_ref());
    let gone = if is_leader { first } else { (first + 1) % 3 };
    let stays = [(gone + 1) % 3, (gone + 2) % 3].map(|one| &nodes[one]);
    for node in &nodes {
        wait_until("all managers are voters", || voters(node) == 3);
    }
    let gone = &nodes[gone];
    let gone_id = id(gone);
    for node in stays {
        let own = id(node);
        wait_until("all nodes are ready", || listed(stays[0], &own).starts_with("Ready"));
    }
    wait_until("all nodes are ready", || listed(stays[0], &gone_id).starts_with("Ready"));
    let by = if is_by_itself { gone } else { stays[0] };
    let start = Instant::now();
    let output = by.coffer(&["node", "demote", &gone_id]).word();
    assert_eq!(output, format!("Manager {gone_id} demoted in the swarm."));
    stays[1].secret("right-after", b"value");
    println!("the demotion and the next write took {:?}", start.elapsed());
    for node in stays {
        wait_until("two voters remain", || voters(node) == 2);
    }
    // The tokens and the data key are rotated, so the demoted manager's copies are useless.
    wait_until("the tokens are rotated", || {
        let new = ["worker", "manager"].map(|role| token(stays[0], role));
        new.iter().zip(&old_tokens).all(|(new, old)| new != old)
    });
    wait_for_newer_key(&stays, 1);
    // The demoted manager can no longer read or write, and does not request the new key.
    let refused = gone.coffer_reading(&["secret", "create", "by-the-demoted", "-"], b"value");
    assert_eq!(refused.code, Some(1), "{refused:?}");
    let names = stays[0].coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok();
    assert_eq!(names, "right-after\n");

    // The node continues as a worker.
    wait_listed(stays[0], &gone_id, "Ready");
    assert_eq!(stays[0].coffer(&["node", "rm", "--force", &gone_id]).word(), gone_id);
    assert!(!stays[0].coffer(&["node", "ls", "-q"]).assert_ok().contains(&gone_id));
}

// Covers case 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn a_demoted_follower_loses_its_rights() {
    demoting(false, false);
}

// Covers case 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn a_leader_is_demoted_by_another_manager() {
    demoting(true, false);
}

// Covers case 47 in docs/attacks.md.
#[test]
fn a_leader_demotes_itself() {
    demoting(true, true);
}

// Covers case 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn manager_leaves_and_rejoins_with_a_new_id() {
    let nodes = nodes::<3>();
    let daemons = form(&nodes);
    nodes[0].secret("kept", b"value");
    let leaving = leader(&nodes.each_ref());
    let stays = [(leaving + 1) % 3, (leaving + 2) % 3].map(|one| &nodes[one]);
    let leaving = &nodes[leaving];
    let old = id(leaving);
    for node in stays {
        wait_until("all managers are voters", || voters(node) == 3);
    }
    for node in &nodes {
        let own = id(node);
        wait_until("all nodes are ready", || listed(stays[0], &own).starts_with("Ready"));
    }
    let refused = leaving.coffer(&["cluster", "leave"]);
    assert!(refused.stderr.contains("participating as a manager"), "{refused:?}");
    let start = Instant::now();
    assert_eq!(leaving.coffer(&["cluster", "leave", "--force"]).word(), "Node left the cluster.");
    println!("left after {:?}", start.elapsed());
    assert!(!leaving.state_dir().join("cluster").exists());
    assert!(leaving.coffer(&["secret", "ls"]).stderr.contains("not a swarm manager"));
    for node in stays {
        wait_until("two voters remain", || voters(node) == 2);
    }
    wait_listed(stays[0], &old, "Down");
    let output = join(leaving, stays[1], &token(stays[1], "manager")).word();
    assert_eq!(output, "This node joined a cluster as a manager.");
    assert_ne!(id(leaving), old);
    let names = leaving.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok();
    assert_eq!(names, "kept\n");
    assert_eq!(stays[0].coffer(&["node", "rm", &old]).word(), old);
    daemons.into_iter().for_each(Daemon::stop);
}

// Covers case 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn changes_that_would_lose_quorum_are_rejected() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let ids: Vec<_> = nodes.iter().map(id).collect();
    let first = leader(&nodes.each_ref());
    let down = (first + 1) % 3;
    let other = (first + 2) % 3;
    daemons[down].take().unwrap().kill();
    let by: &Node = &nodes[first];
    wait_until("the manager is listed as down", || listed(by, &ids[down]) == "Down Unreachable");
    assert_eq!(by.coffer(&["status"]).code, Some(2), "a manager is missing");
    let refused = by.coffer(&["node", "demote", &ids[other]]);
    assert!(refused.stderr.contains("this would result in a loss of quorum"), "{refused:?}");
    let refused = nodes[other].coffer(&["cluster", "leave"]);
    let text = "Removing this node leaves 1 managers out of 3.";
    assert!(refused.stderr.contains(text), "{refused:?}");
    let refused = by.coffer(&["node", "rm", &ids[down]]);
    assert!(refused.stderr.contains("must be demoted to worker before removal"), "{refused:?}");
    // The dead manager can be removed, because the others form a majority without it.
    by.coffer(&["node", "demote", &ids[down]]).assert_ok();
    by.coffer(&["node", "rm", &ids[down]]).assert_ok();
    wait_until("two voters remain", || voters(by) == 2);
    // The removed manager restarts, but is no longer a member.
    daemons[down] = Some(nodes[down].start());
    let start = Instant::now();
    let refused = nodes[down].coffer_reading(&["secret", "create", "no", "-"], b"value");
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(start.elapsed() < Duration::from_secs(25), "{:?}", start.elapsed());
    by.secret("yes", b"value");
    let alone = by.coffer(&["node", "demote", &ids[other]]).word();
    assert_eq!(alone, format!("Manager {} demoted in the swarm.", ids[other]));
    wait_until("one voter remains", || voters(by) == 1);
    by.secret("alone", b"value");
    by.coffer(&["node", "demote", &ids[first]])
        .refused_by_daemon("attempting to demote the last manager of the swarm");
}

/// The leader dies right after the demotion, so its successor must rotate the tokens and the data
/// key.
#[test]
#[ignore = "slow: run .ci/run"]
fn rotation_after_demotion_survives_leader_death() {
    let nodes = nodes::<4>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    nodes[0].coffer_reading(&["config", "create", "c", "-"], b"shown").assert_ok();
    for node in &nodes {
        wait_until("all managers are voters", || voters(node) == 4);
    }
    let first = leader(&nodes.each_ref());
    let own_ids: Vec<_> = nodes.iter().map(id).collect();
    for own in &own_ids {
        wait_until("all nodes are ready", || listed(&nodes[first], own).starts_with("Ready"));
    }
    let gone = (first + 1) % 4;
    let stays = [(first + 2) % 4, (first + 3) % 4];
    let old_token = token(&nodes[0], "manager");
    nodes[first].coffer(&["node", "demote", &own_ids[gone]]).assert_ok();
    assert_eq!(voters(&nodes[first]), 3, "the demoted manager should already have left Raft");
    daemons[first].take().unwrap().kill();
    let left = stays.map(|one| &nodes[one]);
    wait_for_newer_key(&left, 1);
    assert_ne!(token(left[0], "manager"), old_token);
    assert_eq!(voters(left[0]), 3);
    daemons[first] = Some(nodes[first].start());
    wait_for_newer_key(&[left[0], left[1], &nodes[first]], 1);
}

#[test]
fn last_two_managers_can_leave_concurrently() {
    let nodes = nodes::<2>();
    let _daemons = form(&nodes);
    std::thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(|| {
                let left = node.coffer(&["cluster", "leave", "--force"]);
                assert_eq!(left.code, Some(0), "{left:?}");
            });
        }
    });
}

#[test]
#[ignore = "slow: run .ci/run"]
fn forced_leave_that_would_lose_quorum_changes_nothing() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    daemons.remove(2).kill();
    wait_for_write(&nodes[1]);
    let refused = nodes[1].coffer(&["cluster", "leave", "--force"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("majority"), "{refused:?}");
    let format = "{{.Spec.Role}} {{.Status.State}}";
    let shown = nodes[0].coffer(&["node", "inspect", "-f", format, &id(&nodes[1])]);
    assert_eq!(shown.assert_ok(), "manager ready\n");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn status_reports_dead_leader_right_after_failover() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    let lead = leader(&nodes.each_ref());
    let survivor = &nodes[(lead + 1) % 3];
    daemons.remove(lead).kill();
    wait_for_write(survivor);
    let status = survivor.coffer(&["status"]);
    assert!(status.code == Some(2) && status.stdout.contains("is unreachable"), "{status:?}");
}
