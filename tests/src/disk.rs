//! An in-memory disk for tests. It records every operation, injects failures, and models what a
//! real disk could retain after a power loss.
//!
//! A file's data becomes durable when the file is flushed, and its name when its directory is
//! flushed. The `power` module generates the states that unflushed operations could leave behind.

pub mod power;
pub mod random;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use coffer_storage::dir::{Dir, StoredFile};
use rustix::io::Errno;

/// How long a test waits for another thread before it fails.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A disk operation. Operations are recorded in the order in which they take effect.
#[derive(Clone, Debug)]
pub enum Operation {
    Create {
        name: String,
        file: usize,
    },
    Write {
        file: usize,
        offset: usize,
        bytes: Arc<[u8]>,
    },
    /// All earlier writes to the file are durable.
    Flush {
        file: usize,
    },
    /// A flush failed. Earlier writes stay readable, but no later flush makes them durable.
    Lost {
        file: usize,
    },
    Rename {
        from: String,
        to: String,
        file: usize,
    },
    Remove {
        name: String,
        file: usize,
    },
    /// A directory's entries are durable. `dir` has a trailing slash, or is empty for the root.
    FlushNames {
        dir: String,
    },
    /// A marker that the test can find later, for example to record an acknowledgment.
    Mark(u64),
}

/// A snapshot of file names and contents. It is cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Image {
    pub(crate) names: BTreeMap<String, usize>,
    pub(crate) files: BTreeMap<usize, Arc<Vec<u8>>>,
}

impl Image {
    /// Returns all file names in sorted order.
    pub fn names(&self) -> Vec<String> {
        self.names.keys().cloned().collect()
    }

    /// Returns a file's contents, if it exists.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.files.get(self.names.get(name)?).map(|bytes| bytes.as_slice())
    }

    /// Returns the file number that operations use for this name.
    pub fn file(&self, name: &str) -> Option<usize> {
        self.names.get(name).copied()
    }

    /// Adds a file, replacing any with the same name.
    pub fn put(&mut self, name: &str, bytes: Vec<u8>) {
        let file = self.files.keys().last().map_or(0, |last| last + 1);
        self.names.insert(name.to_owned(), file);
        self.files.insert(file, Arc::new(bytes));
    }

    /// Removes a file name from the image.
    pub fn take(&mut self, name: &str) {
        self.names.remove(name);
    }

    pub(crate) fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Create { name, file } => {
                self.names.insert(name.clone(), *file);
                self.files.entry(*file).or_default();
            }
            Operation::Write { file, offset, bytes } => self.write(*file, *offset, bytes),
            Operation::Rename { from, to, file } => {
                if self.names.get(from) == Some(file) {
                    self.names.remove(from);
                }
                self.names.insert(to.clone(), *file);
                self.files.entry(*file).or_default();
            }
            Operation::Remove { name, file } => {
                if self.names.get(name) == Some(file) {
                    self.names.remove(name);
                }
            }
            Operation::Flush { .. }
            | Operation::Lost { .. }
            | Operation::FlushNames { .. }
            | Operation::Mark(_) => {}
        }
    }

    pub(crate) fn write(&mut self, file: usize, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.extend(file, end);
        let content = Arc::make_mut(self.files.entry(file).or_default());
        content[offset..end].copy_from_slice(bytes);
    }

    /// Pads a file with zeros to at least `length` bytes.
    pub(crate) fn extend(&mut self, file: usize, length: usize) {
        let content = Arc::make_mut(self.files.entry(file).or_default());
        if content.len() < length {
            // In debug builds, this is faster than appending zeros one at a time.
            content.extend_from_slice(&vec![0; length - content.len()]);
        }
    }
}

/// The kinds of call that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Create,
    Write,
    Flush,
    Rename,
    Remove,
    FlushNames,
}

/// A scheduled failure.
#[derive(Clone, Copy, Debug)]
pub struct Failure {
    pub call: Call,
    /// The number of calls of this kind that succeed first.
    pub after: usize,
    pub errno: Errno,
    /// Whether all later calls of this kind also fail.
    pub is_permanent: bool,
}

#[derive(Default)]
struct State {
    /// The disk's contents before the first operation.
    base: Image,
    operations: Vec<Operation>,
    /// The contents that a reader sees, with all operations applied.
    live: Image,
    files: usize,
    failures: Vec<Failure>,
    is_hanging: bool,
    hanging: usize,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

/// A handle to the disk's root directory or a subdirectory. Clones refer to the same directory.
#[derive(Clone, Default)]
pub struct FaultyDisk {
    shared: Arc<Shared>,
    /// The path prefix for this directory's files. It is empty or ends with a slash.
    prefix: String,
}

impl From<Image> for FaultyDisk {
    fn from(image: Image) -> Self {
        Self::with_pending(image.clone(), Vec::new(), image)
    }
}

impl FaultyDisk {
    /// Creates a disk whose `pending` operations have been applied but are not yet durable.
    pub(crate) fn with_pending(base: Image, pending: Vec<Operation>, live: Image) -> Self {
        let last = [&base, &live].into_iter().filter_map(|image| image.files.keys().last()).max();
        let files = last.map_or(0, |last| last + 1);
        let state = State { base, operations: pending, live, files, ..State::default() };
        let shared = Arc::new(Shared { state: Mutex::new(state), changed: Condvar::new() });
        Self { shared, prefix: String::new() }
    }

    /// Returns the contents that a reader currently sees.
    pub fn image(&self) -> Image {
        self.state().live.clone()
    }

    /// Returns the initial contents and all operations since.
    pub fn recording(&self) -> (Image, Vec<Operation>) {
        let state = self.state();
        (state.base.clone(), state.operations.clone())
    }

    /// Inserts a marker into the recorded operations.
    pub fn mark(&self, mark: u64) {
        self.record(self.state(), Operation::Mark(mark));
    }

    /// Schedules a failure.
    pub fn fail(&self, failure: Failure) {
        self.state().failures.push(failure);
    }

    /// Blocks or unblocks file flushes.
    pub fn hang(&self, is_hanging: bool) {
        self.state().is_hanging = is_hanging;
        self.shared.changed.notify_all();
    }

    /// Waits until a flush hangs.
    pub fn wait_for_hanging_flush(&self) {
        self.wait("a hanging flush", |state| state.hanging > 0);
    }

    /// Waits until the recorded operations satisfy `condition`.
    pub fn wait_for(&self, description: &str, condition: impl Fn(&[Operation]) -> bool) {
        self.wait(description, |state| condition(&state.operations));
    }

    fn wait(&self, description: &str, condition: impl Fn(&State) -> bool) {
        let wait_result = self
            .shared
            .changed
            .wait_timeout_while(self.state(), TIMEOUT, |state| !condition(state));
        assert!(!wait_result.unwrap().1.timed_out(), "timed out waiting for {description}");
    }

    fn full_name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap()
    }

    fn record(&self, mut state: MutexGuard<'_, State>, operation: Operation) {
        state.live.apply(&operation);
        state.operations.push(operation);
        drop(state);
        self.shared.changed.notify_all();
    }
}

impl State {
    /// Returns an error if this call is scheduled to fail.
    fn check_failure(&mut self, call: Call) -> io::Result<()> {
        let Some(index) = self.failures.iter().position(|failure| failure.call == call) else {
            return Ok(());
        };
        let failure = &mut self.failures[index];
        if failure.after > 0 {
            failure.after -= 1;
            return Ok(());
        }
        let errno = failure.errno;
        if !failure.is_permanent {
            self.failures.remove(index);
        }
        Err(errno.into())
    }

    fn file(&self, name: &str) -> io::Result<usize> {
        self.live.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

struct File {
    disk: FaultyDisk,
    file: usize,
}

impl StoredFile for File {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        let attempt = state.check_failure(Call::Write);
        // A failed write may still store part of its data.
        let part = if attempt.is_ok() { bytes } else { &bytes[..bytes.len() / 1024 * 512] };
        let offset = usize::try_from(offset).unwrap();
        let write = Operation::Write { file: self.file, offset, bytes: part.into() };
        self.disk.record(state, write);
        attempt
    }

    fn flush(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        state.hanging += 1;
        self.disk.shared.changed.notify_all();
        let mut state =
            self.disk.shared.changed.wait_while(state, |state| state.is_hanging).unwrap();
        state.hanging -= 1;
        let attempt = state.check_failure(Call::Flush);
        let file = self.file;
        let operation =
            if attempt.is_ok() { Operation::Flush { file } } else { Operation::Lost { file } };
        self.disk.record(state, operation);
        attempt
    }
}

impl Dir for FaultyDisk {
    fn names(&self) -> io::Result<Vec<String>> {
        let names = self.state().live.names().into_iter();
        let relative_names =
            names.filter_map(|name| Some(name.strip_prefix(&self.prefix)?.to_owned()));
        Ok(relative_names.filter(|name| !name.contains('/')).collect())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let state = self.state();
        state
            .live
            .get(&self.full_name(name))
            .map(<[u8]>::to_vec)
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        let state = self.state();
        let length = state.live.get(&self.full_name(name)).map(<[u8]>::len);
        Ok(u64::try_from(length.ok_or(io::ErrorKind::NotFound)?).unwrap())
    }

    fn read_at(&self, name: &str, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let state = self.state();
        let bytes = state.live.get(&self.full_name(name)).ok_or(io::ErrorKind::NotFound)?;
        let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..));
        let rest = rest.unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn StoredFile>> {
        let mut state = self.state();
        state.check_failure(Call::Create)?;
        let name = self.full_name(name);
        if state.file(&name).is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let file = state.files;
        state.files += 1;
        self.record(state, Operation::Create { name, file });
        Ok(Arc::new(File { disk: self.clone(), file }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        state.check_failure(Call::Rename)?;
        let from = self.full_name(from);
        let to = self.full_name(to);
        let file = state.file(&from)?;
        self.record(state, Operation::Rename { from, to, file });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.check_failure(Call::Remove)?;
        let name = self.full_name(name);
        let file = state.file(&name)?;
        self.record(state, Operation::Remove { name, file });
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        let mut state = self.state();
        state.check_failure(Call::FlushNames)?;
        self.record(state, Operation::FlushNames { dir: self.prefix.clone() });
        Ok(())
    }

    /// Directories are implicit, and exist as soon as they contain a file.
    fn subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        let shared = Arc::clone(&self.shared);
        Ok(Arc::new(Self { shared, prefix: format!("{}/", self.full_name(name)) }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn StoredFile>> {
        let file = self.state().file(&self.full_name(name))?;
        Ok(Arc::new(File { disk: self.clone(), file }))
    }
}
