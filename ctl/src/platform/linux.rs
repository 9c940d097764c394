//! Linux-specific client code.

use std::env;
use std::ffi::OsStr;
use std::fs::File;

pub(crate) use coffer_pki::pem::SYSTEM_BUNDLES;
use rustix::fs::{MemfdFlags, Mode, OFlags, ResolveFlags, memfd_create, openat2};
use rustix::io::Errno;

/// The program that opens a URL in the default browser.
pub(crate) const URL_OPENER: &str = "xdg-open";

/// The hint to show when no daemon is listening on the socket.
pub(crate) const START_ADVICE: &str = "is it running? Start it with 'systemctl start coffer' or 'cofferd', or try 'coffer dev'. For a remote cluster, see 'coffer login --help'";

pub(crate) fn has_desktop() -> bool {
    let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("DISPLAY") || is_set("WAYLAND_DISPLAY")
}

/// Opens a file in `dir`. Fails with `XDEV` if a symlink leads outside it.
pub(crate) fn open_beneath(dir: &File, name: &OsStr, flags: OFlags) -> Result<File, Errno> {
    openat2(dir, name, flags, Mode::empty(), ResolveFlags::BENEATH).map(File::from)
}

/// Opens a container's file, resolving symlinks within the container's root.
pub(crate) fn open_in_container(root: &File, path: &str) -> Result<File, Errno> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    openat2(root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT).map(File::from)
}

/// Creates a file in memory, which child processes inherit.
pub(crate) fn inherited_memory_file() -> std::io::Result<File> {
    Ok(memfd_create("coffer", MemfdFlags::empty())?.into())
}
