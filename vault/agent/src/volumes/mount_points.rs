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

const OWN: &str = "own";
const SHOWN: &str = "shown";
const INERT: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV).union(MountFlags::NOEXEC);
const OPTIONS: &std::ffi::CStr = c"mode=0700,size=1m";

/// Returns the name and writable directory of each existing volume.
pub(super) fn existing(folder: &Path) -> io::Result<Vec<(String, OwnedFd)>> {
    let entries = match fs::read_dir(folder.join(OWN)) {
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
pub(super) fn mount_for_daemon(folder: &Path, name: &str, root: BorrowedFd<'_>) -> io::Result<()> {
    attach(folder, &folder.join(OWN).join(name), root)
}

pub(super) fn engine_path(folder: &Path, name: &str) -> PathBuf {
    folder.join(SHOWN).join(name)
}

/// Mounts a volume in the engine's mount namespace, which may differ from ours.
pub(super) fn mount_for_engine(
    folder: &Path,
    name: &str,
    tree: &OwnedFd,
    engine: i32,
) -> io::Result<PathBuf> {
    let place = engine_path(folder, name);
    let theirs: OwnedFd = fs::File::open(format!("/proc/{engine}/ns/mnt"))?.into();
    let shown = std::thread::scope(|scope| {
        let showing = scope.spawn(|| {
            // A thread cannot switch mount namespaces while it shares its root and working
            // directory with other threads.
            unshare_mounts()?;
            move_into_link_name_space(theirs.as_fd(), Some(LinkNameSpaceType::Mount))?;
            let there = rustix::fs::stat(&place).map(|there| there.st_dev);
            if there == rustix::fs::fstat(tree).map(|wanted| wanted.st_dev) {
                // Leave the existing mount alone, because a container may be about to use it.
                return Ok(());
            }
            // Unmount anything else at this path, since it belongs to a removed volume. Containers
            // have their own mounts, so they are unaffected.
            rustix::mount::unmount(&place, UnmountFlags::DETACH).ok();
            attach(folder, &place, tree.as_fd())
        });
        showing.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
    });
    shown.map(|()| place)
}

pub(super) fn unmount_volume(folder: &Path, name: &str) {
    for place in [folder.join(OWN).join(name), engine_path(folder, name)] {
        // Ignore errors. Either mount may be missing or in another namespace, and the volume is
        // already empty.
        rustix::mount::unmount(&place, UnmountFlags::DETACH).ok();
        fs::remove_dir(&place).ok();
    }
    // Remove the parent tmpfs along with the last volume.
    if fs::read_dir(folder.join(OWN)).is_ok_and(|mut existing| existing.next().is_none()) {
        rustix::mount::unmount(folder, UnmountFlags::DETACH).ok();
        fs::remove_dir(folder).ok();
    }
}

fn attach(folder: &Path, place: &Path, tree: BorrowedFd<'_>) -> io::Result<()> {
    let room = |path: &Path| fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    // This directory exists only after the tmpfs has been mounted.
    if !folder.join(OWN).exists() {
        room(folder)?;
        rustix::mount::mount("tmpfs", folder, "tmpfs", INERT, OPTIONS)?;
        room(&folder.join(OWN))?;
    }
    // Make the mount private, or the secrets would propagate to every namespace that receives this
    // host's mounts. This is repeated each time, because a copy of the mount in another namespace
    // may not be private yet.
    rustix::mount::mount_change(folder, MountPropagationFlags::PRIVATE)?;
    room(place)?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    Ok(rustix::mount::move_mount(tree, "", CWD, place, flags)?)
}
