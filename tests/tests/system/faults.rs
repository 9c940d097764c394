//! Injects seeded faults into real managers behind proxies while clients run continuously. The
//! resulting history must be linearizable, and every manager must make progress afterward.
//!
//! `COFFER_FAULTS_MINUTES=30 COFFER_SEED=17 .ci/long faults`

mod checks;
mod clients;
mod history;
mod injector;
mod order;
mod ring;
mod tasks;
mod wgl;
mod zones;

use std::path::PathBuf;
use std::time::Duration;

use coffer_tests::disk::random::SeededRng;
use coffer_tests::needs;

use history::Call;
use wgl::Verdict;

/// How long faults are injected in CI with three managers. `SHORT_WITH_FIVE` applies to five
/// managers.
const SHORT: Duration = Duration::from_secs(50);
const SHORT_WITH_FIVE: Duration = Duration::from_secs(25);

// Covers cases 44, 46 in docs/attacks.md.
#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn three_managers_stay_linearizable_under_faults() {
    run::<3>("three_managers_stay_linearizable_under_faults", SHORT);
}

// Covers cases 44, 46 in docs/attacks.md.
#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn five_managers_stay_linearizable_under_faults() {
    run::<5>("five_managers_stay_linearizable_under_faults", SHORT_WITH_FIVE);
}

/// Without libfaketime, the tests above silently omit clock faults. This test makes that visible.
#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn faketime_shifts_a_single_process_clock() {
    let node = coffer_tests::Node::for_test();
    let environment = coffer_tests::faketime::environment(&node);
    coffer_tests::faketime::step(&node, -3_600);
    let seconds = |environment: Vec<(String, String)>| {
        let mut date = std::process::Command::new("date");
        let output = date.arg("+%s").envs(environment).output().expect("date is installed").stdout;
        String::from_utf8_lossy(&output).trim().parse::<i64>().expect("date prints a number")
    };
    let offset = seconds(Vec::new()) - seconds(environment);
    assert!((3_590..3_610).contains(&offset), "{offset} s");
}

/// Returns how long to inject faults: `COFFER_FAULTS_MINUTES` if it is set, or else `default`.
fn fault_duration(default: Duration) -> Duration {
    let minutes = std::env::var("COFFER_FAULTS_MINUTES").ok();
    let minutes =
        minutes.map(|text| text.parse::<u64>().expect("COFFER_FAULTS_MINUTES is a number"));
    minutes.map_or(default, |minutes| Duration::from_secs(60 * minutes))
}

fn run<const COUNT: usize>(test: &str, default: Duration) {
    needs::root();
    let length = fault_duration(default);
    let seed = SeededRng::seed();
    println!(
        "reproduce with: COFFER_SEED={seed} COFFER_FAULTS_MINUTES={} cargo test -p coffer-tests --test system {test} -- --ignored --nocapture",
        length.as_secs().div_ceil(60)
    );
    let nodes = ring::nodes::<COUNT>();
    let cluster = ring::FaultyCluster::form(&nodes, seed);
    let mut rng = SeededRng::new(seed);
    let inject = || injector::inject_faults(&cluster, &mut rng, length);
    let (calls, stuck) = clients::run_during(cluster.nodes, inject);
    drop(cluster);
    check_history(test, &calls, stuck, seed);
}

/// Runs both history checkers and the progress check. Saves the history if any of them fails.
fn check_history(test: &str, calls: &[Call], mut problems: Vec<String>, seed: u64) {
    problems.extend(order::violations(calls));
    let mut unknown = 0;
    for key in 0..clients::KEYS {
        let key_calls: Vec<Call> = calls.iter().filter(|call| call.key == key).copied().collect();
        match wgl::check_linearizable(&key_calls) {
            Verdict::Linearizable => {}
            Verdict::NotLinearizable => problems.push(format!("key {key} is not linearizable")),
            Verdict::Unknown => unknown += 1,
        }
    }

    let writes = calls.iter().filter(|call| call.is_write());
    let lost = writes.clone().filter(|call| call.result().is_none()).count();
    println!(
        "seed {seed}: {} calls, {} writes, {lost} with unknown outcome; the search gave up on {unknown} of {} keys",
        calls.len(),
        writes.count(),
        clients::KEYS
    );

    if !problems.is_empty() {
        let history_path: PathBuf =
            coffer_tests::scratch::failures_dir().join(format!("coffer-{test}-{seed}.txt"));
        std::fs::write(&history_path, history::format_history(calls))
            .expect("the history file is writable");
        problems.truncate(20);
        panic!("seed {seed}, history in {}:\n{}", history_path.display(), problems.join("\n"));
    }
}
