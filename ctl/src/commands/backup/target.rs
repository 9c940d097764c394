//! Backup output, to standard output or a new file. A file gets its final name only after it has
//! been fully synced to disk.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::BackupError;
use crate::human::os_error;

/// The destination of a backup.
pub(super) enum Target {
    Stdout,
    File(PartialFile),
}

/// A file that is still being written. It is deleted on drop unless `finish` has succeeded.
pub(super) struct PartialFile {
    file: File,
    part_path: PathBuf,
    path: PathBuf,
    is_done: bool,
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.is_done {
            std::fs::remove_file(&self.part_path).ok();
        }
    }
}

fn write_error(path: &Path, error: &io::Error) -> BackupError {
    BackupError::Write { file: path.display().to_string(), reason: os_error(error) }
}

impl Target {
    /// Creates the file, readable only by its owner. Never overwrites an existing file.
    pub(super) fn create(path: &Path) -> Result<Self, BackupError> {
        if path == Path::new("-") {
            let is_terminal = io::stdout().is_terminal();
            return if is_terminal { Err(BackupError::Terminal) } else { Ok(Self::Stdout) };
        }
        if path.symlink_metadata().is_ok() {
            return Err(BackupError::Exists { file: path.display().to_string() });
        }

        let mut part_path = path.as_os_str().to_owned();
        part_path.push(".part");
        let part_path = PathBuf::from(part_path);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part_path);
        let file = file.map_err(|error| write_error(&part_path, &error))?;
        Ok(Self::File(PartialFile { file, part_path, path: path.to_owned(), is_done: false }))
    }

    pub(super) fn is_stdout(&self) -> bool {
        matches!(self, Self::Stdout)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        match self {
            Self::Stdout => io::stdout().lock().write_all(bytes),
            Self::File(partial) => partial.file.write_all(bytes),
        }
        .map_err(|error| write_error(self.path(), &error))
    }

    /// Syncs the file, moves it into place and returns its name.
    pub(super) fn finish(mut self) -> Result<String, BackupError> {
        match &mut self {
            Self::Stdout => io::stdout().lock().flush(),
            Self::File(partial) => partial.finish(),
        }
        .map_err(|error| write_error(self.path(), &error))?;
        Ok(self.path().display().to_string())
    }

    fn path(&self) -> &Path {
        match self {
            Self::Stdout => Path::new("standard output"),
            Self::File(partial) => &partial.path,
        }
    }
}

impl PartialFile {
    fn finish(&mut self) -> io::Result<()> {
        self.file.sync_all()?;
        // Unlike a rename, a hard link never overwrites a file that appeared in the meantime.
        match std::fs::hard_link(&self.part_path, &self.path) {
            Ok(()) => std::fs::remove_file(&self.part_path)?,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Err(error),
            // Some file systems do not support hard links.
            Err(_) => std::fs::rename(&self.part_path, &self.path)?,
        }
        self.is_done = true;
        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or_else(|| Path::new(".")))?.sync_all()
    }
}
