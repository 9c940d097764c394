//! Runs the same system calls against a task's secrets and against the same files on a read-only
//! tmpfs, and checks that both return the same data and errors.
//!
//! Known differences:
//! - Shared mappings are rejected, even read-only ones (`ENODEV`), because pages that outlive their
//!   descriptor could not be revoked. Private mappings work. Mappings need unsafe code, so they are
//!   not tested here.
//! - `listxattr` lists attributes for the secret's ID and version. A tmpfs has no built-in
//!   attributes.
//! - `epoll` accepts our files, because `..events` supports polling. A tmpfs returns `EPERM`.
//! - `st_blocks` is based on bytes, not pages. The directory has mode 0555.
//! - `..data` and `..events` can be opened but are not listed.

use std::fs;
use std::os::fd::{AsFd as _, OwnedFd};

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use rustix::fs::{
    Access, Advice, AtFlags, Dir, FallocateFlags, FlockOperation, MemfdFlags, Mode, OFlags,
    SeekFrom,
};
use rustix::io::Errno;
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags};

use crate::{MountedSubtree, file, needs_host_root, path_in};

const NAMES: [&str; 13] = [
    "token",
    "empty",
    "long",
    "closed",
    "absent",
    "token/below",
    "token/",
    "absent/below",
    ".",
    "..",
    "./token",
    "",
    "\u{1}",
];

const FLAGS: [OFlags; 16] = [
    OFlags::RDONLY,
    OFlags::RDONLY,
    OFlags::RDONLY,
    OFlags::WRONLY,
    OFlags::RDWR,
    OFlags::RDONLY.union(OFlags::TRUNC),
    OFlags::RDWR.union(OFlags::CREATE),
    OFlags::RDONLY.union(OFlags::CREATE).union(OFlags::EXCL),
    OFlags::RDWR.union(OFlags::TMPFILE),
    OFlags::RDONLY.union(OFlags::DIRECTORY),
    OFlags::PATH,
    OFlags::PATH.union(OFlags::NOFOLLOW),
    OFlags::RDONLY.union(OFlags::NOFOLLOW),
    OFlags::RDONLY.union(OFlags::NOATIME),
    OFlags::RDONLY.union(OFlags::NONBLOCK),
    OFlags::WRONLY.union(OFlags::APPEND),
];

/// A system call. Descriptors are indexed in the order in which they were opened.
#[derive(Clone, Debug)]
enum Call {
    Open { name: usize, flags: usize },
    Close(usize),
    Read(usize, usize),
    ReadAt(usize, u64, usize),
    Seek(usize, SeekFrom),
    Stat(usize),
    StatOpen(usize),
    Access(usize, Access),
    ReadLink(usize),
    List,
    Lock(usize, FlockOperation),
    CopyOut(usize, usize),
    SendOut(usize, usize),
    Truncate(usize, u64),
    Allocate(usize),
    Sync(usize),
    Advise(usize),
    ChangeMode(usize),
    Attribute(usize),
    Write(usize),
}

/// The parts of a call's result that must match on both file systems.
#[derive(Debug, PartialEq, Eq)]
enum CallResult {
    Done,
    Number(u64),
    Bytes(Vec<u8>),
    Names(Vec<String>),
    /// Mode, owner, group, link count, size and modification time.
    File(u32, u32, u32, u64, i64, (i64, u64)),
    Directory,
}

fn calls() -> impl Strategy<Value = Vec<Call>> {
    let name = || 0..NAMES.len();
    let fd_index = || 0..6_usize;
    let length = || prop_oneof![0..10_usize, 4_000..5_000_usize, Just(300_000)];
    let offset = || prop_oneof![0..10_u64, 3_000..5_000_u64, Just(1 << 62), Just(u64::MAX >> 1)];
    let seek = prop_oneof![
        offset().prop_map(SeekFrom::Start),
        (-9_000..9_000_i64).prop_map(SeekFrom::Current),
        (-9_000..9_000_i64).prop_map(SeekFrom::End),
        offset().prop_map(SeekFrom::Data),
        offset().prop_map(SeekFrom::Hole),
    ];
    let access = prop_oneof![
        Just(Access::EXISTS),
        Just(Access::READ_OK),
        Just(Access::WRITE_OK),
        Just(Access::EXEC_OK)
    ];
    let lock = prop_oneof![
        Just(FlockOperation::NonBlockingLockShared),
        Just(FlockOperation::NonBlockingLockExclusive),
        Just(FlockOperation::Unlock)
    ];
    let call = prop_oneof![
        6 => (name(), 0..FLAGS.len()).prop_map(|(name, flags)| Call::Open { name, flags }),
        1 => fd_index().prop_map(Call::Close),
        3 => (fd_index(), length()).prop_map(|(fd, length)| Call::Read(fd, length)),
        3 => (fd_index(), offset(), length()).prop_map(|(fd, offset, length)| Call::ReadAt(fd, offset, length)),
        2 => (fd_index(), seek).prop_map(|(fd, position)| Call::Seek(fd, position)),
        1 => name().prop_map(Call::Stat),
        1 => fd_index().prop_map(Call::StatOpen),
        1 => (name(), access).prop_map(|(name, access)| Call::Access(name, access)),
        1 => name().prop_map(Call::ReadLink),
        1 => Just(Call::List),
        1 => (fd_index(), lock).prop_map(|(fd, lock)| Call::Lock(fd, lock)),
        1 => (fd_index(), length()).prop_map(|(fd, length)| Call::CopyOut(fd, length)),
        1 => (fd_index(), length()).prop_map(|(fd, length)| Call::SendOut(fd, length)),
        1 => (fd_index(), 0..9_u64).prop_map(|(fd, length)| Call::Truncate(fd, length)),
        1 => fd_index().prop_map(Call::Allocate),
        1 => fd_index().prop_map(Call::Sync),
        1 => fd_index().prop_map(Call::Advise),
        1 => fd_index().prop_map(Call::ChangeMode),
        1 => name().prop_map(Call::Attribute),
        1 => fd_index().prop_map(Call::Write),
    ];
    prop::collection::vec(call, 1..60)
}

/// A mount and its open descriptors.
struct TestMount {
    tree: OwnedFd,
    open: Vec<OwnedFd>,
}

impl TestMount {
    fn call(&mut self, call: &Call) -> Result<CallResult, Errno> {
        let to_result = |result: Result<(), Errno>| result.map(|()| CallResult::Done);
        match call {
            Call::Open { name, flags } => {
                let flags = FLAGS[*flags] | OFlags::CLOEXEC;
                let mode = Mode::from_raw_mode(0o600);
                self.open.push(rustix::fs::openat(&self.tree, NAMES[*name], flags, mode)?);
                Ok(CallResult::Done)
            }
            Call::Stat(name) => {
                let flags = AtFlags::SYMLINK_NOFOLLOW;
                Ok(stat_result(rustix::fs::statat(&self.tree, NAMES[*name], flags)?))
            }
            Call::Access(name, access) => {
                to_result(rustix::fs::accessat(&self.tree, NAMES[*name], *access, AtFlags::empty()))
            }
            Call::ReadLink(name) => {
                let target = rustix::fs::readlinkat(&self.tree, NAMES[*name], Vec::new())?;
                Ok(CallResult::Bytes(target.into_bytes()))
            }
            Call::List => list(&self.tree),
            Call::Attribute(name) => {
                let path = path_in(&self.tree, NAMES[*name]);
                let length = rustix::fs::getxattr(path, "user.none", &mut [0; 9])?;
                Ok(CallResult::Number(length.try_into().unwrap()))
            }
            Call::Close(index) => {
                if !self.open.is_empty() {
                    self.open.remove(index % self.open.len());
                }
                Ok(CallResult::Done)
            }
            Call::Read(index, _)
            | Call::ReadAt(index, ..)
            | Call::Seek(index, _)
            | Call::StatOpen(index)
            | Call::Lock(index, _)
            | Call::CopyOut(index, _)
            | Call::SendOut(index, _)
            | Call::Truncate(index, _)
            | Call::Allocate(index)
            | Call::Sync(index)
            | Call::Advise(index)
            | Call::ChangeMode(index)
            | Call::Write(index) => match self.open.len() {
                0 => Ok(CallResult::Done),
                count => call_on_descriptor(&self.open[index % count], call),
            },
        }
    }
}

fn call_on_descriptor(fd: &OwnedFd, call: &Call) -> Result<CallResult, Errno> {
    let to_result = |result: Result<(), Errno>| result.map(|()| CallResult::Done);
    let to_number = |count: usize| CallResult::Number(count.try_into().unwrap());
    match call {
        Call::Read(_, length) => {
            let mut bytes = vec![0; *length];
            let count = rustix::io::read(fd, &mut bytes)?;
            bytes.truncate(count);
            Ok(CallResult::Bytes(bytes))
        }
        Call::ReadAt(_, offset, length) => {
            let mut bytes = vec![0; *length];
            let count = rustix::io::pread(fd, &mut bytes, *offset)?;
            bytes.truncate(count);
            Ok(CallResult::Bytes(bytes))
        }
        // Directory offsets are specific to each file system.
        Call::Seek(..) if rustix::fs::fstat(fd).map(stat_result)? == CallResult::Directory => {
            Ok(CallResult::Directory)
        }
        Call::Seek(_, position) => rustix::fs::seek(fd, *position).map(CallResult::Number),
        Call::StatOpen(_) => rustix::fs::fstat(fd).map(stat_result),
        Call::Lock(_, lock) => to_result(rustix::fs::flock(fd, *lock)),
        Call::CopyOut(_, length) => {
            let out = rustix::fs::memfd_create("out", MemfdFlags::CLOEXEC)?;
            // The kernel may reject a copy across file systems. Programs fall back to reading after
            // any of these errors.
            match rustix::fs::copy_file_range(fd, None, &out, None, *length) {
                Ok(_) | Err(Errno::XDEV | Errno::OPNOTSUPP | Errno::INVAL) => Ok(CallResult::Done),
                Err(errno) => Err(errno),
            }
        }
        Call::SendOut(_, length) => {
            let out = rustix::fs::memfd_create("out", MemfdFlags::CLOEXEC)?;
            rustix::fs::sendfile(&out, fd, None, *length).map(to_number)
        }
        Call::Truncate(_, length) => to_result(rustix::fs::ftruncate(fd, *length)),
        Call::Allocate(_) => to_result(rustix::fs::fallocate(fd, FallocateFlags::empty(), 0, 1)),
        Call::Sync(_) => to_result(rustix::fs::fsync(fd)),
        Call::Advise(_) => to_result(rustix::fs::fadvise(fd, 0, None, Advice::WillNeed)),
        Call::ChangeMode(_) => to_result(rustix::fs::fchmod(fd, Mode::RWXU)),
        Call::Write(_) => rustix::io::write(fd, b"x").map(to_number),
        other => unreachable!("{other:?} does not take a descriptor"),
    }
}

fn stat_result(stat: rustix::fs::Stat) -> CallResult {
    if rustix::fs::FileType::from_raw_mode(stat.st_mode).is_dir() {
        return CallResult::Directory;
    }
    let time = (stat.st_mtime, stat.st_mtime_nsec);
    CallResult::File(stat.st_mode, stat.st_uid, stat.st_gid, stat.st_nlink, stat.st_size, time)
}

fn list(tree: &OwnedFd) -> Result<CallResult, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let mut names = Vec::new();
    for entry in Dir::new(rustix::fs::openat(tree, ".", flags, Mode::empty())?)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(CallResult::Names(names))
}

/// Creates a read-only tmpfs that contains `files`.
fn tmpfs(files: &[coffer_fusefs::File]) -> OwnedFd {
    let context = rustix::mount::fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC).unwrap();
    // The default mode is sticky, to which `fs.protected_regular` applies rules of its own.
    rustix::mount::fsconfig_set_string(context.as_fd(), "mode", "0555").unwrap();
    rustix::mount::fsconfig_create(context.as_fd()).unwrap();
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV
        | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    let flags = FsMountFlags::FSMOUNT_CLOEXEC;
    let tree = rustix::mount::fsmount(context.as_fd(), flags, attributes).unwrap();
    for file in files {
        let path = path_in(&tree, file.name.as_str());
        fs::write(&path, file.content.expose()).unwrap();
        std::os::unix::fs::chown(&path, Some(file.uid), Some(file.gid)).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(file.mode);
        fs::set_permissions(&path, mode).unwrap();
        let since_epoch = std::time::Duration::from_nanos(file.modified_ns.try_into().unwrap());
        let modified = std::time::UNIX_EPOCH + since_epoch;
        fs::File::open(&path).unwrap().set_modified(modified).unwrap();
    }
    rustix::mount::fsconfig_set_flag(context.as_fd(), "ro").unwrap();
    rustix::mount::fsconfig_reconfigure(context.as_fd()).unwrap();
    tree
}

// Covers cases 63, 65, 69, D34, D48, D49 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn system_calls_behave_as_on_tmpfs() {
    needs_host_root();
    let long_contents: Vec<u8> = (0..300_000_u32).map(|number| number.to_le_bytes()[0]).collect();
    let mut unreadable = file("closed", 1, b"nobody's");
    (unreadable.mode, unreadable.uid, unreadable.gid) = (0, 1234, 4321);
    let files = vec![
        file("token", 1, b"sesame"),
        file("empty", 1, b""),
        file("long", 1, &long_contents),
        unreadable,
    ];
    let tmpfs_tree = tmpfs(&files);
    let mount = MountedSubtree::with_files(files);
    let test_mount =
        |tree: &OwnedFd| TestMount { tree: tree.try_clone().unwrap(), open: Vec::new() };
    let result =
        TestRunner::new(Config { cases: 400, failure_persistence: None, ..Config::default() }).run(
            &calls(),
            |calls| {
                let mut ours = test_mount(&mount.tree);
                let mut theirs = test_mount(&tmpfs_tree);
                for call in &calls {
                    let actual = ours.call(call);
                    let expected = theirs.call(call);
                    // Before Linux 6.6, tmpfs does not support user attributes, so it cannot serve
                    // as the reference.
                    let expected = match (call, expected) {
                        (Call::Attribute(_), Err(Errno::OPNOTSUPP)) => Err(Errno::NODATA),
                        (_, expected) => expected,
                    };
                    prop_assert!(
                        actual == expected,
                        "{call:?} returned {actual:?}, but {expected:?} on tmpfs"
                    );
                }
                Ok(())
            },
        );
    result.unwrap_or_else(|difference| panic!("{difference}"));
}
