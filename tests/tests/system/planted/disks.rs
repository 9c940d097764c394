//! Planted-bug checks that use faulty disks.

use std::time::{Duration, Instant};

use coffer_tests::cluster::{find_leader, form, leader, voters};
use coffer_tests::disk::random::SeededRng;
use coffer_tests::{Daemon, Node, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use super::{Verdict, assert_check_finds};

/// The duration of a flush on a slow disk. It leaves enough time to cut power mid-flush.
const FLUSH_MS: u64 = 300;
/// How long to watch for an election. This spans several election timeouts.
const ELECTIONS: Duration = Duration::from_secs(4);

fn create(node: &Node, name: &str) -> bool {
    node.coffer_with_input(&["config", "create", name, "-"], b"value").code == Some(0)
}

fn names(node: &Node) -> Vec<String> {
    let run = node.coffer(&["config", "ls", "--format", "{{.Name}}"]);
    run.stdout.lines().map(str::to_owned).collect()
}

fn check_none_lost(node: &Node, acknowledged: &[String]) -> Verdict {
    let stored = names(node);
    let lost: Vec<_> = acknowledged.iter().filter(|name| !stored.contains(name)).collect();
    if lost.is_empty() { Ok(()) } else { Err(format!("acknowledged and lost: {lost:?}")) }
}

fn signal(daemon: &Daemon, signal: Signal) {
    let pid = i32::try_from(daemon.pid()).ok().and_then(Pid::from_raw);
    kill_process(pid.expect("the PID is valid"), signal).expect("the daemon is our child process");
}

// Covers case 44 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn acknowledged_writes_survive_power_loss() {
    let check = "acknowledged_writes_survive_power_loss";
    assert_check_finds(check, &["acknowledged-before-flush"], |planted| {
        let mut rng = SeededRng::new(SeededRng::seed());
        let node = planted.node();
        let disk = planted.disk(&node);
        let mut daemon = node.start_cluster();
        let mut acknowledged = Vec::new();
        for round in 0..4 {
            disk.set(|faults| faults.flush_ms = FLUSH_MS);
            let name = format!("c{round}");
            if create(&node, &name) {
                acknowledged.push(name);
            }
            signal(&daemon, Signal::KILL);
            disk.power_off();
            daemon.kill();
            disk.power_on(&mut rng);
            daemon = Daemon::try_start(&node, node.cofferd()).map_err(|exit| exit.log)?;
            check_none_lost(&node, &acknowledged)?;
        }
        Ok(())
    });
}

// Covers case 45 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn nothing_is_acknowledged_after_a_failed_flush() {
    let check = "nothing_is_acknowledged_after_a_failed_flush";
    assert_check_finds(check, &["flush-error-ignored"], |planted| {
        let mut rng = SeededRng::new(SeededRng::seed());
        let node = planted.node();
        let disk = planted.disk(&node);
        let daemon = node.start_cluster();
        let mut acknowledged = vec!["before".to_owned()];
        create(&node, "before");
        disk.set(|faults| faults.fails_flushes = 1);
        acknowledged.extend(create(&node, "during").then(|| "during".to_owned()));
        // Without the bug, the daemon has exited by now.
        disk.power_off();
        daemon.kill();
        disk.power_on(&mut rng);
        let _daemon = Daemon::try_start(&node, node.cofferd()).map_err(|exit| exit.log)?;
        check_none_lost(&node, &acknowledged)
    });
}

/// The leader of three managers dies, and one survivor's disk hangs. That manager cannot persist
/// its vote, so no candidate may win a majority.
#[test]
#[ignore = "needs root: run .ci/run"]
fn unpersisted_vote_cannot_elect_a_leader() {
    let check = "unpersisted_vote_cannot_elect_a_leader";
    assert_check_finds(check, &["vote-sent-before-persisted"], |planted| {
        let nodes = planted.nodes::<3>();
        let disks = nodes.each_ref().map(|node| planted.disk(node));
        let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
        for node in &nodes {
            wait_until("all managers are voters", || voters(node) == 3);
        }
        let old_leader = leader(&nodes.each_ref());
        let other = (old_leader + 1) % 3;
        let faulty = (old_leader + 2) % 3;
        disks[faulty].set(|faults| faults.hangs = true);
        daemons[old_leader].take().expect("the daemon is running").kill();
        let survivors = [&nodes[other], &nodes[faulty]];
        let start = Instant::now();
        let mut elected = None;
        while start.elapsed() < planted.watch_duration(ELECTIONS) && elected.is_none() {
            elected = find_leader(&survivors);
        }
        disks[faulty].set(|faults| faults.hangs = false);
        wait_until("a leader is elected once the disk recovers", || {
            find_leader(&survivors).is_some()
        });
        match elected {
            None => Ok(()),
            Some(_) => Err(format!("elected {:.1?} after the leader died", start.elapsed())),
        }
    });
}
