//! Rootless mode, in which an ordinary user runs the daemon as root in a new user namespace.

use std::{fs, io};

/// An error from creating the user namespace. The message explains how to fix it.
#[derive(Debug, thiserror::Error)]
#[error(
    "user namespaces are not allowed for this user: run as root, or allow them (sysctl kernel.unprivileged_userns_clone=1, user.max_user_namespaces=10000, kernel.apparmor_restrict_unprivileged_userns=0)"
)]
pub struct RootlessError(#[source] io::Error);

/// Enters a new user namespace, in which this user is root, and a new mount namespace. Call this
/// before starting any thread.
pub fn enter() -> Result<(), RootlessError> {
    enter_namespaces().map_err(RootlessError)
}

fn enter_namespaces() -> io::Result<()> {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    coffer_memory::sys::unshare_user()?;
    coffer_memory::sys::unshare_mounts()?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("0 {uid} 1"))?;
    fs::write("/proc/self/gid_map", format!("0 {gid} 1"))
}
