//! Uses fanotify to observe opens of files in volumes.
//!
//! The observer only receives notifications, so readers never wait for this daemon. The drawback is
//! that a short-lived process may exit before it can be inspected. Its container is then identified
//! by the mount it used.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, io, thread};

use coffer_audit::secret_access::{OpenDetails, program_of, sanitize_program_path};
use coffer_core::limits::ENGINE_RESPONSE_TIMEOUT;
use coffer_core::time::Timestamp;
use coffer_os::clock;
use nix::sys::fanotify::{EventFFlags, Fanotify, FanotifyEvent, InitFlags, MarkFlags, MaskFlags};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::Stat;
use rustix::process::setpriority_process;
use tokio::time::{sleep, timeout};

use super::containers::parse_container_id;
use super::source::ObservedFile;
use super::{Inner, Volumes};
use crate::opens::{TrackedFile, lineage};

/// The maximum number of distinct opens awaiting a container name lookup. Further opens are counted
/// without process details.
const PENDING_MAX: usize = 4_096;
/// A pause limits how much CPU time readers can make the daemon use. It does not follow every open,
/// because a short-lived reader can be identified only at once.
const EVENTS_PER_PAUSE: usize = 16;
const PAUSE: Duration = Duration::from_millis(5);
/// The thread must get a CPU before a reader such as `cat` has exited, also on a busy host.
const NICENESS: i32 = -20;
/// The maximum number of batches that are read before a survey. A busy reader never lets up.
const CATCH_UP_BATCHES_MAX: usize = 10;
/// The minimum interval between container name lookups.
const RECORD_EVERY: Duration = Duration::from_secs(1);

/// The observer, and what it may have missed.
#[derive(Default)]
pub(super) struct OpenWatch {
    pub observer: Option<Observer>,
    /// The volumes whose opens may have been missed: until when, in seconds, and their files then.
    pub gaps: BTreeMap<String, (u64, Vec<TrackedFile>)>,
}

/// A fanotify group, and a thread that reads it.
#[derive(Clone)]
pub(super) struct Observer {
    group: Arc<Fanotify>,
    /// Held while events are read and handled.
    reading: Arc<Mutex<()>>,
}

/// The source of an open, as far as it could be determined.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Container(String),
    Host,
    Mount(u64),
}

/// Opens that are awaiting a container name lookup.
#[derive(Default)]
pub(super) struct PendingOpens {
    /// The time of the first occurrence and the count, for each distinct open.
    opens: BTreeMap<(Origin, OpenDetails), (Timestamp, u64)>,
    /// An open file on each mount in `opens`, which keeps the mount ID from being reused.
    pins: BTreeMap<u64, OwnedFd>,
}

impl Inner {
    fn record_gaps(&mut self) {
        for (name, source) in
            self.files.sources.iter().filter(|(name, _)| self.ledger.shown.contains_key(*name))
        {
            let gap = self
                .opens
                .gaps
                .entry(name.clone())
                .or_insert_with(|| (0, source.file_set().track_all()));
            gap.0 = clock::now().secs();
        }
    }
}

impl Volumes {
    /// Starts recording opens.
    pub fn observe(self: &Arc<Self>) {
        let inner = &mut *self.inner.lock();
        if inner.opens.observer.is_none() {
            let result = Observer::start(Arc::downgrade(self));
            let warn = |error: &_| tracing::warn!(%error, "fanotify is unavailable: opens through volumes are not recorded");
            inner.opens.observer = result.inspect_err(warn).ok();
            if inner.opens.observer.is_some() {
                inner.record_gaps();
            }
            for name in inner.names() {
                inner.record_files(&name, &self.opens);
            }
        }
    }

    /// Returns the volume and the details of an opened file. If the file cannot be identified,
    /// records an audit gap instead.
    fn find_open_details(&self, file: &Stat) -> Option<(String, ObservedFile)> {
        let inner = self.inner.lock();
        let (name, volume) =
            inner.files.volumes.iter().find(|(_, volume)| volume.contains(file))?;
        let details = volume.find_open_details(file).cloned();
        if details.is_none() {
            let reason = "a file of an earlier revision was opened through a descriptor";
            inner.source(name)?.record_audit_gap(&self.opens, reason);
        }
        Some((name.clone(), details?))
    }

    fn record_lost_opens(&self) {
        let mut inner = self.inner.lock();
        inner.record_gaps();
        for source in inner.ledger.shown.keys().filter_map(|name| inner.source(name)) {
            source.record_audit_gap(
                &self.opens,
                "the kernel did not report all opens through volumes",
            );
        }
    }
}

impl Observer {
    pub(super) fn start(volumes: Weak<Volumes>) -> io::Result<Self> {
        let flags = InitFlags::FAN_CLASS_NOTIF | InitFlags::FAN_CLOEXEC | InitFlags::FAN_NONBLOCK;
        // The kernel opens the file for each event. Without `O_NONBLOCK`, that would block on a
        // reader's lease.
        let file_flags = EventFFlags::O_RDONLY | EventFFlags::O_CLOEXEC | EventFFlags::O_NONBLOCK;
        let group = Arc::new(Fanotify::init(flags, file_flags)?);
        let observer = Self { group, reading: Arc::default() };
        let listener = observer.clone();
        thread::Builder::new()
            .name("volume-opens".to_owned())
            .spawn(move || listener.listen(&volumes))?;
        Ok(observer)
    }

    /// Starts reporting opens on a file system, through any of its mounts.
    pub(super) fn observe(&self, root: BorrowedFd<'_>) -> io::Result<()> {
        let flags = MarkFlags::FAN_MARK_ADD | MarkFlags::FAN_MARK_FILESYSTEM;
        Ok(self.group.mark(flags, MaskFlags::FAN_OPEN, root, Some("."))?)
    }

    fn listen(&self, volumes: &Weak<Volumes>) {
        setpriority_process(None, NICENESS).ok();
        let mut handled = 0;
        loop {
            poll(&mut [PollFd::new(&self.group, PollFlags::IN)], None).ok();
            let Some(volumes) = volumes.upgrade() else { return };
            handled += self.read_batch(&volumes).max(1);
            drop(volumes);
            if handled >= EVENTS_PER_PAUSE {
                handled = 0;
                thread::sleep(PAUSE);
            }
        }
    }

    /// Returns the number of events.
    fn read_batch(&self, volumes: &Volumes) -> usize {
        let _turn = self.reading.lock();
        match self.group.read_events() {
            Ok(events) => {
                for event in &events {
                    handle_event(volumes, event);
                }
                return events.len();
            }
            Err(nix::errno::Errno::EINTR | nix::errno::Errno::EAGAIN) => {}
            Err(_) => volumes.record_lost_opens(),
        }
        0
    }
}

/// Handles the opens that have already happened.
pub(super) fn catch_up(volumes: &Volumes) {
    let Some(observer) = volumes.inner.lock().opens.observer.clone() else { return };
    for _ in 0..CATCH_UP_BATCHES_MAX {
        if observer.read_batch(volumes) == 0 {
            break;
        }
    }
}

fn handle_event(volumes: &Volumes, event: &FanotifyEvent) {
    // An event without a file means that the kernel's queue overflowed.
    let Some(file) = event.fd() else { return volumes.record_lost_opens() };
    let pid = event.pid().cast_unsigned();
    if pid == std::process::id() {
        return;
    }
    let lineage = {
        let reads = volumes.reads.lock();
        lineage::of(pid, |pid| reads.inits.contains(&pid))
    };
    let uid = fs::metadata(format!("/proc/{pid}")).map(|process| process.uid());
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    // Read this last: success proves that the process was still alive during the lookups above.
    let program = program_of(pid);
    let Ok(stat) = rustix::fs::fstat(file) else { return };
    let Some((volume, (details, tracked))) = volumes.find_open_details(&stat) else { return };
    let inode = (stat.st_dev, stat.st_ino);
    if tracked
        .is_some_and(|tracked| volumes.reads.lock().add(lineage, (file, inode), volume, tracked))
    {
        volumes.changed.notify_one();
    }
    let origin = match parse_container_id(&groups) {
        Some(id) => Origin::Container(id.to_owned()),
        None if !program.is_empty() => Origin::Host,
        None => Origin::Mount(mount_of(file).unwrap_or(0)),
    };
    let detailed = OpenDetails { pid, uid: uid.unwrap_or(details.uid), program, ..details.clone() };
    let pending = &mut *volumes.pending.lock();
    if let (Origin::Mount(mount), Ok(pin)) = (&origin, file.try_clone_to_owned()) {
        pending.pins.entry(*mount).or_insert(pin);
    }
    let details = if pending.opens.len() < PENDING_MAX { detailed } else { details };
    volumes.opened.notify_one();
    pending.opens.entry((origin, details)).or_insert_with(|| (clock::now(), 0)).1 += 1;
}

/// Writes the observed opens to the audit log in batches. Never returns.
pub(super) async fn record(volumes: Arc<Volumes>) {
    loop {
        volumes.opened.notified().await;
        record_pending(&volumes).await;
        sleep(RECORD_EVERY).await;
    }
}

/// Records the opens that have already happened. Call this before stopping a container, because its
/// mounts identify it only while it runs.
pub(super) async fn flush(volumes: Arc<Volumes>) {
    catch_up(&volumes);
    // If the engine is slow, the batch continues in the background, so that no open is lost.
    let batch = tokio::spawn(async move { record_pending(&volumes).await });
    timeout(ENGINE_RESPONSE_TIMEOUT, batch).await.ok();
}

/// Writes the pending opens to the audit log along with their container names.
async fn record_pending(volumes: &Volumes) {
    // This also waits for a batch that is already being recorded.
    let mut names = volumes.container_names.lock().await;
    let PendingOpens { opens, pins } = std::mem::take(&mut *volumes.pending.lock());
    if opens.is_empty() {
        return;
    }
    let users = timeout(ENGINE_RESPONSE_TIMEOUT, volumes.containers()).await;
    let mut users = users.ok().and_then(Result::ok).unwrap_or_default();
    let mut mounts = BTreeMap::new();
    // Try the exited containers too, but last. The engine lists a restarted container as exited
    // until its start is complete, and an inspection waits for that.
    users.sort_by_key(|user| user.state == "exited");
    for user in &users {
        if pins.keys().all(|mount| mounts.contains_key(mount)) {
            break;
        }
        let details = timeout(ENGINE_RESPONSE_TIMEOUT, volumes.engine.inspect(&user.id)).await;
        let pid = details.ok().and_then(|details| details.ok()?.pid());
        mounts.extend(pid.into_iter().flat_map(mounts_of).map(|mount| (mount, &user.name)));
    }
    // Keep the previous round's names, in case a container was just removed.
    let latest = users.iter().map(|user| (user.id.clone(), user.name.clone())).collect();
    let previous_names = std::mem::replace(&mut *names, latest);
    for ((origin, details), (timestamp, count)) in opens {
        let name = match &origin {
            Origin::Container(id) => names.get(id).or_else(|| previous_names.get(id)).or(Some(id)),
            Origin::Mount(mount) => mounts.get(mount).copied(),
            Origin::Host => None,
        };
        let reader = match name {
            Some(name) => format!("container {}", sanitize_program_path(name)),
            None if origin == Origin::Host => "host process".to_owned(),
            None => "unidentified process".to_owned(),
        };
        volumes.opens.record_earlier(timestamp, OpenDetails { reader, ..details }, count);
    }
}

pub(super) fn mount_of(file: BorrowedFd<'_>) -> Option<u64> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok()
}

/// Returns the IDs of the mounts visible to a process.
pub(super) fn mounts_of(pid: u64) -> BTreeSet<u64> {
    let mounts = fs::read(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
    let mounts = String::from_utf8_lossy(&mounts);
    mounts.lines().filter_map(|line| line.split(' ').next()?.parse().ok()).collect()
}
