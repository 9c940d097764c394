//! Tests with real mounts, covering what a task can see and what other processes cannot. They need
//! root and the FUSE device.

#![cfg(test)]

mod denials;
mod isolation;
mod ram_fallback;
mod reading;
mod tmpfs_parity;
mod waiting;

use std::io;
use std::num::NonZeroUsize;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use coffer_fusefs::{
    ExclusiveOwner, File, FileName, FileSystem, OpenObserver, OpenRecord, Options, PidNamespace,
    RecordStatus, SubtreeId,
};
use coffer_memory::Guarded;
use parking_lot::Mutex;
use rustix::io::Errno;

/// An observer that collects records, and optionally reports them all as lost.
#[derive(Default)]
struct Recorder {
    records: Mutex<Vec<OpenRecord>>,
    loses: bool,
}

impl Recorder {
    fn records(&self) -> Vec<OpenRecord> {
        self.records.lock().clone()
    }
}

impl OpenObserver for Recorder {
    fn opened(&self, record: OpenRecord) -> RecordStatus {
        self.records.lock().push(record);
        if self.loses { RecordStatus::Lost } else { RecordStatus::Kept }
    }
}

#[track_caller]
fn needs_mounts() {
    coffer_fusefs::probe().expect("this test needs root and FUSE");
}

/// Like `needs_mounts`, but also requires the host's user namespace. Other user namespaces map only
/// some users, and only the host's root may use file handles or abort connections.
#[track_caller]
fn needs_host_root() {
    let map = fs::read_to_string("/proc/self/uid_map").unwrap();
    let is_host = map.split_whitespace().eq(["0", "0", "4294967295"]);
    assert!(is_host, "this test cannot run in a user namespace");
    needs_mounts();
}

fn start_system(observer: Arc<dyn OpenObserver>) -> FileSystem {
    start_system_for(observer, None)
}

fn start_system_for(observer: Arc<dyn OpenObserver>, owner: Option<ExclusiveOwner>) -> FileSystem {
    let threads = NonZeroUsize::new(2).unwrap();
    FileSystem::start(Options { key: [5; 16], threads, observer, owner }).unwrap()
}

/// Returns an unused subtree ID.
fn fresh_id() -> SubtreeId {
    static NEXT: AtomicU64 = AtomicU64::new(0x1122_3344_5566_7788);
    SubtreeId::from_random(NEXT.fetch_add(1, Ordering::Relaxed).to_le_bytes())
}

fn file(name: &str, version: u64, bytes: &[u8]) -> File {
    let content = Guarded::copy_of(bytes).unwrap();
    File {
        name: FileName::parse(name).unwrap(),
        uid: 0,
        gid: 0,
        mode: 0o440,
        object: format!("object of {name}"),
        version,
        inputs_hash: 0,
        modified_ns: 1_700_000_000_123_456_789,
        content: Arc::new(content),
    }
}

/// A running file system with one subtree that this process may open, and its detached mount.
struct MountedSubtree {
    system: FileSystem,
    id: SubtreeId,
    tree: OwnedFd,
    recorder: Arc<Recorder>,
}

impl MountedSubtree {
    fn with_files(files: Vec<File>) -> Self {
        let recorder = Arc::new(Recorder::default());
        let system = start_system(Arc::<Recorder>::clone(&recorder));
        let id = fresh_id();
        system.publish(id, files).unwrap();
        system.admit(id, PidNamespace::for_process(std::process::id()).unwrap()).unwrap();
        let tree = system.mount_subtree(id).unwrap();
        Self { system, id, tree, recorder }
    }

    /// Returns a path into the mount that other processes can also use.
    fn path(&self, name: &str) -> PathBuf {
        path_in(&self.tree, name)
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, Errno> {
        fs::read(self.path(name)).map_err(|error| errno(&error))
    }
}

fn path_in(tree: &OwnedFd, name: &str) -> PathBuf {
    format!("/proc/{}/fd/{}/{name}", std::process::id(), tree.as_raw_fd()).into()
}

fn errno(error: &io::Error) -> Errno {
    Errno::from_raw_os_error(error.raw_os_error().unwrap())
}

/// Polls until `condition` returns `true`.
fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out after 10 s: {description}");
        thread::yield_now();
    }
}
