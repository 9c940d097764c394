//! Tests the process runner with real tasks on a real kernel: as root, as root in a user namespace,
//! and from an unprivileged daemon. This test has its own `main`, because the runner re-executes
//! its own binary. It accepts the standard harness's basic options, and every test is ignored by
//! default.

mod cases;
mod fixture;
mod inspect;
mod reach;
mod rootless;
mod stops;
mod times;

use coffer_tests::needs;

use std::panic::catch_unwind;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use fixture::Case;

/// The timeout for each test case.
const LIMIT: Duration = Duration::from_mins(1);

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let first = arguments.first().map(String::as_str);
    match first {
        Some("launch") => coffer_runner::launch::main(),
        Some("daemon-to-kill") => fixture::run_daemon_until_killed(&arguments[1]),
        Some("inside-user-namespace") => run(rootless::CASES),
        Some("attack") => fixture::attack(&arguments[1..]),
        Some("resolver") => run(reach::RESOLVER),
        Some("without-privilege") => run(rootless::WITHOUT_PRIVILEGE),
        Some("time") => times::time_launches(),
        _ => run_selected(&arguments),
    }
}

/// Lists, ignores or runs the tests that the arguments select, as the standard harness would.
fn run_selected(arguments: &[String]) -> ExitCode {
    let has_flag = |flag: &str| arguments.iter().any(|argument| argument == flag);

    let mut filters = Vec::new();
    let mut skipped = Vec::new();
    let mut rest = arguments.iter().map(String::as_str);
    while let Some(argument) = rest.next() {
        match argument {
            "--skip" => skipped.extend(rest.next()),
            "--color" | "--format" | "--test-threads" => _ = rest.next(),
            _ if argument.starts_with('-') => {}
            _ => filters.push(argument),
        }
    }

    let mut selected = [cases::CASES, reach::CASES, stops::CASES].concat();
    selected.retain(|(name, _)| {
        let matches = |filter: &&str| {
            if has_flag("--exact") { name == filter } else { name.contains(filter) }
        };
        (filters.is_empty() || filters.iter().any(matches)) && !skipped.iter().any(matches)
    });

    if has_flag("--list") {
        selected.iter().for_each(|(name, _)| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }

    if has_flag("--bench") || !needs::runs_ignored_tests() {
        println!("\nrunning {} tests", selected.len());
        for (name, _) in &selected {
            println!("test {name} ... ignored, needs root: run .ci/run");
        }
        println!("\ntest result: ok. 0 passed; 0 failed; {} ignored\n", selected.len());
        return ExitCode::SUCCESS;
    }

    needs::root();
    let _program = fixture::InstallGuard::new();
    run(&selected)
}

/// Runs the cases, and reports in the format of the standard harness.
fn run(cases: &[(&str, Case)]) -> ExitCode {
    // Become non-dumpable, like the daemon.
    let behavior = rustix::process::DumpableBehavior::NotDumpable;
    rustix::process::set_dumpable_behavior(behavior).unwrap();
    // Share one runtime, because shutting it down would cancel the task that reaps the last helper.
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();

    println!("\nrunning {} tests", cases.len());
    let start = Instant::now();
    let mut failed = 0;
    for (name, case) in cases {
        let outcome = catch_unwind(|| {
            runtime.block_on(async {
                tokio::time::timeout(LIMIT, case()).await.expect("the test case timed out")
            });
        });
        println!("test {name} ... {}", if outcome.is_ok() { "ok" } else { "FAILED" });
        failed += usize::from(outcome.is_err());
    }

    println!(
        "\ntest result: {}. {} passed; {failed} failed; 0 ignored; finished in {:.2}s\n",
        if failed == 0 { "ok" } else { "FAILED" },
        cases.len() - failed,
        start.elapsed().as_secs_f64()
    );
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
