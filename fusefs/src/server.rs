//! The FUSE server, which passes kernel requests to the tree and sends back the replies.
//!
//! The only decision that the server makes itself is whether a caller is inside the task's PID
//! namespace. It holds no lock while it reads `/proc`, records an open, or replies.

mod gate;
mod replies;
mod retries;
mod watches;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use fuser::{
    CopyFileRangeFlags, FallocateFlags, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, InitFlags, IoctlFlags, KernelConfig, LockOwner, Mode, OpenAccMode, OpenFlags, Owner,
    PollEvents, PollNotifier, RenameFlags, ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLseek, ReplyOpen, ReplyPoll,
    ReplyStatfs, ReplyWrite, ReplyXattr, Request, SecurityContext, SetAttr, Whence, WriteFlags,
    XattrFlags,
};
use parking_lot::Mutex;

pub(crate) use gate::Gate;
pub(crate) use watches::Watches;

use crate::errno::errno;
use crate::name::{NAME_BYTES_MAX, SubtreeId};
use crate::namespace::is_own_thread;
use crate::nodeid::{Ino, ROOT};
use crate::saturate;
use crate::tree::{FsError, Listing, LookupResult, read_range};
use gate::Caller;
use replies::{attr, reply_xattr};

/// How long the kernel may cache attributes, and also names if it supports invalidating them all at
/// once. Correctness relies on `ESTALE` replies and notifications, not on this TTL.
const CACHE_TTL: Duration = Duration::from_hours(1);

/// How long names are cached on kernels that cannot invalidate them all at once.
const SHORT_CACHE_TTL: Duration = Duration::from_secs(1);

/// Node IDs are never reused, so one generation is enough.
const GENERATION: Generation = Generation(1);

/// The flags for every opened file. They keep secrets out of the page cache, and avoid a flush
/// request on each `close`.
const OPEN_FLAGS: FopenFlags = FopenFlags::FOPEN_DIRECT_IO.union(FopenFlags::FOPEN_NOFLUSH);

const BLOCK_BYTES: u32 = 4096;

/// The poll events for a descriptor with data to read.
const READABLE: PollEvents = PollEvents::POLLIN.union(PollEvents::POLLRDNORM);

/// The poll events that the kernel reports for files that do not support polling.
const ALWAYS_READY: PollEvents = READABLE.union(PollEvents::POLLOUT).union(PollEvents::POLLWRNORM);

/// The results of the FUSE handshake, shared with the code that started the server.
#[derive(Default)]
pub(crate) struct Handshake {
    /// Whether the kernel supports invalidating all names at once.
    pub(crate) forgets_names: AtomicBool,
    /// The capability flags that the kernel offered.
    pub(crate) capabilities: AtomicU64,
}

pub(crate) struct Server {
    gate: Arc<Gate>,
    handshake: Arc<Handshake>,
    watches: Arc<Watches>,
    /// Set if the superblock serves a single subtree, whose root is then the superblock's root.
    single_subtree: Option<SubtreeId>,
    /// A snapshot of each open directory, so that listings are consistent. The directory's node ID
    /// is stored too, because a handle may have been issued by a previous server.
    listings: Mutex<BTreeMap<u64, (Ino, Arc<Listing>)>>,
    next_handle: AtomicU64,
}

impl Server {
    pub(crate) fn new(
        gate: Arc<Gate>,
        handshake: Arc<Handshake>,
        watches: Arc<Watches>,
        single_subtree: Option<SubtreeId>,
    ) -> Self {
        // Start the handle numbers at a value derived from the PID, so that they do not collide
        // with handles that a previous daemon issued and that may still be open.
        let first_handle = (u64::from(std::process::id()) << 32) | 1;
        let listings = Mutex::default();
        let next_handle = AtomicU64::new(first_handle);
        Self { gate, handshake, watches, single_subtree, listings, next_handle }
    }

    fn fresh_handle(&self) -> u64 {
        self.next_handle.fetch_add(1, Ordering::Relaxed)
    }

    /// Translates the kernel's node ID to the ID that the tree uses. They differ only for the root
    /// of a superblock that serves a single subtree.
    fn node(&self, ino: INodeNo) -> Ino {
        let subtree = if ino.0 == ROOT.0 { self.single_subtree } else { None };
        let top = subtree.and_then(|id| self.gate.tree().top_directory(id));
        top.unwrap_or(Ino(ino.0))
    }

    /// Opens `..events`, or returns `None` if `ino` is a different node.
    fn watch(&self, request: &Request, ino: Ino) -> Option<Result<u64, FsError>> {
        let change_state = self.gate.watch(Caller::from_request(request), ino)?;
        Some(change_state.and_then(|change_state| {
            let handle = self.fresh_handle();
            let is_registered =
                self.watches.open(handle, change_state.subtree, change_state.changes);
            if is_registered { Ok(handle) } else { Err(FsError::TooManyOpen) }
        }))
    }

    /// Returns the text for a read of `..events`, or `None` if `ino` is a different node.
    fn read_events(&self, ino: Ino, handle: u64, offset: u64) -> Option<Arc<str>> {
        let (change_state, _) = self.gate.tree().change_count(ino)?;
        let snapshot = || {
            let tree = self.gate.tree();
            let changes = tree
                .change_count(ino)
                .map_or(change_state.changes, |(change_state, _)| change_state.changes);
            (changes, tree.versions(change_state.subtree))
        };
        Some(self.watches.read(handle, change_state.subtree, offset, snapshot))
    }

    fn find(&self, request: &Request, parent: Ino, name: &OsStr) -> Result<LookupResult, FsError> {
        if parent != ROOT {
            return self.gate.lookup(Caller::from_request(request), parent, name.as_bytes());
        }
        if name.len() > NAME_BYTES_MAX {
            return Err(FsError::NameTooLong);
        }
        // Only the daemon has a descriptor for the hidden root, which it uses only to clone
        // subtrees.
        if !is_own_thread(request.pid()) {
            return Err(FsError::NoEntry);
        }
        self.gate.tree().lookup_subtree(name.as_bytes())
    }

    fn entry_ttl(&self, entry: &LookupResult) -> Duration {
        if !entry.cacheable {
            Duration::ZERO
        } else if self.handshake.forgets_names.load(Ordering::Relaxed) {
            CACHE_TTL
        } else {
            SHORT_CACHE_TTL
        }
    }

    /// Returns the snapshot taken when the directory was opened, or the current listing if a
    /// previous daemon opened it.
    fn listing_for(&self, ino: Ino, handle: FileHandle) -> Result<Arc<Listing>, FsError> {
        let (current, _) = self.gate.tree().listing(ino)?;
        let listings = self.listings.lock();
        let snapshot = listings.get(&handle.0).filter(|(dir_ino, _)| *dir_ino == ino);
        Ok(snapshot.map_or(current, |(_, listing)| Arc::clone(listing)))
    }
}

impl Filesystem for Server {
    fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        self.handshake.capabilities.store(config.capabilities().bits(), Ordering::Relaxed);

        // Asynchronous reads would queue behind one limit that all tasks on this node share.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);

        // All of these flags are optional. Older kernels cannot disable opening by file handle, but
        // such an open is an ordinary request and still goes through the access check.
        let desired_flags = InitFlags::FUSE_NO_EXPORT_SUPPORT
            | InitFlags::FUSE_PARALLEL_DIROPS
            | InitFlags::FUSE_HAS_RESEND;
        let granted = config.capabilities() & desired_flags;
        config.add_capabilities(granted).map_err(|_| io::ErrorKind::Unsupported.into())
    }

    fn destroy(&self) {
        self.gate.close();
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match self.find(request, self.node(parent), name) {
            Ok(entry) => {
                let entry_ttl = self.entry_ttl(&entry);
                reply.entry_with_ttls(&CACHE_TTL, &entry_ttl, &attr(&entry.attributes), GENERATION);
            }
            // The kernel does not cache a plain error, so a name that is added later is visible
            // immediately.
            Err(error) => reply.error(errno(error)),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let ino = self.node(ino);
        let attributes = self.gate.tree().attributes(ino);
        match attributes {
            Ok(attributes) => reply.attr(&CACHE_TTL, &attr(&attributes)),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn open(&self, request: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let ino = Ino(ino.0);
        let result = if flags.acc_mode() != OpenAccMode::O_RDONLY {
            Err(FsError::ReadOnly)
        } else if let Some(watch_result) = self.watch(request, ino) {
            watch_result
        } else {
            // The node ID already identifies the version, so no file handle is needed.
            self.gate.open(Caller::from_request(request), ino).map(|()| 0)
        };
        match result {
            Ok(handle) => reply.opened(FileHandle(handle), OPEN_FLAGS),
            Err(error) => reply.error(errno(error)),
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
        if let Some(text) = self.read_events(Ino(ino.0), handle.0, offset) {
            let part = text.as_bytes().get(read_range(text.len(), offset, size));
            return reply.data(part.unwrap_or_default());
        }
        // An ordinary `read` call includes a lock owner. A read that fills the page cache for a
        // private mapping does not.
        let is_for_pages = lock_owner.is_none();
        let result = self.gate.tree().read(Ino(ino.0), offset, size, is_for_pages);
        match result {
            Ok((content, range)) => reply.data(content.expose().get(range).unwrap_or_default()),
            Err(error) => reply.error(errno(error)),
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
        // Report flush as unsupported, so that the kernel stops sending it. Otherwise every `close`
        // would wait for the daemon, even in a process that only inherited the descriptor.
        reply.error(errno(FsError::NotSupported));
    }

    fn opendir(&self, request: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let ino = self.node(ino);
        let listing = self.gate.listing(Caller::from_request(request), ino);
        match listing.and_then(|listing| self.gate.tree_mut().open_directory(ino).map(|()| listing))
        {
            Ok(listing) => {
                let handle = self.fresh_handle();
                self.listings.lock().insert(handle, (ino, listing));
                reply.opened(FileHandle(handle), FopenFlags::empty());
            }
            Err(error) => reply.error(errno(error)),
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
        let listing = match self.listing_for(self.node(ino), handle) {
            Ok(listing) => listing,
            Err(error) => return reply.error(errno(error)),
        };
        let dots = [".", ".."].map(|name| (ino, FileType::Directory, name));
        let files = listing.iter().map(|entry| {
            let kind = if entry.is_directory { FileType::Directory } else { FileType::RegularFile };
            (INodeNo(entry.ino.0), kind, &*entry.name)
        });
        let entries = (1..).zip(dots.into_iter().chain(files));
        for (next_offset, (ino, kind, name)) in entries.skip(saturate(offset)) {
            if reply.add(ino, next_offset, kind, name) {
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
        let closed = self.listings.lock().remove(&handle.0);
        if let Some((ino, _)) = closed {
            self.gate.tree_mut().release_directory(ino);
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let ino = self.node(ino);
        let usage = self.gate.tree().usage(ino);
        let blocks = usage.bytes.div_ceil(u64::from(BLOCK_BYTES));
        let name_max = saturate(NAME_BYTES_MAX);
        reply.statfs(blocks, 0, 0, usage.files, 0, BLOCK_BYTES, name_max, BLOCK_BYTES);
    }

    fn getxattr(&self, _: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let ino = self.node(ino);
        let value = self.gate.tree().attribute(ino, name.as_bytes());
        reply_xattr(reply, size, value.map(String::into_bytes));
    }

    fn listxattr(&self, _: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let ino = self.node(ino);
        let names = self.gate.tree().attribute_names(ino);
        reply_xattr(reply, size, names);
    }

    fn lseek(&self, _: &Request, _: INodeNo, _: FileHandle, _: u64, _: Whence, reply: ReplyLseek) {
        // Let the kernel handle seeks itself. Its default behavior is correct for a file without
        // holes.
        reply.error(errno(FsError::NotSupported));
    }

    fn poll(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        _: PollEvents,
        waiter: Option<PollNotifier>,
        reply: ReplyPoll,
    ) {
        let ino = Ino(ino.0);
        // Register the waiter before checking for changes, so that a concurrent change wakes it.
        if let Some(waiter) = waiter {
            let report = |waiters: &[u64]| self.gate.save_waiters(waiters);
            self.watches.register_waiter(handle.0, waiter.handle().0, report);
        }
        let change_state = self.gate.tree().change_count(ino);
        reply.poll(match change_state {
            None => ALWAYS_READY,
            Some((change_state, _)) if self.watches.has_changes(handle.0, change_state.changes) => {
                READABLE
            }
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
        reply.error(errno(FsError::UnknownIoctl));
    }

    // The superblock is read-only, so the kernel sends none of the following requests. Reject them
    // anyway, so that permission to change mount flags does not allow changing a secret.

    fn setattr(
        &self,
        _: &Request,
        _: INodeNo,
        _: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        reply.error(errno(FsError::ReadOnly));
    }

    fn mknod(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: FileType,
        _: Mode,
        _: Mode,
        _: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        reply.error(errno(FsError::ReadOnly));
    }

    fn mkdir(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        reply.error(errno(FsError::ReadOnly));
    }

    fn unlink(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEmpty) {
        reply.error(errno(FsError::ReadOnly));
    }

    fn rmdir(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEmpty) {
        reply.error(errno(FsError::ReadOnly));
    }

    fn symlink(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        reply.error(errno(FsError::ReadOnly));
    }

    fn rename(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: INodeNo,
        _: &OsStr,
        _: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        reply.error(errno(FsError::ReadOnly));
    }

    fn link(&self, _: &Request, _: INodeNo, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.error(errno(FsError::ReadOnly));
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
        reply.error(errno(FsError::ReadOnly));
    }

    fn create(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        reply.error(errno(FsError::ReadOnly));
    }

    fn setxattr(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: &[u8],
        _: XattrFlags,
        _: u32,
        _: bool,
        reply: ReplyEmpty,
    ) {
        reply.error(errno(FsError::ReadOnly));
    }

    fn removexattr(&self, _: &Request, _: INodeNo, _: &OsStr, reply: ReplyEmpty) {
        reply.error(errno(FsError::ReadOnly));
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        _: u64,
        _: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        reply.error(errno(FsError::ReadOnly));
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
        reply: ReplyCopyFileRange,
    ) {
        // When copying from a secret, this makes the kernel fall back to reading and writing.
        reply.error(errno(FsError::NotSupported));
    }
}
