//! Tests disk calls that fail or hang. Only durable writes may be acknowledged, every waiting
//! caller must be notified, and the log must open on the next start.

use std::sync::mpsc::TryRecvError;
use std::time::Instant;

use coffer_storage::log::{LogError, Record};
use coffer_tests::disk::power::CrashReplay;
use coffer_tests::disk::random::SeededRng;
use coffer_tests::disk::{Call, Failure, FaultyDisk};
use rustix::io::Errno;

use crate::crash::model::{LogContents, entry, open, position_at, submit, vote, write};

fn failure(call: Call, after: usize, errno: Errno) -> Failure {
    Failure { call, after, errno, is_permanent: false }
}

#[test]
fn failed_flush_fails_all_pending_and_later_writes() {
    let mut rng = SeededRng::new(SeededRng::seed());
    let disk = FaultyDisk::default();
    let log = open(&disk, &mut rng).unwrap();
    write(&log.writer, vec![entry(0, 10)]);
    disk.hang(true);
    let first = submit(&log.writer, vec![entry(1, 10)]);
    disk.wait_for_hanging_flush();
    let queued: Vec<_> = (2..5).map(|index| submit(&log.writer, vec![entry(index, 10)])).collect();
    disk.fail(failure(Call::Flush, 0, Errno::IO));
    disk.hang(false);
    let later = submit(&log.writer, vec![entry(5, 10)]);
    for receiver in std::iter::once(first).chain(queued).chain([later]) {
        let result = receiver.recv().expect("every submission is answered");
        assert!(result.is_err(), "acknowledged after a flush had failed");
    }
    assert_eq!(log.faults.recv().unwrap().to_string(), "log: flushing 0000000000000001.seg failed");
    let last = submit(&log.writer, vec![entry(6, 10)]);
    assert!(last.recv().expect("every submission is answered").is_err());
    drop(log.writer);
    assert!(log.faults.recv().is_err(), "the fault was reported twice");
}

/// After a failed flush, the page cache still holds data that never reached the disk. Recovery must
/// not assume that this data is durable.
#[test]
fn recovery_persists_data_left_by_a_failed_flush() {
    let mut rng = SeededRng::new(SeededRng::seed());
    let disk = FaultyDisk::default();
    let log = open(&disk, &mut rng).unwrap();
    write(&log.writer, vec![entry(0, 10)]);
    disk.fail(failure(Call::Flush, 0, Errno::IO));
    let refused = submit(&log.writer, vec![entry(1, 5000)]);
    assert!(refused.recv().expect("every submission is answered").is_err());
    drop(log);
    let reopened = open(&disk, &mut rng).unwrap();
    let recovered = reopened.contents.clone();
    write(&reopened.writer, vec![vote(3)]);
    drop(reopened);
    let mut outage = CrashReplay::new(&disk);
    while outage.step().is_some() {}
    let crashed_disk = FaultyDisk::from(outage.image(&[]));
    let final_log = open(&crashed_disk, &mut rng).unwrap();
    assert_eq!(final_log.contents, recovered.after(&[vote(3)]));
}

#[test]
fn nothing_is_acknowledged_while_a_flush_hangs() {
    let mut rng = SeededRng::new(SeededRng::seed());
    let disk = FaultyDisk::default();
    let log = open(&disk, &mut rng).unwrap();
    disk.hang(true);
    let first = submit(&log.writer, vec![entry(0, 10)]);
    disk.wait_for_hanging_flush();
    let second = submit(&log.writer, vec![entry(1, 10)]);
    for receiver in [&first, &second] {
        assert_eq!(receiver.try_recv().err(), Some(TryRecvError::Empty));
    }
    disk.hang(false);
    for receiver in [first, second] {
        receiver.recv().expect("every submission is answered").unwrap();
    }
}

/// Returns a workload that fills, releases and reuses segments.
fn submissions() -> Vec<Vec<Record>> {
    let mut submissions = vec![vec![vote(1)]];
    for index in 0..24 {
        submissions.push(vec![entry(index, 3000)]);
        if index % 8 == 7 {
            submissions.push(vec![Record::Purge(position_at(index - 2)), vote(index)]);
        }
    }
    submissions
}

/// The result of running the workload with an injected failure.
struct Outcome {
    acknowledged: usize,
    submitted_count: usize,
}

/// Runs the workload, and checks that nothing is acknowledged after the first failure.
fn run_workload(disk: &FaultyDisk, rng: &mut SeededRng, context: &str) -> Outcome {
    let mut outcome = Outcome { acknowledged: 0, submitted_count: 0 };
    let log = match open(disk, rng) {
        Ok(log) => log,
        Err(LogError::Io { .. }) => return outcome,
        Err(other) => panic!("{context}: {other}"),
    };

    let mut has_failed = false;
    for records in submissions() {
        let receiver = submit(&log.writer, records);
        let result = receiver.recv().unwrap_or_else(|_| panic!("{context}: no answer"));
        assert!(!(has_failed && result.is_ok()), "{context}: acknowledged after a failure");
        has_failed |= result.is_err();
        outcome.submitted_count +=
            usize::from(!has_failed || outcome.submitted_count == outcome.acknowledged);
        outcome.acknowledged += usize::from(result.is_ok());
    }

    drop(log.writer);
    let reported = log.faults.try_iter().count();
    assert!(
        reported <= 1 && (reported == 1 || !has_failed),
        "{context}: {reported} faults were reported"
    );
    outcome
}

#[test]
fn acknowledged_writes_survive_any_failing_disk_call() {
    let mut rng = SeededRng::new(SeededRng::seed());
    let started = Instant::now();
    let mut states = vec![LogContents::default()];
    for records in submissions() {
        states.push(states[states.len() - 1].after(&records));
    }
    let calls =
        [Call::Create, Call::Write, Call::Flush, Call::Rename, Call::Remove, Call::FlushNames];
    let kinds = calls.into_iter().flat_map(|call| {
        [(Errno::IO, false), (Errno::NOSPC, true)].map(|(errno, is_permanent)| Failure {
            call,
            after: 0,
            errno,
            is_permanent,
        })
    });
    let runs: usize = kinds.map(|kind| sweep_failure(kind, &states, &mut rng)).sum();
    println!("{runs} runs with a failure in {:?}", started.elapsed());
}

/// Runs the workload repeatedly, failing a different disk call of the given kind each time. Returns
/// the number of runs.
fn sweep_failure(kind: Failure, states: &[LogContents], rng: &mut SeededRng) -> usize {
    for after in 0.. {
        let disk = FaultyDisk::default();
        disk.fail(Failure { after, ..kind });
        let context = format!("{kind:?} after {after}");
        let outcome = run_workload(&disk, rng, &context);
        let allowed = outcome.acknowledged..=outcome.submitted_count;
        assert_recovers(&disk, &states[allowed], rng, &context);
        if outcome.acknowledged + 1 == states.len() {
            return after + 1;
        }
    }
    unreachable!("the workload makes a finite number of calls")
}

/// Asserts that both a plain restart and a restart after power loss recover one of `states` and
/// accept a write.
fn assert_recovers(disk: &FaultyDisk, states: &[LogContents], rng: &mut SeededRng, context: &str) {
    let mut outage = CrashReplay::new(disk);
    while outage.step().is_some() {}
    let images = outage.images(rng, 1);
    let after_outage = images[rng.below(images.len())].clone();
    for image in [disk.image(), after_outage] {
        let log = open(&image.into(), rng).unwrap_or_else(|error| panic!("{context}: {error}"));
        assert!(states.contains(&log.contents), "{context}: {}", log.contents.summary());
        write(&log.writer, vec![entry(log.contents.next_index(), 9000)]);
    }
}

#[test]
fn log_always_has_a_spare_file_despite_random_purges() {
    let mut rng = SeededRng::new(SeededRng::seed());
    for run in 0..20 {
        let disk = FaultyDisk::default();
        let log = open(&disk, &mut rng).unwrap();
        for index in 0..100 {
            let receiver = submit(&log.writer, vec![entry(index, rng.below(6000))]);
            let result = receiver.recv().expect("every submission is answered");
            assert!(result.is_ok(), "run {run}: {}", log.faults.recv().unwrap());
            if rng.below(6) == 0 {
                let purge_index = index.saturating_sub(rng.next_u64() % 12);
                write(&log.writer, vec![Record::Purge(position_at(purge_index))]);
            }
        }
    }
}
