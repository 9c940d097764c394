//! The FUSE server for the fault-injecting disk, which serves requests from the backing directory.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, SystemTime};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr,
    WriteFlags,
};

use super::{PendingFlush, Shared, lock};

/// A cache lifetime of zero. The kernel must not cache entries, because any of them may change
/// after a simulated power loss.
const NO_CACHE: Duration = Duration::ZERO;

pub(super) struct Server {
    shared: Arc<Shared>,
    open: Mutex<BTreeMap<u64, Arc<File>>>,
    next_handle: AtomicU64,
}

/// The open flag that makes file data bypass the page cache.
const DIRECT_IO: FopenFlags = FopenFlags::FOPEN_DIRECT_IO;

impl Server {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, open: Mutex::default(), next_handle: AtomicU64::new(0) }
    }

    fn path(&self, ino: INodeNo) -> io::Result<PathBuf> {
        lock(&self.shared.files).path(ino.0)
    }

    fn child(&self, parent: INodeNo, name: &OsStr) -> io::Result<PathBuf> {
        Ok(self.path(parent)?.join(name))
    }

    /// Checks whether the active faults allow a change.
    fn check_writable(&self, needs_space: bool) -> io::Result<()> {
        let faults = self.shared.faults();
        if faults.is_off || faults.fails_writes {
            return Err(rustix::io::Errno::IO.into());
        }
        if needs_space && faults.is_full {
            return Err(rustix::io::Errno::NOSPC.into());
        }
        Ok(())
    }

    fn insert_handle(&self, file: File) -> FileHandle {
        let handle = self.next_handle.fetch_add(1, Ordering::Relaxed);
        lock(&self.open).insert(handle, Arc::new(file));
        FileHandle(handle)
    }

    fn file_for_handle(&self, handle: FileHandle) -> io::Result<Arc<File>> {
        let handles = lock(&self.open);
        handles.get(&handle.0).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn lookup_attr(&self, parent: INodeNo, name: &OsStr) -> io::Result<FileAttr> {
        let path = self.child(parent, name)?;
        let metadata = fs::symlink_metadata(&path)?;
        Ok(attr(lock(&self.shared.files).inode_number(&path), &metadata))
    }

    fn create_file(
        &self,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
    ) -> io::Result<(FileAttr, File)> {
        self.check_writable(true)?;
        let path = self.child(parent, name)?;
        let mut options = File::options();
        let file = options.read(true).write(true).create_new(true).mode(mode).open(&path)?;
        file.set_permissions(fs::Permissions::from_mode(mode & 0o7777))?;
        let number = lock(&self.shared.files).record_creation(&path);
        self.shared.count_change(name);
        Ok((attr(number, &file.metadata()?), file))
    }

    fn make_dir(&self, parent: INodeNo, name: &OsStr, mode: u32) -> io::Result<FileAttr> {
        self.check_writable(true)?;
        let path = self.child(parent, name)?;
        fs::create_dir(&path)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(mode & 0o7777))?;
        let number = lock(&self.shared.files).record_creation(&path);
        Ok(attr(number, &fs::symlink_metadata(&path)?))
    }

    fn store(&self, ino: INodeNo, handle: FileHandle, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let file = self.file_for_handle(handle)?;
        let end = offset + u64::try_from(bytes.len()).expect("sizes fit in 64 bits");
        self.check_writable(end > file.metadata()?.len())?;
        let mut files = lock(&self.shared.files);
        files.changes(ino.0).before_write(&file, offset, bytes.len())?;
        file.write_all_at(bytes, offset)
    }

    fn set_attributes(
        &self,
        ino: INodeNo,
        mode: Option<u32>,
        size: Option<u64>,
    ) -> io::Result<FileAttr> {
        let path = self.path(ino)?;
        if let Some(mode) = mode {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode & 0o7777))?;
        }
        if let Some(size) = size {
            let file = File::options().read(true).write(true).open(&path)?;
            self.check_writable(size > file.metadata()?.len())?;
            lock(&self.shared.files).changes(ino.0).before_resize(&file, size)?;
            file.set_len(size)?;
        }
        Ok(attr(ino.0, &fs::symlink_metadata(&path)?))
    }

    fn remove_entry(&self, parent: INodeNo, name: &OsStr, is_dir: bool) -> io::Result<()> {
        self.check_writable(false)?;
        let path = self.child(parent, name)?;
        if is_dir && fs::read_dir(&path)?.next().is_some() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        fs::symlink_metadata(&path)?;
        lock(&self.shared.files).remove(&path)?;
        self.shared.count_change(name);
        Ok(())
    }

    /// Completes a flush immediately, after a delay, or once the disk stops hanging.
    fn schedule_flush(&self, flush: PendingFlush) {
        let faults = self.shared.faults();
        if faults.hangs {
            lock(&self.shared.waiting).push(flush);
        } else if faults.flush_ms > 0 {
            let shared = Arc::clone(&self.shared);
            thread::spawn(move || {
                thread::sleep(Duration::from_millis(faults.flush_ms));
                shared.finish(flush);
            });
        } else {
            self.shared.finish(flush);
        }
    }
}

fn attr(number: u64, metadata: &Metadata) -> FileAttr {
    let kind = if metadata.is_dir() { FileType::Directory } else { FileType::RegularFile };
    let time = |time: io::Result<SystemTime>| time.unwrap_or(SystemTime::UNIX_EPOCH);
    FileAttr {
        ino: INodeNo(number),
        size: metadata.len(),
        blocks: metadata.blocks(),
        atime: time(metadata.accessed()),
        mtime: time(metadata.modified()),
        ctime: time(metadata.modified()),
        crtime: time(metadata.modified()),
        kind,
        perm: u16::try_from(metadata.mode() & 0o7777).expect("the mode fits in twelve bits"),
        nlink: u32::try_from(metadata.nlink()).unwrap_or(1),
        uid: metadata.uid(),
        gid: metadata.gid(),
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

fn reply_empty(result: io::Result<()>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(errno(&error)),
    }
}

fn reply_entry(result: io::Result<FileAttr>, reply: ReplyEntry) {
    match result {
        Ok(attr) => reply.entry(&NO_CACHE, &attr, Generation(0)),
        Err(error) => reply.error(errno(&error)),
    }
}

fn errno(error: &io::Error) -> Errno {
    if error.kind() == io::ErrorKind::NotFound {
        return Errno::ENOENT;
    }
    Errno::from_i32(error.raw_os_error().unwrap_or_default())
}

impl Filesystem for Server {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        reply_entry(self.lookup_attr(parent, name), reply);
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.path(ino).and_then(fs::symlink_metadata) {
            Ok(metadata) => reply.attr(&NO_CACHE, &attr(ino.0, &metadata)),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let mode = changes.mode.map(|mode| mode.bits().into());
        match self.set_attributes(ino, mode, changes.size) {
            Ok(attr) => reply.attr(&NO_CACHE, &attr),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        reply_entry(self.make_dir(parent, name, (mode - umask).bits().into()), reply);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(self.remove_entry(parent, name, false), reply);
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(self.remove_entry(parent, name, true), reply);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let renamed = self.check_writable(false).and_then(|()| {
            let from = self.child(parent, name)?;
            let to = self.child(new_parent, new_name)?;
            let mut files = lock(&self.shared.files);
            match flags {
                RenameFlags::RENAME_EXCHANGE => files.exchange(&from, &to),
                _ => files.rename(&from, &to),
            }
        });
        reply_empty(renamed.map(|()| self.shared.count_change(new_name)), reply);
    }

    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let open_file = |path| File::options().read(true).write(true).open(path);
        match self.path(ino).and_then(open_file) {
            Ok(file) => reply.opened(self.insert_handle(file), DIRECT_IO),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        match self.create_file(parent, name, (mode - umask).bits().into()) {
            Ok((attr, file)) => {
                reply.created(&NO_CACHE, &attr, Generation(0), self.insert_handle(file), DIRECT_IO);
            }
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut bytes = vec![0; usize::try_from(size).expect("the size fits in usize")];
        let result = self.file_for_handle(handle).and_then(|file| {
            let mut filled = 0;
            while filled < bytes.len() {
                let position = offset + u64::try_from(filled).expect("the offset fits in u64");
                match file.read_at(&mut bytes[filled..], position)? {
                    0 => break,
                    count => filled += count,
                }
            }
            Ok(filled)
        });
        match result {
            Ok(count) => reply.data(&bytes[..count]),
            Err(error) => reply.error(errno(&error)),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.store(ino, handle, offset, bytes) {
            Ok(()) => reply.written(u32::try_from(bytes.len()).expect("requests are small")),
            Err(error) => reply.error(errno(&error)),
        }
    }

    /// Handles `close`, which does not make anything durable.
    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        lock(&self.open).remove(&handle.0);
        reply.ok();
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.schedule_flush(PendingFlush { ino: ino.0, is_directory: false, reply });
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.schedule_flush(PendingFlush { ino: ino.0, is_directory: true, reply });
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let listed = self.path(ino).and_then(fs::read_dir);
        let entries = match listed {
            Ok(entries) => entries.flatten(),
            Err(error) => return reply.error(errno(&error)),
        };
        let mut names: Vec<_> = entries.map(|entry| (entry.file_name(), entry.path())).collect();
        names.sort();
        let skipped = usize::try_from(offset).expect("the offset fits in usize");
        for (next_offset, (name, path)) in (1..).zip(names).skip(skipped) {
            let kind = if path.is_dir() { FileType::Directory } else { FileType::RegularFile };
            let number = lock(&self.shared.files).inode_number(&path);
            if reply.add(INodeNo(number), next_offset, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        // Always report plenty of free space. Low disk space is tested separately, on a small
        // tmpfs.
        reply.statfs(1 << 24, 1 << 23, 1 << 23, 1 << 20, 1 << 20, 4096, 255, 4096);
    }
}
