//! Tests managers that were removed, were split off by a forced recovery, or run a different
//! version.

use coffer_core::feature::Level;
use coffer_tests::cluster::{
    form, id, join, leader, listed, nodes, status, token, voters, wait_for_newer_key, wait_listed,
};
use coffer_tests::wire::{field, number};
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
    nodes[0].secret("before", b"value");
    let gone = &nodes[2];
    let stays = [&nodes[0], &nodes[1]];
    let gone_id = id(gone);
    let old_token = token(gone, "manager");
    let impostor = Impostor::of(gone);
    daemons[2].take().unwrap().kill();
    wait_listed(stays[0], &gone_id, "Down Unreachable");
    stays[0].coffer(&["node", "demote", &gone_id]).assert_ok();
    wait_until("two voters remain", || voters(stays[0]) == 2);
    wait_for_newer_key(&stays, 1);
    // The old token no longer works, and the old certificate is rejected for manager calls.
    let _other = nodes[3].start();
    let refused = join(&nodes[3], stays[0], &old_token);
    assert!(refused.stderr.contains(NO_TOKEN), "{refused:?}");
    for path in ["Managers/Keyring", "Managers/Admit", "Raft/Append", "Raft/Vote"] {
        for node in stays {
            // Read first, so that this manager has applied the change.
            listed(node, &gone_id);
            let answer = impostor.call(node, &format!("/coffer.v1.{path}"), &Empty {});
            assert_eq!(answer.unwrap_err().code(), Code::PermissionDenied, "{path}");
        }
    }
    stays[0].coffer(&["node", "rm", &gone_id]).assert_ok();
    // The removed manager restarts and calls elections, which the others ignore.
    daemons[2] = Some(gone.start());
    wait_until("the removed manager reports no leader", || {
        gone.coffer(&["status"]).code == Some(2)
    });
    stays[1].secret("after", b"value");
    let refused = gone.coffer_reading(&["secret", "create", "no", "-"], b"value");
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert_eq!(gone.coffer(&["secret", "ls"]).code, Some(1), "reads should also fail");
    assert_eq!(names(stays[0]), "after\nbefore\n");
    assert_eq!((voters(stays[0]), listed(stays[0], &gone_id)), (2, String::new()));
    // The machine can rejoin as a new node.
    gone.coffer(&["cluster", "leave", "--force"]).assert_ok();
    join(gone, stays[1], &token(stays[1], "manager")).assert_ok();
    assert_ne!(id(gone), gone_id);
    wait_until("the rejoined node lists both secrets", || names(gone) == "after\nbefore\n");
}

/// Both clusters keep running with their own writes, and neither accepts calls from the other.
// Covers case 48 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn forced_cluster_is_isolated_from_the_surviving_majority() {
    let nodes = nodes::<3>();
    let daemons = form(&nodes);
    wait_settled(&nodes);
    nodes[0].secret("before", b"value");
    let lead = leader(&nodes.each_ref());
    let forced = &nodes[(lead + 1) % 3];
    let stays = [&nodes[lead], &nodes[(lead + 2) % 3]];
    wait_until("the follower has the secret", || names(forced) == "before\n");
    let forced_id = id(forced);
    let old = [Impostor::of(forced), Impostor::of(stays[0])];
    // Pause the other managers, because the command is rejected while they respond.
    let others = [&daemons[lead], &daemons[(lead + 2) % 3]];
    others.iter().for_each(|daemon| daemon.signal(Signal::STOP));
    forced.coffer(&["cluster", "init", "--force-new-cluster", "--yes"]).assert_ok();
    others.iter().for_each(|daemon| daemon.signal(Signal::CONT));
    forced.secret("in-the-new", b"value");
    stays[0].secret("in-the-old", b"value");
    stays[1].secret("in-the-old-too", b"value");
    // Try the forced manager's new identity, its old one, and that of a manager it left behind.
    for (impostor, to) in [(&Impostor::of(forced), stays[0]), (&old[0], forced), (&old[1], forced)]
    {
        let refused = impostor.call(to, READ_INDEX, &Empty {}).unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "from {} to {}", impostor.id(), id(to));
    }
    wait_until("the old cluster lists the forced manager as down", || {
        listed(stays[0], &forced_id).starts_with("Down")
    });
    assert_eq!((voters(forced), voters(stays[0])), (1, 3));
    assert_eq!(names(forced), "before\nin-the-new\n");
    assert_eq!(names(stays[1]), "before\nin-the-old\nin-the-old-too\n");
    stays[0].coffer(&["node", "demote", &forced_id]).assert_ok();
    stays[0].coffer(&["node", "rm", &forced_id]).assert_ok();
    stays[1].secret("without-it", b"value");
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
    let version = |by: &Node| {
        let format = "{{.Description.Engine.EngineVersion}}";
        by.coffer(&["node", "inspect", &newer_id, "--format", format]).stdout.trim().to_owned()
    };
    let level = |by: &Node| status(by).unwrap_or_default()["FeatureLevel"].as_u64();
    let known = version(&nodes[0]);
    let impostor = Impostor::of(&nodes[2]);
    let address = nodes[2].address().unwrap().as_bytes();
    let lead = leader(&nodes.each_ref());
    let place = [
        field(1, newer_id.as_bytes()),
        field(2, address),
        field(3, b"host"),
        field(4, b"99.0.0"),
        number(5, u64::from(Level::known().0)),
    ];
    let request = [field(1, &field(27, &place.concat())), field(900, b"what nobody knows yet")];
    impostor.send(&nodes[lead], "/coffer.v1.Raft/Propose", vec![request.concat()]).unwrap();
    wait_until("all managers show the newer version", || {
        nodes.iter().all(|node| version(node) == "99.0.0")
    });
    let unknown = [field(900, b"new"), number(901, 7)].concat();
    let answer = impostor.send(&nodes[lead], READ_INDEX, vec![unknown]);
    assert!(lead == 2 || answer.is_ok(), "{answer:?}");
    for round in 0..2 {
        let lead = leader(&nodes.each_ref());
        nodes[(lead + 1) % 3].secret(&format!("under-{round}"), b"value");
        daemons[lead].take().unwrap().kill();
        daemons[lead] = Some(nodes[lead].start());
    }
    // Simulate a downgrade by restarting the manager, which then reports its real version.
    daemons[2].take().unwrap().kill();
    daemons[2] = Some(nodes[2].start());
    wait_until("all managers show the original version", || {
        nodes.iter().all(|node| version(node) == known)
    });
    let all_know = u64::from(Level::known().0);
    assert!(nodes.iter().all(|node| level(node) == Some(all_know)), "{:?}", level(&nodes[0]));
    let mut daemons: Vec<_> = daemons.iter_mut().flatten().collect::<Vec<&mut Daemon>>();
    assert_serving(&nodes.each_ref(), &mut daemons, "after");
}
