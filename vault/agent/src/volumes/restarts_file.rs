//! Keeps what a node knows about its holders in the state directory, so that Coffer starts what it
//! has stopped even after a reboot. The file contains names and version numbers, never values.

use std::path::{Path, PathBuf};
use std::{fs, io};

use coffer_core::restarts::Restarts;
use coffer_storage::dir::{self, RealDir};
use tokio::task::spawn_blocking;

const NAME: &str = "restarts.json";

pub(super) struct RestartsFile {
    dir: PathBuf,
    /// The file's contents, or those that it would have if it existed.
    saved: Vec<u8>,
}

impl RestartsFile {
    pub(super) fn load(dir: &Path) -> (Self, Restarts) {
        let loaded = fs::read(dir.join(NAME)).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let restarts = loaded.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::error!(%error, "cannot read {NAME}; check for stopped containers and units");
            }
            Restarts::default()
        });

        (Self { dir: dir.to_owned(), saved: encode(&restarts) }, restarts)
    }

    /// Writes and flushes the file, unless nothing has changed.
    pub(super) async fn save(&mut self, restarts: &Restarts) -> io::Result<()> {
        let bytes = encode(restarts);
        if bytes == self.saved {
            return Ok(());
        }

        let path = self.dir.clone();
        let write = move || dir::replace(&RealDir::open(&path)?, NAME, &bytes).map(|()| bytes);
        self.saved = spawn_blocking(write).await??;
        Ok(())
    }
}

fn encode(restarts: &Restarts) -> Vec<u8> {
    serde_json::to_vec(restarts).expect("all keys are strings")
}
