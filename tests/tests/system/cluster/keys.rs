//! Tests data key distribution between managers.

use coffer_core::limits::MANAGER_SILENT_MS;
use coffer_tests::cluster::{form, id, leader, nodes, status, wait_for_newer_key};
use coffer_tests::{Daemon, Node, wait_until};

fn read_config(node: &Node) -> String {
    node.coffer(&["config", "inspect", "--format", "{{.Spec.Data}}", "c"]).stdout
}

#[test]
fn data_key_rotation_replaces_keys_on_every_manager() {
    let nodes = nodes::<3>();
    let daemons = form(&nodes);
    nodes[0].coffer_with_input(&["config", "create", "c", "-"], b"shown").assert_ok();
    let mut epoch = 1;
    for manager in &nodes {
        let output = manager.coffer(&["cluster", "rotate-keys"]).assert_ok();
        assert!(output.trim_end().ends_with("destroy the old keys."), "{output}");
        epoch = wait_for_newer_key(&nodes.each_ref(), epoch);
        for node in &nodes {
            assert_eq!(read_config(node), "c2hvd24=\n");
        }
    }
    daemons.into_iter().for_each(Daemon::stop);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn rotation_names_the_manager_that_keeps_old_keys() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    let leader = leader(&nodes.each_ref());
    let offline = (leader + 1) % 3;
    let follower = &nodes[(leader + 2) % 3];
    let offline_id = id(&nodes[offline]);
    daemons.remove(offline).kill();
    wait_until("the manager is reported as unreachable", || {
        let status = status(follower).unwrap_or_default();
        let mut managers = status["Managers"].as_array().into_iter().flatten();
        managers.any(|manager| manager["SilentMs"].as_u64() >= Some(MANAGER_SILENT_MS))
    });
    let output = follower.coffer(&["cluster", "rotate-keys"]).assert_ok();
    assert!(output.contains(&format!("Manager {offline_id} (")), "{output}");
    assert_eq!(output.matches("keeps the old keys").count(), 1, "{output}");
}

// Covers case 33 in docs/attacks.md.
#[test]
fn manager_offline_during_rotation_fetches_the_key() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    nodes[0].coffer_with_input(&["config", "create", "c", "-"], b"shown").assert_ok();
    let offline = (leader(&nodes.each_ref()) + 1) % 3;
    daemons[offline].take().unwrap().kill();
    let online = [(offline + 1) % 3, (offline + 2) % 3];
    nodes[online[0]].coffer(&["cluster", "rotate-keys", "-d"]).assert_ok();
    let new_epoch = wait_for_newer_key(&online.map(|index| &nodes[index]), 1);
    daemons[offline] = Some(nodes[offline].start());
    assert_eq!(wait_for_newer_key(&nodes.each_ref(), 1), new_epoch);
    assert_eq!(read_config(&nodes[offline]), "c2hvd24=\n");
    nodes[offline].create_secret("after", b"value");
}

/// Kills the leader repeatedly during key rotations. Every manager must still be able to open every
/// value.
// Covers case 33 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn key_rotation_converges_despite_killed_leaders() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    nodes[0].coffer_with_input(&["config", "create", "c", "-"], b"shown").assert_ok();
    let mut epoch = 1;
    for round in 0..4 {
        let old_leader = leader(&nodes.each_ref());
        nodes[old_leader].coffer(&["cluster", "rotate-keys", "-d"]).assert_ok();
        daemons[old_leader].take().unwrap().kill();
        let name = format!("c{round}");
        nodes[(old_leader + 1) % 3]
            .coffer_with_input(&["config", "create", &name, "-"], b"shown")
            .assert_ok();
        daemons[old_leader] = Some(nodes[old_leader].start());
        epoch = wait_for_newer_key(&nodes.each_ref(), epoch);
        for node in &nodes {
            let args = ["config", "inspect", "--format", "{{.Spec.Data}}", &name];
            assert_eq!(
                (read_config(node), node.coffer(&args).assert_ok_trimmed()),
                ("c2hvd24=\n".into(), "c2hvd24=".into())
            );
        }
    }
}
