//! A fuzzer that does not need libFuzzer, built as a test of the `tests` package. It runs each
//! target for `COFFER_FUZZ_SECS` seconds of CPU time (default 1). If a target panics, the input is
//! printed as hex. Set `COFFER_FUZZ_INPUT=HEX` to run only that input.

mod mutate;
#[macro_use]
mod targets;

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use coffer_tests::disk;
use coffer_tests::disk::random::SeededRng;
use rustix::time::{ClockId, clock_gettime};

use mutate::mutant;

type FuzzTarget = fn(&[u8]);

macro_rules! fuzz_tests {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            assert_survives(stringify!($name), targets::$name);
        }
    )*};
}

for_all_targets!(fuzz_tests);

fn assert_survives(name: &str, target: FuzzTarget) {
    let seconds = std::env::var("COFFER_FUZZ_SECS").map_or(1.0, |text| text.parse().unwrap());
    let seed = SeededRng::seed();
    let inputs = match std::env::var("COFFER_FUZZ_INPUT") {
        Ok(hex) => vec![from_hex(&hex)],
        Err(_) => corpus(name),
    };
    if let Err(input) = fuzz(name, target, &inputs, Duration::from_secs_f64(seconds), seed) {
        panic!("COFFER_SEED={seed} found COFFER_FUZZ_INPUT={}", hex(&input));
    }
}

/// Returns this thread's CPU time, so that a busy machine tries as many inputs as an idle one.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap()
}

/// Runs a target on all inputs, and then on mutations until the time is up. Returns the input that
/// caused a panic, if any.
fn fuzz(
    name: &str,
    target: FuzzTarget,
    inputs: &[Vec<u8>],
    duration: Duration,
    seed: u64,
) -> Result<(), Vec<u8>> {
    let run = |input: Vec<u8>| catch_unwind(AssertUnwindSafe(|| target(&input))).map_err(|_| input);
    inputs.iter().cloned().try_for_each(run)?;
    if std::env::var_os("COFFER_FUZZ_INPUT").is_some() {
        return Ok(());
    }
    let mut rng = SeededRng::new(seed);
    let deadline = cpu_time() + duration;
    let mut runs = 0_u64;
    while cpu_time() < deadline {
        run(mutant(inputs, &mut rng))?;
        runs += 1;
    }
    println!("{name}: {} inputs, {runs} mutants", inputs.len());
    Ok(())
}

/// Loads a target's seeds, its golden vectors and the inputs that libFuzzer found.
fn corpus(name: &str) -> Vec<Vec<u8>> {
    let root = coffer_tests::binaries::source_tree();
    let dir = root.join("tests/fuzz/corpus").join(name);
    let mut paths: Vec<_> =
        fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let seeds = paths.iter().map(|path| fs::read(path).unwrap());
    let vectors: &[&str] = match name {
        "audit" => &["audit-record"],
        "disk_key" => &["disk-key"],
        "keyring" => &["keyring", "sealed-file"],
        "log_segment" => &["log-segment"],
        "node" => &["node", "sealed-file"],
        "snapshot" => &["snapshot"],
        _ => &[],
    };
    let vectors = vectors.iter().map(|vector| {
        from_hex(&fs::read_to_string(root.join(format!("vault/vectors/{vector}.hex"))).unwrap())
    });
    let found = fs::read_to_string(dir.with_extension("hex")).unwrap_or_default();
    seeds.chain(vectors).chain(found.lines().map(from_hex)).collect()
}

fn from_hex(text: &str) -> Vec<u8> {
    let digits: Vec<u32> = text.chars().filter_map(|digit| digit.to_digit(16)).collect();
    let to_byte =
        |pair: &[u32]| u8::try_from(pair[0] * 16 + pair[1]).expect("two hex digits fit in a byte");
    digits.as_chunks::<2>().0.iter().map(|pair| to_byte(pair)).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
