//! macOS-specific client code. `.ci/long macos` type-checks this file, but no test runs it.

use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{Mode, OFlags, getpath, openat};
use rustix::io::Errno;

/// The system CA bundle. It does not include certificates that were added to a keychain.
pub(crate) const SYSTEM_BUNDLES: [&str; 1] = ["/etc/ssl/cert.pem"];

/// The program that opens a URL in the default browser.
pub(crate) const URL_OPENER: &str = "/usr/bin/open";

/// The hint to show when no daemon is listening on the socket.
pub(crate) const START_ADVICE: &str = "cofferd requires Linux. Log in to a cluster (see 'coffer login --help'), or run this command on a node";

pub(crate) fn has_desktop() -> bool {
    env::var_os("SSH_CONNECTION").is_none()
}

/// Opens a file in `dir`. Fails with `XDEV` if a symlink leads outside it.
pub(crate) fn open_beneath(dir: &File, name: &OsStr, flags: OFlags) -> Result<File, Errno> {
    let resolve = |path: &Path| {
        path.canonicalize().map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::INVAL))
    };
    let root = resolve(Path::new(OsStr::from_bytes(getpath(dir)?.as_bytes())))?;
    let resolved = resolve(&root.join(name))?;
    let relative = Path::new(".").join(resolved.strip_prefix(&root).map_err(|_| Errno::XDEV)?);
    // `NOFOLLOW_ANY` rejects any symlink inserted into the path after it was resolved.
    openat(dir, relative, flags | OFlags::NOFOLLOW_ANY, Mode::empty()).map(File::from)
}

/// Always fails, because containers on macOS run inside a virtual machine.
pub(crate) fn open_in_container(_root: &File, _path: &str) -> Result<File, Errno> {
    Err(Errno::NOTSUP)
}

/// Always fails. Only commands that require Linux need such a file.
pub(crate) fn inherited_memory_file() -> std::io::Result<File> {
    Err(Errno::NOTSUP.into())
}
