//! Tests managers that are demoted, are removed or leave.

use std::time::{Duration, Instant};

use coffer_tests::cluster::{
    form, form_behind_proxies, id, join, leader, listed_status, nodes, token, voters,
    wait_for_listed_status, wait_for_newer_key, wait_for_write,
};
use coffer_tests::node::unique_address;
use coffer_tests::{Daemon, Node, wait_until};

fn check_demotion(is_leader: bool, is_self_demotion: bool) {
    let nodes = nodes::<3>();
    let _daemons = form(&nodes);
    nodes[0].coffer_with_input(&["config", "create", "c", "-"], b"shown").assert_ok();
    let old_tokens = ["worker", "manager"].map(|role| token(&nodes[0], role));
    let leader_index = leader(&nodes.each_ref());
    let demoted_index = if is_leader { leader_index } else { (leader_index + 1) % 3 };
    let remaining = [(demoted_index + 1) % 3, (demoted_index + 2) % 3].map(|index| &nodes[index]);
    for node in &nodes {
        wait_until("all managers are voters", || voters(node) == 3);
    }
    let demoted = &nodes[demoted_index];
    let demoted_id = id(demoted);
    for node in remaining {
        let node_id = id(node);
        wait_until("all nodes are ready", || {
            listed_status(remaining[0], &node_id).starts_with("Ready")
        });
    }
    wait_until("all nodes are ready", || {
        listed_status(remaining[0], &demoted_id).starts_with("Ready")
    });
    let requester = if is_self_demotion { demoted } else { remaining[0] };
    let start = Instant::now();
    let output = requester.coffer(&["node", "demote", &demoted_id]).assert_ok_trimmed();
    assert_eq!(output, format!("Manager {demoted_id} demoted in the cluster."));
    remaining[1].create_secret("right-after", b"value");
    println!("the demotion and the next write took {:?}", start.elapsed());
    for node in remaining {
        wait_until("two voters remain", || voters(node) == 2);
    }
    // The tokens and the data key are rotated, so the demoted manager's copies are useless.
    wait_until("the tokens are rotated", || {
        let new = ["worker", "manager"].map(|role| token(remaining[0], role));
        new.iter().zip(&old_tokens).all(|(new, old)| new != old)
    });
    wait_for_newer_key(&remaining, 1);
    // The demoted manager can no longer read or write, and does not request the new key.
    let refused = demoted.coffer_with_input(&["secret", "create", "by-the-demoted", "-"], b"value");
    assert_eq!(refused.code, Some(1), "{refused:?}");
    let names = remaining[0].coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok();
    assert_eq!(names, "right-after\n");

    // The node continues as a worker.
    wait_for_listed_status(remaining[0], &demoted_id, "Ready");
    let output = remaining[0].coffer(&["node", "rm", "--force", &demoted_id]).assert_ok();
    assert!(output.starts_with(&demoted_id) && output.contains("cluster:root-ca"), "{output}");
    assert!(!remaining[0].coffer(&["node", "ls", "-q"]).assert_ok().contains(&demoted_id));
}

// Covers case 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn a_demoted_follower_loses_its_permissions() {
    check_demotion(false, false);
}

// Covers case 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn a_leader_is_demoted_by_another_manager() {
    check_demotion(true, false);
}

// Covers case 47 in docs/attacks.md.
#[test]
fn a_leader_demotes_itself() {
    check_demotion(true, true);
}

// Covers case 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn manager_leaves_and_rejoins_with_a_new_id() {
    let nodes = nodes::<3>();
    let daemons = form(&nodes);
    nodes[0].create_secret("kept", b"value");
    let leaving_index = leader(&nodes.each_ref());
    let remaining = [(leaving_index + 1) % 3, (leaving_index + 2) % 3].map(|index| &nodes[index]);
    let leaving = &nodes[leaving_index];
    let old_id = id(leaving);
    for node in remaining {
        wait_until("all managers are voters", || voters(node) == 3);
    }
    for node in &nodes {
        let node_id = id(node);
        wait_until("all nodes are ready", || {
            listed_status(remaining[0], &node_id).starts_with("Ready")
        });
    }
    let refused = leaving.coffer(&["cluster", "leave"]);
    assert!(refused.stderr.contains("participating as a manager"), "{refused:?}");
    let start = Instant::now();
    assert_eq!(
        leaving.coffer(&["cluster", "leave", "--force"]).assert_ok_trimmed(),
        "Node left the cluster."
    );
    println!("left after {:?}", start.elapsed());
    assert!(!leaving.state_dir().join("cluster").exists());
    assert!(leaving.coffer(&["secret", "ls"]).stderr.contains("not in a cluster"));
    for node in remaining {
        wait_until("two voters remain", || voters(node) == 2);
    }
    wait_for_listed_status(remaining[0], &old_id, "Down");
    let output = join(leaving, remaining[1], &token(remaining[1], "manager")).assert_ok_trimmed();
    assert_eq!(output, "This node joined a cluster as a manager.");
    assert_ne!(id(leaving), old_id);
    let names = leaving.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok();
    assert_eq!(names, "kept\n");
    assert_eq!(remaining[0].coffer(&["node", "rm", &old_id]).assert_ok_trimmed(), old_id);
    daemons.into_iter().for_each(Daemon::stop);
}

// Covers case 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn changes_that_would_lose_quorum_are_rejected() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let ids: Vec<_> = nodes.iter().map(id).collect();
    let leader_index = leader(&nodes.each_ref());
    let down = (leader_index + 1) % 3;
    let other = (leader_index + 2) % 3;
    daemons[down].take().unwrap().kill();
    let manager: &Node = &nodes[leader_index];
    wait_until("the manager is listed as down", || {
        listed_status(manager, &ids[down]) == "Down Unreachable"
    });
    assert_eq!(manager.coffer(&["status"]).code, Some(2), "a manager is missing");
    let refused = manager.coffer(&["node", "demote", &ids[other]]);
    assert!(refused.stderr.contains("this would result in a loss of quorum"), "{refused:?}");
    let refused = nodes[other].coffer(&["cluster", "leave"]);
    let text = "Removing this node leaves 1 managers out of 3.";
    assert!(refused.stderr.contains(text), "{refused:?}");
    let refused = manager.coffer(&["node", "rm", &ids[down]]);
    assert!(refused.stderr.contains("must be demoted to worker before removal"), "{refused:?}");
    // The dead manager can be removed, because the others form a majority without it.
    manager.coffer(&["node", "demote", &ids[down]]).assert_ok();
    manager.coffer(&["node", "rm", &ids[down]]).assert_ok();
    wait_until("two voters remain", || voters(manager) == 2);
    // The removed manager restarts, but is no longer a member.
    daemons[down] = Some(nodes[down].start());
    let start = Instant::now();
    let refused = nodes[down].coffer_with_input(&["secret", "create", "no", "-"], b"value");
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(start.elapsed() < Duration::from_secs(25), "{:?}", start.elapsed());
    manager.create_secret("yes", b"value");
    let output = manager.coffer(&["node", "demote", &ids[other]]).assert_ok_trimmed();
    assert_eq!(output, format!("Manager {} demoted in the cluster.", ids[other]));
    wait_until("one voter remains", || voters(manager) == 1);
    manager.create_secret("alone", b"value");
    manager
        .coffer(&["node", "demote", &ids[leader_index]])
        .assert_refused("attempting to demote the last manager of the cluster");
}

/// The leader dies right after the demotion, so its successor must rotate the tokens and the data
/// key.
#[test]
#[ignore = "slow: run .ci/run"]
fn rotation_after_demotion_survives_leader_death() {
    let nodes = nodes::<4>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    nodes[0].coffer_with_input(&["config", "create", "c", "-"], b"shown").assert_ok();
    for node in &nodes {
        wait_until("all managers are voters", || voters(node) == 4);
    }
    let leader_index = leader(&nodes.each_ref());
    let ids: Vec<_> = nodes.iter().map(id).collect();
    for node_id in &ids {
        wait_until("all nodes are ready", || {
            listed_status(&nodes[leader_index], node_id).starts_with("Ready")
        });
    }
    let demoted = (leader_index + 1) % 4;
    let remaining_indexes = [(leader_index + 2) % 4, (leader_index + 3) % 4];
    let old_token = token(&nodes[0], "manager");
    nodes[leader_index].coffer(&["node", "demote", &ids[demoted]]).assert_ok();
    assert_eq!(
        voters(&nodes[leader_index]),
        3,
        "the demoted manager should already have left Raft"
    );
    daemons[leader_index].take().unwrap().kill();
    let survivors = remaining_indexes.map(|index| &nodes[index]);
    wait_for_newer_key(&survivors, 1);
    assert_ne!(token(survivors[0], "manager"), old_token);
    assert_eq!(voters(survivors[0]), 3);
    daemons[leader_index] = Some(nodes[leader_index].start());
    wait_for_newer_key(&[survivors[0], survivors[1], &nodes[leader_index]], 1);
}

#[test]
fn last_two_managers_can_leave_concurrently() {
    let nodes = nodes::<2>();
    let _daemons = form(&nodes);
    std::thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(|| {
                let run = node.coffer(&["cluster", "leave", "--force"]);
                assert_eq!(run.code, Some(0), "{run:?}");
            });
        }
    });
}

#[test]
fn last_manager_stays_until_the_other_learns_of_its_removal() {
    let nodes = nodes::<2>().map(|node| node.behind_proxy(&unique_address()));
    let (_daemons, proxies) = form_behind_proxies(&nodes);
    let [last, other] = &nodes;

    // The other manager's probes are slow, so it learns of its removal well after the last one.
    proxies.change(|rules| rules[1][0].delay_ms = 150);

    std::thread::scope(|scope| {
        scope.spawn(|| other.coffer(&["cluster", "leave", "--force"]).assert_success());
        wait_until("one voter is left", || voters(last) == 1);
        last.coffer(&["cluster", "leave", "--force"]).assert_success();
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
    let run = nodes[0].coffer(&["node", "inspect", "-f", format, &id(&nodes[1])]);
    assert_eq!(run.assert_ok(), "manager ready\n");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn status_reports_dead_leader_right_after_failover() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    let leader_index = leader(&nodes.each_ref());
    let survivor = &nodes[(leader_index + 1) % 3];
    daemons.remove(leader_index).kill();
    wait_for_write(survivor);
    let status = survivor.coffer(&["status"]);
    assert!(status.code == Some(2) && status.stdout.contains("is unreachable"), "{status:?}");
}
