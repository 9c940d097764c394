//! A fuzzer that does not need libFuzzer, built as a test of the `tests` package. It runs every
//! target, or those named in the arguments, for `COFFER_FUZZ_SECS` seconds each (default 1), one
//! per CPU. If a target panics, the input is printed as hex. Set `COFFER_FUZZ_INPUT=HEX` to run
//! only that input.

mod mutate;
mod targets;

use std::fs;
use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use coffer_tests::disk::random::SeededRng;

use mutate::mutant;
use targets::{ALL, FuzzTarget};

fn main() -> ExitCode {
    // Tools that enumerate tests pass `--list`. Report no tests, instead of running them.
    if std::env::args().any(|word| word == "--list") {
        return ExitCode::SUCCESS;
    }
    // Ignore options, which are meant for the standard test harness.
    let named: Vec<String> =
        std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    let seconds = std::env::var("COFFER_FUZZ_SECS").ok().and_then(|text| text.parse().ok());
    let time = Duration::from_secs(seconds.unwrap_or(1));
    let seed = SeededRng::seed();
    println!("COFFER_SEED={seed}, {time:?} for each target");
    let is_wanted = |name: &str| named.is_empty() || named.iter().any(|wanted| wanted == name);
    let wanted = Mutex::new(ALL.iter().filter(|(name, ..)| is_wanted(name)));
    let is_sound = AtomicBool::new(true);
    let work = || {
        while let Some((name, target, vectors)) = next(&wanted) {
            let inputs = match std::env::var("COFFER_FUZZ_INPUT") {
                Ok(hex) => vec![from_hex(&hex)],
                Err(_) => corpus(name, vectors),
            };
            if let Err(input) = fuzz(name, *target, &inputs, time, seed) {
                println!("{name}: panic, COFFER_FUZZ_INPUT={}", hex(&input));
                is_sound.store(false, Ordering::Relaxed);
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    if is_sound.into_inner() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Takes the next item from a shared iterator.
fn next<T>(all: &Mutex<impl Iterator<Item = T>>) -> Option<T> {
    all.lock().expect("the lock should not be poisoned").next()
}

/// Runs a target on all inputs, and then on mutations until the time is up. Returns the input that
/// caused a panic, if any.
fn fuzz(
    name: &str,
    target: FuzzTarget,
    inputs: &[Vec<u8>],
    time: Duration,
    seed: u64,
) -> Result<(), Vec<u8>> {
    let run = |input: Vec<u8>| catch_unwind(AssertUnwindSafe(|| target(&input))).map_err(|_| input);
    inputs.iter().cloned().try_for_each(run)?;
    if std::env::var_os("COFFER_FUZZ_INPUT").is_some() {
        return Ok(());
    }
    let (mut rng, started, mut runs) = (SeededRng::new(seed), Instant::now(), 0_u64);
    while started.elapsed() < time {
        run(mutant(inputs, &mut rng))?;
        runs += 1;
    }
    println!("{name}: {} inputs, {runs} mutants", inputs.len());
    Ok(())
}

/// Loads a target's corpus directory and its golden vectors.
fn corpus(name: &str, vectors: &[&str]) -> Vec<Vec<u8>> {
    let here = coffer_tests::binaries::source_tree().join("tests/fuzz");
    let folder = here.join("corpus").join(name);
    let mut paths: Vec<_> = fs::read_dir(&folder)
        .unwrap_or_else(|error| panic!("{}: {error}", folder.display()))
        .map(|entry| entry.expect("the corpus directory should be readable").path())
        .collect();
    paths.sort();
    let read = |path: &Path| fs::read(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let mut inputs: Vec<_> = paths.iter().map(|path| read(path)).collect();
    for vector in vectors {
        let path = here.join("../../vault/vectors").join(format!("{vector}.hex"));
        let text = String::from_utf8(read(&path)).expect("vectors should be UTF-8");
        inputs.push(from_hex(&text));
    }
    inputs
}

fn from_hex(text: &str) -> Vec<u8> {
    let digits: Vec<u32> = text.chars().filter_map(|digit| digit.to_digit(16)).collect();
    let byte =
        |pair: &[u32]| u8::try_from(pair[0] * 16 + pair[1]).expect("two hex digits fit in a byte");
    digits.chunks_exact(2).map(byte).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
