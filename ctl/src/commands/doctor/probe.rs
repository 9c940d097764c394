//! Probes of the kernel and file system. They only gather information and make no lasting changes.

use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::{fs, io};

use coffer_core::node::listeners::conflicting_inodes;
use rustix::fs::AtFlags;
use rustix::io::Errno;
use rustix::process::Resource;

use crate::clock;

const DAEMON: &str = "cofferd";

/// An error that prevented a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProbeError {
    /// The current user lacks permission.
    NotAllowed,
    NotFound,
    Failed(String),
}

impl From<io::Error> for ProbeError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::PermissionDenied => Self::NotAllowed,
            io::ErrorKind::NotFound => Self::NotFound,
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl From<Errno> for ProbeError {
    fn from(errno: Errno) -> Self {
        io::Error::from(errno).into()
    }
}

pub(super) fn kernel() -> String {
    rustix::system::uname().release().to_string_lossy().into_owned()
}

/// Checks that `/dev/fuse` can be opened.
pub(super) fn fuse() -> Result<(), ProbeError> {
    fs::File::options().read(true).write(true).open("/dev/fuse")?;
    Ok(())
}

/// Returns the maximum number of user namespaces, or 0 if another sysctl forbids creating them.
/// Returns `None` when running as root.
pub(super) fn user_namespaces() -> Option<u64> {
    if rustix::process::geteuid().is_root() {
        return None;
    }
    let setting = |path: &str| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
    let is_forbidden = setting("/proc/sys/kernel/unprivileged_userns_clone") == Some(0)
        || setting("/proc/sys/kernel/apparmor_restrict_unprivileged_userns") == Some(1);
    if is_forbidden { Some(0) } else { setting("/proc/sys/user/max_user_namespaces") }
}

/// Reads a resource limit of the running daemon.
fn read_daemon_limit(name: &str) -> Option<Limit> {
    let limits = fs::read_to_string(format!("/proc/{}/limits", find_daemon_pid()?)).ok()?;
    let line = limits.lines().find_map(|line| line.strip_prefix(name))?;
    let soft = line.split_whitespace().next()?;
    let value = if soft == "unlimited" { None } else { Some(soft.parse().ok()?) };
    Some(Limit { value, is_daemons: true })
}

/// A resource limit (`None` if unlimited), and whether it was read from a running daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit {
    pub(super) value: Option<u64>,
    pub(super) is_daemons: bool,
}

fn limit(name: &str, resource: Resource) -> Limit {
    read_daemon_limit(name).unwrap_or_else(|| {
        let value = rustix::process::getrlimit(resource).current;
        Limit { value, is_daemons: false }
    })
}

/// Returns the locked memory limit, and whether the user is root and therefore exempt.
pub(super) fn locked_memory() -> (Limit, bool) {
    let is_root = rustix::process::geteuid().is_root();
    (limit("Max locked memory", Resource::Memlock), is_root)
}

pub(super) fn descriptors() -> Limit {
    limit("Max open files", Resource::Nofile)
}

/// Returns the active swap devices and files.
pub(super) fn swap() -> Option<Vec<String>> {
    let text = fs::read_to_string("/proc/swaps").ok()?;
    let first_field = |line: &str| line.split_whitespace().next().map(str::to_owned);
    Some(text.lines().skip(1).filter_map(first_field).collect())
}

pub(super) fn core_pattern() -> Option<String> {
    let text = fs::read_to_string("/proc/sys/kernel/core_pattern").ok()?;
    Some(text.trim().to_owned())
}

/// Returns whether the clock is synchronized, and the Unix time in seconds.
pub(super) fn clock() -> (Option<bool>, i64) {
    (coffer_memory::sys::is_clock_synchronized().ok(), clock::now_ns() / 1_000_000_000)
}

/// Returns `path` if it exists, or else its nearest existing ancestor.
pub(super) fn nearest_existing_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let existing = path.ancestors().find(|path| path.exists());
    existing.unwrap_or_else(|| Path::new("/")).to_owned()
}

/// Returns the free space in bytes.
pub(super) fn space(state_dir: &Path) -> Result<u64, ProbeError> {
    let disk = rustix::fs::statvfs(nearest_existing_path(state_dir))?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns the directory's file system type, by finding the mount with the same device.
pub(super) fn file_system(state_dir: &Path) -> Option<String> {
    let device = fs::metadata(nearest_existing_path(state_dir)).ok()?.dev();
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    mounts.lines().find_map(|line| {
        let (before, after) = line.split_once(" - ")?;
        let is_match = before.split(' ').nth(2)? == format!("{major}:{minor}");
        is_match.then(|| after.split(' ').next().unwrap_or_default().to_owned())
    })
}

/// The status of the node port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PortStatus {
    Free,
    /// In use by `cofferd`.
    Daemon(u32),
    /// In use by another program.
    OtherProcess(u32, String),
    /// The port is in use and `cofferd` is running, but this user cannot see which process owns the
    /// port.
    MaybeDaemon(u32),
    /// The port is in use, and this user cannot see any `cofferd` process.
    Taken,
    NoSuchAddress(String),
}

pub(super) fn port(addr: SocketAddr) -> PortStatus {
    match TcpListener::bind(addr) {
        Ok(_) => PortStatus::Free,
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => match port_holder(addr) {
            Some((pid, name)) if name == DAEMON => PortStatus::Daemon(pid),
            Some((pid, name)) => PortStatus::OtherProcess(pid, name),
            None => find_daemon_pid().map_or(PortStatus::Taken, PortStatus::MaybeDaemon),
        },
        Err(error) => PortStatus::NoSuchAddress(error.to_string()),
    }
}

/// Returns the PID and name of the process listening on `addr`. Only root can see other users'
/// sockets.
fn port_holder(addr: SocketAddr) -> Option<(u32, String)> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"];
    let tables = tables.map(|path| fs::read_to_string(path).unwrap_or_default());
    let sockets = tables.iter().flat_map(|table| conflicting_inodes(table, addr));
    let sockets: Vec<PathBuf> = sockets.map(|inode| format!("socket:[{inode}]").into()).collect();
    let pid = processes().find(|pid| {
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        let mut links = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
        links.any(|link| sockets.contains(&link))
    })?;
    Some((pid, process_name(pid)?))
}

fn processes() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn process_name(pid: u32) -> Option<String> {
    Some(fs::read_to_string(format!("/proc/{pid}/comm")).ok()?.trim().to_owned())
}

/// Returns the PID of a running `cofferd`.
fn find_daemon_pid() -> Option<u32> {
    processes().find(|pid| process_name(*pid).is_some_and(|name| name == DAEMON))
}

/// The mode and ownership of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileInfo {
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) is_link: bool,
    /// Whether the file belongs to this user, or to a dedicated manager's.
    pub(super) is_ours: bool,
}

pub(super) fn file_info(path: &Path) -> Result<FileInfo, ProbeError> {
    let euid = rustix::process::geteuid().as_raw();
    let metadata = fs::symlink_metadata(path)?;
    let mode = metadata.mode() & 0o7777;
    let uid = metadata.uid();

    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let is_managers =
        users.lines().any(|line| line.starts_with(&format!("coffer-manager:x:{uid}:")));
    Ok(FileInfo { mode, uid, is_link: metadata.is_symlink(), is_ours: uid == euid || is_managers })
}

/// Checks that this user can connect to `socket`.
pub(super) fn may_connect(socket: &Path) -> Result<(), ProbeError> {
    rustix::fs::accessat(rustix::fs::CWD, socket, rustix::fs::Access::WRITE_OK, AtFlags::EACCESS)?;
    UnixStream::connect(socket)?;
    Ok(())
}
