//! Unlocks a locked manager with its unlock command.

use std::sync::Arc;
use std::time::Duration;

use coffer_audit::{Record, RecordedCall};
use coffer_core::access::{Call, Caller};
use coffer_core::audit::attribution::Note;
use coffer_core::state::command::Actor;
use coffer_manager::OpenedUnlockKey;
use coffer_manager::unlock_command::UnlockCommand;
use coffer_os::error_chain::chain;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{Daemon, UnlockError};

/// The version that failures are recorded under while the disk is locked. No key has it.
const NO_VERSION: u32 = 0;

impl Daemon {
    /// Runs the unlock command in the background until this manager is no longer locked.
    pub(crate) fn start_auto_unlock(self: &Arc<Self>) -> Option<JoinHandle<()>> {
        let command = self.config.limits.unlock_command.clone().filter(|_| self.is_locked())?;
        Some(tokio::spawn(Arc::clone(self).auto_unlock(command)))
    }

    /// Kills a running command, but lets a manager that is already starting finish.
    pub(crate) async fn stop_auto_unlock(&self, task: Option<JoinHandle<()>>) {
        let Some(task) = task else { return };
        self.locked.cancel_command.notify_one();
        task.await.ok();
    }

    /// Returns why the unlock command's latest attempt failed.
    pub(crate) fn unlock_failure(&self) -> Option<String> {
        self.config.limits.unlock_command.as_ref()?.failure()
    }

    /// Retries the command with growing delays, until its key works or it is canceled.
    async fn auto_unlock(self: Arc<Self>, command: Arc<UnlockCommand>) {
        tracing::info!("running the unlock command");
        let mut delay = Duration::ZERO;

        loop {
            let recovering = async {
                sleep(delay).await;
                command.recover(&self.config.state_dir).await
            };
            let recovered = tokio::select! {
                biased;
                () = self.locked.cancel_command.notified() => return,
                recovered = recovering => recovered,
            };

            // This part cannot be canceled, so that a manager that is starting gets to finish.
            let unlocked = match recovered {
                Ok(key) => self.unlock_with(&command, key).await,
                Err(error) => Err(chain(&error)),
            };
            let Err(failure) = unlocked else { return };
            command.record(NO_VERSION, Some(failure));
            delay = UnlockCommand::backoff(delay);
        }
    }

    /// Tries a key that the command printed. On failure, returns the message for `coffer status`.
    async fn unlock_with(
        &self,
        command: &UnlockCommand,
        opened: OpenedUnlockKey,
    ) -> Result<(), String> {
        // The command acts as the daemon's owner, so a wrong key causes no delay for any user.
        match Box::pin(self.unlock(opened.key.to_text(), None)).await {
            Ok(()) => {}
            // An operator typed the key first, or made this node leave.
            Err(UnlockError::NotLocked | UnlockError::NotInACluster) => return Ok(()),
            Err(UnlockError::WrongKey) => return Err(chain(&command.wrong_key())),
            Err(error) => return Err(chain(&error)),
        }
        command.record_unlock(opened.version);

        // No API call was made, so write the audit record that an operator's unlock would have.
        let actor = Actor {
            pid: std::process::id(),
            call: Call::ClusterUnlock.number(),
            node: self.manager().ok().map(|manager| manager.node_id()),
            caller: Some(Caller::Root),
            note: Note::new("by the unlock command"),
            ..Actor::CLUSTER
        };
        let record = Record::new(self.wall_time(), actor, None);
        self.record_call(RecordedCall { record, key: None });
        Ok(())
    }
}
