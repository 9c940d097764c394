//! Sets up a task's mount namespace. Sensitive paths are hidden, resources that a host shares
//! implicitly (sockets, scratch files, shared memory and terminals) are made private, and `/run`
//! holds only the task's secrets and configs.

use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use coffer_memory::sys;
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MountPropagationFlags, MoveMountFlags,
    OpenTreeFlags,
};

use crate::error::{AtStep, Failure, LaunchStep};
use crate::limits::{HIDDEN_OPTIONS, RUN_OPTIONS, SCRATCH_OPTIONS};

const RUN: &str = "/run";
pub(super) const SECRETS: &str = "/run/secrets";
const CONFIGS: &str = "/run/configs";
const RESOLVER: &str = "/etc/resolv.conf";
/// The legacy path of `/run`, which is usually a symlink to it. On hosts where it is a real
/// directory, it contains sockets and must be hidden.
const OLD_RUN: &str = "/var/run";
/// World-writable directories shared by all users of a host. They contain sockets, and files there
/// would outlive a dynamic user whose UID is later reused.
const SCRATCH: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];

const INERT: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV).union(MountFlags::NOEXEC);
const READ_ONLY: MountFlags = INERT.union(MountFlags::RDONLY);

/// Creates and sets up a mount namespace for the calling process. Every step must succeed.
pub(super) fn set_up(
    hide: &[PathBuf],
    secrets: OwnedFd,
    configs: Option<OwnedFd>,
) -> Result<(), Failure> {
    sys::unshare_mounts().at(LaunchStep::MountNamespace, "unshare")?;
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    rustix::mount::mount_change("/", private).at(LaunchStep::MountNamespace, "private")?;
    // Hide these directories before mounting anything else, because the paths refer to the host's
    // file system.
    for path in hide {
        hide_directory(path)?;
    }
    if is_directory(OLD_RUN) {
        hide_directory(Path::new(OLD_RUN))?;
    }
    rustix::mount::mount("proc", "/proc", "proc", INERT, None).at(LaunchStep::Proc, "/proc")?;
    mount_private_devices()?;
    for path in SCRATCH.into_iter().filter(|path| is_directory(path)) {
        let flags = MountFlags::NOSUID | MountFlags::NODEV;
        rustix::mount::mount("tmpfs", path, "tmpfs", flags, SCRATCH_OPTIONS)
            .at(LaunchStep::Scratch, path)?;
    }
    replace_run(secrets, configs)
}

/// Mounts an empty tmpfs over a directory that the task must not see.
fn hide_directory(path: &Path) -> Result<(), Failure> {
    rustix::mount::mount("tmpfs", path, "tmpfs", READ_ONLY, HIDDEN_OPTIONS)
        .at(LaunchStep::Hide, &path.to_string_lossy())
}

/// Gives the task private terminals and message queues. Those on the host belong to other
/// processes, possibly of the same user.
fn mount_private_devices() -> Result<(), Failure> {
    let flags = MountFlags::NOSUID | MountFlags::NOEXEC;
    if is_directory("/dev/pts") {
        let options = c"newinstance,ptmxmode=0666,mode=0620,max=256";
        rustix::mount::mount("devpts", "/dev/pts", "devpts", flags, options)
            .at(LaunchStep::Devices, "/dev/pts")?;
    }
    if is_directory("/dev/mqueue") {
        rustix::mount::mount("mqueue", "/dev/mqueue", "mqueue", INERT, None)
            .at(LaunchStep::Devices, "/dev/mqueue")?;
    }
    Ok(())
}

/// Replaces `/run` with one that holds only the secrets, the configs and, if the host keeps it
/// there, the resolver configuration.
fn replace_run(secrets: OwnedFd, configs: Option<OwnedFd>) -> Result<(), Failure> {
    // Open this first, because the new `/run` hides it.
    let resolver = open_resolver_config()?;

    let run = empty_run().at(LaunchStep::Run, RUN)?;
    let mode = Mode::from_raw_mode(0o755);
    rustix::fs::mkdirat(&run, "secrets", mode).at(LaunchStep::Run, SECRETS)?;
    if configs.is_some() {
        rustix::fs::mkdirat(&run, "configs", mode).at(LaunchStep::Run, CONFIGS)?;
    }
    attach(run, RUN).at(LaunchStep::Run, RUN)?;

    for (mount, path) in [(Some(secrets), SECRETS), (configs, CONFIGS)] {
        let Some(mount) = mount else { continue };
        attach(mount, path).at(LaunchStep::Secrets, path)?;
        seal(path, MountFlags::BIND).at(LaunchStep::Secrets, path)?;
    }

    if let Some(Resolver { path, file }) = resolver {
        let subject = path.to_string_lossy().into_owned();
        create_mount_point(&path).at(LaunchStep::Resolver, &subject)?;
        attach(file, &path).at(LaunchStep::Resolver, &subject)?;
        seal(&path, MountFlags::BIND).at(LaunchStep::Resolver, &subject)?;
    }

    // Seal `/run` last, because the mount points above had to be created in it.
    seal(RUN, MountFlags::empty()).at(LaunchStep::Run, RUN)
}

/// The DNS resolver configuration under `/run`, opened before `/run` is replaced.
struct Resolver {
    path: PathBuf,
    file: OwnedFd,
}

/// Opens only the resolver file, because its directory also contains sockets.
fn open_resolver_config() -> Result<Option<Resolver>, Failure> {
    let Ok(path) = std::fs::canonicalize(RESOLVER) else { return Ok(None) };
    if !path.starts_with(RUN) || !path.is_file() {
        return Ok(None);
    }
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let file = rustix::mount::open_tree(CWD, &path, flags)
        .at(LaunchStep::Resolver, &path.to_string_lossy())?;
    Ok(Some(Resolver { path, file }))
}

fn empty_run() -> Result<OwnedFd, Errno> {
    let context = rustix::mount::fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    for (key, value) in RUN_OPTIONS {
        rustix::mount::fsconfig_set_string(context.as_fd(), key, value)?;
    }
    rustix::mount::fsconfig_create(context.as_fd())?;
    let inert = MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV
        | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    rustix::mount::fsmount(context.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, inert)
}

fn attach(mount: OwnedFd, path: impl rustix::path::Arg) -> Result<(), Errno> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    rustix::mount::move_mount(mount, "", CWD, path, flags)
}

/// Makes a mount read-only if `flags` is `BIND`. Otherwise makes its whole file system read-only.
fn seal(path: impl rustix::path::Arg, flags: MountFlags) -> Result<(), Errno> {
    rustix::mount::mount_remount(path, READ_ONLY.union(flags), c"")
}

fn create_mount_point(path: &Path) -> Result<(), Errno> {
    let directory = path.parent().unwrap_or(path);
    std::fs::create_dir_all(directory)
        .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::INVAL))?;
    let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::from_raw_mode(0o444)).map(drop)
}

/// Returns whether the path is a directory, without following symlinks.
fn is_directory(path: &str) -> bool {
    std::fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}
