//! Cuts power or kills the process at every disk operation of a log workload, including twice in a
//! row.

use std::ops::RangeInclusive;
use std::time::Instant;

use coffer_storage::log::Record;
use coffer_tests::disk::power::CrashReplay;
use coffer_tests::disk::random::SeededRng;
use coffer_tests::disk::{FaultyDisk, Operation};

use crate::crash::model::{
    Log, LogContents, LogHistory, decode_ack_marker, decode_submit_marker, entry, open,
    position_at, run_workload, write,
};

/// The default number of steps in the workload. This is enough to run each kind of step twice.
const STEPS: usize = 28;
const STEPS_VARIABLE: &str = "COFFER_CRASH_STEPS";
/// The number of failures to print in full.
const FAILURES_SHOWN: usize = 5;

fn steps() -> usize {
    std::env::var(STEPS_VARIABLE).map_or(STEPS, |steps| steps.parse().expect("a number of steps"))
}

/// The progress of one test that tries every crash point: the number of disk states checked, and
/// the failures found.
struct Sweep {
    name: &'static str,
    seed: u64,
    started: Instant,
    states: usize,
    failures: Vec<String>,
}

impl Sweep {
    fn start(name: &'static str) -> (Self, SeededRng) {
        let seed = SeededRng::seed();
        let sweep = Self { name, seed, started: Instant::now(), states: 0, failures: Vec::new() };
        (sweep, SeededRng::new(seed))
    }

    fn record(&mut self, context: &str, result: Result<(), String>) {
        self.states += 1;
        self.failures.extend(result.err().map(|failure| format!("{context}: {failure}")));
    }

    fn end(self) {
        let Self { name, seed, started, states, failures } = self;
        let rate = f64::from(u32::try_from(states).unwrap()) / started.elapsed().as_secs_f64();
        println!("{name}: {states} states, {rate:.0} states/s, COFFER_SEED={seed}");
        let summary = failures.iter().take(FAILURES_SHOWN).cloned().collect::<Vec<_>>().join("\n");
        assert!(failures.is_empty(), "{name}: {} of {states} failed:\n{summary}", failures.len());
    }
}

/// Opens a log after a power loss, and checks that it matches one of the `allowed` states.
fn reopen(
    disk: &FaultyDisk,
    states: &[LogContents],
    allowed: RangeInclusive<usize>,
    rng: &mut SeededRng,
) -> Result<(Log, usize), String> {
    let log = open(disk, rng).map_err(|error| format!("refused: {error}"))?;
    let state_index = allowed.clone().rev().find(|index| states[*index] == log.contents);
    let state_index = state_index.ok_or_else(|| {
        let expected: Vec<_> = states[allowed].iter().map(LogContents::summary).collect();
        format!("holds {}, should hold one of {expected:#?}", log.contents.summary())
    })?;
    Ok((log, state_index))
}

/// Checks that the log recovers an allowed state. One time in three, also checks that a further
/// write survives reopening.
fn check_recovery(
    disk: &FaultyDisk,
    states: &[LogContents],
    allowed: RangeInclusive<usize>,
    rng: &mut SeededRng,
) -> Result<(), String> {
    let (log, state_index) = reopen(disk, states, allowed, rng)?;
    if rng.below(3) > 0 {
        return Ok(());
    }
    let records = vec![entry(log.contents.next_index(), 50)];
    let expected = states[state_index].after(&records);
    write(&log.writer, records);
    drop(log);
    let reopened =
        open(disk, rng).map_err(|error| format!("cannot reopen after another write: {error}"))?;
    let is_same = reopened.contents == expected;
    is_same
        .then_some(())
        .ok_or_else(|| format!("after another write: {}", reopened.contents.summary()))
}

/// Replays the recorded disk operations. At each point where a power loss could affect the result,
/// calls `visit` with the range of states that the log may recover to.
fn for_each_crash_point(
    history: &LogHistory,
    mut visit: impl FnMut(&CrashReplay, RangeInclusive<usize>),
) {
    let mut outage = CrashReplay::new(&history.disk);
    let mut last_submitted = 0;
    let mut last_acked = 0;
    while let Some(operation) = outage.step() {
        if let Operation::Mark(mark) = operation {
            last_submitted = decode_submit_marker(mark).unwrap_or(last_submitted);
            let Some(number) = decode_ack_marker(mark) else { continue };
            last_acked = number;
        }
        visit(&outage, last_acked..=last_submitted);
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn power_loss_at_any_point_keeps_acknowledged_writes() {
    let (mut sweep, mut rng) = Sweep::start("outage");
    let history = run_workload(&mut rng, steps());
    for_each_crash_point(&history, |outage, allowed| {
        for image in outage.images(&mut rng, 6) {
            let result = check_recovery(&image.into(), &history.states, allowed.clone(), &mut rng);
            sweep.record(&format!("operation {}", outage.position()), result);
        }
    });
    sweep.end();
}

/// Interrupts the recovery from one crash with a second crash.
fn crash_during_recovery(
    sweep: &mut Sweep,
    disk: &FaultyDisk,
    context: &str,
    states: &[LogContents],
    allowed: RangeInclusive<usize>,
    rng: &mut SeededRng,
) {
    let before = disk.recording().1.len();
    let (log, state_index) = match reopen(disk, states, allowed.clone(), rng) {
        Ok(opened) => opened,
        Err(failure) => return sweep.record(context, Err(failure)),
    };

    // From this point on, other nodes may have seen the recovered state, so it must not be lost.
    disk.mark(0);
    let records = vec![entry(log.contents.next_index(), 5_000)];
    let later_states = [states[state_index].clone(), states[state_index].after(&records)];
    write(&log.writer, records);
    disk.mark(1);
    drop(log);

    let mut outage = CrashReplay::new(disk);
    let mut is_open = false;
    let mut is_acked = false;
    while let Some(operation) = outage.step() {
        is_open |= matches!(operation, Operation::Mark(0));
        is_acked |= matches!(operation, Operation::Mark(1));
        if outage.position() <= before {
            continue;
        }

        let images = outage.images(rng, 1);
        let disk = FaultyDisk::from(images[rng.below(images.len())].clone());
        let result = match (is_open, is_acked) {
            (false, _) => reopen(&disk, states, allowed.clone(), rng),
            (true, false) => reopen(&disk, &later_states, 0..=1, rng),
            (true, true) => reopen(&disk, &later_states, 1..=1, rng),
        };
        sweep
            .record(&format!("{context}, then {}", outage.position() - before), result.map(|_| ()));
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn kill_then_power_loss_keeps_acknowledged_writes() {
    let (mut sweep, mut rng) = Sweep::start("kill, outage");
    let history = run_workload(&mut rng, steps());
    for_each_crash_point(&history, |outage, allowed| {
        let context = format!("killed at {}", outage.position());
        let disk = outage.disk_after_kill();
        crash_during_recovery(&mut sweep, &disk, &context, &history.states, allowed, &mut rng);
    });
    sweep.end();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn two_power_losses_keep_acknowledged_writes() {
    let (mut sweep, mut rng) = Sweep::start("outage, outage");
    let history = run_workload(&mut rng, steps());
    for_each_crash_point(&history, |outage, allowed| {
        let context = format!("outage at {}", outage.position());
        let images = outage.images(&mut rng, 1);
        let disk = FaultyDisk::from(images[rng.below(images.len())].clone());
        crash_during_recovery(&mut sweep, &disk, &context, &history.states, allowed, &mut rng);
    });
    sweep.end();
}

#[test]
fn clean_shutdown_is_never_reported_as_torn() {
    let mut rng = SeededRng::new(SeededRng::seed());
    let mut history = LogHistory::begin(&mut rng);
    for index in 0..60 {
        history.write(vec![entry(index, 1 + rng.below(3000))]);
        if index % 3 == 2 {
            history.write(vec![Record::Purge(position_at(index - 1))]);
        }
        if index % 7 == 6 {
            history.restart(&mut rng);
        }
    }
    let names = history.disk.image().names();
    assert!(names.len() < 8, "segments should be reused: {names:?}");
}
