//! Files and directories for their owner alone. Nothing is written through a link, or into a file that somebody else has open.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::human::os_error;

/// A file or directory that was not written.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot write {}: {reason}", .path.display())]
pub(crate) struct WriteError {
    path: PathBuf,
    reason: String,
}

impl WriteError {
    pub(crate) fn new(path: &Path, error: &io::Error) -> Self {
        Self { path: path.to_owned(), reason: os_error(error) }
    }
}

/// Makes a file that is not there yet.
pub(crate) fn create(path: &Path) -> Result<File, WriteError> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    file.map_err(|error| WriteError::new(path, &error))
}

/// Puts a new file in the place of a regular one. Links and devices are refused.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> Result<(), WriteError> {
    let failed = |error: io::Error| WriteError::new(path, &error);
    match path.symlink_metadata() {
        Ok(found) if found.is_file() => fs::remove_file(path).map_err(failed)?,
        Ok(_) => return Err(failed(io::Error::other("it is not a regular file"))),
        Err(_) => {}
    }
    create(path)?.write_all(bytes).map_err(failed)
}

/// Makes a directory with those above it, and closes it to others if it was there.
pub(crate) fn create_folder(path: &Path) -> Result<(), WriteError> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o700)))
        .map_err(|error| WriteError::new(path, &error))
}
