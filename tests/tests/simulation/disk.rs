//! A node's disk and state directory. Every change appears in the trace.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use coffer_manager::CLUSTER;
use coffer_os::state_dir::StateDirError;
use coffer_storage::dir::{Dir, StoredFile};
use coffer_storage::home::Home;
use coffer_tests::disk::FaultyDisk;
use coffer_tests::disk::power::CrashReplay;
use coffer_tests::disk::random::SeededRng;
use zeroize::Zeroizing;

use crate::stage::{digest_of, lock, pick, stage};

/// Maps the name of each subdirectory of a state directory to a number that identifies it. Renaming
/// a subdirectory does not change its number.
type Dirs = BTreeMap<String, u64>;

/// A simulated disk that holds one state directory. Clones refer to the same disk.
#[derive(Clone)]
pub struct Disk {
    pub files: FaultyDisk,
    /// The history of the subdirectory names: the last flushed state, followed by each later state.
    /// Any one of these may survive a power loss.
    dirs: Arc<Mutex<Vec<Dirs>>>,
}

impl Default for Disk {
    fn default() -> Self {
        Self::new(FaultyDisk::default(), vec![Dirs::new()])
    }
}

impl Disk {
    fn new(files: FaultyDisk, dirs: Vec<Dirs>) -> Self {
        Self { files, dirs: Arc::new(Mutex::new(dirs)) }
    }

    /// Returns the disk as it would be after the daemon is killed. Unflushed data is still
    /// readable, but a later power loss may discard it.
    pub fn after_kill(&self) -> Self {
        Self::new(self.outage().disk_after_kill(), lock(&self.dirs).clone())
    }

    /// Returns the disk as it would be after a power loss. A random part of the unflushed data
    /// survives if `keeps_any` is set. Otherwise all unflushed data is lost.
    pub fn after_power_loss(&self, keeps_any: bool) -> Self {
        let outage = self.outage();
        let dirs = lock(&self.dirs);
        let (image, surviving_dirs) = if keeps_any {
            (
                outage.random_image(&mut SeededRng::new(coffer_determinism::next_random() | 1)),
                pick(&dirs),
            )
        } else {
            (outage.image(&[]), dirs.first().cloned())
        };
        Self::new(image.into(), surviving_dirs.into_iter().collect())
    }

    /// Returns the number that identifies the current cluster directory. A node creates a new
    /// cluster directory whenever it joins or changes role.
    pub fn cluster(&self) -> Option<u64> {
        self.dir_id(CLUSTER).ok()
    }

    fn outage(&self) -> CrashReplay {
        let mut outage = CrashReplay::new(&self.files);
        while outage.step().is_some() {}
        outage
    }

    fn dir_id(&self, name: &str) -> io::Result<u64> {
        let dirs = lock(&self.dirs);
        let number = dirs.last().and_then(|current| current.get(name).copied());
        number.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn change(&self, description: String, change: impl FnOnce(&mut Dirs)) {
        stage().record_event(|| description);
        let mut dirs = lock(&self.dirs);
        let mut next = dirs.last().cloned().unwrap_or_default();
        change(&mut next);
        dirs.push(next);
    }

    /// Returns the top-level files of the state directory.
    fn top_level_dir(&self) -> TracedDir {
        TracedDir { name: String::new(), inner: Arc::new(self.files.clone()) }
    }

    fn locate(&self, path: &Path) -> io::Result<String> {
        let path = path.to_string_lossy();
        let Some((dir, file)) = path.split_once('/') else { return Ok(path.into_owned()) };
        Ok(format!("{}/{file}", self.dir_id(dir)?))
    }
}

/// Returns the state directory of the node that the simulator is currently executing.
pub fn home(_state_dir: &Path) -> Box<dyn Home> {
    let node = stage().current().expect("only nodes use a state directory");
    Box::new(lock(&stage().machines[node].disk).clone())
}

impl Home for Disk {
    fn root(&self) -> io::Result<Arc<dyn Dir>> {
        Ok(Arc::new(self.clone()))
    }

    fn existing(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        self.top_level_dir().subdir(&self.dir_id(name)?.to_string())
    }

    fn contains(&self, path: &Path) -> bool {
        self.dir_id(&path.to_string_lossy()).is_ok()
            || self.locate(path).and_then(|file| self.files.length(&file)).is_ok()
    }

    fn read_closed(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>, StateDirError> {
        let contents = self.locate(path).and_then(|file| self.files.read(&file));
        let to_error = |source| StateDirError::Io { call: "read", path: path.to_owned(), source };
        contents.map(Zeroizing::new).map_err(to_error)
    }

    fn exchange(&self, first: &str, second: &str) -> io::Result<()> {
        let swapped =
            [(first.to_owned(), self.dir_id(second)?), (second.to_owned(), self.dir_id(first)?)];
        self.change(format!("exchange {first} and {second}"), |dirs| dirs.extend(swapped));
        Ok(())
    }

    fn remove_all(&self, name: &str) -> io::Result<()> {
        self.dir_id(name)?;
        self.change(format!("remove {name}"), |dirs| dirs.retain(|dir_name, _| dir_name != name));
        Ok(())
    }
}

impl Dir for Disk {
    fn names(&self) -> io::Result<Vec<String>> {
        self.files.names()
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.files.read(name)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn StoredFile>> {
        self.top_level_dir().create(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let Ok(number) = self.dir_id(from) else { return self.top_level_dir().rename(from, to) };
        if self.dir_id(to).is_ok() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        self.change(format!("rename {from} to {to}"), |dirs| {
            dirs.remove(from);
            dirs.insert(to.to_owned(), number);
        });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.top_level_dir().remove(name)
    }

    fn flush(&self) -> io::Result<()> {
        self.top_level_dir().flush()?;
        let mut dirs = lock(&self.dirs);
        let stale_count = dirs.len() - 1;
        dirs.drain(..stale_count);
        Ok(())
    }

    fn subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        if self.dir_id(name).is_err() {
            let entry = [(name.to_owned(), stage().next_timestamp())];
            self.change(format!("create {name}"), |dirs| dirs.extend(entry));
        }
        // Flush the parent directory, as the real implementation does.
        self.flush()?;
        self.existing(name)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn StoredFile>> {
        self.top_level_dir().open(name)
    }
}

/// A directory whose changes appear in the trace.
struct TracedDir {
    name: String,
    inner: Arc<dyn Dir>,
}

struct TracedFile {
    name: String,
    inner: Arc<dyn StoredFile>,
}

fn trace_operation<T>(operation: &str, name: &str, result: io::Result<T>) -> io::Result<T> {
    stage().record_event(|| {
        let suffix = if result.is_ok() { "" } else { ", failed" };
        format!("{operation} {name}{suffix}")
    });
    result
}

impl TracedDir {
    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.name)
    }

    fn file(&self, name: &str, inner: Arc<dyn StoredFile>) -> Arc<dyn StoredFile> {
        Arc::new(TracedFile { name: self.path(name), inner })
    }
}

impl Dir for TracedDir {
    fn names(&self) -> io::Result<Vec<String>> {
        self.inner.names()
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.inner.read(name)
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        self.inner.length(name)
    }

    fn read_at(&self, name: &str, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read_at(name, offset, buffer)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn StoredFile>> {
        let file = trace_operation("create", &self.path(name), self.inner.create(name))?;
        Ok(self.file(name, file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        trace_operation(
            "rename",
            &self.path(&format!("{from} to {to}")),
            self.inner.rename(from, to),
        )
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        trace_operation("remove", &self.path(name), self.inner.remove(name))
    }

    fn flush(&self) -> io::Result<()> {
        trace_operation("flush names", &self.name, self.inner.flush())
    }

    fn subdir(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        Ok(Arc::new(Self {
            name: format!("{}/", self.path(name)),
            inner: self.inner.subdir(name)?,
        }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn StoredFile>> {
        Ok(self.file(name, self.inner.open(name)?))
    }
}

impl StoredFile for TracedFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let operation = format!("write {offset}+{} {:08x}", bytes.len(), digest_of(bytes));
        trace_operation(&operation, &self.name, self.inner.write_at(offset, bytes))
    }

    fn flush(&self) -> io::Result<()> {
        trace_operation("flush", &self.name, self.inner.flush())
    }
}
