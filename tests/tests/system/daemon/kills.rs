//! Checks that an acknowledged secret keeps its ID and value after `kill -9` at any moment.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use coffer_tests::scratch::random_number;
use coffer_tests::{Daemon, Node, wait_until};

const ROUNDS: usize = 20;
const CLIENTS: usize = 3;
/// The daemon is killed at a random time up to this many microseconds after the first
/// acknowledgment.
const WITHIN_MICROS: u64 = 60_000;
/// The number of secrets that the final task reads back.
const READ_BACK: usize = 40;

/// The ID returned for each secret name.
type Acknowledged = BTreeMap<String, String>;

#[test]
#[ignore = "slow: run .ci/run"]
fn acknowledged_secrets_survive_a_kill_at_any_moment() {
    let node = Node::for_test();
    let mut daemon = node.start_cluster();
    let mut acknowledged = Acknowledged::new();
    for round in 0..ROUNDS {
        acknowledged.extend(create_until_killed(&node, daemon, round));
        daemon = node.start();
        let stored = stored_secrets(&node);
        for (name, id) in &acknowledged {
            assert_eq!(stored.get(name), Some(id), "round {round}: {name} was acknowledged");
        }
        // Writes that were in flight during the kill may also have been stored.
        let unacknowledged = stored.len() - acknowledged.len();
        assert!(
            unacknowledged <= CLIENTS,
            "round {round}: {unacknowledged} unacknowledged secrets"
        );
        acknowledged.extend(stored);
    }
    read_back_sample(&node, &acknowledged);
    daemon.stop();
}

/// Runs several clients that create secrets in a loop until the daemon is killed.
fn create_until_killed(node: &Node, daemon: Daemon<'_>, round: usize) -> Acknowledged {
    thread::scope(|scope| {
        let clients =
            (0..CLIENTS).map(|client| scope.spawn(move || create_secrets(node, round, client)));
        let clients: Vec<_> = clients.collect();
        let prefix = format!("r{round}-");
        wait_until("the first acknowledgment", || {
            stored_secrets(node).keys().any(|name| name.starts_with(&prefix))
        });
        // This sleep randomizes the time of the kill. It does not wait for a condition.
        thread::sleep(Duration::from_micros(random_number() % WITHIN_MICROS));
        daemon.kill();
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    })
}

fn create_secrets(node: &Node, round: usize, client: usize) -> Acknowledged {
    let mut acknowledged = Acknowledged::new();
    for count in 0.. {
        let name = format!("r{round}-c{client}-{count}");
        let run =
            node.coffer_with_input(&["secret", "create", &name, "-"], value(&name).as_bytes());
        if run.code != Some(0) {
            assert_eq!((run.code, run.stdout.as_str()), (Some(1), ""), "{}", run.stderr);
            break;
        }
        acknowledged.insert(name, run.stdout.trim_end().to_owned());
    }
    acknowledged
}

fn value(name: &str) -> String {
    format!("the value of {name}\n")
}

fn stored_secrets(node: &Node) -> Acknowledged {
    let listing = node.coffer(&["secret", "ls", "--format", "{{.Name}} {{.ID}}"]).assert_ok();
    let pairs = listing.lines().filter_map(|line| line.split_once(' '));
    pairs.map(|(name, id)| (name.to_owned(), id.to_owned())).collect()
}

/// Checks from a task that a sample of secrets from all rounds have the right values.
fn read_back_sample(node: &Node, secrets: &Acknowledged) {
    let step = secrets.len() / READ_BACK + 1;
    let sample: Vec<&String> = secrets.keys().step_by(step).collect();
    let mut args = vec!["service", "create", "-d", "--name", "reader"];
    args.extend(sample.iter().flat_map(|name| ["--secret", name.as_str()]));
    let script = "for f in /run/secrets/r*; do echo \"${f##*/}: $(cat $f)\"; done; echo done";
    args.extend(["--", "sh", "-c", script]);
    node.coffer(&args).assert_ok();
    let (out, _) = node.wait_for_logs("reader", "done");
    for name in sample {
        let line = format!("| {name}: {}", value(name));
        assert!(out.contains(&line), "{name} is not in:\n{out}");
    }
}
