//! The temporary cluster's directory, which is private to the user and has an unguessable name.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::commands::dev::DevError;
use crate::human::os_error;
use crate::random;

/// A temporary directory that is removed recursively on drop.
pub(super) struct DevDir {
    root: PathBuf,
    is_removed: bool,
}

impl DevDir {
    pub(super) fn create() -> Result<Self, DevError> {
        let parent = parent();
        let root = parent.join(format!("coffer-dev-{}", random::hex::<8>()));
        let result = DirBuilder::new().mode(0o700).create(&root);
        result.map_err(|error| DevError::dev_dir(&parent, &error))?;
        Ok(Self { root, is_removed: false })
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    pub(super) fn state_dir(&self) -> PathBuf {
        self.root.join("state")
    }

    pub(super) fn run_dir(&self) -> PathBuf {
        self.root.join("run")
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.run_dir().join("coffer.sock")
    }

    /// Returns the path of the daemon's log file.
    pub(super) fn log(&self) -> PathBuf {
        self.root.join("cofferd.log")
    }

    pub(super) fn remove(mut self) -> Result<(), DevError> {
        self.is_removed = true;
        fs::remove_dir_all(&self.root).map_err(|error| DevError::Cleanup {
            directory: self.root.clone(),
            reason: os_error(&error),
        })
    }
}

impl Drop for DevDir {
    fn drop(&mut self) {
        if !self.is_removed {
            fs::remove_dir_all(&self.root).ok();
        }
    }
}

/// Returns `XDG_RUNTIME_DIR` if the current user owns it, and `/tmp` otherwise. If another user
/// owned it, that user could replace the directory that we create in it.
fn parent() -> PathBuf {
    let runtime_dir = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    runtime_dir
        .filter(|path| path.is_absolute() && is_owned_by_user(path))
        .unwrap_or_else(|| "/tmp".into())
}

fn is_owned_by_user(path: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    fs::metadata(path).is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn directory_is_private_and_removed_recursively() {
        let dev_dir = DevDir::create().unwrap();
        let root = dev_dir.root().to_owned();
        assert_eq!(fs::metadata(&root).unwrap().permissions().mode() & 0o777, 0o700);
        fs::create_dir(dev_dir.state_dir()).unwrap();
        fs::write(dev_dir.log(), "line").unwrap();
        dev_dir.remove().unwrap();
        assert!(!root.exists());
    }

    #[test]
    fn directory_is_removed_on_drop() {
        let root = DevDir::create().unwrap().root().to_owned();
        assert!(!root.exists());
    }
}
