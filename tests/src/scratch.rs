//! Temporary directories for tests.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use rustix::mount::UnmountFlags;

/// A temporary directory that is removed with its contents on drop.
pub struct Scratch {
    path: PathBuf,
    name: String,
}

impl Scratch {
    /// Creates a directory that other users can enter. The test sets the permissions of its
    /// contents.
    pub fn new() -> Self {
        let name = format!("coffer-test-{}", random_name());
        let path = std::env::temp_dir().join(&name);
        fs::DirBuilder::new().mode(0o755).create(&path).expect("the random name should be unused");
        Self { path, name }
    }

    /// Returns the directory's path.
    pub fn dir(&self) -> &Path {
        &self.path
    }

    /// Returns the directory's name, which is unique on this host.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a path inside the directory.
    pub fn path(&self, relative_path: &str) -> PathBuf {
        self.path.join(relative_path)
    }

    /// Writes a file and returns its path.
    pub fn file(&self, relative_path: &str, content: &[u8]) -> PathBuf {
        let path = self.path(relative_path);
        fs::write(&path, content).expect("the scratch directory should be writable");
        path
    }
}

impl Default for Scratch {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Volumes outlive their daemon.
        rustix::mount::unmount(self.path.join("run/volumes"), UnmountFlags::DETACH).ok();
        fs::remove_dir_all(&self.path).ok();
    }
}

/// Returns the directory where a failed test keeps its evidence, which outlives `.ci/sandbox`.
pub fn failures_dir() -> PathBuf {
    let dir = crate::binaries::target_dir().join("failures");
    fs::create_dir_all(&dir).expect("the target directory should be writable");
    dir
}

/// Returns a number that differs across calls and processes. The standard library seeds it from the
/// kernel, which is good enough for tests but not for secrets.
pub fn random_number() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

/// Returns a unique 16-character name.
pub fn random_name() -> String {
    format!("{:016x}", random_number())
}
