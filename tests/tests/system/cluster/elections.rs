//! Tests what does and does not cause an election, how it is reported, and how workers return.
//! `.ci/long zones` checks the default timeouts, which needs an idle machine.

use std::time::{Duration, Instant};

use coffer_core::limits::FORWARD_MS_MAX;
use coffer_tests::cluster::{
    add_worker, form, form_behind_proxies, leader, nodes, pause, terms, wait_for_write,
};
use coffer_tests::http::http_get;
use coffer_tests::node::unique_address;
use coffer_tests::{Daemon, Node, Run, wait_until};
use rustix::process::Signal;

use crate::metrics::page::samples;

/// Returns three managers that serve metrics, with the addresses of those.
fn managers_with_metrics(timeouts: [&str; 3]) -> ([Node; 3], [String; 3]) {
    let addrs = [0; 3].map(|_| unique_address());
    let nodes = std::array::from_fn(|index| {
        let metrics = ("COFFERD_METRICS_ADDR".to_owned(), addrs[index].clone());
        let node = Node::for_test().with_address().with_environment(vec![metrics]);
        node.with_election_timeout(timeouts[index])
    });
    (nodes, addrs)
}

/// Returns the sum of the samples whose names start with `prefix`.
fn metric(addr: &str, prefix: &str) -> f64 {
    let samples = samples(&http_get(addr, "/metrics").body);
    samples.iter().filter(|(name, _)| name.starts_with(prefix)).map(|(_, value)| value).sum()
}

fn leader_changes(daemon: &Daemon<'_>) -> Vec<String> {
    let log = daemon.log();
    log.lines().filter(|line| line.contains("the leader changed")).map(str::to_owned).collect()
}

#[test]
fn impossible_election_timeout_is_refused_with_the_range() {
    let node = Node::for_test().with_election_timeout("100ms");
    let run = Run::execute(&mut node.cofferd(), b"");
    assert_eq!(run.code, Some(125), "{run:?}");
    assert!(run.stderr.contains("expected a duration from 300ms to 5s"), "{run:?}");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn pause_shorter_than_the_timeout_causes_no_election() {
    let nodes = nodes::<3>().map(|node| node.with_election_timeout("5s"));
    let daemons = form(&nodes);
    let terms_before = terms(&nodes);

    // With the default timeout, the followers would have elected another leader by then.
    for paused in [&[&daemons[0]][..], &[&daemons[1], &daemons[2]]] {
        pause(paused, Duration::from_millis(2_500));
        wait_for_write(&nodes[1]);
        assert_eq!(terms(&nodes), terms_before);
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn heartbeat_replies_count_although_they_are_late() {
    let nodes =
        nodes::<3>().map(|node| node.behind_proxy(&unique_address()).with_election_timeout("5s"));
    let (_daemons, proxies) = form_behind_proxies(&nodes);
    let terms_before = terms(&nodes);

    // A read needs replies to heartbeats, and each of them now comes after the next one is due.
    proxies.set_round_trip_ms(250);
    for node in &nodes {
        node.coffer(&["secret", "ls"]).assert_ok();
    }
    assert_eq!(terms(&nodes), terms_before);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn metrics_answer_without_a_majority_at_the_longest_timeout() {
    let (nodes, addrs) = managers_with_metrics(["5s"; 3]);
    let mut daemons = form(&nodes);

    daemons.drain(1..).for_each(Daemon::kill);
    assert!(http_get(&addrs[0], "/metrics").body.contains("\ncoffer_raft_leader_known "));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn forwarded_calls_move_on_to_the_new_leader() {
    let nodes = nodes::<3>().map(|node| node.with_election_timeout("300ms"));
    let daemons = form(&nodes);
    let old_leader = leader(&nodes.each_ref());
    let [writer, reader] = [1, 2].map(|step| &nodes[(old_leader + step) % 3]);

    // A frozen leader closes no connection, so nothing but the election can end these calls early.
    let start = Instant::now();
    daemons[old_leader].signal(Signal::STOP);
    std::thread::scope(|scope| {
        scope.spawn(|| writer.create_secret("password", b"value"));
        reader.coffer(&["secret", "ls"]).assert_ok();
    });
    assert!(start.elapsed() < Duration::from_millis(FORWARD_MS_MAX), "{:?}", start.elapsed());
}

/// The managers also have different timeouts.
#[test]
#[ignore = "slow: run .ci/run"]
fn every_manager_reports_each_leader_change_once() {
    let (nodes, addrs) = managers_with_metrics(["1s", "1500ms", "2s"]);
    let mut daemons = form(&nodes);

    for reason in ["timeout", "shutdown"] {
        let old_leader = leader(&nodes.each_ref());
        match reason {
            "timeout" => daemons.remove(old_leader).kill(),
            _ => daemons.remove(old_leader).stop(),
        }
        wait_for_write(&nodes[(old_leader + 1) % 3]);

        // Even the manager that missed the election learns its reason.
        daemons.insert(old_leader, nodes[old_leader].start());
        for (index, daemon) in daemons.iter().enumerate() {
            wait_for_write(&nodes[index]);
            let term = format!("term={} ", terms(&nodes)[index]);
            let mut lines = leader_changes(daemon);
            lines.retain(|line| line.contains(&term));
            assert!(
                matches!(&lines[..], [line] if line.contains(&format!("reason=\"{reason}\""))),
                "{lines:?}"
            );
        }

        // The old leader's counters started over.
        let series = format!("coffer_raft_leader_changes_total{{reason=\"{reason}\"}}");
        for survivor in [1, 2].map(|step| (old_leader + step) % 3) {
            assert_eq!(metric(&addrs[survivor], &series), 1.0, "{series}");
        }
    }

    // A follower that restarts under the same leader has seen no change.
    let follower = (leader(&nodes.each_ref()) + 1) % 3;
    daemons.remove(follower).stop();
    let _restarted = nodes[follower].start();
    wait_for_write(&nodes[follower]);
    assert_eq!(metric(&addrs[follower], "coffer_raft_leader_changes_total"), 0.0);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn worker_returns_with_one_handshake_per_connection() {
    let (managers, addrs) = managers_with_metrics(["500ms"; 3]);
    let mut daemons = form(&managers);
    let worker = Node::for_test().with_address();
    let worker_daemon = worker.start();
    add_worker(&worker, &managers[0]);

    let old_leader = leader(&managers.each_ref());
    let survivors = [1, 2].map(|step| addrs[(old_leader + step) % 3].as_str());
    let handshakes =
        || survivors.map(|addr| metric(addr, "coffer_worker_handshakes_total")).iter().sum::<f64>();
    let elections = || metric(survivors[0], "coffer_raft_leader_changes_total");
    let sessions = || worker_daemon.log().matches("opened a session").count();
    let (handshakes_before, elections_before, sessions_before) =
        (handshakes(), elections(), sessions());

    daemons.remove(old_leader).kill();
    wait_until("the worker has both connections again", || {
        sessions() > sessions_before && handshakes() >= handshakes_before + 2.0
    });

    // One is for the session, and one for task output. A busy machine may need another election.
    let handshakes = handshakes() - handshakes_before;
    assert!(handshakes <= 2.0 * (elections() - elections_before), "{handshakes} handshakes");
}
