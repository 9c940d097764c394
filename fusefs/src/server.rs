//! The FUSE server: carries the kernel's questions to the tree and the tree's answers back.
//!
//! The one thing that it decides is whether a caller is inside the admitted PID namespace. It holds no
//! lock while it reads `/proc`, tells the audit, or answers.

mod answers;
mod gate;
mod returning;
mod watches;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use fuser::{
    BsdFileFlags, CopyFileRangeFlags, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, InitFlags, IoctlFlags, KernelConfig, LockOwner, OpenAccMode, OpenFlags, PollEvents,
    PollFlags, PollNotifier, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLseek, ReplyOpen, ReplyPoll, ReplyStatfs, ReplyWrite,
    ReplyXattr, Request, TimeOrNow, WriteFlags,
};
use parking_lot::Mutex;

pub(crate) use gate::Gate;
pub(crate) use watches::Watches;

use crate::errno::errno;
use crate::name::{NAME_BYTES_MAX, SubtreeId};
use crate::namespace::is_own_thread;
use crate::nodeid::{Ino, ROOT};
use crate::tree::{Found, Listing, Refusal};
use answers::{answer_attribute, attr};
use gate::Caller;

/// How long the kernel may remember attributes, and names where it can be told to forget them all.
/// Correctness comes from stale answers and from notices, not from this.
const REMEMBERED: Duration = Duration::from_hours(1);

/// How long names are remembered where the kernel cannot be told.
const REMEMBERED_BRIEFLY: Duration = Duration::from_secs(1);

/// Node ids are never used again for something else, so one generation is enough.
const GENERATION: Generation = Generation(1);

/// No page of a secret in the kernel's cache, and no question at each `close`.
const OPENED: FopenFlags = FopenFlags::FOPEN_DIRECT_IO.union(FopenFlags::FOPEN_NOFLUSH);

const BLOCK_BYTES: u32 = 4096;

/// There is something to read.
const READABLE: PollEvents = PollEvents::POLLIN.union(PollEvents::POLLRDNORM);

/// What the kernel says of any file that cannot be waited for.
const ALWAYS: PollEvents = READABLE.union(PollEvents::POLLOUT).union(PollEvents::POLLWRNORM);

/// What the handshake found out; told to the one who started the server.
#[derive(Default)]
pub(crate) struct Handshake {
    /// True if the kernel forgets all names when told.
    pub(crate) forgets_names: AtomicBool,
    /// What the kernel offered.
    pub(crate) offered: AtomicU64,
}

pub(crate) struct Server {
    gate: Arc<Gate>,
    handshake: Arc<Handshake>,
    watches: Arc<Watches>,
    /// The one subtree of a superblock that has no other: its root is that of the superblock.
    alone: Option<SubtreeId>,
    /// What open directories list, so that a listing is of one moment.
    /// With their directories: a number may be one that a server before this one gave.
    listings: Mutex<BTreeMap<u64, (Ino, Arc<Listing>)>>,
    handles_given: AtomicU64,
}

impl Server {
    pub(crate) fn new(
        gate: Arc<Gate>,
        handshake: Arc<Handshake>,
        watches: Arc<Watches>,
        alone: Option<SubtreeId>,
    ) -> Self {
        // Not those of a process before this one, whose descriptors may still be open.
        let first = (u64::from(std::process::id()) << 32) | 1;
        let (listings, handles_given) = (Mutex::default(), AtomicU64::new(first));
        Self { gate, handshake, watches, alone, listings, handles_given }
    }

    fn fresh_handle(&self) -> u64 {
        self.handles_given.fetch_add(1, Ordering::Relaxed)
    }

    /// The node that the kernel means.
    fn node(&self, ino: INodeNo) -> Ino {
        let top = self.alone.filter(|_| ino.0 == ROOT.0).and_then(|id| self.gate.tree().top(id));
        top.unwrap_or(Ino(ino.0))
    }

    /// Opens the node that tells of changes, if this is one.
    fn watch(&self, request: &Request, ino: Ino) -> Option<Result<u64, Refusal>> {
        let news = self.gate.watch(Caller::of(request), ino)?;
        Some(news.and_then(|news| {
            let handle = self.fresh_handle();
            let has_room = self.watches.open(handle, news.subtree, news.changes);
            if has_room { Ok(handle) } else { Err(Refusal::TooManyOpen) }
        }))
    }

    /// What a descriptor of that node reads.
    fn told(&self, ino: Ino, handle: u64, offset: u64) -> Option<Arc<str>> {
        let (news, _) = self.gate.tree().news(ino)?;
        let now = || {
            let tree = self.gate.tree();
            let changes = tree.news(ino).map_or(news.changes, |(news, _)| news.changes);
            (changes, tree.versions(news.subtree))
        };
        Some(self.watches.read(handle, news.subtree, offset, now))
    }

    fn find(&self, request: &Request, parent: Ino, name: &OsStr) -> Result<Found, Refusal> {
        if parent != ROOT {
            return self.gate.lookup(Caller::of(request), parent, name.as_bytes());
        }
        if name.len() > NAME_BYTES_MAX {
            return Err(Refusal::NameTooLong);
        }
        // Only the daemon has a descriptor of the hidden root, and only to clone a subtree of it.
        if !is_own_thread(request.pid()) {
            return Err(Refusal::NoEntry);
        }
        self.gate.tree().subtree_named(name.as_bytes())
    }

    fn remembered(&self, found: &Found) -> Duration {
        if !found.lasting {
            Duration::ZERO
        } else if self.handshake.forgets_names.load(Ordering::Relaxed) {
            REMEMBERED
        } else {
            REMEMBERED_BRIEFLY
        }
    }

    /// The listing that a directory was opened with; that of now after a change of daemons.
    fn listed(&self, ino: Ino, handle: FileHandle) -> Result<Arc<Listing>, Refusal> {
        let (now, _) = self.gate.tree().listing(ino)?;
        let listings = self.listings.lock();
        let given = listings.get(&handle.0).filter(|(of, _)| *of == ino);
        Ok(given.map_or(now, |(_, listing)| Arc::clone(listing)))
    }
}

impl Filesystem for Server {
    fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        self.handshake.offered.store(config.capabilities().bits(), Ordering::Relaxed);
        // A kernel without these serves as well. An open by file handle, which older kernels cannot
        // turn off, is an ordinary request and has to pass the gate.
        let wishes = InitFlags::FUSE_NO_EXPORT_SUPPORT
            | InitFlags::FUSE_PARALLEL_DIROPS
            | InitFlags::FUSE_HAS_RESEND;
        let granted = config.capabilities() & wishes;
        config.add_capabilities(granted).map_err(|_| io::ErrorKind::Unsupported.into())
    }

    fn destroy(&mut self) {
        self.gate.close();
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match self.find(request, self.node(parent), name) {
            Ok(found) => reply.entry_with_ttls(
                &REMEMBERED,
                &self.remembered(&found),
                &attr(&found.attributes),
                GENERATION,
            ),
            // A plain error is not remembered, so a name that comes later is seen at once.
            Err(refusal) => reply.error(errno(refusal)),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let ino = self.node(ino);
        let attributes = self.gate.tree().attributes(ino);
        match attributes {
            Ok(attributes) => reply.attr(&REMEMBERED, &attr(&attributes)),
            Err(refusal) => reply.error(errno(refusal)),
        }
    }

    fn open(&self, request: &Request, ino: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        let ino = Ino(ino.0);
        let opened = if flags.acc_mode() != OpenAccMode::O_RDONLY {
            Err(Refusal::ReadOnly)
        } else if let Some(watched) = self.watch(request, ino) {
            watched
        } else {
            // The node id alone says which version is read, so a handle would add nothing.
            self.gate.open(Caller::of(request), ino).map(|()| 0)
        };
        match opened {
            Ok(handle) => reply.opened(FileHandle(handle), OPENED),
            Err(refusal) => reply.error(errno(refusal)),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        if let Some(text) = self.told(Ino(ino.0), handle.0, offset) {
            let from = usize::try_from(offset).unwrap_or(usize::MAX).min(text.len());
            let until = from.saturating_add(usize::try_from(size).unwrap_or(usize::MAX));
            let part = text.as_bytes().get(from..until.min(text.len()));
            return reply.data(part.unwrap_or_default());
        }
        // A read on behalf of a caller names the owner of its locks; one that fills pages for a
        // private map has no caller to name.
        let is_for_pages = lock_owner.is_none();
        let part = self.gate.tree().read(Ino(ino.0), offset, size, is_for_pages);
        match part {
            Ok((content, part)) => reply.data(content.expose().get(part).unwrap_or_default()),
            Err(refusal) => reply.error(errno(refusal)),
        }
    }

    fn release(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.watches.close(handle.0);
        self.gate.release(Ino(ino.0));
        reply.ok();
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // Or every `close` would wait for the daemon, even in a process that only inherited a file.
        reply.error(errno(Refusal::NotOffered));
    }

    fn opendir(&self, request: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let ino = self.node(ino);
        match self.gate.listing(Caller::of(request), ino) {
            Ok(listing) => {
                let handle = self.fresh_handle();
                self.listings.lock().insert(handle, (ino, listing));
                reply.opened(FileHandle(handle), FopenFlags::empty());
            }
            Err(refusal) => reply.error(errno(refusal)),
        }
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let listing = match self.listed(self.node(ino), handle) {
            Ok(listing) => listing,
            Err(refusal) => return reply.error(errno(refusal)),
        };
        let dots = [".", ".."].map(|name| (ino, FileType::Directory, name));
        let files = listing.iter().map(|entry| {
            let kind = if entry.is_directory { FileType::Directory } else { FileType::RegularFile };
            (INodeNo(entry.ino.0), kind, &*entry.name)
        });
        let skipped = usize::try_from(offset).unwrap_or(usize::MAX);
        for (next, (ino, kind, name)) in (1..).zip(dots.into_iter().chain(files)).skip(skipped) {
            if reply.add(ino, next, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.listings.lock().remove(&handle.0);
        reply.ok();
    }

    fn statfs(&self, _: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let ino = self.node(ino);
        let room = self.gate.tree().room(ino);
        let blocks = room.bytes.div_ceil(u64::from(BLOCK_BYTES));
        let name_max = u32::try_from(NAME_BYTES_MAX).unwrap_or(u32::MAX);
        reply.statfs(blocks, 0, 0, room.files, 0, BLOCK_BYTES, name_max, BLOCK_BYTES);
    }

    fn getxattr(&self, _: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let ino = self.node(ino);
        let value = self.gate.tree().attribute(ino, name.as_bytes());
        answer_attribute(reply, size, value.map(String::into_bytes));
    }

    fn listxattr(&self, _: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let ino = self.node(ino);
        let names = self.gate.tree().attribute_names(ino);
        answer_attribute(reply, size, names);
    }

    fn lseek(&self, _: &Request, _: INodeNo, _: FileHandle, _: i64, _: i32, reply: ReplyLseek) {
        // The kernel's own answer is right for a file without holes.
        reply.error(errno(Refusal::NotOffered));
    }

    fn poll(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        waiter: PollNotifier,
        _: PollEvents,
        flags: PollFlags,
        reply: ReplyPoll,
    ) {
        let ino = Ino(ino.0);
        // Before the question: a change that comes meanwhile finds whom to wake.
        if flags.contains(PollFlags::FUSE_POLL_SCHEDULE_NOTIFY) {
            let tell = |all: &[u64]| self.gate.waiting(all);
            self.watches.wait(handle.0, waiter.handle().0, tell);
        }
        let news = self.gate.tree().news(ino);
        reply.poll(match news {
            None => ALWAYS,
            Some((news, _)) if self.watches.has_news(handle.0, news.changes) => READABLE,
            Some(_) => PollEvents::empty(),
        });
    }

    fn ioctl(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: IoctlFlags,
        _: u32,
        _: &[u8],
        _: u32,
        reply: ReplyIoctl,
    ) {
        reply.error(errno(Refusal::NoSuchControl));
    }

    // The superblock is read-only, so the kernel sends none of the following. They are refused all
    // the same, since whoever may change the superblock's flags must not thereby change a secret.

    fn setattr(
        &self,
        _: &Request,
        _: INodeNo,
        _: Option<u32>,
        _: Option<u32>,
        _: Option<u32>,
        _: Option<u64>,
        _: Option<TimeOrNow>,
        _: Option<TimeOrNow>,
        _: Option<SystemTime>,
        _: Option<FileHandle>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        reply: ReplyAttr,
    ) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn mknod(&self, _: &Request, _: INodeNo, _: &OsStr, _: u32, _: u32, _: u32, reply: ReplyEntry) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn mkdir(&self, _: &Request, _: INodeNo, _: &OsStr, _: u32, _: u32, reply: ReplyEntry) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn unlink(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEmpty) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn rmdir(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEmpty) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn symlink(&self, _: &Request, _: INodeNo, _: &OsStr, _: &Path, reply: ReplyEntry) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn rename(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: INodeNo,
        _: &OsStr,
        _: RenameFlags,
        reply: ReplyEmpty,
    ) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn link(&self, _: &Request, _: INodeNo, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        _: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn create(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: u32,
        _: u32,
        _: i32,
        reply: ReplyCreate,
    ) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn setxattr(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: &[u8],
        _: i32,
        _: u32,
        reply: ReplyEmpty,
    ) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn removexattr(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEmpty) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        _: u64,
        _: i32,
        reply: ReplyEmpty,
    ) {
        reply.error(errno(Refusal::ReadOnly));
    }

    fn copy_file_range(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        _: u64,
        _: CopyFileRangeFlags,
        reply: ReplyWrite,
    ) {
        // Copying out of a secret: the kernel falls back to reading and writing.
        reply.error(errno(Refusal::NotOffered));
    }
}
