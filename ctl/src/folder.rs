//! Reads one value per regular file in a directory, named after the file.
//!
//! Symlinks, subdirectories and special files are skipped. The server validates the names.

use std::path::{Path, PathBuf};
use std::{fs, io};

use coffer_core::secret::Class;

use crate::human::os_error;
use crate::limits::{BATCH_MAX, REQUEST_BYTES_MAX};
use crate::plaintext::{Plaintext, ReadError};

/// An error from reading a directory of values.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FolderError {
    #[error("cannot read the directory {}: {reason}", .folder.display())]
    Folder { folder: PathBuf, reason: String },
    #[error("{} contains no regular files", .0.display())]
    Empty(PathBuf),
    #[error("the name of {} is not valid UTF-8", .0.display())]
    Name(PathBuf),
    #[error(
        "{} has at least {count} files, but the limit per request is {BATCH_MAX}; nothing was created",
        .folder.display()
    )]
    TooMany { folder: PathBuf, count: usize },
    #[error(
        "the files in {} total {bytes} bytes, but the limit per request is {REQUEST_BYTES_MAX} (4 MiB); nothing was created",
        .folder.display()
    )]
    TooLarge { folder: PathBuf, bytes: u64 },
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Reads all values, sorted by name.
pub(crate) fn read(class: Class, dir: &Path) -> Result<Vec<(String, Plaintext)>, FolderError> {
    let files = regular_files(dir)?;
    let too_large = |bytes| FolderError::TooLarge { folder: dir.to_owned(), bytes };
    let limit = u64::try_from(REQUEST_BYTES_MAX).unwrap_or(u64::MAX);
    let reported_bytes = files.iter().fold(0_u64, |sum, (_, bytes)| sum.saturating_add(*bytes));
    if reported_bytes > limit {
        return Err(too_large(reported_bytes));
    }
    let mut values = Vec::with_capacity(files.len());
    let mut read_bytes = 0_u64;
    for (name, _) in files {
        let value = Plaintext::obtain(class, &name, Some(&dir.join(&name)))?;
        // Check the total size again, since a file may have grown or reported the wrong size.
        read_bytes += u64::try_from(value.size_bytes()).unwrap_or(u64::MAX);
        if read_bytes > limit {
            return Err(too_large(read_bytes));
        }
        values.push((name, value));
    }
    Ok(values)
}

/// Returns the names and sizes of the regular files, sorted by name.
fn regular_files(dir: &Path) -> Result<Vec<(String, u64)>, FolderError> {
    let dir_error = |error: io::Error| FolderError::Folder {
        folder: dir.to_owned(),
        reason: os_error(&error),
    };
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(dir_error)? {
        let entry = entry.map_err(dir_error)?;
        let metadata = entry.metadata().map_err(dir_error)?;
        if !metadata.is_file() {
            continue;
        }
        let name = entry.file_name().into_string();
        files.push((name.map_err(|_| FolderError::Name(entry.path()))?, metadata.len()));
        if files.len() > BATCH_MAX {
            return Err(FolderError::TooMany { folder: dir.to_owned(), count: files.len() });
        }
    }
    if files.is_empty() {
        return Err(FolderError::Empty(dir.to_owned()));
    }
    files.sort();
    Ok(files)
}
