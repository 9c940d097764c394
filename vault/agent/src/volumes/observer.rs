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
use tokio::time::{sleep, timeout};

use super::Volumes;
use super::containers::parse_container_id;

/// The maximum number of distinct opens awaiting a container name lookup. Further opens are counted
/// without process details.
const PENDING_MAX: usize = 4_096;
/// The pause after each batch of events, which limits how much CPU time readers can make the daemon
/// use.
const PAUSE: Duration = Duration::from_millis(5);
/// The minimum interval between container name lookups.
const RECORD_EVERY: Duration = Duration::from_secs(1);

/// A fanotify group, and a thread that reads it.
pub(super) struct Observer(Arc<Fanotify>);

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

impl Observer {
    pub(super) fn start(volumes: Weak<Volumes>) -> io::Result<Self> {
        let flags = InitFlags::FAN_CLASS_NOTIF | InitFlags::FAN_CLOEXEC;
        // The kernel opens the file for each event. Without `O_NONBLOCK`, that would block on a
        // reader's lease.
        let file_flags = EventFFlags::O_RDONLY | EventFFlags::O_CLOEXEC | EventFFlags::O_NONBLOCK;
        let group = Arc::new(Fanotify::init(flags, file_flags)?);
        let thread_group = Arc::clone(&group);
        thread::Builder::new()
            .name("volume-opens".to_owned())
            .spawn(move || listen(&thread_group, &volumes))?;
        Ok(Self(group))
    }

    /// Starts reporting opens on a file system, through any of its mounts.
    pub(super) fn observe(&self, root: BorrowedFd<'_>) -> io::Result<()> {
        let flags = MarkFlags::FAN_MARK_ADD | MarkFlags::FAN_MARK_FILESYSTEM;
        Ok(self.0.mark(flags, MaskFlags::FAN_OPEN, root, Some("."))?)
    }
}

fn listen(group: &Fanotify, volumes: &Weak<Volumes>) {
    loop {
        let events = group.read_events();
        let Some(volumes) = volumes.upgrade() else { return };
        match events {
            Ok(events) => events.iter().for_each(|event| handle_event(&volumes, event)),
            Err(nix::errno::Errno::EINTR) => {}
            Err(_) => volumes.record_lost_opens(),
        }
        drop(volumes);
        thread::sleep(PAUSE);
    }
}

fn handle_event(volumes: &Volumes, event: &FanotifyEvent) {
    // An event without a file means that the kernel's queue overflowed.
    let Some(file) = event.fd() else { return volumes.record_lost_opens() };
    let pid = event.pid().cast_unsigned();
    if pid == std::process::id() {
        return;
    }
    let uid = fs::metadata(format!("/proc/{pid}")).map(|process| process.uid());
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    // Read this last: success proves that the process was still alive during the lookups above.
    let program = program_of(pid);
    let Some(details) =
        rustix::fs::fstat(file).ok().and_then(|stat| volumes.find_open_details(&stat))
    else {
        return;
    };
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

/// Writes the observed opens to the audit log along with their container names. Never returns.
pub(super) async fn record(volumes: Arc<Volumes>) {
    let mut names = BTreeMap::new();
    loop {
        volumes.opened.notified().await;
        let PendingOpens { opens, pins } = std::mem::take(&mut *volumes.pending.lock());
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
        let previous_names: BTreeMap<String, String> = std::mem::replace(&mut names, latest);
        for ((origin, details), (timestamp, count)) in opens {
            let name = match &origin {
                Origin::Container(id) => {
                    names.get(id).or_else(|| previous_names.get(id)).or(Some(id))
                }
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
        drop(pins);
        sleep(RECORD_EVERY).await;
    }
}

fn mount_of(file: BorrowedFd<'_>) -> Option<u64> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok()
}

/// Returns the IDs of the mounts visible to a process.
fn mounts_of(pid: u64) -> BTreeSet<u64> {
    let mounts = fs::read(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
    let mounts = String::from_utf8_lossy(&mounts);
    mounts.lines().filter_map(|line| line.split(' ').next()?.parse().ok()).collect()
}
