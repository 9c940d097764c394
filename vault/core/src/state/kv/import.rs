//! Gives an imported version the number, times and state that it has in another store.

use crate::kv::{Origin, invalid};
use crate::secret::{Class, Secret};
use crate::state::State;
use crate::state::command::Refusal;

/// The highest number that an import may choose. It leaves room for later versions.
const NUMBER_MAX: u32 = 1_000_000_000;

pub(super) fn require_unused(secret: &Secret, number: u32) -> Result<(), Refusal> {
    if (secret.next..=NUMBER_MAX).contains(&number) {
        return Ok(());
    }
    let Secret { name, next, .. } = secret;
    Err(invalid(format!(
        "cannot import version {number} of '{name}': expected a number from {next} to {NUMBER_MAX}"
    ))
    .into())
}

impl State {
    /// Gives the version that has just been imported, and is now current, the dates that it had at
    /// its origin. Fails if that would delete or destroy a version that is still referenced.
    pub(super) fn apply_origin(&self, secret: &mut Secret, origin: Origin) -> Result<(), Refusal> {
        let number = secret.current();
        let is_deleted = origin.deleted_at.is_some_and(|deleted_at| deleted_at <= self.clock);
        if origin.is_destroyed || is_deleted {
            self.require_unreferenced(secret, &[number].into())?;
        }

        if let Some(version) = secret.versions.last_mut() {
            version.created_at = origin.created_at;
        }
        secret.meta.created_at = secret.meta.created_at.min(origin.created_at);

        // The writer controls the secret's own rules, but must not escape those of the mount. A
        // lifetime of 0 means that the mount sets no limit.
        let mount = self.mount_of(Class::Secret, secret);
        let lifetime_secs =
            mount.map(|mount| mount.rules.delete_after_secs).filter(|secs| *secs > 0);
        let mount_deadline = lifetime_secs.map(|secs| self.clock.plus_secs(secs));
        let deleted_at = origin.deleted_at.into_iter().chain(mount_deadline).min();

        secret.change_lifecycle(|lifecycle| match deleted_at {
            Some(deleted_at) => lifecycle.deleted.insert(number, deleted_at),
            None => lifecycle.deleted.remove(&number),
        });

        if origin.is_destroyed {
            secret.destroy(number);
        }
        Ok(())
    }
}
