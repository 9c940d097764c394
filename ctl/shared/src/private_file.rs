//! Files and directories that only their owner can access. Never writes through a symlink, or into
//! a file that another process has open.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::wording::os_error;

/// An error from writing a file or directory.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot write {}: {reason}", .path.display())]
pub struct WriteError {
    path: PathBuf,
    reason: String,
}

impl WriteError {
    pub fn new(path: &Path, error: &io::Error) -> Self {
        Self { path: path.to_owned(), reason: os_error(error) }
    }
}

/// Creates a file, failing if it already exists.
pub fn create(path: &Path) -> Result<File, WriteError> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    file.map_err(|error| WriteError::new(path, &error))
}

/// Replaces a regular file with a new one. Rejects symlinks and devices.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), WriteError> {
    let to_error = |error: io::Error| WriteError::new(path, &error);
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_file() => fs::remove_file(path).map_err(to_error)?,
        Ok(_) => return Err(to_error(io::Error::other("it is not a regular file"))),
        Err(_) => {}
    }
    create(path)?.write_all(bytes).map_err(to_error)
}

/// Creates a directory and its parents. If it already exists, restricts its permissions.
pub fn create_dir(path: &Path) -> Result<(), WriteError> {
    let result = DirBuilder::new().recursive(true).mode(0o700).create(path);
    result
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o700)))
        .map_err(|error| WriteError::new(path, &error))
}

/// Returns whether a directory is on a tmpfs or ramfs.
pub fn is_in_memory(dir: &Path) -> bool {
    const MAGIC_NUMBERS: [i128; 2] = [0x0102_1994, 0x8584_58f6];
    // The type of `f_type` differs between systems.
    rustix::fs::statfs(dir).is_ok_and(|stats| MAGIC_NUMBERS.contains(&i128::from(stats.f_type)))
}
