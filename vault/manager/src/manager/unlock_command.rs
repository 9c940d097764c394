//! The operator's program that encrypts and decrypts the unlock key, such as with a TPM.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::keys::redact::last_message;
use coffer_core::keys::unlock::UnlockKey;
use coffer_os::filter::Filter;
use coffer_os::simulation;
use coffer_storage::dir::{Dir, replace};
use coffer_storage::disk_key::{self, DiskKey};
use coffer_storage::{home, unlock_copies};
use tokio::sync::watch;
use zeroize::Zeroizing;

use super::CLUSTER;

/// The longest delay before a failed command is run again.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// How many consecutive characters of the key show that a command's output is not encrypted.
const PLAINTEXT_CHARS: usize = 24;

/// An error from storing or recovering a copy of the unlock key.
#[derive(Debug, thiserror::Error)]
pub enum UnlockCommandError {
    #[error("'{command}' {problem}")]
    Command { command: String, problem: String },
    #[error("there is no encrypted copy of the unlock key yet, so the key must be entered once")]
    NoCopy,
    #[error("cannot access the encrypted copy of the unlock key")]
    Io(#[from] io::Error),
}

/// The outcome of the command's latest use.
pub(super) struct Attempt {
    /// The unlock key's version.
    pub version: u32,
    pub failure: Option<String>,
}

/// A manager's `--unlock-command`.
pub struct UnlockCommand {
    filter: Filter,
    pub(super) test_interval: Duration,
    pub(super) latest: watch::Sender<Option<Attempt>>,
}

impl UnlockCommand {
    pub fn new(filter: Filter, test_interval: Duration) -> Self {
        Self { filter, test_interval, latest: watch::Sender::new(None) }
    }

    /// Returns the next delay after a failure, given the previous delay or zero.
    pub fn backoff(previous: Duration) -> Duration {
        (previous * 2).clamp(Duration::from_secs(1), RETRY_MAX)
    }

    /// Returns why the latest attempt failed, if it did.
    pub fn failure(&self) -> Option<String> {
        self.latest.borrow().as_ref()?.failure.clone()
    }

    /// Records the outcome of an attempt, and logs it unless it repeats the previous one.
    pub fn record(&self, version: u32, failure: Option<String>) {
        match &failure {
            _ if failure == self.failure() => {}
            Some(error) => tracing::warn!(error, "the unlock command failed; retrying"),
            None => tracing::info!("the unlock command works again"),
        }
        self.latest.send_replace(Some(Attempt { version, failure }));
    }

    /// Records that the command unlocked the disk, unless the manager already has a newer outcome.
    pub fn record_unlock(&self, version: u32) {
        self.latest.send_modify(|latest| {
            if latest.as_ref().is_none_or(|latest| latest.version < version) {
                *latest = Some(Attempt { version, failure: None });
            }
        });
    }

    /// Decrypts the copy that a locked disk needs, and returns the key with its version.
    pub async fn recover(
        &self,
        state_dir: &Path,
    ) -> Result<disk_key::OpenedUnlockKey, UnlockCommandError> {
        let state_dir = state_dir.to_owned();
        let find = move || {
            let dir = home::at(&state_dir).existing(CLUSTER)?;
            let version = DiskKey::lock_version(&dir.read(disk_key::NAME)?);
            version.map(|version| (dir, version)).map_err(io::Error::other)
        };
        let (dir, version) = simulation::blocking(find).await??;
        let version = version.ok_or(UnlockCommandError::NoCopy)?;
        Ok(disk_key::OpenedUnlockKey { key: self.decrypt_stored(dir, version).await?, version })
    }

    pub(super) async fn decrypt_stored(
        &self,
        dir: Arc<dyn Dir>,
        version: u32,
    ) -> Result<UnlockKey, UnlockCommandError> {
        match simulation::blocking(move || dir.read(&unlock_copies::name(version))).await? {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(UnlockCommandError::NoCopy)
            }
            copy => self.decrypt(&copy?).await,
        }
    }

    /// Writes a verified copy of the key to a manager's directory.
    pub async fn store(
        &self,
        dir: Arc<dyn Dir>,
        disk_key::OpenedUnlockKey { key, version }: &disk_key::OpenedUnlockKey,
    ) -> Result<(), UnlockCommandError> {
        let copy = self.encrypt(key).await?;
        let name = unlock_copies::name(*version);
        simulation::blocking(move || replace(dir.as_ref(), &name, &copy)).await??;
        tracing::info!(version, "stored an encrypted copy of the unlock key");
        Ok(())
    }

    /// Encrypts the key, and verifies that the result can be decrypted.
    async fn encrypt(&self, key: &UnlockKey) -> Result<Vec<u8>, UnlockCommandError> {
        let mut line = key.to_text();
        line.push('\n');
        let copy = self.run("encrypt", line.as_bytes()).await?;
        if copy.is_empty() {
            return Err(self.error("encrypt", "printed nothing"));
        }
        let is_in_copy = |part| copy.windows(PLAINTEXT_CHARS).any(|window| window == part);
        if line.as_bytes().chunks(PLAINTEXT_CHARS).any(is_in_copy) {
            return Err(self.error("encrypt", "printed the key unencrypted"));
        }
        if !self.decrypt(&copy).await?.equals(key.expose()) {
            return Err(self.wrong_key());
        }
        Ok(copy.to_vec())
    }

    /// Returns the error for a well-formed key that is not the expected one.
    pub fn wrong_key(&self) -> UnlockCommandError {
        self.error("decrypt", "printed the wrong key")
    }

    async fn decrypt(&self, copy: &[u8]) -> Result<UnlockKey, UnlockCommandError> {
        let text = self.run("decrypt", copy).await?;
        let key = str::from_utf8(&text).ok().and_then(|text| UnlockKey::parse(text).ok());
        key.ok_or_else(|| self.error("decrypt", "did not print an unlock key"))
    }

    async fn run(
        &self,
        verb: &'static str,
        input: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, UnlockCommandError> {
        let output = Box::pin(self.filter.run(verb, input)).await;
        let output = output.map_err(|error| self.error(verb, error))?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let message = last_message(&output.stderr).map(|message| format!(": {message}"));
        Err(self.error(verb, format!("failed ({}){}", output.status, message.unwrap_or_default())))
    }

    fn error(&self, verb: &str, problem: impl ToString) -> UnlockCommandError {
        let command = format!("{} {verb}", self.filter.program.display());
        UnlockCommandError::Command { command, problem: problem.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use coffer_os::filter::FilterOutput;
    use static_assertions::assert_not_impl_any;

    use super::*;

    assert_not_impl_any!(FilterOutput: Clone, std::fmt::Debug, std::fmt::Display, PartialEq);

    #[test]
    fn retries_back_off_to_thirty_seconds() {
        let next = |secs| UnlockCommand::backoff(Duration::from_secs(secs)).as_secs();
        assert_eq!([0, 1, 8, 16, 30].map(next), [1, 2, 16, 30, 30]);
    }
}
