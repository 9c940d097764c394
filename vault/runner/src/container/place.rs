//! Stages a task's mounts for the Docker Engine. They are placed in the engine's mount namespace,
//! in a directory that only root can enter, and removed once the container has them.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::CWD;
use rustix::mount::{MountFlags, MountPropagationFlags, MoveMountFlags, UnmountFlags};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::plan::Plan;
use crate::task::TaskMounts;

const INERT: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV).union(MountFlags::NOEXEC);
/// Options for a tmpfs that only has to hold two directories.
const OPTIONS: &std::ffi::CStr = c"mode=0700,size=4k,nr_inodes=8";

/// A guard that removes the staged mounts on drop. It can only be used in a single-threaded
/// process.
pub(super) struct Placed {
    way: PathBuf,
    theirs: OwnedFd,
    own: OwnedFd,
}

impl Placed {
    /// Stages the mounts. `engine` is the PID of the process that serves the engine's socket.
    pub(super) fn new(engine: i32, way: &Path, mounts: TaskMounts) -> io::Result<Self> {
        let namespace = |path: String| fs::File::open(path).map(OwnedFd::from);
        let own = namespace("/proc/self/ns/mnt".to_owned())?;
        let theirs = namespace(format!("/proc/{engine}/ns/mnt"))?;
        let placed = Self { way: way.to_owned(), theirs, own };
        placed.inside(|| put(way, mounts))?;
        Ok(placed)
    }

    /// Runs `work` in the engine's mount namespace, then switches back.
    fn inside<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let enter = |namespace: &OwnedFd| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))
        };
        enter(&self.theirs)?;
        let done = work();
        enter(&self.own)?;
        done
    }
}

impl Drop for Placed {
    fn drop(&mut self) {
        let removed = self.inside(|| {
            rustix::mount::unmount(&self.way, UnmountFlags::DETACH)?;
            fs::remove_dir(&self.way)
        });
        // A failure leaves an empty directory, or at worst a mount that no process may read.
        removed.ok();
    }
}

fn put(way: &Path, TaskMounts { secrets, configs }: TaskMounts) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(way)?;
    rustix::mount::mount("tmpfs", way, "tmpfs", INERT, OPTIONS)?;
    // Otherwise the secrets would propagate to every namespace that receives this host's mounts.
    rustix::mount::mount_change(way, MountPropagationFlags::PRIVATE)?;
    for (mount, place) in [Some(secrets), configs].into_iter().zip(Plan::places(way)) {
        let Some(mount) = mount else { continue };
        fs::create_dir(&place)?;
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        rustix::mount::move_mount(mount, "", CWD, &place, flags)?;
    }
    Ok(())
}
