//! Tests leaders that are killed, stopped or frozen, or that lose their majority.

use std::net::TcpListener;
use std::process::Command;
use std::time::{Duration, Instant};

use coffer_core::limits::LEADER_SILENT_MS;
use coffer_tests::cluster::{
    find_leader, form, leader, listed_status, nodes, status, text, wait_for_write,
};
use coffer_tests::wait::WAIT_TIMEOUT;
use coffer_tests::{Daemon, Node, Run, binaries, wait_until};
use rustix::process::{Pid, Signal, kill_process};

/// How long a write may wait for a new leader on a very busy machine. On an idle machine the wait
/// is about two seconds (docs/notes/performance.md).
const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum time that a call waits when no majority is available, plus a safety margin.
const NO_QUORUM_TIMEOUT: Duration = Duration::from_secs(25);

/// How long a leader can be silent before managers stop reporting it as the leader.
const SILENCE: Duration = Duration::from_millis(LEADER_SILENT_MS);

const NO_LEADER: &str = "The cluster does not have a leader.";

fn signal(daemon: &Daemon, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(daemon.pid()).unwrap()).unwrap();
    kill_process(pid, signal).unwrap();
}

fn names(node: &Node) -> String {
    node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok()
}

/// Runs `coffer` in a pseudo-terminal and returns its output.
fn run_in_terminal(node: &Node, args: &str) -> String {
    let coffer = binaries::coffer();
    let socket = node.socket();
    let line = format!("'{}' -H 'unix://{}' {args}", coffer.display(), socket.display());
    Run::execute(Command::new("script").args(["-qec", &line, "/dev/null"]), b"").stdout
}

#[test]
fn killed_leader_is_replaced_and_catches_up_on_restart() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    nodes[0].create_secret("before", b"value");
    for round in 0..3 {
        let old_leader = leader(&nodes.each_ref());
        daemons[old_leader].take().unwrap().kill();
        let start = Instant::now();
        nodes[(old_leader + 1) % 3].create_secret(&format!("after-{round}"), b"value");
        let gap = start.elapsed();
        assert!(gap < ELECTION_TIMEOUT, "the first write took {gap:?}");
        println!("round {round}: a write succeeded {gap:?} after the leader was killed");
        daemons[old_leader] = Some(nodes[old_leader].start());
        let expected = names(&nodes[(old_leader + 1) % 3]);
        assert_eq!(
            names(&nodes[old_leader]),
            expected,
            "the restarted manager should see the writes it missed"
        );
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn idle_managers_keep_reporting_the_leader() {
    let nodes = nodes::<3>();
    let _daemons = form(&nodes);
    let quiet_since = Instant::now();
    // Only read for a while. Reads append nothing to the log, so followers receive only heartbeats.
    while quiet_since.elapsed() < SILENCE + SILENCE / 2 {
        find_leader(&[&nodes[0]]);
    }
    wait_until("every manager reports the same leader", || {
        let leader_id = |node: &Node| status(node).map(|status| text(&status, "LeaderID"));
        let first = leader_id(&nodes[0]).filter(|leader| !leader.is_empty());
        first.is_some() && nodes.iter().all(|node| leader_id(node) == first)
    });
}

#[test]
#[ignore = "slow: run .ci/run"]
fn redials_to_a_dead_manager_are_rate_limited() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let leader = leader(&nodes.each_ref());
    let dead = (leader + 1) % 3;
    daemons[dead].take().unwrap().kill();
    // Take over the address, and close every incoming connection.
    let listener = TcpListener::bind(nodes[dead].address().unwrap()).unwrap();
    listener.set_nonblocking(true).unwrap();
    nodes[leader].create_secret("there-is-something-to-send", b"value");
    let start = Instant::now();
    let mut calls = 0;
    while start.elapsed() < Duration::from_secs(2) || calls <= 5 {
        assert!(start.elapsed() < WAIT_TIMEOUT, "only {calls} connection attempts arrived");
        match listener.accept() {
            Ok(_) => calls += 1,
            Err(_) => std::thread::sleep(Duration::from_millis(1)),
        }
    }
    // Allow ten heartbeats a second plus log replication, from two managers in case the leader
    // changes.
    let elapsed = start.elapsed();
    assert!(f64::from(calls) < 60.0 * elapsed.as_secs_f64(), "{calls} calls in {elapsed:?}");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn writes_continue_while_the_leader_shuts_down() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    for round in 0..3 {
        let old_leader = leader(&nodes.each_ref());
        let term = |node| status(node).unwrap()["Term"].as_u64().unwrap();
        let before = term(&nodes[(old_leader + 1) % 3]);
        let daemon = daemons[old_leader].take().unwrap();
        let mut longest = Duration::ZERO;
        std::thread::scope(|scope| {
            let shutdown = scope.spawn(move || daemon.stop());
            let mut writes = 0;
            while !shutdown.is_finished() || writes < 5 {
                let start = Instant::now();
                nodes[(old_leader + 1) % 3]
                    .create_secret(&format!("during-{round}-{writes}"), b"value");
                longest = longest.max(start.elapsed());
                writes += 1;
            }
            shutdown.join().unwrap();
        });
        println!("round {round}: the slowest write during the leader's shutdown took {longest:?}");
        assert!(longest < ELECTION_TIMEOUT, "{longest:?}");
        let after = term(&nodes[(old_leader + 1) % 3]);
        // A busy machine may need an extra election.
        assert!(after <= before + 4, "too many elections: the term went from {before} to {after}");
        daemons[old_leader] = Some(nodes[old_leader].start());
    }
}

/// A paused leader resumes without knowing about its successor, and must not serve stale data.
// Covers case 46 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn frozen_leader_serves_no_stale_reads() {
    let nodes = nodes::<3>();
    let daemons = form(&nodes);
    for round in 0..3 {
        let old_leader = leader(&nodes.each_ref());
        signal(&daemons[old_leader], Signal::STOP);
        let name = format!("while-frozen-{round}");
        nodes[(old_leader + 1) % 3].create_secret(&name, b"value");
        signal(&daemons[old_leader], Signal::CONT);
        assert!(names(&nodes[old_leader]).contains(&name), "a stale read in round {round}");
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn calls_without_quorum_time_out_and_are_not_replayed() {
    let nodes = nodes::<3>();
    let mut daemons: Vec<_> = form(&nodes).into_iter().map(Some).collect();
    let leader_index = leader(&nodes.each_ref());
    let others = [(leader_index + 1) % 3, (leader_index + 2) % 3];
    for other in others {
        daemons[other].take().unwrap().kill();
    }
    let run_timed = |args: &[&str], input: &[u8]| {
        let start = Instant::now();
        let run = nodes[leader_index].coffer_with_input(args, input);
        assert!(start.elapsed() < NO_QUORUM_TIMEOUT, "{:?} for {args:?}", start.elapsed());
        run
    };
    // Each call waits a long time, so run them concurrently.
    std::thread::scope(|scope| {
        // This write is sent before the loss is detected, so it may reach the log.
        let lost = scope.spawn(|| run_timed(&["secret", "create", "lost", "-"], b"value"));
        let read = scope.spawn(|| run_timed(&["secret", "ls"], b""));
        wait_until("status reports no leader", || {
            let run = nodes[leader_index].coffer(&["status"]);
            run.code == Some(2) && run.stdout.contains("there is no leader")
        });
        let interactive = scope.spawn(|| run_in_terminal(&nodes[leader_index], "secret ls"));
        let refused = run_timed(&["secret", "create", "refused", "-"], b"value");
        assert!(refused.stderr.contains(NO_LEADER), "{refused:?}");
        let lost = lost.join().unwrap();
        let read = read.join().unwrap();
        assert_eq!(lost.code, Some(1), "{lost:?}");
        assert!(read.stderr.contains(NO_LEADER), "{read:?}");
        let interactive = interactive.join().unwrap();
        assert!(
            interactive.contains("waiting for the managers to elect a leader"),
            "{interactive}"
        );
    });
    daemons[others[0]] = Some(nodes[others[0]].start());
    nodes[others[0]].create_secret("again", b"value");
    let names = names(&nodes[leader_index]);
    assert!(names.contains("again\n") && !names.contains("refused"), "{names}");
}

/// Simulates a rack losing power.
#[test]
fn killing_all_managers_loses_no_data() {
    let nodes = nodes::<3>();
    let mut daemons = form(&nodes);
    for round in 0..3 {
        nodes[round].create_secret(&format!("s{round}"), b"value");
        daemons.into_iter().for_each(Daemon::kill);
        daemons = nodes.iter().map(Node::start).collect();
        let expected: String = (0..=round).map(|n| format!("s{n}\n")).collect();
        assert_eq!(names(&nodes[(round + 1) % 3]), expected);
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn resumed_leader_does_not_report_others_as_down() {
    let nodes = nodes::<3>();
    let daemons = form(&nodes);
    let old_leader = leader(&nodes.each_ref());
    let id = nodes[old_leader]
        .coffer(&["node", "inspect", "self", "--format", "{{.ID}}"])
        .assert_ok_trimmed();
    let other = &nodes[(old_leader + 1) % 3];
    daemons[old_leader].signal(Signal::STOP);
    wait_until("the old leader is down", || listed_status(other, &id).starts_with("Down"));
    let failures = || {
        let events = other.coffer(&["events", "--since", "0", "--no-follow"]).assert_ok();
        events.matches("state.new=down").count()
    };
    let before = failures();
    daemons[old_leader].signal(Signal::CONT);
    wait_until("it is back", || listed_status(other, &id).starts_with("Ready"));
    wait_for_write(&nodes[old_leader]);
    assert_eq!(failures(), before);
}
