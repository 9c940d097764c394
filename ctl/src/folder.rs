//! Reads one value per regular file in a directory, named after the file.
//!
//! Symlinks, subdirectories and special files are skipped. The server validates the names.

use std::path::{Path, PathBuf};
use std::{fs, io};

use coffer_core::number::saturate;
use coffer_core::secret::Class;

use crate::human::os_error;
use crate::limits::{BATCH_MAX, REQUEST_BYTES_MAX};
use crate::plaintext::{Plaintext, ReadError};

/// An error from reading a directory of values.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DirError {
    #[error("cannot read the directory {}: {reason}", .dir.display())]
    Folder { dir: PathBuf, reason: String },
    #[error("{} contains no regular files", .0.display())]
    Empty(PathBuf),
    #[error("the name of {} is not valid UTF-8", .0.display())]
    Name(PathBuf),
    #[error(
        "{} has at least {count} files, but the limit per request is {BATCH_MAX}; nothing was created",
        .dir.display()
    )]
    TooMany { dir: PathBuf, count: usize },
    #[error(
        "the files in {} total {bytes} bytes, but the limit per request is {REQUEST_BYTES_MAX} (4 MiB); nothing was created",
        .dir.display()
    )]
    TooLarge { dir: PathBuf, bytes: u64 },
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Reads all values, sorted by name.
pub(crate) fn read(class: Class, dir: &Path) -> Result<Vec<(String, Plaintext)>, DirError> {
    let files = regular_files(dir)?;
    let too_large = |bytes| DirError::TooLarge { dir: dir.to_owned(), bytes };
    let limit = saturate::<u64>(REQUEST_BYTES_MAX);
    let reported_bytes = files.iter().fold(0_u64, |sum, (_, bytes)| sum.saturating_add(*bytes));
    if reported_bytes > limit {
        return Err(too_large(reported_bytes));
    }

    let mut values = Vec::with_capacity(files.len());
    let mut read_bytes = 0_u64;
    for (name, _) in files {
        let value = Plaintext::read_or_prompt(class, &name, Some(&dir.join(&name)))?;
        // Check the total size again, since a file may have grown or reported the wrong size.
        read_bytes += saturate::<u64>(value.size_bytes());
        if read_bytes > limit {
            return Err(too_large(read_bytes));
        }
        values.push((name, value));
    }
    Ok(values)
}

/// Returns the names and sizes of the regular files, sorted by name. Fails if there are none, or
/// more than [`BATCH_MAX`].
fn regular_files(dir: &Path) -> Result<Vec<(String, u64)>, DirError> {
    let dir_error =
        |error: io::Error| DirError::Folder { dir: dir.to_owned(), reason: os_error(&error) };

    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(dir_error)? {
        let entry = entry.map_err(dir_error)?;
        // This does not follow symlinks, so they are skipped too.
        let metadata = entry.metadata().map_err(dir_error)?;
        if !metadata.is_file() {
            continue;
        }

        let name = entry.file_name().into_string().map_err(|_| DirError::Name(entry.path()))?;
        files.push((name, metadata.len()));
        // Stop early, rather than list a huge directory that is refused anyway.
        if files.len() > BATCH_MAX {
            return Err(DirError::TooMany { dir: dir.to_owned(), count: files.len() });
        }
    }

    if files.is_empty() {
        return Err(DirError::Empty(dir.to_owned()));
    }
    files.sort();
    Ok(files)
}
