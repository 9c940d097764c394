//! A reference model of the log, which tracks the expected state after each submission.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};

use coffer_storage::disk_key::DiskKey;
use coffer_storage::log::{
    self, BATCH_ALIGN, Fault, LogError, LogKey, LogWriter, Options, Position, Record, Recovered,
    Submission, Vote,
};
use coffer_tests::disk::random::SeededRng;
use coffer_tests::disk::{FaultyDisk, Operation};

/// Log options with room in each segment for a file header, an `Open` record, four one-block
/// batches and a seal.
pub const OPTIONS: Options =
    Options { segment_bytes: 28 << 10, batch_bytes: 4 << 10, keep_bytes: usize::MAX };

/// The contents of a log, excluding any torn tail.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogContents {
    pub vote: Option<Vote>,
    pub committed: Option<Position>,
    pub purged: Option<Position>,
    pub entries: Vec<(Position, Vec<u8>)>,
}

impl From<Recovered> for LogContents {
    fn from(recovered: Recovered) -> Self {
        let Recovered { vote, committed, purged, first, entries, torn: _ } = recovered;
        assert_eq!(first, entries.front().map(|(position, _)| position.index));
        Self { vote, committed, purged, entries: entries.into() }
    }
}

impl LogContents {
    /// Returns the expected contents of the log after `records` are submitted.
    pub fn after(&self, records: &[Record]) -> Self {
        let mut next = self.clone();
        for record in records {
            match record {
                Record::Entry(position, payload) => {
                    next.entries.push((*position, payload.clone()));
                }
                Record::Vote(vote) => next.vote = Some(*vote),
                Record::Truncate(after) => {
                    next.entries
                        .retain(|(position, _)| after.is_some_and(|after| position.index <= after));
                }
                Record::Purge(last) => {
                    next.purged = Some(*last);
                    next.entries.retain(|(position, _)| position.index > last.index);
                }
                Record::Committed(last) => next.committed = Some(*last),
                Record::Open(_) | Record::Seal => {
                    unreachable!("only the log itself writes these records")
                }
            }
        }
        next
    }

    /// Returns the index of the next entry.
    pub fn next_index(&self) -> u64 {
        let last = self.entries.last().map(|(position, _)| position.index);
        last.or(self.purged.map(|position| position.index)).map_or(0, |last| last + 1)
    }

    /// Returns the indexes of all entries.
    pub fn indexes(&self) -> Vec<u64> {
        self.entries.iter().map(|(position, _)| position.index).collect()
    }

    /// Returns a one-line summary.
    pub fn summary(&self) -> String {
        let vote = self.vote.map(|vote| vote.term);
        let purged = self.purged.map(|position| position.index);
        format!("vote {vote:?}, purged {purged:?}, entries {:?}", self.indexes())
    }
}

pub fn position_at(index: u64) -> Position {
    Position { term: 1, node: 1, index }
}

pub fn vote(term: u64) -> Record {
    Record::Vote(Vote { term, node: 1, committed: term.is_multiple_of(2) })
}

/// Builds an entry whose payload is derived from its index and size.
pub fn entry(index: u64, size: usize) -> Record {
    let seed = (index << 20) + u64::try_from(size).unwrap() + 1;
    let mut rng = SeededRng::new(seed);
    let mut payload = rng.bytes::<64>().repeat(size.div_ceil(64));
    payload.truncate(size);
    Record::Entry(position_at(index), payload)
}

pub fn node_log_key(node: &str) -> LogKey {
    let disk_key = Arc::new(DiskKey::generate(|bytes| bytes.fill(1)).unwrap());
    LogKey { context: node.as_bytes().to_vec(), disk_key }
}

/// An open log, and the faults that it has reported.
pub struct Log {
    pub contents: LogContents,
    pub is_torn: bool,
    pub writer: LogWriter,
    pub faults: Receiver<Fault>,
}

/// Opens a log, drawing salts from a separately seeded generator.
pub fn open(disk: &FaultyDisk, rng: &mut SeededRng) -> Result<Log, LogError> {
    open_as(disk, "node", rng)
}

pub fn open_as(disk: &FaultyDisk, node: &str, rng: &mut SeededRng) -> Result<Log, LogError> {
    let mut salts = SeededRng::new(rng.next_u64() | 1);
    let (sender, faults) = mpsc::channel();
    let entropy = Box::new(move || salts.bytes());
    let fault = Box::new(move |fault| sender.send(fault).unwrap_or_default());
    let dir = Arc::new(disk.clone());
    let (recovered, writer) = log::open(dir, node_log_key(node), OPTIONS, entropy, fault)?;
    let is_torn = recovered.torn.is_some();
    Ok(Log { contents: recovered.into(), is_torn, writer, faults })
}

/// Submits records without waiting for the result.
pub fn submit(writer: &LogWriter, records: Vec<Record>) -> Receiver<std::io::Result<()>> {
    let (sender, receiver) = mpsc::channel();
    let on_done = Box::new(move |result| sender.send(result).unwrap_or_default());
    writer.submit(Submission { records, done: Some(on_done) });
    receiver
}

/// Submits records and waits until they are acknowledged.
pub fn write(writer: &LogWriter, records: Vec<Record>) {
    submit(writer, records).recv().expect("every submission is answered").unwrap();
}

/// A log on a disk, with its expected contents after each submission.
pub struct LogHistory {
    pub disk: FaultyDisk,
    /// The expected contents over time. Element `n` holds the contents after `n` submissions.
    pub states: Vec<LogContents>,
    log: Option<Log>,
}

/// Decodes a marker in the recorded disk operations. Marker `2n` is recorded when submission `n` is
/// sent, and marker `2n + 1` when it is acknowledged.
pub fn decode_submit_marker(mark: u64) -> Option<usize> {
    mark.is_multiple_of(2).then(|| usize::try_from(mark / 2).unwrap())
}

pub fn decode_ack_marker(mark: u64) -> Option<usize> {
    (mark % 2 == 1).then(|| usize::try_from(mark / 2).unwrap())
}

impl LogHistory {
    pub fn begin(rng: &mut SeededRng) -> Self {
        let disk = FaultyDisk::default();
        let log = Some(open(&disk, rng).unwrap());
        Self { disk, states: vec![LogContents::default()], log }
    }

    pub fn last(&self) -> &LogContents {
        self.states.last().expect("the initial state always exists")
    }

    /// Submits records, and adds markers for the submission and its acknowledgment to the recorded
    /// disk operations.
    pub fn submit(&mut self, records: Vec<Record>) -> Receiver<std::io::Result<()>> {
        let next = self.last().after(&records);
        self.states.push(next);
        let number = u64::try_from(self.states.len() - 1).unwrap();
        self.disk.mark(number * 2);
        let (sender, receiver) = mpsc::channel();
        let disk = self.disk.clone();
        let on_done = Box::new(move |result: std::io::Result<()>| {
            if result.is_ok() {
                disk.mark(number * 2 + 1);
            }
            sender.send(result).unwrap_or_default();
        });
        let log = self.log.as_ref().expect("the log is open");
        log.writer.submit(Submission { records, done: Some(on_done) });
        receiver
    }

    pub fn write(&mut self, records: Vec<Record>) {
        self.submit(records).recv().expect("every submission is answered").unwrap();
    }

    /// Waits until the idle log has sealed its last batch.
    pub fn wait_for_seal(&self) {
        self.disk.wait_for("the seal of an idle log", |operations| {
            // Look only at batch writes, because a background thread is also zeroing and flushing
            // spare files.
            let as_batch = |(index, operation): (usize, &Operation)| match operation {
                Operation::Write { file, bytes, .. } if bytes.starts_with(b"CBT1") => {
                    Some((index, *file, bytes.len()))
                }
                _ => None,
            };
            let last = operations.iter().enumerate().rev().find_map(as_batch);
            last.is_some_and(|(index, batch_file, length)| {
                let is_flush =
                    |operation: &Operation| matches!(operation, Operation::Flush { file } if *file == batch_file);
                length == BATCH_ALIGN && !operations[index..].iter().any(is_flush)
            })
        });
    }

    /// Closes and reopens the log.
    pub fn restart(&mut self, rng: &mut SeededRng) {
        drop(self.log.take());
        let log = open(&self.disk, rng).unwrap();
        assert_eq!(&log.contents, self.last(), "after an orderly restart");
        assert!(!log.is_torn, "a clean shutdown was reported as a torn write");
        self.log = Some(log);
    }

    pub fn end(&mut self) {
        drop(self.log.take());
    }
}

/// Runs a small workload that exercises every kind of log operation.
pub fn run_workload(rng: &mut SeededRng, steps: usize) -> LogHistory {
    let mut history = LogHistory::begin(rng);
    for step in 0..steps {
        let next = history.last().next_index();
        let term = u64::try_from(step).unwrap();

        match step % 14 {
            0 => history.write(vec![vote(term + 1)]),
            3 | 9 => history.wait_for_seal(),
            4 => history.write(vec![entry(next, 9_000 + rng.below(3_000))]),
            5 => {
                let receivers: Vec<_> = (0..4)
                    .map(|offset| history.submit(vec![entry(next + offset, 1 + rng.below(600))]))
                    .collect();
                for receiver in receivers {
                    receiver.recv().expect("every submission is answered").unwrap();
                }
            }
            6 => {
                let keep = next.saturating_sub(2);
                let size = 100 + rng.below(500);
                history.write(vec![Record::Truncate(Some(keep)), entry(keep + 1, size)]);
            }
            10 => history.restart(rng),
            11 if step % 28 == 11 => {
                // Restart twice without writing anything.
                history.restart(rng);
                history.restart(rng);
            }
            12 => history.write(vec![Record::Purge(position_at(next - 2))]),
            13 => {
                let keep = next.saturating_sub(1);
                history.write(vec![Record::Truncate(Some(keep)), vote(term + 1)]);
            }
            _ => {
                let committed = Record::Committed(position_at(next.saturating_sub(1)));
                history.write(vec![entry(next, 1 + rng.below(700)), committed]);
            }
        }
    }

    history.end();
    history
}
