//! The calls that make mounts: a FUSE superblock that is attached nowhere, a detached clone of one
//! of its directories, and the way to end the connection.
//!
//! Nothing here attaches a mount to a place that a path leads to.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd as _;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::thread;

use rustix::fs::AtFlags;
use rustix::fs::CWD;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use rustix::fs::StatxFlags;
use rustix::io::Errno;
use rustix::mount::FsMountFlags;
use rustix::mount::FsOpenFlags;
use rustix::mount::MountAttrFlags;
use rustix::mount::MountPropagationFlags;
use rustix::mount::MoveMountFlags;
use rustix::mount::OpenTreeFlags;
use rustix::net::AddressFamily;
use rustix::net::SocketFlags;
use rustix::net::SocketType;
use rustix::net::socketpair;
use rustix::path::Arg;
use vault_memory::sys::unshare_mounts;

/// The device that a FUSE server speaks through.
pub(crate) const DEVICE: &str = "/dev/fuse";

/// No set-uid bits, no device nodes and no programs on any of our mounts.
pub(crate) const HARMLESS: MountAttrFlags = MountAttrFlags::MOUNT_ATTR_NOSUID
    .union(MountAttrFlags::MOUNT_ATTR_NODEV)
    .union(MountAttrFlags::MOUNT_ATTR_NOEXEC);

/// Opens the device for one connection.
pub(crate) fn open_device() -> io::Result<OwnedFd> {
    Ok(File::options().read(true).write(true).open(DEVICE)?.into())
}

/// Makes the superblock that is served through the device. The kernel's greeting waits in the
/// device when this returns; the context is still to be mounted. With an owner, processes of that user and group alone
/// get into it, not even root.
pub(crate) fn superblock(device: &OwnedFd, owner: Option<(u32, u32)>) -> io::Result<OwnedFd> {
    let context = rustix::mount::fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let own = || {
        let (user, group) = (rustix::process::geteuid(), rustix::process::getegid());
        (user.as_raw(), group.as_raw())
    };
    let (user, group) = owner.unwrap_or_else(own);
    let (user, group) = (user.to_string(), group.to_string());
    for (key, value) in [
        ("source", "fusefs"),
        ("fd", &device.as_raw_fd().to_string()),
        ("rootmode", "40000"),
        ("user_id", &user),
        ("group_id", &group),
    ] {
        rustix::mount::fsconfig_set_string(context.as_fd(), key, value)?;
    }
    // Without `default_permissions` the kernel would leave modes and groups to us, and it does not
    // tell us a caller's groups.
    for flag in ["ro", "default_permissions"] {
        rustix::mount::fsconfig_set_flag(context.as_fd(), flag)?;
    }
    if owner.is_none() {
        rustix::mount::fsconfig_set_flag(context.as_fd(), "allow_other")?;
    }
    rustix::mount::fsconfig_create(context.as_fd())?;
    Ok(context)
}

/// Mounts a superblock, read-only, attached nowhere.
pub(crate) fn detached(context: &OwnedFd) -> io::Result<OwnedFd> {
    let attributes = HARMLESS | MountAttrFlags::MOUNT_ATTR_RDONLY;
    Ok(rustix::mount::fsmount(context.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, attributes)?)
}

/// A detached mount of one directory of a detached mount, with the same attributes. From inside
/// it there is no way up.
pub(crate) fn subtree(root: &OwnedFd, segment: impl Arg) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_SYMLINK_NOFOLLOW;
    Ok(rustix::mount::open_tree(root.as_fd(), segment, flags)?)
}

/// A detached mount of all of another one that is attached nowhere. Kernels before 6.15 clone only what is attached, so it
/// is for a moment, in a mount namespace that ends with a thread. What was opened through the first one stays usable.
pub(crate) fn second(root: &OwnedFd) -> io::Result<OwnedFd> {
    match whole(root) {
        Err(error) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => {
            thread::scope(|scope| {
                let cloned = scope.spawn(|| attached_and_cloned(root));
                cloned.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
            })
        }
        cloned => cloned,
    }
}

/// To be called in a thread that ends with it.
pub(crate) fn attached_and_cloned(root: &OwnedFd) -> io::Result<OwnedFd> {
    unshare_mounts()?;
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    rustix::mount::mount_change("/", private)?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    rustix::mount::move_mount(root, "", CWD, "/", flags)?;
    whole(root)
}

/// A detached mount of all of another one, with the same attributes. Nothing is looked up for it.
pub(crate) fn whole(root: &OwnedFd) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    Ok(rustix::mount::open_tree(root.as_fd(), "", flags)?)
}

/// The code of the notice that has every request asked again that a server took and did not answer.
pub(crate) const NOTIFY_RESEND: i32 = 7;

/// Tells the kernel something that is no answer, and has nothing but a code.
pub(crate) fn notify(device: &OwnedFd, code: i32) -> io::Result<()> {
    let mut message = Vec::with_capacity(16);
    message.extend_from_slice(&16_u32.to_ne_bytes());
    message.extend_from_slice(&code.to_ne_bytes());
    message.extend_from_slice(&0_u64.to_ne_bytes());
    rustix::io::write(device, &message)?;
    Ok(())
}

/// The kernel's greeting has an opcode of its own, and these sizes.
const INIT: u32 = 26;
const HEADER_BYTES: usize = 40;
const INIT_BYTES: usize = 64;
/// Says that the offer has a second half.
const OFFER_IS_LONG: u64 = 1 << 30;
/// The protocol's version, as the kernels speak it that a mount can be taken over on.
const VERSION: [u32; 2] = [7, 40];

/// A device in which a greeting waits that offers what the kernel offered once, and its other end, where the answer goes.
pub(crate) fn greeted(offered: u64) -> io::Result<(OwnedFd, OwnedFd)> {
    let kind = SocketType::SEQPACKET;
    let (device, kernel) = socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)?;
    let offered = offered | OFFER_IS_LONG;
    let low = u32::try_from(offered & u64::from(u32::MAX)).unwrap_or_default();
    let high = u32::try_from(offered >> 32).unwrap_or_default();
    let bytes = u32::try_from(HEADER_BYTES + INIT_BYTES).unwrap_or_default();
    let mut greeting = Vec::with_capacity(HEADER_BYTES + INIT_BYTES);
    for number in [bytes, INIT, 1, 0] {
        greeting.extend_from_slice(&number.to_ne_bytes());
    }
    greeting.resize(HEADER_BYTES, 0);
    let ahead = 128 << 10;
    for number in [VERSION[0], VERSION[1], ahead, low, high] {
        greeting.extend_from_slice(&u32::to_ne_bytes(number));
    }
    greeting.resize(HEADER_BYTES + INIT_BYTES, 0);
    rustix::io::write(&kernel, &greeting)?;
    Ok((device, kernel))
}

/// The way to end one connection at once, so that every request on it fails on every mount.
pub(crate) struct Valve(OwnedFd);

impl AsFd for Valve {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Valve {
    /// The valve of the connection behind a mount. It is bound to that connection: the number by
    /// which it is found goes to another one as soon as the connection is gone, so the valve must
    /// be had while the mount is held, and not looked for later.
    pub(crate) fn of(root: &OwnedFd) -> io::Result<Self> {
        // Asked for nothing else, the kernel tells the device even of a superblock that this process may not enter.
        let nothing = StatxFlags::empty();
        let connection = rustix::fs::statx(root, "", AtFlags::EMPTY_PATH, nothing)?.stx_dev_minor;
        let context = rustix::mount::fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
        rustix::mount::fsconfig_create(context.as_fd())?;
        let flags = FsMountFlags::FSMOUNT_CLOEXEC;
        let mounted = rustix::mount::fsmount(context.as_fd(), flags, HARMLESS)?;
        let path = format!("{connection}/abort");
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        Ok(Self(rustix::fs::openat(&mounted, path, flags, Mode::empty())?))
    }

    /// Ends the connection. Nothing happens if it has ended.
    pub(crate) fn shut(&self) -> io::Result<()> {
        rustix::io::write(&self.0, b"1")?;
        Ok(())
    }
}
