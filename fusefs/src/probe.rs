//! Tests whether this process can serve FUSE.

use std::io;

use rustix::fs::Mode;
use rustix::mount::FsOpenFlags;

use crate::mount;

/// The reason why FUSE cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum NoFuse {
    /// The device is missing, or this user cannot open it.
    #[error("cannot open /dev/fuse ({0}); run `modprobe fuse`, or give the container the device")]
    Device(io::Error),
    /// The process may not create FUSE superblocks.
    #[error("cannot mount FUSE ({0}); run as root, or with --rootless")]
    Mount(io::Error),
    /// The process may not create or enter mount namespaces.
    #[error("cannot clone a mount in a private namespace ({0}); allow unshare and setns")]
    Namespace(io::Error),
}

/// Checks that [`crate::FileSystem`] can work on this host. The check leaves no mounts behind.
pub fn probe() -> Result<(), NoFuse> {
    mount::open_device().map_err(NoFuse::Device)?;
    rustix::mount::fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)
        .map_err(|errno| NoFuse::Mount(errno.into()))?;
    clone_directory().map_err(NoFuse::Namespace)
}

fn clone_directory() -> io::Result<()> {
    let root = mount::empty_tmpfs()?;
    rustix::fs::mkdirat(&root, "part", Mode::RWXU)?;
    let namespace = mount::attach_in_new_namespace(&root)?;
    mount::on_new_thread(|| {
        mount::enter(&namespace)?;
        mount::clone_subtree(&root, "part").map(drop)
    })
}
