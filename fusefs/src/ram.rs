//! The fallback for hosts without FUSE: in-memory files behind symlinks, in the layout that
//! Kubernetes uses.
//!
//! A file `token` links to `..data/token`, a directory `tls` links to `..data/tls`, and `..data`
//! links to the current revision's directory. A single rename replaces all files, and is visible to
//! inotify watchers of the directory. Opens are not audited, and open descriptors cannot be
//! revoked. A file that has not changed is a hard link to its previous revision.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, inotify};
use rustix::io::Errno;
use rustix::mount::{FsMountFlags, FsOpenFlags};

use crate::FileName;
use crate::mount::{self, RESTRICTED};
use crate::saturate;
use crate::tree::{File, SET_DIRECTORY, round_up_to_pages};

/// The temporary symlink that is renamed over [`SET_DIRECTORY`].
const NEXT_SET: &str = "..next";

const DIRECTORY_MODE: Mode = Mode::from_raw_mode(0o755);

/// A task's in-memory files, on a tmpfs with swapping disabled, or on a ramfs if the kernel does
/// not allow that. This handle has write access, while the task gets a read-only mount.
pub struct RamFiles {
    root: OwnedFd,
    revisions: Mutex<Revisions>,
}

#[derive(Default)]
struct Revisions {
    /// The current revision.
    current: u64,
    /// Its files, if this process wrote them.
    files: Vec<File>,
    /// Earlier revisions and when each was replaced. They are kept because a process may have just
    /// followed the old symlink.
    replaced: VecDeque<(u64, Instant)>,
    /// The size of the largest revision so far.
    bytes_max: usize,
    /// The removed revisions that are still open, by the ID of a watch on their directory.
    pinned: BTreeMap<i32, Sizes>,
}

/// The memory that each of some files needs, by inode number.
type Sizes = BTreeMap<u64, usize>;

/// A ramfs does not report its usage, but we can tell when a revision is freed. A file that is open
/// keeps its directory alive, and the kernel removes a directory's watches only with the directory.
static WATCHER: LazyLock<Option<OwnedFd>> =
    LazyLock::new(|| inotify::init(inotify::CreateFlags::CLOEXEC).ok());

/// What an open revision costs apart from its files. This also limits the number of watches.
const PINNED_REVISION_BYTES: usize = 64 << 10;

/// How long a replaced revision is kept, and the maximum number kept.
const REPLACED_RETENTION: Duration = Duration::from_secs(1);
const REPLACED_MAX: usize = 16;
/// The limit on the total size of replaced revisions. The most recent one is always kept.
const REPLACED_BYTES_MAX: usize = 4 << 20;

impl RamFiles {
    /// Creates an in-memory file system that contains `files`.
    ///
    /// If the user namespace does not map a file's owner or group, the file keeps the caller's
    /// owner and group. Its mode is still set.
    pub fn publish(files: &[File]) -> io::Result<Self> {
        Self::publish_within(files, None)
    }

    /// Like [`RamFiles::publish`], with a limit on the file system's size. A ramfs ignores it.
    pub fn publish_within(files: &[File], bytes_max: Option<u64>) -> io::Result<Self> {
        let root = create_writable_mount(bytes_max)?;
        let published = Self { root, revisions: Mutex::default() };
        published.replace(files)?;
        Ok(published)
    }

    /// Takes over files created by another process, discarding any revision that it left
    /// unfinished.
    pub fn resume(root: OwnedFd) -> io::Result<Self> {
        let target = rustix::fs::readlinkat(&root, SET_DIRECTORY, Vec::new())?;
        let number = target.to_str().ok().and_then(|text| text.strip_prefix("..")?.parse().ok());
        let current: u64 = number.ok_or(io::ErrorKind::InvalidData)?;
        let oldest = current.saturating_sub(saturate(2 * REPLACED_MAX));
        let replaced = (oldest..current).map(|number| (number, Instant::now())).collect();
        let revisions = Mutex::new(Revisions { current, replaced, ..Revisions::default() });
        let resumed = Self { root, revisions };
        // Remove the temporary symlink and the unfinished revision. Ignore errors, because they
        // exist only if the previous process was interrupted.
        rustix::fs::unlinkat(&resumed.root, NEXT_SET, AtFlags::empty()).ok();
        resumed.remove(current + 1).ok();
        Ok(resumed)
    }

    /// Returns the descriptor to pass to [`RamFiles::resume`].
    pub fn root(&self) -> BorrowedFd<'_> {
        self.root.as_fd()
    }

    /// Returns a detached, read-only mount of the files with `nosuid`, `nodev` and `noexec`.
    pub fn tree(&self) -> io::Result<OwnedFd> {
        mount::make_read_only(mount::clone_mount(&self.root)?)
    }

    /// Replaces all files atomically. Open descriptors keep their old contents.
    pub fn replace(&self, files: &[File]) -> io::Result<()> {
        let mut revisions = self.revisions.lock();
        let next = revisions.current + 1;
        let written = self.write(next, files, &revisions.files).and_then(|()| {
            rustix::fs::symlinkat(revision_directory(next), &self.root, NEXT_SET)?;
            Ok(rustix::fs::renameat(&self.root, NEXT_SET, &self.root, SET_DIRECTORY)?)
        });
        if let Err(error) = written {
            // Discard the partial revision and keep the current one.
            self.remove(next).ok();
            return Err(error);
        }

        let previous = std::mem::replace(&mut revisions.current, next);
        revisions.files = files.to_vec();
        revisions.replaced.push_back((previous, Instant::now()));
        let bytes = files.iter().map(|file| round_up_to_pages(file.content.len())).sum();
        revisions.bytes_max = revisions.bytes_max.max(bytes);
        drop(revisions);

        self.remove_replaced(REPLACED_RETENTION);
        self.link(files)
    }

    /// Removes the revisions that were replaced longer than `age` ago, or that exceed the limits.
    pub fn remove_replaced(&self, age: Duration) {
        let mut revisions = self.revisions.lock();
        let is_expired = |(_, replaced_at): &(u64, Instant)| replaced_at.elapsed() > age;
        let max_kept = (REPLACED_BYTES_MAX / revisions.bytes_max.max(1)).clamp(1, REPLACED_MAX);
        while revisions.replaced.len() > max_kept
            || revisions.replaced.front().is_some_and(is_expired)
        {
            let oldest = revisions.replaced.pop_front();
            revisions.pinned.extend(oldest.and_then(|(number, _)| self.remove_and_watch(number)));
        }
    }

    /// Removes a revision. If it stays in memory because it is open, returns a watch on it.
    fn remove_and_watch(&self, number: u64) -> Option<(i32, Sizes)> {
        let name = revision_directory(number);
        let sizes = sizes(self.root(), &name).ok()?;

        let path = format!("/proc/self/fd/{}/{name}", self.root.as_raw_fd());
        let watch = WATCHER.as_ref().and_then(|watcher| {
            inotify::add_watch(watcher, path, inotify::WatchFlags::DELETE_SELF).ok()
        });
        self.remove(number).ok();

        watch.filter(|watch| live_watches().contains(watch)).map(|watch| (watch, sizes))
    }

    /// Empties and removes a file in all replaced revisions.
    pub fn erase_replaced(&self, name: &FileName) {
        for (number, _) in &self.revisions.lock().replaced {
            let path = format!("{}/{}", revision_directory(*number), name.as_str());
            // Ignore errors, because a revision may not have the file.
            truncate(self.root(), &path).and_then(|()| remove(self.root(), &path)).ok();
        }
    }

    /// Returns an upper bound on the memory used by revisions older than the previous one.
    pub fn old_bytes(&self) -> usize {
        let pinned = self.pinned_bytes();
        let revisions = self.revisions.lock();
        revisions.replaced.len().saturating_sub(1) * revisions.bytes_max + pinned
    }

    /// Returns an upper bound on the memory used by removed revisions that are still open.
    pub fn pinned_bytes(&self) -> usize {
        let mut revisions = self.revisions.lock();
        if revisions.pinned.is_empty() {
            return 0;
        }
        let live = live_watches();
        revisions.pinned.retain(|watch, _| live.contains(watch));

        // Revisions share their unchanged files, with each other and with the current one.
        let mut files: Sizes = revisions.pinned.values().flat_map(Sizes::clone).collect();
        let current = sizes(self.root(), &revision_directory(revisions.current));
        for inode in current.unwrap_or_default().keys() {
            files.remove(inode);
        }
        files.values().sum::<usize>() + revisions.pinned.len() * PINNED_REVISION_BYTES
    }

    /// Returns whether there are no visible files.
    pub fn is_empty(&self) -> io::Result<bool> {
        Ok(list_names(self.root.as_fd())?.is_empty())
    }

    /// Truncates the files after the task has stopped, so that open descriptors read nothing.
    /// Descriptors into revisions that were already removed are not affected.
    pub fn truncate_all(&self) {
        let mut revisions = self.revisions.lock();
        revisions.files.clear();
        let replaced = revisions.replaced.iter().map(|(number, _)| *number);
        for number in replaced.chain([revisions.current]) {
            // Ignore errors, because the revision may already have been removed.
            self.truncate(number).ok();
        }
    }

    /// Writes the directory of revision `number`. A file that is unchanged since `previous` becomes
    /// a hard link, or a new copy if linking fails.
    fn write(&self, number: u64, files: &[File], previous: &[File]) -> io::Result<()> {
        let directory_name = revision_directory(number);
        rustix::fs::mkdirat(&self.root, &directory_name, Mode::RWXU)?;
        let directory = open_directory(self.root.as_fd(), &directory_name)?;

        // Sorted, so that parents are created before their children.
        let subdirs: BTreeSet<&str> =
            files.iter().flat_map(|file| file.name.directories()).collect();
        for subdir in subdirs {
            rustix::fs::mkdirat(&directory, subdir, Mode::RWXU)?;
            rustix::fs::chmodat(&directory, subdir, DIRECTORY_MODE, AtFlags::empty())?;
        }

        let previous: BTreeMap<_, _> = previous.iter().map(|file| (&file.name, file)).collect();
        for file in files {
            let name = file.name.as_str();
            let is_unchanged = previous.get(&file.name).is_some_and(|old| old.is_identical(file));
            let source = format!("{}/{name}", revision_directory(number - 1));
            let is_linked = is_unchanged
                && rustix::fs::linkat(&self.root, source, &directory, name, AtFlags::empty())
                    .is_ok();
            if !is_linked {
                write(&directory, file)?;
            }
        }

        // Set the mode explicitly, so that the umask has no effect.
        Ok(rustix::fs::fchmod(&directory, DIRECTORY_MODE)?)
    }

    /// Creates a symlink for each top-level name and removes all others. Each link gets the owner
    /// of the first file under that name.
    fn link(&self, files: &[File]) -> io::Result<()> {
        let mut stale: BTreeSet<String> = list_names(self.root.as_fd())?;
        let mut linked = BTreeSet::new();
        for file in files {
            let name = file.name.directories().next().unwrap_or(file.name.as_str());
            let has_link = !linked.insert(name) || stale.remove(name);
            if has_link {
                continue;
            }

            rustix::fs::symlinkat(format!("{SET_DIRECTORY}/{name}"), &self.root, name)?;
            let owner = Some(Uid::from_raw(file.uid));
            let group = Some(Gid::from_raw(file.gid));
            let flags = AtFlags::SYMLINK_NOFOLLOW;
            ignore_chown_denied(rustix::fs::chownat(&self.root, name, owner, group, flags))?;
        }

        for name in stale {
            rustix::fs::unlinkat(&self.root, name, AtFlags::empty())?;
        }
        Ok(())
    }

    fn truncate(&self, number: u64) -> io::Result<()> {
        truncate(self.root.as_fd(), &revision_directory(number))
    }

    fn remove(&self, number: u64) -> io::Result<()> {
        remove(self.root.as_fd(), &revision_directory(number))
    }
}

fn open_directory(parent: BorrowedFd<'_>, name: &str) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::openat(parent, name, flags, Mode::empty())
}

/// Empties a file, or all files below a directory.
fn truncate(parent: BorrowedFd<'_>, name: &str) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match rustix::fs::openat(parent, name, flags | OFlags::NONBLOCK, Mode::empty()) {
        Err(Errno::ISDIR) => for_each_in(parent, name, truncate).map(drop),
        // A reader holds a lease on the file, so opening it could block this process for 45
        // seconds. Remove the file instead.
        Err(Errno::WOULDBLOCK) => remove(parent, name),
        result => Ok(result.map(drop)?),
    }
}

/// Removes a file or a directory tree.
fn remove(parent: BorrowedFd<'_>, name: &str) -> io::Result<()> {
    match rustix::fs::unlinkat(parent, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => {
            for_each_in(parent, name, remove)?;
            Ok(rustix::fs::unlinkat(parent, name, AtFlags::REMOVEDIR)?)
        }
        result => Ok(result?),
    }
}

/// Returns the size of a file, or of all files below a directory.
fn sizes(parent: BorrowedFd<'_>, name: &str) -> io::Result<Sizes> {
    let stat = rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    if FileType::from_raw_mode(stat.st_mode).is_dir() {
        return Ok(for_each_in(parent, name, sizes)?.into_iter().flatten().collect());
    }
    Ok([(stat.st_ino, round_up_to_pages(stat.st_size.try_into().unwrap_or(0)))].into())
}

/// Returns the IDs of the watches whose directories still exist.
fn live_watches() -> BTreeSet<i32> {
    let Some(watcher) = WATCHER.as_ref() else { return BTreeSet::new() };
    let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", watcher.as_raw_fd()));

    // Each watch has a line such as `inotify wd:1f ino:9e7e`.
    let info = info.unwrap_or_default();
    let ids = info.split_whitespace().filter_map(|word| word.strip_prefix("wd:"));
    ids.filter_map(|id| i32::from_str_radix(id, 16).ok()).collect()
}

fn for_each_in<T>(
    parent: BorrowedFd<'_>,
    name: &str,
    action: fn(BorrowedFd<'_>, &str) -> io::Result<T>,
) -> io::Result<Vec<T>> {
    let directory = open_directory(parent, name)?;
    list_names(directory.as_fd())?.iter().map(|name| action(directory.as_fd(), name)).collect()
}

fn revision_directory(number: u64) -> String {
    format!("..{number}")
}

/// Lists a directory, skipping the file system's internal names.
fn list_names(directory: BorrowedFd<'_>) -> io::Result<BTreeSet<String>> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let mut names = BTreeSet::new();
    for entry in Dir::new(rustix::fs::openat(directory, ".", flags, Mode::empty())?)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name != "." && !name.starts_with("..") {
            names.insert(name);
        }
    }
    Ok(names)
}

/// Creates an unlinked file that contains `bytes` and is never swapped.
pub fn anonymous_file(bytes: &[u8]) -> io::Result<OwnedFd> {
    // On Linux 5.10, ramfs does not support `O_TMPFILE`.
    let root = create_writable_mount(None)?;
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
    let mut file = std::fs::File::from(rustix::fs::openat(&root, "file", flags, Mode::empty())?);
    rustix::fs::unlinkat(&root, "file", AtFlags::empty())?;
    io::Write::write_all(&mut file, bytes)?;
    Ok(file.into())
}

/// Creates a new, detached file system.
fn create_writable_mount(bytes_max: Option<u64>) -> io::Result<OwnedFd> {
    let context = match create_superblock("tmpfs", &["noswap"], bytes_max) {
        Ok(context) => context,
        // Older kernels do not support `noswap`, and it is not allowed in a user namespace.
        Err(Errno::INVAL | Errno::PERM) => create_superblock("ramfs", &[], None)?,
        Err(errno) => return Err(errno.into()),
    };
    Ok(rustix::mount::fsmount(context.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, RESTRICTED)?)
}

fn create_superblock(kind: &str, flags: &[&str], size: Option<u64>) -> Result<OwnedFd, Errno> {
    let context = rustix::mount::fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    rustix::mount::fsconfig_set_string(context.as_fd(), "source", "fusefs")?;
    rustix::mount::fsconfig_set_string(context.as_fd(), "mode", "0755")?;
    for flag in flags {
        rustix::mount::fsconfig_set_flag(context.as_fd(), *flag)?;
    }
    if let Some(size) = size {
        rustix::mount::fsconfig_set_string(context.as_fd(), "size", size.to_string())?;
    }
    rustix::mount::fsconfig_create(context.as_fd())?;
    Ok(context)
}

/// Creates a file with its contents, owner, mode and modification time.
fn write(directory: &OwnedFd, file: &File) -> io::Result<()> {
    // Keep the file private until its final owner and mode are set.
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let private = Mode::RUSR | Mode::WUSR;
    let mut fd =
        std::fs::File::from(rustix::fs::openat(directory, file.name.as_str(), flags, private)?);
    io::Write::write_all(&mut fd, file.content.expose())?;

    let owner = Uid::from_raw(file.uid);
    let group = Gid::from_raw(file.gid);
    ignore_chown_denied(rustix::fs::fchown(&fd, Some(owner), Some(group)))?;
    rustix::fs::fchmod(&fd, Mode::from_raw_mode(file.mode & 0o777))?;

    let modified = timespec(file.modified_ns);
    let times = Timestamps { last_access: modified, last_modification: modified };
    rustix::fs::utimensat(directory, file.name.as_str(), &times, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(())
}

/// Ignores the `chown` errors that occur when the user namespace does not map the owner or does not
/// allow ownership changes.
fn ignore_chown_denied(result: Result<(), Errno>) -> Result<(), Errno> {
    match result {
        Err(Errno::INVAL | Errno::PERM) => Ok(()),
        other => other,
    }
}

fn timespec(ns: i64) -> Timespec {
    const SECOND: i64 = 1_000_000_000;
    Timespec { tv_sec: ns.div_euclid(SECOND), tv_nsec: ns.rem_euclid(SECOND) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Exercises the fallbacks for Linux 5.10 on any kernel.
    #[test]
    #[ignore = "needs root: run .ci/run"]
    fn files_can_be_replaced_after_fallback_clone() {
        let files = RamFiles::publish(&[]).unwrap();
        let tree = mount::attach_and_clone(&files.root).unwrap();
        let tree = mount::remount_and_clone(&tree).unwrap();
        assert_eq!(rustix::fs::mkdirat(&tree, "new", Mode::RWXU), Err(Errno::ROFS));
        files.replace(&[]).unwrap();
        let target = rustix::fs::readlinkat(&tree, SET_DIRECTORY, Vec::new()).unwrap();
        assert_eq!(target.to_str(), Ok("..2"));
        let resumed = RamFiles::resume(files.root.try_clone().unwrap()).unwrap();
        resumed.replace(&[]).unwrap();
        assert_eq!(resumed.revisions.lock().current, 3);
    }

    #[test]
    #[ignore = "needs root: run .ci/run"]
    fn pruned_files_count_as_used_memory_while_still_open() {
        let content =
            coffer_memory::Guarded::filled(REPLACED_BYTES_MAX / 8, |buffer| buffer.fill(1));
        let content = std::sync::Arc::new(content.unwrap());
        let file = |number: u8| File {
            name: FileName::parse(&number.to_string()).unwrap(),
            uid: 0,
            gid: 0,
            mode: 0o444,
            object: String::new(),
            version: 1,
            inputs_hash: 0,
            modified_ns: 0,
            content: std::sync::Arc::clone(&content),
        };
        let mut files: Vec<_> = (0..8).map(file).collect();
        let ram_files = RamFiles::publish(&files).unwrap();
        (0..3).for_each(|_| ram_files.replace(&files).unwrap());
        assert_eq!(ram_files.revisions.lock().replaced.len(), 1);
        assert_eq!(ram_files.old_bytes(), 0);

        // A file that has not changed costs nothing more.
        let open =
            |name, flags| rustix::fs::openat(&ram_files.root, name, flags, Mode::empty()).unwrap();
        let open_files = [open("0", OFlags::RDONLY), open("1", OFlags::PATH)];
        (0..2).for_each(|_| ram_files.replace(&files).unwrap());
        assert_eq!(ram_files.old_bytes(), PINNED_REVISION_BYTES);

        // It counts once it changes, although it was opened through an earlier revision.
        files.iter_mut().take(2).for_each(|file| file.modified_ns = 1);
        (0..2).for_each(|_| ram_files.replace(&files).unwrap());
        assert_eq!(ram_files.old_bytes(), PINNED_REVISION_BYTES + 2 * content.len());
        drop(open_files);
        assert_eq!(ram_files.old_bytes(), 0);

        drop(open("..7", OFlags::PATH));
        ram_files.remove_replaced(Duration::ZERO);
        assert_eq!(open_directory(ram_files.root(), "..7").unwrap_err(), Errno::NOENT);
    }

    #[test]
    fn negative_timestamps_have_positive_nanoseconds() {
        for (ns, expected) in
            [(0, (0, 0)), (1_500_000_000, (1, 500_000_000)), (-1, (-1, 999_999_999))]
        {
            let time = timespec(ns);
            assert_eq!((time.tv_sec, time.tv_nsec), expected, "{ns}");
        }
    }
}
