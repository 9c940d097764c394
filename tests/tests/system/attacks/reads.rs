//! Tests a leader that cannot read its own log.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use coffer_tests::cluster::{find_leader, form, leader, nodes};
use coffer_tests::{Daemon, Node, wait_until};

use super::{assert_serving, wait_settled};

/// The number of secrets. Together they are several times larger than a manager's in-memory log
/// cache.
const SECRETS: usize = 12;
const SECRET_BYTES: usize = 500_000;
const BLOCK: u64 = 4096;
/// The maximum number of attempts to complete the test without a leader change.
const TRIES: usize = 3;
/// The blocks to damage. They lie after the cluster's initial entries and before the newest ones.
const DAMAGED: std::ops::Range<u64> = (1 << 20) / BLOCK..(4 << 20) / BLOCK;

/// Corrupts one byte in each of many log blocks while the daemon is running.
fn damage(node: &Node) {
    for entry in fs::read_dir(node.state_dir().join("cluster/log")).unwrap().flatten() {
        let file = File::options().read(true).write(true).open(entry.path()).unwrap();
        if file.metadata().unwrap().len() < DAMAGED.end * BLOCK {
            continue;
        }
        for block in DAMAGED {
            let offset = block * BLOCK + 1_234;
            let mut byte = [0];
            file.read_exact_at(&mut byte, offset).unwrap();
            file.write_all_at(&[byte[0] ^ 0x55], offset).unwrap();
        }
    }
}

fn count(node: &Node) -> usize {
    node.coffer(&["secret", "ls", "-q"]).stdout.lines().count()
}

/// Makes the leader read its damaged log, and checks the outcome. Returns `false` if leadership
/// moved to a healthy manager first, which can happen on a busy machine.
fn try_damaged_leader(nodes: &[Node; 3]) -> bool {
    let mut daemons: Vec<_> = form(nodes).into_iter().map(Some).collect();
    wait_settled(nodes);

    let offline = (leader(&nodes.each_ref()) + 1) % 3;
    daemons[offline].take().unwrap().kill();
    let remaining = [(offline + 1) % 3, (offline + 2) % 3];
    for number in 0..SECRETS {
        nodes[remaining[0]].create_secret(&format!("secret-{number}"), &vec![b'v'; SECRET_BYTES]);
    }

    let leader_index = remaining[leader(&remaining.map(|index| &nodes[index]))];
    let follower = (leader_index + offline) * 2 % 3;
    damage(&nodes[leader_index]);
    daemons[offline] = Some(nodes[offline].start());

    let damaged = daemons[leader_index].as_mut().unwrap();
    let mut has_exited = false;
    wait_until("the leader exits or is replaced", || {
        has_exited = damaged.has_exited();
        has_exited || find_leader(&[&nodes[follower]]).is_some()
    });
    let log = damaged.log();
    if !has_exited && !log.contains("Raft stopped unexpectedly") {
        return false;
    }

    wait_until("the damaged manager exits", || damaged.has_exited());
    assert!(log.contains(": damaged") && !log.contains("panicked"), "{log}");
    for node in [&nodes[offline], &nodes[follower]] {
        wait_until("all secrets are present", || count(node) == SECRETS);
    }

    // The damaged manager also refuses to restart.
    let refused = Daemon::try_start(&nodes[leader_index], nodes[leader_index].cofferd());
    let refused = refused.err().expect("the daemon refuses to start");
    assert!(refused.log.contains("offset"), "{}", refused.log);

    daemons.remove(leader_index);
    let mut running: Vec<_> = daemons.iter_mut().flatten().collect();
    assert_serving(&[&nodes[follower], &nodes[offline]], &mut running, "after");
    true
}

/// The leader must not send corrupt entries. It exits, another manager takes over, and nothing is
/// lost.
// Covers case 43 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn leader_with_unreadable_log_sends_nothing_and_exits() {
    for _ in 0..TRIES {
        let nodes = nodes::<3>();
        if try_damaged_leader(&nodes) {
            return;
        }
        println!("leadership changed before the damaged log was read");
    }
    panic!("leadership changed too early in all {TRIES} attempts");
}
