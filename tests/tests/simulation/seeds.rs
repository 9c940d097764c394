//! Runs each seed in its own process, with as many in parallel as there are CPUs.

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use crate::run;

/// The number of seeds to run, unless `COFFER_SIM_SEEDS` overrides it.
pub(crate) const SEEDS: u64 = 6;
/// The seed of a single run, unless `COFFER_SIM_SEED` overrides it.
const DEFAULT_SEED: u64 = 7;
/// The seed that is run twice to check determinism.
const REPEATED_SEED: u64 = 20;
/// The real-time limit for one seed. A task that retries without sleeping stops simulated time, so
/// without a limit the run would never end.
const SPIN_TIMEOUT: Duration = Duration::from_mins(15);

/// The other tests run this one in child processes.
#[test]
fn one_seed_keeps_every_invariant() {
    let seed = env_number("COFFER_SIM_SEED").unwrap_or(DEFAULT_SEED);
    // Use a new thread, because the test's thread may already have drawn random numbers.
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(run::run(seed)).ok());
    let result = receiver.recv_timeout(SPIN_TIMEOUT).expect("the run neither panics nor spins");
    let run::RunResult { digest, lines, simulated, calls, commands, violations } = result;
    println!(
        "seed {seed}: {calls} calls in {simulated:?}, trace {digest:016x} of {lines} lines, {commands}"
    );
    assert!(violations.is_empty(), "seed {seed}:\n{}", violations.join("\n"));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn many_seeds_keep_every_invariant() {
    let first = env_number("COFFER_SIM_FIRST").unwrap_or(1);
    let end = first + env_number("COFFER_SIM_SEEDS").unwrap_or(SEEDS);
    let next = AtomicU64::new(first);
    let failed = Mutex::new(Vec::new());
    let start = Instant::now();
    let next_seed = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| *seed < end);
    let work = || {
        while let Some(seed) = next_seed() {
            if let Err(output) = run_in_child(seed, None).map(|output| println!("{output}")) {
                println!("seed {seed} FAILED:\n{output}");
                failed.lock().unwrap_or_else(PoisonError::into_inner).push(seed);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let count = end - first;
    let elapsed = start.elapsed();
    println!(
        "{count} seeds in {elapsed:?}: {:.0} a minute",
        count as f64 / elapsed.as_secs_f64() * 60.0
    );
    let failed = failed.into_inner().unwrap_or_else(PoisonError::into_inner);
    let commands: Vec<String> = failed.iter().map(|seed| repro_command(*seed)).collect();
    assert!(
        failed.is_empty(),
        "{} seeds failed; reproduce with:\n{}",
        failed.len(),
        commands.join("\n")
    );
}

#[test]
#[ignore = "slow: run .ci/run"]
fn the_same_seed_gives_the_same_run() {
    let (first, second) = thread::scope(|scope| {
        let first = scope.spawn(|| run_in_child(REPEATED_SEED, None));
        (first.join().expect("no panic"), run_in_child(REPEATED_SEED, None))
    });
    assert_eq!(first.expect("the seed passes"), second.expect("the seed passes"));
}

fn env_number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}

/// Returns the command that reproduces a seed.
fn repro_command(seed: u64) -> String {
    format!(
        "COFFER_SIM_SEED={seed} cargo test -p coffer-tests --test simulation one_seed -- --include-ignored --nocapture"
    )
}

/// Runs a seed in its own process, optionally with a planted bug. Returns its summary line, or its
/// full output if it failed.
pub(crate) fn run_in_child(seed: u64, bug: Option<&str>) -> Result<String, String> {
    let exe = std::env::current_exe().expect("this program has a path");
    let output = Command::new(exe)
        .args([
            "seeds::one_seed_keeps_every_invariant",
            "--exact",
            "--include-ignored",
            "--nocapture",
        ])
        .env("COFFER_SIM_SEED", seed.to_string())
        .env_remove("COFFER_SIM_TELL")
        .envs(bug.map(|bug| ("COFFER_PLANTED", bug)))
        .output()
        .expect("the test binary starts");

    let stdout = String::from_utf8_lossy(&output.stdout);
    // With a single CPU, the harness prints the test name first, on the same line.
    let prefix = format!("seed {seed}: ");
    let line = stdout.lines().find_map(|line| line.split_once(&prefix));
    match line.filter(|_| output.status.success()) {
        Some((_, line)) => Ok(prefix + line),
        None => Err(format!("{stdout}\n{}", String::from_utf8_lossy(&output.stderr))),
    }
}
