//! The log's writer thread, which encrypts, writes and flushes each batch, then acknowledges it.

mod simulated;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use coffer_core::number::saturate;
#[cfg(feature = "planted")]
use coffer_core::planted::{self, Bug};
use coffer_os::simulation;
use tokio::sync::mpsc::UnboundedSender;

use super::error::{LogError, io_error};
use super::format::{
    BATCH_ALIGN, SEGMENT_HEAD, SPARE, SegmentHead, SegmentKey, encode_segment, finish_batch,
    segment_name, start_batch,
};
use super::index::{Index, LogReader};
use super::mark::Mark;
use super::record::{OpeningRecord, Position, Record, encode};
use super::recover::Tail;
use super::{LogKey, Options};
use crate::dir::{Dir, StoredFile};
use crate::rate_limiter::RateLimiter;
use crate::watch::DiskActivity;

/// How long the log must be idle before a seal record is written after the last batch.
const IDLE: Duration = Duration::from_millis(10);
/// The number of segment files kept for reuse: the next one, and one in reserve.
const FREE_MAX: usize = 2;
/// The size of each write when zeroing a file, so that zeroing never occupies the disk for long.
const ZERO_CHUNK: usize = 1 << 20;
/// The rate limit for zeroing. Even at peak load, zeroing ends before half a segment fills.
const ZERO_BYTES_PER_SECOND: u64 = 400_000_000;

/// A disk failure. The last write may or may not be durable, and no later write can fix that.
#[derive(Debug, thiserror::Error)]
#[error("log: {call} {file} failed")]
pub struct Fault {
    call: &'static str,
    file: String,
    #[source]
    source: io::Error,
}

/// A group of records that are written in order, possibly in a batch with other submissions.
pub struct Submission {
    pub records: Vec<Record>,
    /// Called when the records are on disk or the write has failed. Do not acknowledge them sooner.
    pub done: Option<FlushCallback>,
}

/// A handle to the writer thread. Dropping it writes all pending records and stops the thread.
pub struct LogWriter {
    queue: Option<Queue>,
    reader: LogReader,
    pulse: DiskActivity,
    segment_count: Arc<AtomicUsize>,
    renewal: KeySwitchHandle,
    thread: Option<JoinHandle<()>>,
}

enum Queue {
    Thread(Sender<Submission>),
    Simulated(UnboundedSender<Submission>),
}

/// A callback that runs once the records are on disk or the write has failed.
type FlushCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A handle that switches the writer to the newest disk key.
#[derive(Clone, Default)]
pub struct KeySwitchHandle(Arc<AtomicBool>);

impl KeySwitchHandle {
    /// Makes the next write start a new segment under the newest disk key.
    pub fn request(&self) {
        self.0.store(true, Ordering::Release);
    }
}

pub(super) struct WriterSetup {
    pub dir: Arc<dyn Dir>,
    pub key: LogKey,
    pub options: Options,
    pub entropy: Box<dyn FnMut() -> [u8; 32] + Send>,
    pub fault: Box<dyn FnOnce(Fault) + Send>,
    pub tail: Tail,
    /// The opening record for the next segment.
    pub state: OpeningRecord,
    pub mark: Mark,
    pub pulse: DiskActivity,
}

impl LogWriter {
    /// Continues a recovered log in a new segment, and starts the writer thread.
    pub(super) fn start(setup: WriterSetup) -> Result<Self, LogError> {
        let WriterSetup { dir, key, options, entropy, fault, tail, state, mark, pulse } = setup;
        let reader = LogReader::new(Arc::clone(&dir), key.clone(), tail.index.clone());
        let segment_count = Arc::new(AtomicUsize::new(0));
        let renewal = KeySwitchHandle::default();
        let mut writer = Writer {
            dir,
            key,
            options,
            entropy,
            segments: tail.segments.into(),
            free: tail.free.into(),
            state,
            current: None,
            spare: None,
            segment_count: Arc::clone(&segment_count),
            renewal: renewal.clone(),
            index: tail.index,
            mark,
            pulse: pulse.clone(),
            buffer: Vec::new(),
        };

        if let Err(Fault { call, file, source }) = writer.resume() {
            return Err(LogError::Io { call, file, source });
        }

        // A simulation runs the writer as a task instead of a thread.
        if let Some(simulation) = simulation::simulation() {
            let queue = Some(Queue::Simulated(simulated::start(writer, fault, simulation)));
            return Ok(Self { queue, reader, pulse, segment_count, renewal, thread: None });
        }

        let (sender, submissions) = mpsc::channel();
        let thread = std::thread::Builder::new()
            .name("log".into())
            .spawn(move || writer.run_until_dropped(submissions, fault))
            .map_err(|source| io_error("starting the writer for", "log", source))?;

        let queue = Some(Queue::Thread(sender));
        Ok(Self { queue, reader, pulse, segment_count, renewal, thread: Some(thread) })
    }

    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// Returns the handle that shows whether the writer is waiting on the disk.
    pub fn pulse(&self) -> DiskActivity {
        self.pulse.clone()
    }

    /// Returns the number of segments in use. Each restart adds one, and purging releases them.
    pub fn segments(&self) -> usize {
        self.segment_count.load(Ordering::Relaxed)
    }

    /// Returns the handle that requests a new segment under the newest disk key.
    pub fn renewal(&self) -> KeySwitchHandle {
        self.renewal.clone()
    }

    /// Queues records for writing. After a fault, `done` is called with an error.
    pub fn submit(&self, submission: Submission) {
        let result = match &self.queue {
            None => return,
            Some(Queue::Thread(queue)) => queue.send(submission).map_err(|error| error.0),
            Some(Queue::Simulated(queue)) => queue.send(submission).map_err(|error| error.0),
        };
        if let Err(submission) = result {
            submission.refuse();
        }
    }
}

impl Submission {
    fn refuse(self) {
        if let Some(callback) = self.done {
            callback(Err(io::Error::other("the log's disk has failed")));
        }
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        drop(self.queue.take());
        if let Some(thread) = self.thread.take() {
            // A panic in that thread has already been reported.
            thread.join().ok();
        }
    }
}

struct Segment {
    file: Arc<dyn StoredFile>,
    name: String,
    key: SegmentKey,
    /// The offset of the next batch. A seal record may be stored there until the batch is written.
    offset: u64,
    /// The highest batch counter used so far, including the counters of seal records.
    counter: u64,
    /// The counter and tag of the last flushed batch, which the next batch chains to.
    last_counter: u64,
    tag: [u8; 16],
    /// Whether nothing has been written since the last seal or the start of the segment.
    is_sealed: bool,
}

impl Segment {
    /// Encrypts a batch with the next counter and writes it at the current offset. Returns its tag.
    fn write(&mut self, batch: &mut Vec<u8>) -> Result<[u8; 16], Fault> {
        self.counter += 1;
        let tag = finish_batch(&self.key, self.counter, &self.tag, batch);
        let written = self.file.write_at(self.offset, batch);
        written.map_err(|source| fault("writing", &self.name, source))?;
        Ok(tag)
    }
}

struct Writer {
    dir: Arc<dyn Dir>,
    key: LogKey,
    options: Options,
    entropy: Box<dyn FnMut() -> [u8; 32] + Send>,
    /// The number and highest entry index of each segment, ending with the current one.
    segments: VecDeque<(u64, u64)>,
    /// The names of spare files that can be reused as segments.
    free: VecDeque<String>,
    /// The opening record for the next segment.
    state: OpeningRecord,
    current: Option<Segment>,
    /// The thread that is zeroing a file for the next segment.
    spare: Option<JoinHandle<Result<String, Fault>>>,
    /// The number of segments, shared with the code that decides when to purge.
    segment_count: Arc<AtomicUsize>,
    renewal: KeySwitchHandle,
    index: Index,
    mark: Mark,
    /// Shows the disk monitor when an operation is in progress.
    pulse: DiskActivity,
    buffer: Vec<u8>,
}

impl Writer {
    /// Prepares a recovered log for writing. This always starts a new segment, because a torn batch
    /// from the last run may have used the next nonce.
    fn resume(&mut self) -> Result<(), Fault> {
        self.remove_spare_files()?;
        self.start_next_segment()?;
        self.free_unused_space()
    }

    /// Writes submissions until a fault, and then fails all further ones until the log is dropped.
    fn run_until_dropped(
        mut self,
        submissions: Receiver<Submission>,
        on_fault: impl FnOnce(Fault),
    ) {
        let result = self.run(&submissions);
        self.wait_for_spare();
        if let Err(fault) = result {
            on_fault(fault);
            submissions.into_iter().for_each(Submission::refuse);
        }
    }

    fn run(&mut self, submissions: &Receiver<Submission>) -> Result<(), Fault> {
        loop {
            let first = match submissions.recv_timeout(IDLE) {
                Ok(first) => first,
                Err(RecvTimeoutError::Timeout) => {
                    self.run_monitored(Self::seal_when_idle)?;
                    match submissions.recv() {
                        Ok(first) => first,
                        Err(mpsc::RecvError) => return Ok(()),
                    }
                }
                Err(RecvTimeoutError::Disconnected) => {
                    return self.run_monitored(Self::seal_when_idle);
                }
            };
            self.run_monitored(|writer| writer.write_pending(first, submissions))?;
        }
    }

    /// Runs a disk operation under the disk monitor.
    fn run_monitored(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let pulse = self.pulse.clone();
        let _busy = pulse.begin();
        work(self)
    }

    /// Writes pending submissions as one size-limited batch, flushes it, and acknowledges them.
    fn write_pending(
        &mut self,
        first: Submission,
        submissions: &Receiver<Submission>,
    ) -> Result<(), Fault> {
        let purged_before = self.state.purged;
        let (records, callbacks) = self.gather(first, || submissions.try_recv().ok());
        let written = self.write_batch(&records);
        self.flush_and_acknowledge(written, callbacks, purged_before)
    }

    /// Encodes pending submissions up to the size limit, and returns their records and callbacks.
    fn gather(
        &mut self,
        first: Submission,
        mut next: impl FnMut() -> Option<Submission>,
    ) -> (Vec<Record>, Vec<FlushCallback>) {
        let mut records = Vec::new();
        let mut callbacks = Vec::new();
        let mut pending = Some(first);
        start_batch(&mut self.buffer);
        while let Some(submission) = pending {
            for record in &submission.records {
                encode(record, &mut self.buffer);
            }
            records.extend(submission.records);
            callbacks.extend(submission.done);
            pending = (self.buffer.len() < self.options.batch_bytes).then(&mut next).flatten();
        }
        #[cfg(feature = "planted")]
        if planted::on(Bug::AcknowledgedBeforeFlush) {
            callbacks.drain(..).for_each(|callback| callback(Ok(())));
        }
        (records, callbacks)
    }

    /// Flushes the written batch, and only then runs the callbacks.
    fn flush_and_acknowledge(
        &mut self,
        written: Result<[u8; 16], Fault>,
        callbacks: Vec<FlushCallback>,
        purged_before: Option<Position>,
    ) -> Result<(), Fault> {
        match written.and_then(|tag| self.flush_batch(tag)) {
            Ok(()) => callbacks.into_iter().for_each(|callback| callback(Ok(()))),
            Err(fault) => {
                for callback in callbacks {
                    callback(Err(io::Error::new(fault.source.kind(), "the log's disk has failed")));
                }
                return Err(fault);
            }
        }
        if self.state.purged != purged_before { self.release_purged() } else { Ok(()) }
    }

    /// Encrypts and writes the buffer, which holds these records. Returns the batch's tag.
    fn write_batch(&mut self, records: &[Record]) -> Result<[u8; 16], Fault> {
        self.ensure_capacity()?;
        for record in records {
            self.track_record(record);
        }
        let current = self.current.as_mut().expect("there is a segment after start");
        current.write(&mut self.buffer)
    }

    /// Updates the index and the state for the next segment's opening record.
    fn track_record(&mut self, record: &Record) {
        match record {
            Record::Entry(position, _) => {
                self.state.last = Some(position.index);
                let current = self.current.as_ref().expect("there is a segment after start");
                self.index.record_entry(position.index, saturate(current.offset));
                if let Some((_, highest)) = self.segments.back_mut() {
                    *highest = (*highest).max(position.index);
                }
            }
            Record::Vote(vote) => self.state.vote = Some(*vote),
            Record::Truncate(after) => {
                self.index.truncate(*after);
                // `None` sorts before every index, so a truncation of all entries clears `last`.
                self.state.last = self.state.last.min(*after);
            }
            Record::Purge(position) => {
                self.state.purged = Some(*position);
                // A purge can reach past the last entry, as it does when a snapshot is installed.
                self.state.last = self.state.last.max(Some(position.index));
            }
            Record::Committed(position) => self.state.committed = Some(*position),
            Record::Open(_) | Record::Seal => {}
        }
    }

    /// Starts a new segment if the buffer does not fit in the current one, or if a switch to the
    /// newest disk key was requested. Call this before the records update the state, because the
    /// opening record must not include their effects.
    fn ensure_capacity(&mut self) -> Result<(), Fault> {
        let length = saturate::<u64>(self.buffer.len().next_multiple_of(BATCH_ALIGN));
        let current = self.current.as_ref().expect("there is a segment after start");
        // Reserve one block, so that a seal record still fits after the segment's last batch.
        let is_full =
            current.offset + length + saturate::<u64>(BATCH_ALIGN) > self.options.segment_bytes;
        let must_switch_key = self.renewal.0.swap(false, Ordering::Acquire);

        if is_full || must_switch_key {
            // Set the batch aside, because the opening record is built in the same buffer.
            let batch = std::mem::take(&mut self.buffer);
            if must_switch_key {
                // The spare files and the mark must not stay under the old disk key.
                self.remove_spare_files()?;
                let newest = self.segments.back().map_or(0, |(number, _)| *number);
                let resealed = self.mark.reseal(&self.key, newest, (self.entropy)());
                resealed.map_err(|source| fault("updating", self.mark.name(), source))?;
            }
            self.start_next_segment()?;
            self.buffer = batch;
        } else if current.offset > self.options.segment_bytes / 2 {
            // Prepare the next file early, so that no write has to wait for it.
            self.start_spare();
        }
        Ok(())
    }

    /// Flushes the batch that was just written.
    fn flush_batch(&mut self, tag: [u8; 16]) -> Result<(), Fault> {
        let current = self.current.as_mut().expect("there is a segment after start");
        let started_at = Instant::now();
        let flushed = current.file.flush();
        #[cfg(feature = "planted")]
        let flushed = if planted::on(Bug::FlushErrorIgnored) { Ok(()) } else { flushed };
        flushed.map_err(|source| fault("flushing", &current.name, source))?;
        self.pulse.flushes().record(started_at.elapsed());
        current.offset += saturate::<u64>(self.buffer.len());
        (current.last_counter, current.tag) = (current.counter, tag);
        current.is_sealed = false;
        Ok(())
    }

    /// Writes a seal after the last batch, so that damage to that batch can be distinguished from a
    /// torn tail. The seal is not flushed, because losing it only loses that distinction. The next
    /// batch overwrites the seal instead of chaining to it, so a lost seal leaves no gap.
    fn seal_when_idle(&mut self) -> Result<(), Fault> {
        let current = self.current.as_mut().expect("there is a segment after start");
        let has_space = current.offset + saturate::<u64>(BATCH_ALIGN) <= self.options.segment_bytes;
        if current.is_sealed || !has_space {
            return Ok(());
        }
        start_batch(&mut self.buffer);
        encode(&Record::Seal, &mut self.buffer);
        current.write(&mut self.buffer)?;
        current.is_sealed = true;
        Ok(())
    }

    /// Starts a new segment, flushing its header and opening record before renaming it into place.
    fn start_next_segment(&mut self) -> Result<(), Fault> {
        // At startup there is no current segment, and recovery has already set these fields.
        if let Some(current) = self.current.take() {
            self.state.previous = self.segments.back().map_or(0, |(number, _)| *number);
            self.state.previous_counter = current.last_counter;
            self.state.previous_tag = current.tag;
        }

        let number = self.state.previous + 1;
        let name = segment_name(number);
        let temp_name = self.next_segment_file(number)?;

        let salt = (self.entropy)();
        let head = SegmentHead { number, size: self.options.segment_bytes, salt };
        let generation = self.key.disk_key.newest();
        let (mut bytes, key) = encode_segment(&self.key, head, generation);

        // The opening record is batch 1, because nonce 0 belongs to the header.
        start_batch(&mut self.buffer);
        encode(&Record::Open(self.state), &mut self.buffer);
        let tag = finish_batch(&key, 1, &self.state.previous_tag, &mut self.buffer);
        bytes.extend_from_slice(&self.buffer);

        let file = self.open_file(&temp_name)?;
        file.write_at(0, &bytes).map_err(|source| fault("writing", &temp_name, source))?;
        file.flush().map_err(|source| fault("flushing", &temp_name, source))?;
        let renamed = self.dir.rename(&temp_name, &name).and_then(|()| self.dir.flush());
        renamed.map_err(|source| fault("renaming to", &name, source))?;

        // Update the mark file before anything in the new segment is acknowledged.
        let marked = self.mark.set(&self.key, number, (self.entropy)());
        marked.map_err(|source| fault("updating", self.mark.name(), source))?;

        let offset = saturate::<u64>(SEGMENT_HEAD + self.buffer.len());
        self.index.start_segment(number, salt, generation, self.options.segment_bytes);
        // The highest entry index stays 0 until the segment gets an entry.
        self.segments.push_back((number, 0));
        self.segment_count.store(self.segments.len(), Ordering::Relaxed);

        // The opening record has used counter 1. It needs no seal, because it can never be torn.
        self.current = Some(Segment {
            file,
            name,
            key,
            offset,
            counter: 1,
            last_counter: 1,
            tag,
            is_sealed: true,
        });
        Ok(())
    }

    fn open_file(&self, name: &str) -> Result<Arc<dyn StoredFile>, Fault> {
        self.dir.open(name).map_err(|source| fault("opening", name, source))
    }

    /// Frees unused space in old segments, so that each restart does not cost a full segment.
    fn free_unused_space(&self) -> Result<(), Fault> {
        let sizes = self.index.sizes();
        for (number, bytes) in sizes.iter().take(sizes.len().saturating_sub(1)) {
            self.open_file(&segment_name(*number))?.free_after(*bytes);
        }
        Ok(())
    }

    /// Removes spare files, since reusing one could preserve data encrypted under an old disk key.
    fn remove_spare_files(&mut self) -> Result<(), Fault> {
        if self.key.disk_key.newest() == 0 {
            return Ok(());
        }
        for name in self.free.drain(..) {
            self.dir.remove(&name).map_err(|source| fault("removing", &name, source))?;
        }
        self.dir.flush().map_err(|source| fault("flushing", "log", source))
    }

    /// Returns a file for the next segment: a recycled segment, a pre-zeroed file, or a new file.
    fn next_segment_file(&mut self, number: u64) -> Result<String, Fault> {
        if let Some(spare_name) = self.free.pop_front() {
            // Extend the file to full size, since it may be incomplete or use a smaller segment
            // size.
            let end = self.options.segment_bytes.saturating_sub(saturate::<u64>(BATCH_ALIGN));
            let written = self.open_file(&spare_name)?.write_at(end, &[0; BATCH_ALIGN]);
            written.map_err(|source| fault("zeroing", &spare_name, source))?;
            return Ok(spare_name);
        }
        match self.spare.take().map(JoinHandle::join) {
            Some(Ok(zeroed)) => zeroed,
            Some(Err(_)) | None => {
                create_zeroed_file(self.dir.as_ref(), number, self.options.segment_bytes, None)
            }
        }
    }

    /// Zeroes a file for the next segment in the background, so that commits do not wait for it.
    fn start_spare(&mut self) {
        if self.spare.is_some() || !self.free.is_empty() || simulation::simulation().is_some() {
            return;
        }
        let number = self.segments.back().map_or(0, |(number, _)| *number) + 1;
        let dir = Arc::clone(&self.dir);
        let bytes = self.options.segment_bytes;
        let pace = RateLimiter::new(ZERO_BYTES_PER_SECOND);
        let zero = move || create_zeroed_file(dir.as_ref(), number, bytes, Some(pace));
        // If the thread cannot start, the next segment is zeroed on demand, which is only slower.
        self.spare = std::thread::Builder::new().name("log-spare".into()).spawn(zero).ok();
    }

    /// Waits for the zeroing thread, because the next writer to open the log may use its file.
    fn wait_for_spare(&mut self) {
        if let Some(spare) = self.spare.take() {
            // A failure no longer matters, because the writer is stopping.
            spare.join().ok();
        }
    }

    /// Recycles or removes the segments whose entries have all been purged.
    fn release_purged(&mut self) -> Result<(), Fault> {
        let Some(purged) = self.state.purged else { return Ok(()) };
        // The last segment is the current one, which always stays.
        while self.segments.len() > 1
            && let Some(&(number, highest_index)) = self.segments.front()
            && highest_index <= purged.index
        {
            let name = segment_name(number);

            // Do not reuse a segment that uses an older disk key or dates from an earlier run. In
            // the second case, its unused space was freed and would have to be allocated again on
            // each flush.
            let required = (self.key.disk_key.newest(), self.options.segment_bytes);
            let is_reusable = self.index.generation_and_size(number) == Some(required);

            self.index.release(number);
            let released = if self.free.len() < FREE_MAX && is_reusable {
                let spare_name = format!("{SPARE}{number:016x}");
                let renamed = self.dir.rename(&name, &spare_name);
                self.free.push_back(spare_name);
                renamed
            } else {
                self.dir.remove(&name)
            };
            released.map_err(|source| fault("releasing", &name, source))?;
            self.segments.pop_front();
        }

        self.segment_count.store(self.segments.len(), Ordering::Relaxed);
        self.dir.flush().map_err(|source| fault("flushing", "log", source))
    }
}

/// Creates a zero-filled file. Every block is written, so that later flushes never change metadata.
/// The `.new` suffix avoids a name conflict with a recycled segment of the same number. In the
/// background, `pace` is set and each chunk is flushed separately to avoid delaying the log.
fn create_zeroed_file(
    dir: &dyn Dir,
    number: u64,
    bytes: u64,
    mut pace: Option<RateLimiter>,
) -> Result<String, Fault> {
    let name = format!("{SPARE}{number:016x}.new");
    let file = dir.create(&name).map_err(|source| fault("creating", &name, source))?;
    let zeros = vec![0; ZERO_CHUNK];
    let mut offset = 0;
    while offset < bytes {
        let length = ZERO_CHUNK.min(saturate(bytes - offset));
        let written = file.write_at(offset, &zeros[..length]);
        written.map_err(|source| fault("zeroing", &name, source))?;
        offset += saturate::<u64>(length);
        if let Some(pace) = &mut pace {
            file.flush().map_err(|source| fault("zeroing", &name, source))?;
            pace.throttle(saturate::<u64>(length));
        }
    }
    Ok(name)
}

fn fault(call: &'static str, file: &str, source: io::Error) -> Fault {
    Fault { call, file: file.to_owned(), source }
}
