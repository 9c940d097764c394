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
pub(super) struct StagedMounts {
    staging_dir: PathBuf,
    engine_namespace: OwnedFd,
    own_namespace: OwnedFd,
}

impl StagedMounts {
    /// Stages the mounts. `engine` is the PID of the process that serves the engine's socket.
    pub(super) fn new(engine: i32, staging_dir: &Path, mounts: TaskMounts) -> io::Result<Self> {
        let open_namespace = |path: String| fs::File::open(path).map(OwnedFd::from);
        let own_namespace = open_namespace("/proc/self/ns/mnt".to_owned())?;
        let engine_namespace = open_namespace(format!("/proc/{engine}/ns/mnt"))?;
        let staged = Self { staging_dir: staging_dir.to_owned(), engine_namespace, own_namespace };
        staged.in_engine_namespace(|| stage_mounts(staging_dir, mounts))?;
        Ok(staged)
    }

    /// Runs `work` in the engine's mount namespace, then switches back.
    fn in_engine_namespace<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let enter = |namespace: &OwnedFd| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))
        };
        enter(&self.engine_namespace)?;
        let result = work();
        enter(&self.own_namespace)?;
        result
    }
}

impl Drop for StagedMounts {
    fn drop(&mut self) {
        let removed = self.in_engine_namespace(|| {
            rustix::mount::unmount(&self.staging_dir, UnmountFlags::DETACH)?;
            fs::remove_dir(&self.staging_dir)
        });
        // Ignore errors. A failure leaves behind an empty directory, or at worst a mount that no
        // process is allowed to read.
        removed.ok();
    }
}

fn stage_mounts(staging_dir: &Path, TaskMounts { secrets, configs }: TaskMounts) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(staging_dir)?;
    rustix::mount::mount("tmpfs", staging_dir, "tmpfs", INERT, OPTIONS)?;
    // Make the mount private, or the secrets would propagate to every namespace that receives this
    // host's mounts.
    rustix::mount::mount_change(staging_dir, MountPropagationFlags::PRIVATE)?;
    for (mount, mount_point) in
        [Some(secrets), configs].into_iter().zip(Plan::staged_paths(staging_dir))
    {
        let Some(mount) = mount else { continue };
        fs::create_dir(&mount_point)?;
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        rustix::mount::move_mount(mount, "", CWD, &mount_point, flags)?;
    }
    Ok(())
}
