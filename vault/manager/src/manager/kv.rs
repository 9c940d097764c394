//! Turns key-value requests into commands. Each command is prepared for one state of its secret,
//! and is prepared again if another change is applied first.

use coffer_core::access::{AccessRefusal, Kind, RequiredPermission, Verb};
use coffer_core::id::ObjectId;
use coffer_core::keys::seal::Plaintext;
use coffer_core::kv::{self, Key, KvAction, MountName, Origin, Put};
use coffer_core::name::{Folded, SecretName};
use coffer_core::secret::fields;
use coffer_core::secret::{Class, Secret};
use coffer_core::state::State;
use coffer_core::state::command::{Action, Refusal, SecretAction};
use coffer_os::entropy;
use coffer_os::per_key::PerKey;
use tokio::sync::Mutex;

use super::secrets::check_template;
use super::{AccessError, CallError, Changed, Manager, RequestContext, SEAL_ATTEMPTS};

/// The maximum number of attempts if a change keeps conflicting with changes through other
/// managers.
pub(super) const PREPARE_ATTEMPTS: usize = 100;

/// A queue for each secret that is being changed through this manager. Without it, all but one of
/// any concurrent writes to a secret would reach the log only to be rejected.
pub(super) type KeyQueues = PerKey<Folded, Mutex<()>>;

/// A write of a JSON object.
pub struct KvWrite {
    pub object: Plaintext,
    pub cas: Option<i64>,
    /// Whether `object` is a merge patch for the current version.
    pub is_patch: bool,
    /// The number and origin of an imported version.
    pub imported: Option<(u32, Origin)>,
}

/// The result of a key-value change.
pub enum KvChange {
    Applied(Changed),
    /// No change was needed. Holds the latest state.
    Skipped(Box<State>),
}

impl Manager {
    /// Changes the secret with exactly this name. `prepare` is only called if the caller has the
    /// permission `verb`, and returns `None` if there is nothing to do.
    pub async fn change_key(
        &self,
        context: RequestContext,
        verb: Verb,
        name: &SecretName,
        prepare: impl Fn(&State, Key) -> Result<Option<KvAction>, AccessError>,
    ) -> Result<KvChange, AccessError> {
        let required = RequiredPermission::new(verb, Kind::Secret, name.shared());
        let authorize = || self.permissions_now(context.actor.as_ref()).require(&required);
        // Authorize first, so that a caller cannot occupy the queue of another team's secret.
        if authorize().is_err() {
            // Another manager may just have granted the permission.
            Box::pin(self.catch_up()).await?;
            self.audit_secret_named(&context, name);
            authorize()?;
        }

        // Concurrent writes to one secret would be sealed for the same version, so they take turns.
        let queue = self.key_queues.get_or_create(name.folded(), Mutex::default);
        let _guard = queue.lock().await;

        for attempt in 0..PREPARE_ATTEMPTS {
            // The first attempt uses the local state, which may be stale. That is safe for a
            // command, which is checked again when it is applied. But "nothing to do" and errors
            // are not checked again, so they are returned only after catching up.
            let is_retry = attempt > 0;
            if is_retry {
                Box::pin(self.catch_up()).await?;
                authorize()?;
            }

            let action = {
                let state = self.consensus.view().state;
                match prepare(&state, key_named(&state, name)) {
                    Ok(Some(action)) => Action::Secret(SecretAction::Kv(action)),
                    Ok(None) | Err(_) if !is_retry => continue,
                    Ok(None) => return Ok(KvChange::Skipped(Box::new(state))),
                    Err(error) => return Err(error),
                }
            };

            match self.act_for(context.clone(), action).await {
                Err(CallError::Refused(refusal)) if refusal.needs_reseal() => {}
                other => return Ok(KvChange::Applied(other?)),
            }
        }

        Err(Refusal::NumberTaken.into())
    }

    /// Adds a secret to a call's audit record, so that a denied change can be found by its name.
    fn audit_secret_named(&self, context: &RequestContext, name: &SecretName) {
        let Some(audited) = &context.audited else { return };
        let state = self.consensus.view().state;
        let secret = state.secrets().by_name(&name.folded());
        *audited.objects.lock() = secret.iter().map(|secret| secret.id).collect();
    }

    /// Seals a secret's next version. Returns `None` for a patch that has no readable version to
    /// apply to.
    pub fn prepare_put(
        &self,
        state: &State,
        key: Key,
        write: &KvWrite,
    ) -> Result<Option<KvAction>, AccessError> {
        let secret = state.secrets().get(key.id).map(AsRef::as_ref);
        let mut patched = None;
        if write.is_patch {
            let Some(secret) = secret else { return Ok(None) };
            patched = self.patch_latest_version(state, secret, &write.object)?;
            if patched.is_none() {
                return Ok(None);
            }
        }
        let object = patched.as_ref().unwrap_or(&write.object);

        // An object that only wraps a raw value is stored as that value.
        let raw = kv::as_raw(&key.name, secret, object)?;
        let value = raw.as_ref().unwrap_or(object);
        let is_template = secret.is_some_and(|secret| secret.is_template);
        check_template(is_template, value).map_err(CallError::from)?;
        let form = self.form_of(Class::Secret, key.id, raw.is_none(), value)?;

        // An imported version keeps its number.
        let (imported_number, origin) = write.imported.unzip();
        let number = imported_number.unwrap_or_else(|| secret.map_or(1, |secret| secret.next));
        let context = self.seal_context(Class::Secret, key.id, number);
        let sealed = self.seal_value(state, &context, value);
        Ok(Some(KvAction::Put(Box::new(Put { key, number, sealed, form, cas: write.cas, origin }))))
    }

    fn patch_latest_version(
        &self,
        state: &State,
        secret: &Secret,
        patch: &Plaintext,
    ) -> Result<Option<Plaintext>, AccessError> {
        let current = secret.current_version();
        let Some(current) =
            current.filter(|version| state.is_readable(secret, version, self.now()))
        else {
            return Ok(None);
        };
        let value = self.open_version(Class::Secret, secret.id, current)?;
        let object = kv::as_object(current, Plaintext::new(value.expose().to_vec()));
        Ok(Some(fields::merge(&object, patch).map_err(CallError::from)?))
    }

    /// Removes a mount and all of its secrets.
    pub async fn unmount(
        &self,
        context: RequestContext,
        name: &MountName,
    ) -> Result<Changed, CallError> {
        for _ in 0..SEAL_ATTEMPTS {
            let state = self.read().await?.state;
            self.permissions(&state, &context)
                .require(&name.permission(Verb::Remove))
                .map_err(Refusal::from)?;
            let action = KvAction::Unmount(name.clone(), state.plan_unmount(name)?);
            match self.act_for(context.clone(), Action::Secret(SecretAction::Kv(action))).await {
                Err(CallError::Refused(Refusal::NumberTaken)) => {}
                other => return other,
            }
        }
        Err(Refusal::NumberTaken.into())
    }
}

/// Identifies the secret with this name as it is in `state`, with a new ID if there is none.
fn key_named(state: &State, name: &SecretName) -> Key {
    let existing = state.secrets().by_name(&name.folded());
    let id = existing.map_or_else(|| ObjectId::from_entropy(entropy::random()), |secret| secret.id);
    Key { name: name.clone(), id, seen: existing.map(|secret| secret.meta.version_index) }
}

impl From<AccessRefusal> for AccessError {
    fn from(refusal: AccessRefusal) -> Self {
        Self::Call(CallError::Refused(refusal.into()))
    }
}

impl From<Refusal> for AccessError {
    fn from(refusal: Refusal) -> Self {
        Self::Call(refusal.into())
    }
}
