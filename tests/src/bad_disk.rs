//! A fault-injecting disk, implemented as a FUSE file system over a plain directory. It can fill
//! up, fail writes and flushes, hang, or slow down. After a simulated power loss it keeps all
//! flushed data and a random part of the rest.
//!
//! Needs root and `/dev/fuse`. It never flushes the real disk underneath.

mod files;
mod server;
mod unflushed;

use std::collections::VecDeque;
use std::ffi::{CString, OsStr};
use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fuser::{BackgroundSession, Config, Errno, ReplyEmpty, Session, SessionACL};
use rustix::mount::{MountFlags, UnmountFlags};

use crate::disk::random::SeededRng;
use crate::needs;
use crate::node::Node;
use crate::processes::BAD_DISK;
use files::Files;
use server::Server;

/// The faults that are currently active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// Files cannot be created or extended.
    pub is_full: bool,
    /// Every write fails without storing anything.
    pub fails_writes: bool,
    /// The number of upcoming flushes that fail. Their data stays readable but never becomes
    /// durable, even after later flushes.
    pub fails_flushes: u32,
    /// Flushes do not return.
    pub hangs: bool,
    /// The duration of each flush.
    pub flush_ms: u64,
    /// The disk is powered off.
    is_off: bool,
}

impl DiskFaults {
    /// Clears all faults except a power loss.
    pub fn heal(&mut self) {
        *self = Self { is_off: self.is_off, ..Self::default() };
    }
}

/// A flush that has not completed yet.
struct PendingFlush {
    ino: u64,
    is_directory: bool,
    reply: ReplyEmpty,
}

struct Shared {
    faults: Mutex<DiskFaults>,
    files: Mutex<Files>,
    waiting: Mutex<Vec<PendingFlush>>,
    /// The names of the files that have yet to change before the power is cut.
    countdown: Mutex<VecDeque<String>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    fn faults(&self) -> DiskFaults {
        *lock(&self.faults)
    }

    /// Advances the countdown after a file was created, replaced or removed.
    fn count_change(&self, name: &OsStr) {
        let mut countdown = lock(&self.countdown);
        if countdown.front().is_some_and(|next| name == next.as_str()) {
            countdown.pop_front();
            lock(&self.faults).is_off |= countdown.is_empty();
        }
    }

    /// Completes or fails a flush, and sends the reply.
    fn finish(&self, PendingFlush { ino, is_directory, reply }: PendingFlush) {
        let should_fail = {
            let mut faults = lock(&self.faults);
            let should_fail = faults.is_off || faults.fails_flushes > 0;
            faults.fails_flushes = faults.fails_flushes.saturating_sub(1);
            should_fail
        };
        let mut files = lock(&self.files);
        match (should_fail, is_directory) {
            (true, true) => {}
            (true, false) => files.mark_lost(ino),
            (false, true) => files.mark_directory_flushed(ino),
            (false, false) => files.mark_flushed(ino),
        }
        drop(files);
        if should_fail { reply.error(Errno::EIO) } else { reply.ok() }
    }
}

/// A fault-injecting disk mounted at a node's state directory. It is unmounted on drop, and must be
/// dropped before the node.
pub struct BadDisk {
    shared: Arc<Shared>,
    mount_point: PathBuf,
    session: Option<BackgroundSession>,
}

impl BadDisk {
    /// Mounts a healthy disk for a node that has not started yet.
    pub fn mount_for(node: &Node) -> Self {
        needs::root();
        needs::fuse();
        let device = File::options().read(true).write(true).open("/dev/fuse").unwrap();
        let backing_dir = node.scratch().path("below");
        for dir in [&backing_dir, &node.state_dir()] {
            std::fs::create_dir(dir).expect("the scratch directory should be writable");
            let owner_only = std::os::unix::fs::PermissionsExt::from_mode(0o700);
            std::fs::set_permissions(dir, owner_only)
                .expect("the scratch directory should be writable");
        }
        Self::mount(device.into(), &backing_dir, node.state_dir())
    }

    fn mount(device: OwnedFd, backing_dir: &Path, mount_point: PathBuf) -> Self {
        let options = format!(
            "fd={},rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions",
            device.as_raw_fd()
        );
        let options = CString::new(options).expect("the options contain no NUL byte");
        let flags = MountFlags::NOSUID | MountFlags::NODEV;
        rustix::mount::mount(BAD_DISK, &mount_point, "fuse", flags, options.as_c_str())
            .expect("mounting as root should succeed");

        let shared = Arc::new(Shared {
            faults: Mutex::default(),
            files: Mutex::new(Files::with_root(backing_dir)),
            waiting: Mutex::default(),
            countdown: Mutex::default(),
        });

        let server = Server::new(Arc::clone(&shared));
        let mut config = Config::default();
        config.acl = SessionACL::All;
        let session = Session::from_fd(server, device, SessionACL::All, config);
        let session = session.and_then(Session::spawn).expect("the FUSE handshake should succeed");
        Self { shared, mount_point, session: Some(session) }
    }

    /// Changes the active faults. Blocked flushes complete if the disk no longer hangs.
    pub fn set(&self, change: impl FnOnce(&mut DiskFaults)) {
        change(&mut lock(&self.shared.faults));
        if !self.shared.faults().hangs {
            let waiting = std::mem::take(&mut *lock(&self.shared.waiting));
            waiting.into_iter().for_each(|flush| self.shared.finish(flush));
        }
    }

    /// Returns the number of blocked flushes.
    pub fn blocked_flushes(&self) -> usize {
        lock(&self.shared.waiting).len()
    }

    /// Cuts the power, so that all writes and flushes fail. This also unblocks pending flushes,
    /// because a process cannot be killed while it waits for a reply.
    pub fn power_off(&self) {
        self.set(|faults| *faults = DiskFaults { is_off: true, ..DiskFaults::default() });
    }

    /// Cuts the power once files with these names have been created, replaced or removed, in this
    /// order. The last change is not flushed, so it may be lost.
    pub fn power_off_after(&self, names: &[String]) {
        *lock(&self.shared.countdown) = names.iter().cloned().collect();
    }

    /// Returns whether the power is cut.
    pub fn is_off(&self) -> bool {
        self.shared.faults().is_off
    }

    /// Restores power, leaving only the data that survived. No file on the disk may be open.
    pub fn power_on(&self, rng: &mut SeededRng) {
        lock(&self.shared.countdown).clear();
        lock(&self.shared.files).simulate_power_loss(rng);
        self.set(|faults| *faults = DiskFaults::default());
    }
}

impl Drop for BadDisk {
    fn drop(&mut self) {
        self.set(|faults| *faults = DiskFaults::default());
        // Use a lazy unmount, which completes when the last open file is closed.
        rustix::mount::unmount(&self.mount_point, UnmountFlags::DETACH).ok();
        drop(self.session.take());
    }
}
