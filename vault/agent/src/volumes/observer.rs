//! Uses fanotify to observe opens of files in volumes.
//!
//! The observer only receives notifications, so readers never wait for this daemon. The drawback is
//! that a short-lived process may exit before it can be inspected. Its container is then identified
//! by the mount it used.
//!
//! Each volume has a queue of its own, so a loop of opens can overflow only that one.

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
use coffer_runner::ContainerHolder;
use nix::errno::Errno;
use nix::sys::fanotify::{EventFFlags, Fanotify, FanotifyEvent, InitFlags, MarkFlags, MaskFlags};
use parking_lot::Mutex;
use rustix::buffer::spare_capacity;
use rustix::event::{PollFd, PollFlags, epoll, poll};
use rustix::fs::{Stat, Timespec};
use rustix::process::setpriority_process;
use tokio::time::{sleep, timeout};

use super::containers::parse_container_id;
use super::source::ObservedFile;
use super::{Inner, Volumes};
use crate::opens::{TrackedFile, lineage};

/// The maximum number of a volume's distinct opens that await a container name lookup. Further opens
/// are counted without process details.
const PENDING_MAX: usize = 1_024;
/// Linux allows each user 128 fanotify groups, and other programs need some too.
const QUEUES_MAX: usize = 96;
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

/// A fanotify group. Volumes share one only if there are too many of them.
pub(super) type Queue = Arc<Fanotify>;

/// A thread that reads the volumes' queues in turn.
#[derive(Clone)]
pub(super) struct Observer {
    /// Each queue is registered under the number of its descriptor.
    epoll: Arc<OwnedFd>,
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
    /// The number of entries in `opens` for each volume.
    counts: BTreeMap<String, usize>,
}

impl PendingOpens {
    /// Returns whether another of a volume's opens may be recorded with its process details.
    fn has_room(&self, volume: &str) -> bool {
        self.counts.get(volume).is_none_or(|count| *count < PENDING_MAX)
    }

    fn add(&mut self, volume: String, origin: Origin, file: BorrowedFd<'_>, details: OpenDetails) {
        if let Origin::Mount(mount) = origin
            && let Ok(pin) = file.try_clone_to_owned()
        {
            self.pins.entry(mount).or_insert(pin);
        }

        let (_, repeats) = self.opens.entry((origin, details)).or_insert_with(|| (clock::now(), 0));
        if *repeats == 0 {
            *self.counts.entry(volume).or_default() += 1;
        }
        *repeats += 1;
    }
}

impl Inner {
    fn record_gap(&mut self, name: &str) {
        let is_observed = self.opens.observer.is_some() && self.ledger.shown.contains_key(name);
        let Some(source) = self.files.sources.get(name).filter(|_| is_observed) else { return };

        let gap = self.opens.gaps.entry(name.to_owned());
        gap.or_insert_with(|| (0, source.file_set().track_all())).0 = clock::now().secs();
    }

    /// Starts reporting the opens of a volume's files, through any of its mounts.
    pub(super) fn watch_opens(&self, name: &str, root: BorrowedFd<'_>) -> Option<Queue> {
        let observer = self.opens.observer.as_ref()?;
        let volumes = &self.files.volumes;

        // The volume with the most similar name probably belongs to the same team.
        let neighbor = || {
            let others =
                volumes.iter().filter_map(|(other, volume)| Some((other, volume.queue.as_ref()?)));
            let similarity =
                |other: &str| other.bytes().zip(name.bytes()).take_while(|(a, b)| a == b).count();
            others.max_by_key(|(other, _)| similarity(other)).map(|(_, queue)| Arc::clone(queue))
        };
        let has_room =
            volumes.values().filter(|volume| volume.queue.is_some()).count() < QUEUES_MAX;
        let queue = has_room.then(|| observer.add_queue().ok()).flatten().or_else(neighbor)?;

        let flags = MarkFlags::FAN_MARK_ADD | MarkFlags::FAN_MARK_FILESYSTEM;
        queue.mark(flags, MaskFlags::FAN_OPEN, root, Some(".")).ok()?;
        Some(queue)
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
            for name in inner.names() {
                inner.record_gap(&name);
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

    /// Records a gap for each volume that has this queue.
    fn record_lost_opens(&self, queue: &Queue) {
        let mut inner = self.inner.lock();
        for name in inner.names() {
            let theirs = inner.files.volumes.get(&name).and_then(|volume| volume.queue.as_ref());
            if !theirs.is_some_and(|theirs| Arc::ptr_eq(theirs, queue)) {
                continue;
            }

            inner.record_gap(&name);
            if let Some(source) = inner.source(&name) {
                let reason = "the kernel did not report all opens through volumes";
                source.record_audit_gap(&self.opens, reason);
            }
        }
    }

    fn record_read_error(&self, queue: &Queue, errno: Errno) {
        if !matches!(errno, Errno::EINTR | Errno::EAGAIN) {
            self.record_lost_opens(queue);
        }
    }

    fn find_queue(&self, key: u64) -> Option<Queue> {
        let inner = self.inner.lock();
        let mut queues = inner.files.volumes.values().filter_map(|volume| volume.queue.as_ref());
        queues.find(|queue| key_of(queue) == key).cloned()
    }
}

fn key_of(queue: &Fanotify) -> u64 {
    queue.as_raw_fd().unsigned_abs().into()
}

fn new_queue() -> io::Result<Fanotify> {
    let flags = InitFlags::FAN_CLASS_NOTIF | InitFlags::FAN_CLOEXEC | InitFlags::FAN_NONBLOCK;
    // The kernel opens the file for each event. Without `O_NONBLOCK`, that would block on a
    // reader's lease.
    let file_flags = EventFFlags::O_RDONLY | EventFFlags::O_CLOEXEC | EventFFlags::O_NONBLOCK;
    Ok(Fanotify::init(flags, file_flags)?)
}

impl Observer {
    pub(super) fn start(volumes: Weak<Volumes>) -> io::Result<Self> {
        // Fail now if fanotify is unavailable.
        new_queue()?;

        let epoll = Arc::new(epoll::create(epoll::CreateFlags::CLOEXEC)?);
        let observer = Self { epoll, reading: Arc::default() };
        let listener = observer.clone();
        thread::Builder::new()
            .name("volume-opens".to_owned())
            .spawn(move || listener.listen(&volumes))?;
        Ok(observer)
    }

    fn add_queue(&self) -> io::Result<Queue> {
        let queue = new_queue()?;
        let key = epoll::EventData::new_u64(key_of(&queue));
        epoll::add(&self.epoll, &queue, key, epoll::EventFlags::IN)?;
        Ok(Arc::new(queue))
    }

    fn listen(&self, volumes: &Weak<Volumes>) {
        setpriority_process(None, NICENESS).ok();
        let mut handled = 0;
        loop {
            poll(&mut [PollFd::new(&self.epoll, PollFlags::IN)], None).ok();
            let Some(volumes) = volumes.upgrade() else { return };
            handled += self.read_batch(&volumes).max(1);
            drop(volumes);
            if handled >= EVENTS_PER_PAUSE {
                handled = 0;
                thread::sleep(PAUSE);
            }
        }
    }

    /// Reads once from each queue that has events, and returns the number of events.
    fn read_batch(&self, volumes: &Volumes) -> usize {
        let _turn = self.reading.lock();
        let mut ready = Vec::with_capacity(QUEUES_MAX);
        epoll::wait(&self.epoll, spare_capacity(&mut ready), Some(&Timespec::default())).ok();

        let mut count = 0;
        for queue in ready.iter().filter_map(|event| volumes.find_queue(event.data.u64())) {
            let events = queue.read_events().unwrap_or_else(|errno| {
                volumes.record_read_error(&queue, errno);
                Vec::new()
            });

            for event in &events {
                handle_event(volumes, &queue, event);
            }
            count += events.len();
        }
        count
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

/// Notes one open for the next survey, and queues it for the audit log.
fn handle_event(volumes: &Volumes, queue: &Queue, event: &FanotifyEvent) {
    // An event without a file means that the kernel's queue overflowed.
    let Some(file) = event.fd() else { return volumes.record_lost_opens(queue) };
    let pid = event.pid().cast_unsigned();
    // This daemon's own opens are not uses of a secret.
    if pid == std::process::id() {
        return;
    }

    // Inspect the process before the file, because it may exit at any moment.
    let lineage = {
        let reads = volumes.reads.lock();
        lineage::of(pid, |pid| reads.inits.contains(&pid))
    };
    let uid = fs::metadata(format!("/proc/{pid}")).map(|process| process.uid());
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    // Read this last. It is empty if the process is gone, so a name proves that the process was
    // still alive during the lookups above.
    let program = program_of(pid);

    let Ok(stat) = rustix::fs::fstat(file) else { return };
    let Some((volume, (mut details, tracked))) = volumes.find_open_details(&stat) else { return };

    // The next survey works out which holder has loaded this version.
    if let Some(tracked) = tracked {
        let inode = (stat.st_dev, stat.st_ino);
        let needs_survey = volumes.reads.lock().add(lineage, file, inode, volume.clone(), tracked);
        if needs_survey {
            volumes.changed.notify_one();
        }
    }

    let origin = match parse_container_id(&cgroups) {
        Some(id) => Origin::Container(id.to_owned()),
        None if !program.is_empty() => Origin::Host,
        // The process is gone, so only the mount that it used can identify its container.
        None => Origin::Mount(mount_of(file).unwrap_or(0)),
    };

    // Past the limit, leave out the process details, so that further opens merge into one entry.
    let pending = &mut *volumes.pending.lock();
    if pending.has_room(&volume) {
        details = OpenDetails { pid, uid: uid.unwrap_or(details.uid), program, ..details };
    }
    pending.add(volume, origin, file, details);
    volumes.opened.notify_one();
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
    // The lock is held to the end, so taking it waits for a batch that is already being recorded.
    let mut names = volumes.container_names.lock().await;
    let PendingOpens { opens, pins, .. } = std::mem::take(&mut *volumes.pending.lock());
    if opens.is_empty() {
        return;
    }

    // If the engine does not answer, the opens are still recorded, only with fewer names.
    let listing = timeout(ENGINE_RESPONSE_TIMEOUT, volumes.containers()).await;
    let mut containers = listing.ok().and_then(Result::ok).unwrap_or_default();
    // Try the exited containers too, but last. The engine lists a restarted container as exited
    // until its start is complete, and an inspection waits for that.
    containers.sort_by_key(|container| container.state == "exited");
    let mount_names = names_by_mount(volumes, &containers, &pins).await;

    // Keep the previous round's names, in case a container was just removed.
    let latest_names =
        containers.iter().map(|container| (container.id.clone(), container.name.clone())).collect();
    let previous_names = std::mem::replace(&mut *names, latest_names);

    for ((origin, details), (timestamp, count)) in opens {
        // A container whose name is unknown is recorded under its ID.
        let name = match &origin {
            Origin::Container(id) => names.get(id).or_else(|| previous_names.get(id)).or(Some(id)),
            Origin::Mount(mount) => mount_names.get(mount).copied(),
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

/// Returns the name of the container for each mount, as far as is needed to cover those in `pins`.
async fn names_by_mount<'a>(
    volumes: &Volumes,
    containers: &'a [ContainerHolder],
    pins: &BTreeMap<u64, OwnedFd>,
) -> BTreeMap<u64, &'a String> {
    let mut names = BTreeMap::new();
    for container in containers {
        if pins.keys().all(|mount| names.contains_key(mount)) {
            break;
        }

        let inspection = volumes.engine(container.engine).inspect(&container.id);
        let Ok(Ok(details)) = timeout(ENGINE_RESPONSE_TIMEOUT, inspection).await else { continue };
        let Some(pid) = details.pid() else { continue };
        names.extend(mounts_of(pid).into_iter().map(|mount| (mount, &container.name)));
    }
    names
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
