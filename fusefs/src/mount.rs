//! Creates FUSE superblocks and detached clones of their directories, and aborts connections.
//!
//! Kernels before 6.15 can only clone mounts that are attached in the caller's mount namespace.
//! This module therefore attaches mounts in private namespaces, where no host path can reach them.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::{io, thread};

use coffer_memory::sys;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MountPropagationFlags, MoveMountFlags,
    OpenTreeFlags, UnmountFlags,
};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use rustix::path::Arg;
use rustix::process::{getegid, geteuid};
use rustix::thread::LinkNameSpaceType;

use crate::ExclusiveOwner;

/// The device that connects a FUSE server to the kernel.
pub(crate) const DEVICE: &str = "/dev/fuse";

/// Disables setuid bits, device nodes and execution on all of our mounts.
pub(crate) const RESTRICTED: MountAttrFlags = MountAttrFlags::MOUNT_ATTR_NOSUID
    .union(MountAttrFlags::MOUNT_ATTR_NODEV)
    .union(MountAttrFlags::MOUNT_ATTR_NOEXEC);

/// Opens `/dev/fuse`. Each open descriptor can serve one FUSE connection.
pub(crate) fn open_device() -> io::Result<OwnedFd> {
    Ok(File::options().read(true).write(true).open(DEVICE)?.into())
}

/// Opens a second device for the same connection. See [`sys::clone_fuse_device`].
pub(crate) fn clone_device(original: &OwnedFd) -> io::Result<OwnedFd> {
    let clone = open_device()?;
    sys::clone_fuse_device(clone.as_fd(), original.as_fd())?;
    Ok(clone)
}

/// Creates the superblock served through `device`. On return, the kernel's `FUSE_INIT` request is
/// queued on the device and the context is not yet mounted. If `owner` is set, only processes with
/// that user and group have access, which excludes even root.
pub(crate) fn create_superblock(
    device: &OwnedFd,
    owner: Option<ExclusiveOwner>,
) -> io::Result<OwnedFd> {
    let context = rustix::mount::fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;

    let uid = owner.map_or_else(|| geteuid().as_raw(), |owner| owner.uid);
    let gid = owner.map_or_else(|| getegid().as_raw(), |owner| owner.gid);
    for (key, value) in [
        ("source", "fusefs"),
        ("fd", &device.as_raw_fd().to_string()),
        ("rootmode", "40000"), // `S_IFDIR`, in octal
        ("user_id", &uid.to_string()),
        ("group_id", &gid.to_string()),
    ] {
        rustix::mount::fsconfig_set_string(context.as_fd(), key, value)?;
    }

    // Without `default_permissions`, we would have to check modes and groups ourselves, but the
    // kernel does not send us the caller's groups.
    for flag in ["ro", "default_permissions"] {
        rustix::mount::fsconfig_set_flag(context.as_fd(), flag)?;
    }
    if owner.is_none() {
        rustix::mount::fsconfig_set_flag(context.as_fd(), "allow_other")?;
    }

    rustix::mount::fsconfig_create(context.as_fd())?;
    Ok(context)
}

/// Creates a detached, read-only mount of a superblock.
pub(crate) fn mount_detached(context: &OwnedFd) -> io::Result<OwnedFd> {
    let attributes = RESTRICTED | MountAttrFlags::MOUNT_ATTR_RDONLY;
    Ok(rustix::mount::fsmount(context.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, attributes)?)
}

/// Creates an empty, detached tmpfs.
pub(crate) fn empty_tmpfs() -> io::Result<OwnedFd> {
    let context = rustix::mount::fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    rustix::mount::fsconfig_create(context.as_fd())?;
    Ok(rustix::mount::fsmount(context.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, RESTRICTED)?)
}

/// Attaches a detached mount in a new mount namespace, and returns the namespace. A thread that
/// [`enter`]s it can clone the mount's directories.
pub(crate) fn attach_in_new_namespace(root: &OwnedFd) -> io::Result<OwnedFd> {
    in_private_namespace(|| {
        let namespace = File::open("/proc/thread-self/ns/mnt")?;
        let base = empty_tmpfs()?;
        rustix::fs::mkdirat(&base, "m", Mode::RWXU)?;
        attach(&base, "/")?;
        rustix::process::fchdir(&base)?;
        // Drop the copies of the host's mounts, which would keep file systems busy after the host
        // unmounts them. An initramfs root cannot be pivoted, so it has to stay.
        if rustix::process::pivot_root(".", ".").is_ok() {
            rustix::mount::unmount(".", UnmountFlags::DETACH)?;
        }
        attach(root, "m")?;
        Ok(namespace.into())
    })
}

/// Moves the calling thread into a mount namespace permanently.
pub(crate) fn enter(namespace: &OwnedFd) -> io::Result<()> {
    sys::unshare_directories()?;
    let kind = Some(LinkNameSpaceType::Mount);
    Ok(rustix::thread::move_into_link_name_space(namespace.as_fd(), kind)?)
}

/// Clones one directory of a mount in the caller's namespace, keeping its attributes. Paths cannot
/// escape from the clone.
pub(crate) fn clone_subtree(root: &OwnedFd, segment: impl Arg) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_SYMLINK_NOFOLLOW;
    Ok(rustix::mount::open_tree(root.as_fd(), segment, flags)?)
}

/// Clones a whole mount. Before Linux 6.15, a detached mount can be cloned only once, because it
/// must be attached briefly to be cloned, and it cannot be attached a second time. Descriptors for
/// the original mount stay usable.
pub(crate) fn clone_mount(root: &OwnedFd) -> io::Result<OwnedFd> {
    match clone_attached(root) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => attach_and_clone(root),
        result => result,
    }
}

pub(crate) fn attach_and_clone(root: &OwnedFd) -> io::Result<OwnedFd> {
    in_private_namespace(|| {
        attach(root, "/")?;
        clone_attached(root)
    })
}

/// Turns a detached mount into a read-only one. Other mounts of its file system stay writable.
pub(crate) fn make_read_only(tree: OwnedFd) -> io::Result<OwnedFd> {
    match sys::make_mount_read_only(tree.as_fd()) {
        // `mount_setattr` was added in Linux 5.12.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOSYS) => {
            remount_and_clone(&tree)
        }
        result => result.map(|()| tree),
    }
}

pub(crate) fn remount_and_clone(tree: &OwnedFd) -> io::Result<OwnedFd> {
    in_private_namespace(|| {
        attach(tree, "/")?;
        rustix::process::fchdir(tree)?;
        let restrictions = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        let flags = MountFlags::BIND | MountFlags::RDONLY | restrictions;
        rustix::mount::mount_remount(".", flags, c"")?;
        clone_attached(tree)
    })
}

/// Runs `work` on a new thread, in a copy of the mount namespace from which nothing propagates.
fn in_private_namespace<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    on_new_thread(|| {
        sys::unshare_mounts()?;
        let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
        rustix::mount::mount_change("/", private)?;
        work()
    })
}

/// Runs `work` on a temporary thread, so that it can safely change namespaces.
pub(crate) fn on_new_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, work)?;
        thread.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
    })
}

fn attach(mount: &OwnedFd, path: &str) -> Result<(), Errno> {
    rustix::mount::move_mount(mount, "", CWD, path, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
}

/// Clones a whole mount, keeping its attributes. This does not send a lookup to the FUSE server.
fn clone_attached(root: &OwnedFd) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    Ok(rustix::mount::open_tree(root.as_fd(), "", flags)?)
}

/// The notification code that makes the kernel resend every request that a server read but did not
/// answer.
pub(crate) const NOTIFY_RESEND: i32 = 7;

/// Sends the kernel a notification.
pub(crate) fn notify(device: &OwnedFd, code: i32, body: &[u8]) -> io::Result<()> {
    const NOTICE_HEADER_BYTES: usize = 16;
    let length = u32::try_from(NOTICE_HEADER_BYTES + body.len()).map_err(io::Error::other)?;
    let no_request = 0_u64.to_ne_bytes();
    let message = [&length.to_ne_bytes()[..], &code.to_ne_bytes(), &no_request, body].concat();
    rustix::io::write(device, &message)?;
    Ok(())
}

/// The opcode of `FUSE_INIT`, followed by the sizes of its header and body.
const INIT: u32 = 26;
const HEADER_BYTES: usize = 40;
const INIT_BYTES: usize = 64;
/// The flag that indicates that a `FUSE_INIT` request includes the upper 32 capability bits.
const INIT_EXT: u64 = 1 << 30;
/// The protocol version in the synthetic `FUSE_INIT`. The requests that we serve have not changed
/// since Linux 5.10.
const VERSION: [u32; 2] = [7, 40];

/// Creates a fake device with a queued `FUSE_INIT` that repeats the kernel's original capabilities.
/// Also returns the other end of the socket pair, which receives the reply.
pub(crate) fn fake_device(capabilities: u64) -> io::Result<(OwnedFd, OwnedFd)> {
    let (device, kernel) = socket_pair()?;
    let capabilities = capabilities | INIT_EXT;
    let low = u32::try_from(capabilities & u64::from(u32::MAX)).unwrap_or_default();
    let high = u32::try_from(capabilities >> 32).unwrap_or_default();
    let length = u32::try_from(HEADER_BYTES + INIT_BYTES).unwrap_or_default();
    let mut init_request = Vec::with_capacity(HEADER_BYTES + INIT_BYTES);
    for field in [length, INIT, 1, 0] {
        init_request.extend_from_slice(&field.to_ne_bytes());
    }
    init_request.resize(HEADER_BYTES, 0);

    let max_readahead = 128 << 10;
    for field in [VERSION[0], VERSION[1], max_readahead, low, high] {
        init_request.extend_from_slice(&u32::to_ne_bytes(field));
    }
    init_request.resize(HEADER_BYTES + INIT_BYTES, 0);

    rustix::io::write(&kernel, &init_request)?;
    Ok((device, kernel))
}

/// Creates two connected sockets that keep message boundaries.
pub(crate) fn socket_pair() -> Result<(OwnedFd, OwnedFd), Errno> {
    socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)
}

/// A handle that aborts a connection immediately, failing every request on all of its mounts.
pub(crate) struct AbortHandle(OwnedFd);

impl AsFd for AbortHandle {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AbortHandle {
    /// Opens the abort handle for a mount's connection. The kernel reuses a connection's number as
    /// soon as the connection is gone, so the handle must be opened while the mount is still held.
    /// It then stays bound to that connection.
    pub(crate) fn open(root: &OwnedFd) -> io::Result<Self> {
        // With an empty mask, the kernel reports the device even for a superblock that this process
        // cannot access. `STATX_DONT_SYNC` stops older kernels from querying the server anyway.
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let empty_mask = StatxFlags::empty();
        let connection = rustix::fs::statx(root, "", flags, empty_mask)?.stx_dev_minor;
        let context = rustix::mount::fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
        rustix::mount::fsconfig_create(context.as_fd())?;
        let flags = FsMountFlags::FSMOUNT_CLOEXEC;
        let fusectl = rustix::mount::fsmount(context.as_fd(), flags, RESTRICTED)?;
        let path = format!("{connection}/abort");
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        Ok(Self(rustix::fs::openat(&fusectl, path, flags, Mode::empty())?))
    }

    /// Aborts the connection. Does nothing if it is already closed.
    pub(crate) fn abort(&self) -> io::Result<()> {
        rustix::io::write(&self.0, b"1")?;
        Ok(())
    }
}
