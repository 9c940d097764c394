//! The differences between Linux and macOS. Both submodules define the same items.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

#[cfg(target_os = "linux")]
pub(crate) use linux::*;
#[cfg(target_os = "macos")]
pub(crate) use macos::*;

/// A command that works only on Linux.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LinuxOnly {
    #[error(
        "'coffer dev' requires Linux, because it starts cofferd; run it in a Linux virtual machine, or connect to a cluster with 'coffer login'"
    )]
    Dev,
    #[error(
        "moving a Compose app requires Linux, because its containers get their values from cofferd; run this on the app's host"
    )]
    Compose,
    #[cfg(not(target_os = "linux"))]
    #[error(
        "'coffer doctor' requires Linux, because it checks whether this machine can run cofferd; run it on a node, or check the cluster with 'coffer status'"
    )]
    Doctor,
    #[error(
        "'coffer import docker' requires Linux, because it reads the files of a local container; run it on a manager of the old swarm"
    )]
    ImportDocker,
    #[error(
        "'coffer secret edit' requires Linux, because the editor's file must stay in memory; use 'coffer secret rotate' instead"
    )]
    SecretEdit,
}

/// Rejects `command` unless this system is Linux.
pub(crate) fn require_linux(command: LinuxOnly) -> Result<(), LinuxOnly> {
    if cfg!(target_os = "linux") { Ok(()) } else { Err(command) }
}
