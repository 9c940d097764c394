//! Mount points for volumes. Each volume is mounted twice: once for this daemon and its successors
//! to write to, and once for the engine's containers to read from. Both are under a root-only
//! directory, on a private mount that does not propagate.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use coffer_memory::sys::unshare_mounts;
use rustix::fs::CWD;
use rustix::mount::{MountFlags, MountPropagationFlags, MoveMountFlags, UnmountFlags};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

const DAEMON_DIR: &str = "own";
const ENGINE_DIR: &str = "shown";
const INERT: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV).union(MountFlags::NOEXEC);
const OPTIONS: &std::ffi::CStr = c"mode=0700,size=1m";

/// Returns the name and writable directory of each existing volume.
pub(super) fn list_volumes(dir: &Path) -> io::Result<Vec<(String, OwnedFd)>> {
    let entries = match fs::read_dir(dir.join(DAEMON_DIR)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut existing = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        existing.push((name, fs::File::open(entry.path())?.into()));
    }
    Ok(existing)
}

/// Mounts a volume where the next daemon will find it.
pub(super) fn mount_for_daemon(dir: &Path, name: &str, root: BorrowedFd<'_>) -> io::Result<()> {
    attach(dir, &dir.join(DAEMON_DIR).join(name), root)
}

pub(super) fn engine_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(ENGINE_DIR).join(name)
}

/// Mounts a volume in the engine's mount namespace, which may differ from ours.
pub(super) fn mount_for_engine(
    dir: &Path,
    name: &str,
    tree: &OwnedFd,
    engine_pid: i32,
) -> io::Result<PathBuf> {
    let mount_point = engine_path(dir, name);
    let namespace: OwnedFd = fs::File::open(format!("/proc/{engine_pid}/ns/mnt"))?.into();

    // Use a thread of its own, which is left in the engine's namespace.
    std::thread::scope(|scope| {
        let mounter = scope.spawn(|| {
            // A thread cannot switch mount namespaces while it shares its root and working
            // directory with other threads.
            unshare_mounts()?;
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
            attach_unless_mounted(dir, &mount_point, tree.as_fd())
        });
        mounter.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
    })?;
    Ok(mount_point)
}

fn attach_unless_mounted(dir: &Path, mount_point: &Path, tree: BorrowedFd<'_>) -> io::Result<()> {
    let mounted_device = rustix::fs::stat(mount_point).map(|stat| stat.st_dev);
    if mounted_device == rustix::fs::fstat(tree).map(|stat| stat.st_dev) {
        // Leave the existing mount alone, because a container may be about to use it.
        return Ok(());
    }

    // Unmount anything else at this path, since it belongs to a removed volume. Containers have
    // their own mounts, so they are unaffected.
    rustix::mount::unmount(mount_point, UnmountFlags::DETACH).ok();
    attach(dir, mount_point, tree)
}

pub(super) fn unmount_volume(dir: &Path, name: &str) {
    for mount_point in [dir.join(DAEMON_DIR).join(name), engine_path(dir, name)] {
        // Ignore errors. Either mount may be missing or in another namespace, and the volume is
        // already empty.
        rustix::mount::unmount(&mount_point, UnmountFlags::DETACH).ok();
        fs::remove_dir(&mount_point).ok();
    }
    // Remove the parent tmpfs along with the last volume.
    if fs::read_dir(dir.join(DAEMON_DIR)).is_ok_and(|mut existing| existing.next().is_none()) {
        rustix::mount::unmount(dir, UnmountFlags::DETACH).ok();
        fs::remove_dir(dir).ok();
    }
}

fn attach(dir: &Path, mount_point: &Path, tree: BorrowedFd<'_>) -> io::Result<()> {
    let create_dir = |path: &Path| fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    // This directory exists only after the tmpfs has been mounted.
    if !dir.join(DAEMON_DIR).exists() {
        create_dir(dir)?;
        rustix::mount::mount("tmpfs", dir, "tmpfs", INERT, OPTIONS)?;
        create_dir(&dir.join(DAEMON_DIR))?;
    }
    // Make the mount private, or the secrets would propagate to every namespace that receives this
    // host's mounts. This is repeated each time, because a copy of the mount in another namespace
    // may not be private yet.
    rustix::mount::mount_change(dir, MountPropagationFlags::PRIVATE)?;
    create_dir(mount_point)?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    Ok(rustix::mount::move_mount(tree, "", CWD, mount_point, flags)?)
}
