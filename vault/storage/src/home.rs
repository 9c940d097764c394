//! The state directory operations that a node needs to change its role. They act on the cluster
//! directory and on the temporary directory that replaces it. The simulation substitutes its own
//! disk here.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{fs, io};

use coffer_os::state_dir::{self, StateDirError};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use zeroize::Zeroizing;

use super::dir::{Dir, RealDir};

/// A state directory. Paths are relative to it.
pub trait Home: Send + Sync {
    /// Returns the state directory itself, in which subdirectories can be created and renamed.
    fn root(&self) -> io::Result<Arc<dyn Dir>>;
    /// Opens a subdirectory without creating it.
    fn existing(&self, name: &str) -> io::Result<Arc<dyn Dir>>;
    /// Returns whether a file or directory exists.
    fn contains(&self, path: &Path) -> bool;
    /// Reads a key file. Fails if the permissions would let another user read or replace the file.
    fn read_closed(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>, StateDirError>;
    /// Swaps two directories atomically.
    fn exchange(&self, first: &str, second: &str) -> io::Result<()>;
    /// Deletes a directory and its contents.
    fn remove_all(&self, name: &str) -> io::Result<()>;
}

type Opener = fn(&Path) -> Box<dyn Home>;

static SIMULATED: OnceLock<Opener> = OnceLock::new();

/// Makes the rest of this process use simulated state directories. `cofferd` never calls this.
pub fn simulate(opener: fn(&Path) -> Box<dyn Home>) {
    SIMULATED.get_or_init(|| opener);
}

/// Returns the state directory at a path.
pub fn at(state_dir: &Path) -> Box<dyn Home> {
    match SIMULATED.get() {
        Some(opener) => opener(state_dir),
        None => Box::new(RealHome(state_dir.to_owned())),
    }
}

struct RealHome(PathBuf);

impl Home for RealHome {
    fn root(&self) -> io::Result<Arc<dyn Dir>> {
        Ok(Arc::new(RealDir::open(&self.0)?))
    }

    fn existing(&self, name: &str) -> io::Result<Arc<dyn Dir>> {
        Ok(Arc::new(RealDir::open(&self.0.join(name))?))
    }

    fn contains(&self, path: &Path) -> bool {
        self.0.join(path).exists()
    }

    fn read_closed(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>, StateDirError> {
        state_dir::read_private(&self.0.join(path))
    }

    fn exchange(&self, first: &str, second: &str) -> io::Result<()> {
        Ok(renameat_with(CWD, self.0.join(first), CWD, self.0.join(second), RenameFlags::EXCHANGE)?)
    }

    fn remove_all(&self, name: &str) -> io::Result<()> {
        fs::remove_dir_all(self.0.join(name))
    }
}
