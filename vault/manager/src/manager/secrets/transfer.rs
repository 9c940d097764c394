//! Renames and copies secrets, and copies them out of a backup. Values stay on this manager.

use coffer_core::access::RefusalKind;
use coffer_core::keys::seal::{self, Kind, Plaintext, SealContext};
use coffer_core::labels::Labels;
use coffer_core::limits::REQUEST_BYTES_MAX;
use coffer_core::name::SecretName;
use coffer_core::secret::{Class, Secret, Version};
use coffer_core::state::command::{Action, Refusal, SecretAction};
use coffer_core::state::{State, Transfer};
use coffer_core::time::Timestamp;

use super::{NewSecret, NextVersion, Readers};
use crate::manager::{
    AccessError, CallError, Changed, Manager, RequestContext, SEAL_ATTEMPTS, ValueError,
};
use crate::recovery::backup::Contents;

/// The prefix of the labels that tie a secret to a stack or service, with which it is removed.
const OWNER_LABELS: &str = "com.docker.";

impl Manager {
    /// Renames a secret. Its ID, versions and grants are kept.
    pub async fn rename_secret(
        &self,
        context: RequestContext,
        reference: &str,
        name: SecretName,
    ) -> Result<Changed, CallError> {
        let id = self.find_secret(&context, Class::Secret, reference).await?;
        self.change(context, vec![id], Action::Secret(SecretAction::Rename(id, name))).await
    }

    /// Creates a secret from the current version of another.
    pub async fn copy_secret(
        &self,
        context: RequestContext,
        reference: &str,
        name: SecretName,
    ) -> Result<Changed, AccessError> {
        let state = self.read().await?.state;
        let permissions = self.permissions(&state, &context);
        let source = permissions.find_source(&state, Transfer::Copy, reference, &name)?;
        for _ in 0..SEAL_ATTEMPTS {
            let action = self.plan_copy(&state, source, name.clone())?;
            match self.act_for(context.clone(), Action::Secret(action)).await {
                Err(CallError::Refused(Refusal::OldKey)) => {}
                other => return Ok(other?),
            }
        }
        Err(Refusal::OldKey.into())
    }

    pub(super) fn plan_copy(
        &self,
        state: &State,
        source: &Secret,
        name: SecretName,
    ) -> Result<SecretAction, AccessError> {
        let version = readable_current(state, source, self.now())?;
        let value = self.open_version(Class::Secret, source.id, version)?;
        let value = Plaintext::new(value.expose().to_vec());
        let mut labels = source.labels.as_map().clone();
        labels.retain(|key, _| !key.starts_with(OWNER_LABELS));
        let labels = Labels::parse(labels).map_err(CallError::from)?;
        let drafts =
            [NewSecret { name, labels, ..new_secret_from_version(source, version, value) }];
        let mut copy = self.seal_first(Class::Secret, &drafts)?.pop().expect("there is one draft");
        copy.form = copy.form.copied_from(&version.form);
        Ok(SecretAction::Copy((source.id, version.number), Box::new(copy)))
    }

    /// Makes the values that these secrets have in a backup current, and returns their new version
    /// numbers. The existing secrets change atomically, and then the missing ones are created.
    pub async fn restore_secrets(
        &self,
        context: RequestContext,
        backup: Contents,
        names: &[SecretName],
    ) -> Result<Vec<(SecretName, u32)>, AccessError> {
        let drafts = decrypt_backup_secrets(&backup, names)?;
        drop(backup);

        let state = self.read().await?.state;
        let mut missing = Vec::new();
        let mut existing_names = Vec::new();
        let mut versions = Vec::new();
        for draft in drafts {
            match state.secrets().by_name(&draft.name.folded()) {
                Some(secret) => {
                    existing_names.push(draft.name.clone());
                    versions.push(restored_version(secret, draft)?);
                }
                None => missing.push(draft),
            }
        }

        let mut restored = Vec::new();
        if !versions.is_empty() {
            let rotation =
                self.rotate_secrets(context.clone(), Class::Secret, versions, Readers::All, None);
            restored.extend(existing_names.into_iter().zip(rotation.await?.numbers));
        }

        if !missing.is_empty() {
            // If the creation fails, the caller must learn that other secrets have already changed.
            let is_partial = !restored.is_empty();
            // A new secret starts at version 1.
            restored.extend(missing.iter().map(|draft| (draft.name.clone(), 1)));
            match self.create_secrets(context, Class::Secret, missing).await {
                Ok(_) => {}
                Err(error) if is_partial => return Err(AccessError::PartlyRestored(error)),
                Err(error) => return Err(error.into()),
            }
        }

        Ok(restored)
    }
}

/// Turns a secret from a backup into the next version of the existing secret with its name.
fn restored_version(secret: &Secret, draft: NewSecret) -> Result<NextVersion, AccessError> {
    let NewSecret { name, value, is_object, is_template, expiry, .. } = draft;
    if is_template != secret.is_template {
        return Err(invalid(format!(
            "secret '{name}' is a template in either the backup or the cluster, but not in both. Rename the existing secret first with 'coffer secret mv'"
        )));
    }

    // The write is conditional, because the secret may require check-and-set.
    let expected = Some(secret.meta.version_index);
    // Zero keeps the restored value from inheriting a newer value's date.
    let has_dates = !secret.expiry().dates.is_empty();
    let expires = expiry.date.or_else(|| has_dates.then(Timestamp::default));
    Ok(NextVersion { reference: secret.id.to_string(), value, is_object, expected, expires })
}

/// Decrypts the current version of each of these secrets in a backup.
fn decrypt_backup_secrets(
    backup: &Contents,
    names: &[SecretName],
) -> Result<Vec<NewSecret>, AccessError> {
    let state = &backup.view.state;
    let cluster = backup.header.cluster;
    let mut drafts = Vec::new();
    let mut total_bytes = 0;

    for name in names {
        let secret = state.secrets().by_name(&name.folded()).ok_or_else(|| {
            invalid(format!("the backup has no secret named '{name}'; nothing was restored"))
        })?;
        let version = readable_current(state, secret, backup.header.taken_at)?;
        let Version { number, sealed, .. } = version;

        // The secrets go into the log, so they are limited like a request that contains them.
        let labels_bytes = usize::try_from(secret.labels.memory_bytes()).unwrap_or_default();
        total_bytes += sealed.text.len() + name.as_str().len() + labels_bytes;
        if total_bytes > REQUEST_BYTES_MAX {
            return Err(invalid(format!(
                "these secrets total more than {REQUEST_BYTES_MAX} bytes: restore fewer at a time"
            )));
        }

        let kind = Kind::of_values(Class::Secret);
        let context = SealContext { cluster, kind, object: secret.id, version: *number };
        let epoch = sealed.epoch;
        let key = backup.keyring.key(epoch).ok_or(ValueError::Epoch { epoch: epoch.0 })?;
        let value = seal::open(key, &context, sealed).map_err(ValueError::from)?;
        drafts.push(new_secret_from_version(secret, version, value));
    }
    Ok(drafts)
}

fn readable_current<'a>(
    state: &State,
    secret: &'a Secret,
    now: Timestamp,
) -> Result<&'a Version, AccessError> {
    state.refuse_deleted(secret, secret.current(), now)?;
    let name = &secret.name;
    let current = secret.current_version();
    current.ok_or_else(|| invalid(format!("secret '{name}' has no readable current version")))
}

fn new_secret_from_version(secret: &Secret, version: &Version, value: Plaintext) -> NewSecret {
    NewSecret {
        name: secret.name.clone(),
        labels: secret.labels.clone(),
        limit: secret.limit,
        is_template: secret.is_template,
        expiry: secret.expiry_of_copy(),
        value,
        is_object: version.form.is_object(),
    }
}

pub(super) fn invalid(text: String) -> AccessError {
    CallError::Refused(RefusalKind::Invalid.with_message(text).into()).into()
}
