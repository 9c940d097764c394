//! Tests managers that were removed, were split off by a forced recovery, or run a different
//! version.

use coffer_core::feature::Level;
use coffer_tests::cluster::{
    form, id, join, leader, listed_status, nodes, status, token, voters, wait_for_listed_status,
    wait_for_newer_key,
};
use coffer_tests::wire::{field, varint_field};
use coffer_tests::{Daemon, Impostor, Node, wait_until};
use rustix::process::Signal;
use tonic::Code;

use super::{Empty, assert_serving, wait_settled};

const NO_TOKEN: &str = "A valid join token is necessary to join this cluster";
const READ_INDEX: &str = "/coffer.v1.Raft/ReadIndex";

fn names(node: &Node) -> String {
    node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).stdout
}

// Covers case 47 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn removed_manager_cannot_return_with_old_disk_or_token() {
    let nodes = nodes::<4>();
    let mut daemons: Vec<_> = form(&nodes[..3]).into_iter().map(Some).collect();
    wait_settled(&nodes[..3]);
    nodes[0].create_secret("before", b"value");
    let removed = &nodes[2];
    let remaining = [&nodes[0], &nodes[1]];
    let removed_id = id(removed);
    let old_token = token(removed, "manager");
    let impostor = Impostor::from_node(removed);
    daemons[2].take().unwrap().kill();
    wait_for_listed_status(remaining[0], &removed_id, "Down Unreachable");
    remaining[0].coffer(&["node", "demote", &removed_id]).assert_ok();
    wait_until("two voters remain", || voters(remaining[0]) == 2);
    wait_for_newer_key(&remaining, 1);
    // The old token no longer works, and the old certificate is rejected for manager calls.
    let _other = nodes[3].start();
    let refused = join(&nodes[3], remaining[0], &old_token);
    assert!(refused.stderr.contains(NO_TOKEN), "{refused:?}");
    for path in ["Managers/Keyring", "Managers/Admit", "Raft/Append", "Raft/Vote"] {
        for node in remaining {
            // Read first, so that this manager has applied the change.
            listed_status(node, &removed_id);
            let response = impostor.call(node, &format!("/coffer.v1.{path}"), &Empty {});
            assert_eq!(response.unwrap_err().code(), Code::PermissionDenied, "{path}");
        }
    }
    remaining[0].coffer(&["node", "rm", &removed_id]).assert_ok();
    // The removed manager restarts and calls elections, which the others ignore.
    daemons[2] = Some(removed.start());
    wait_until("the removed manager reports no leader", || {
        removed.coffer(&["status"]).code == Some(2)
    });
    remaining[1].create_secret("after", b"value");
    let refused = removed.coffer_with_input(&["secret", "create", "no", "-"], b"value");
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert_eq!(removed.coffer(&["secret", "ls"]).code, Some(1), "reads should also fail");
    assert_eq!(names(remaining[0]), "after\nbefore\n");
    assert_eq!(
        (voters(remaining[0]), listed_status(remaining[0], &removed_id)),
        (2, String::new())
    );
    // The machine can rejoin as a new node.
    removed.coffer(&["cluster", "leave", "--force"]).assert_ok();
    join(removed, remaining[1], &token(remaining[1], "manager")).assert_ok();
    assert_ne!(id(removed), removed_id);
    wait_until("the rejoined node lists both secrets", || names(removed) == "after\nbefore\n");
}

/// Both clusters keep running with their own writes, and neither accepts calls from the other.
// Covers case 48 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn forced_cluster_is_isolated_from_the_surviving_majority() {
    let nodes = nodes::<3>();
    let daemons = form(&nodes);
    wait_settled(&nodes);
    nodes[0].create_secret("before", b"value");
    let leader_index = leader(&nodes.each_ref());
    let forced = &nodes[(leader_index + 1) % 3];
    let remaining = [&nodes[leader_index], &nodes[(leader_index + 2) % 3]];
    wait_until("the follower has the secret", || names(forced) == "before\n");
    let forced_id = id(forced);
    let old_impostors = [Impostor::from_node(forced), Impostor::from_node(remaining[0])];
    // Pause the other managers, because the command is rejected while they respond.
    let others = [&daemons[leader_index], &daemons[(leader_index + 2) % 3]];
    others.iter().for_each(|daemon| daemon.signal(Signal::STOP));
    forced.coffer(&["cluster", "init", "--force-new-cluster", "--yes"]).assert_ok();
    others.iter().for_each(|daemon| daemon.signal(Signal::CONT));
    forced.create_secret("in-the-new", b"value");
    remaining[0].create_secret("in-the-old", b"value");
    remaining[1].create_secret("in-the-old-too", b"value");
    // Try the forced manager's new identity, its old one, and that of a manager it left behind.
    for (impostor, to) in [
        (&Impostor::from_node(forced), remaining[0]),
        (&old_impostors[0], forced),
        (&old_impostors[1], forced),
    ] {
        let refused = impostor.call(to, READ_INDEX, &Empty {}).unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "from {} to {}", impostor.id(), id(to));
    }
    wait_until("the old cluster lists the forced manager as down", || {
        listed_status(remaining[0], &forced_id).starts_with("Down")
    });
    assert_eq!((voters(forced), voters(remaining[0])), (1, 3));
    assert_eq!(names(forced), "before\nin-the-new\n");
    assert_eq!(names(remaining[1]), "before\nin-the-old\nin-the-old-too\n");
    remaining[0].coffer(&["node", "demote", &forced_id]).assert_ok();
    remaining[0].coffer(&["node", "rm", &forced_id]).assert_ok();
    remaining[1].create_secret("without-it", b"value");
    assert_eq!(names(forced), "before\nin-the-new\n");
}

/// One manager runs a newer version. Whichever manager leads, unknown fields are ignored and the
/// feature level stays at one that all of them support, so a downgrade remains possible.
// Covers case 49 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn newer_manager_is_compatible_and_can_be_downgraded() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    wait_settled(&nodes);
    let newer_id = id(&nodes[2]);
    let version = |node: &Node| {
        let format = "{{.Description.Engine.EngineVersion}}";
        node.coffer(&["node", "inspect", &newer_id, "--format", format]).stdout.trim().to_owned()
    };
    let level = |node: &Node| status(node).unwrap_or_default()["FeatureLevel"].as_u64();
    let original_version = version(&nodes[0]);
    let impostor = Impostor::from_node(&nodes[2]);
    let address = nodes[2].address().unwrap().as_bytes();
    let leader_index = leader(&nodes.each_ref());
    let description = [
        field(1, newer_id.as_bytes()),
        field(2, address),
        field(3, b"host"),
        field(4, b"99.0.0"),
        varint_field(5, u64::from(Level::max_supported().0)),
    ];
    let request =
        [field(1, &field(27, &description.concat())), field(900, b"what nobody knows yet")];
    impostor.send(&nodes[leader_index], "/coffer.v1.Raft/Propose", vec![request.concat()]).unwrap();
    wait_until("all managers show the newer version", || {
        nodes.iter().all(|node| version(node) == "99.0.0")
    });
    let unknown_fields = [field(900, b"new"), varint_field(901, 7)].concat();
    let response = impostor.send(&nodes[leader_index], READ_INDEX, vec![unknown_fields]);
    assert!(leader_index == 2 || response.is_ok(), "{response:?}");
    for round in 0..2 {
        let leader_index = leader(&nodes.each_ref());
        nodes[(leader_index + 1) % 3].create_secret(&format!("under-{round}"), b"value");
        daemons[leader_index].take().unwrap().kill();
        daemons[leader_index] = Some(nodes[leader_index].start());
    }
    // Simulate a downgrade by restarting the manager, which then reports its real version.
    daemons[2].take().unwrap().kill();
    daemons[2] = Some(nodes[2].start());
    wait_until("all managers show the original version", || {
        nodes.iter().all(|node| version(node) == original_version)
    });
    let known_level = u64::from(Level::max_supported().0);
    assert!(nodes.iter().all(|node| level(node) == Some(known_level)), "{:?}", level(&nodes[0]));
    let mut daemons: Vec<_> = daemons.iter_mut().flatten().collect::<Vec<&mut Daemon>>();
    assert_serving(&nodes.each_ref(), &mut daemons, "after");
}
