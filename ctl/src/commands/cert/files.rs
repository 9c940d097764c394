//! The directory that `coffer cert issue` writes to. It never contains a partial file, or a
//! certificate next to another certificate's key.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use coffer_shared::private_file::WriteError;

const CERTIFICATE: &str = "cert.pem";
/// The files and their modes, in the order in which they are installed.
const FILES: [(&str, u32); 4] =
    [("ca.pem", 0o644), ("both.pem", 0o600), ("key.pem", 0o600), (CERTIFICATE, 0o644)];

/// A locked directory with a hidden draft of each file. It is prepared before the request is sent,
/// so that a certificate is only issued if it can be saved. Dropping it removes the drafts.
pub(super) struct Destination {
    path: PathBuf,
    directory: File,
    is_new: bool,
    drafts: Vec<File>,
}

impl Destination {
    pub(super) fn prepare(path: &Path, may_replace: bool) -> Result<Self, WriteError> {
        let is_new = !path.exists();
        let directory = lock(path).map_err(|error| WriteError::new(path, &error))?;
        let mut destination = Self { path: path.to_owned(), directory, is_new, drafts: Vec::new() };
        for (name, mode) in FILES {
            let draft = destination.create_draft(name, mode, may_replace);
            let draft = draft.map_err(|error| WriteError::new(&path.join(name), &error))?;
            destination.drafts.push(draft);
        }
        Ok(destination)
    }

    pub(super) fn write(self, chain: &str, key: &str, roots: &str) -> Result<(), WriteError> {
        self.install([&[roots], &[key, chain], &[key], &[chain]])
            .map_err(|error| WriteError::new(&self.path, &error))
    }

    fn create_draft(&self, name: &str, mode: u32, may_replace: bool) -> io::Result<File> {
        match self.path.join(name).symlink_metadata() {
            Ok(metadata) if !metadata.is_file() => {
                Err(io::Error::other("it is not a regular file"))
            }
            Ok(_) if !may_replace => {
                Err(io::Error::other("it already exists; pass --force to replace it"))
            }
            _ => {
                remove_if_present(&self.draft(name))?;
                File::options().write(true).create_new(true).mode(mode).open(self.draft(name))
            }
        }
    }

    fn install(&self, contents: [&[&str]; FILES.len()]) -> io::Result<()> {
        for (mut draft, parts) in self.drafts.iter().zip(contents) {
            parts.iter().try_for_each(|part| draft.write_all(part.as_bytes()))?;
            draft.sync_all()?;
        }
        // Two files cannot be renamed atomically, so remove the old certificate before replacing
        // the key.
        remove_if_present(&self.path.join(CERTIFICATE))?;
        for (name, _) in FILES {
            fs::rename(self.draft(name), self.path.join(name))?;
        }
        self.directory.sync_all()
    }

    fn draft(&self, name: &str) -> PathBuf {
        self.path.join(format!(".{name}.new"))
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        // After a successful write, the drafts are gone and the directory is not empty.
        for (name, _) in FILES {
            fs::remove_file(self.draft(name)).ok();
        }
        if self.is_new {
            fs::remove_dir(&self.path).ok();
        }
    }
}

fn lock(path: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o755).create(path)?;
    let directory = File::open(path)?;
    match directory.try_lock() {
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another command is writing to it")),
        // Some network file systems cannot lock a directory.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(directory),
    }
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
