//! Authorizes and audits reads of secrets, and decrypts versions.

use std::sync::atomic::Ordering;

use coffer_audit::{ReadAllowance, ReadKey, ReadKind};
use coffer_core::access::Permissions;
use coffer_core::audit::attribution::Attribution;
use coffer_core::id::ObjectId;
use coffer_core::keys::seal::{OpenError, Plaintext, SealContext, Sealed, open_into};
use coffer_core::secret::{Class, Secret, Version, VersionRef};
use coffer_core::state::State;
use coffer_core::state::command::{Action, Actor, Refusal, SecretAction};
use coffer_memory::Guarded;
use coffer_os::per_key::PerKey;
use tokio::sync::Mutex;

use super::access::limit_key;
use super::rate_limit::RateLimitKind;
use super::{CallError, Manager, RequestContext, ValueError};

/// The number of values that count as one read for rate limiting. They take about as much space in
/// the audit log as the rest of the record.
const VALUES_PER_READ: usize = 8;

/// A lock for each read that is on its way into the Raft log. Identical reads wait for it and then
/// count as repeats, so that clients that poll in step do not use up their identity's limit.
pub(super) type FirstReads = PerKey<ReadKey, Mutex<()>>;

impl Manager {
    /// Authorizes and audits a read of one version, and returns its value. `state` must come from a
    /// linearizable view.
    pub async fn read_version(
        &self,
        context: RequestContext,
        state: &State,
        secret: &Secret,
        number: u32,
    ) -> Result<Plaintext, CallError> {
        let permissions = self.permissions(state, &context);
        self.record_read(context, state, &permissions, vec![(secret.id, number)]).await?;
        let version = secret.version(number).ok_or_else(|| {
            let name = secret.name.clone();
            let version = VersionRef::Number(number);
            Refusal::NoVersion { kind: Class::Secret.into(), name, version }
        })?;
        Ok(self.open_version_with(Class::Secret, secret.id, version, Self::open_plain)?)
    }

    /// Authorizes a read, and either commits it to the Raft log or counts it as a repeat. Returns a
    /// log index that includes the read.
    pub(super) async fn record_read(
        &self,
        context: RequestContext,
        state: &State,
        permissions: &Permissions,
        versions: Vec<(ObjectId, u32)>,
    ) -> Result<u64, CallError> {
        let actor = context.actor.clone().unwrap_or(Actor::CLUSTER);
        let now = self.now();
        let identity = permissions.identity().map(|identity| identity.id);
        let key = ReadKey::new(&actor, identity, versions.clone());

        // A denial takes precedence, so that other errors reveal nothing to the wrong caller.
        let readable = state.require_readable(&versions, now);
        let version_count = versions.len();
        let action = Action::Secret(SecretAction::Read(versions));
        state.authorize(permissions, &action, now).and(readable)?;

        let attribution = || {
            let required = state.required_permissions(&action, now);
            let binding = required.first().and_then(|first| permissions.binding_for(first));
            Attribution::of(permissions, binding, String::new())
        };
        // Classifying a read also counts it if it is a repeat.
        let classify = || self.audit.count_repeat(&key, &actor, attribution);
        if classify() == ReadKind::Repeat {
            return Ok(finish_repeat(&context, state));
        }

        // An identical read may be committed while this one waits for the lock.
        let queue = self.first_reads.get_or_create(key.clone(), Mutex::default);
        let _guard = queue.lock().await;
        let kind = classify();
        if kind == ReadKind::Repeat {
            return Ok(finish_repeat(&context, state));
        }

        let allowance = self.charge_read(&context, permissions, version_count)?;
        let index = Box::pin(self.act_for(context, action)).await?.index;
        self.audit.allow_repeats(key, &actor, allowance);

        // The same read from another source has its own limit, so that many clients can poll.
        if kind == ReadKind::NewSource
            && let Some(allowance) = allowance
        {
            self.rate_limits.refund(RateLimitKind::Reads, allowance.caller);
        }
        Ok(index)
    }

    /// Applies the rate limit. It protects the audit log from flooding, so a read of many values
    /// counts as several reads.
    fn charge_read(
        &self,
        context: &RequestContext,
        permissions: &Permissions,
        values: usize,
    ) -> Result<Option<ReadAllowance>, CallError> {
        let Some(key) = limit_key(context, permissions) else { return Ok(None) };
        for _ in 0..=values / VALUES_PER_READ {
            self.charge_rate_limit(RateLimitKind::Reads, key)?;
        }
        let remaining = self.rate_limits.remaining(RateLimitKind::Reads, key, self.now().secs());
        Ok(Some(ReadAllowance { caller: key, left: remaining }))
    }

    /// Decrypts a version of a secret or config into guarded memory. If the version comes from an
    /// older view and its key has since been destroyed, the re-encrypted copy is used instead.
    pub fn open_version(
        &self,
        class: Class,
        id: ObjectId,
        version: &Version,
    ) -> Result<Guarded, ValueError> {
        self.open_version_with(class, id, version, Self::open_guarded)
    }

    /// Decrypts a config's current version, which does not need guarded memory.
    pub fn open_config(&self, config: &Secret) -> Result<Plaintext, ValueError> {
        let current = config.current_version().ok_or(OpenError)?;
        self.open_version_with(Class::Config, config.id, current, Self::open_plain)
    }

    fn open_version_with<T>(
        &self,
        class: Class,
        id: ObjectId,
        version: &Version,
        decrypt: fn(&Self, &SealContext, &Sealed) -> Result<T, ValueError>,
    ) -> Result<T, ValueError> {
        let context = self.seal_context(class, id, version.number);
        let opened = decrypt(self, &context, &version.sealed);
        let Err(ValueError::Epoch { .. }) = opened else { return opened };
        let view = self.consensus.view();
        let object = view.state.of_class(class).get(id);
        let latest = object.and_then(|object| object.version(version.number));
        latest.map_or(opened, |latest| decrypt(self, &context, &latest.sealed))
    }

    pub(super) fn open_guarded(
        &self,
        context: &SealContext,
        sealed: &Sealed,
    ) -> Result<Guarded, ValueError> {
        let epoch = sealed.epoch;
        let ring = self.keys.ring();
        let key = ring.key(epoch).ok_or(ValueError::Epoch { epoch: epoch.0 })?;
        let mut opened = Ok(());
        let value = Guarded::filled(sealed.value_len(), |bytes| {
            opened = open_into(key, context, sealed, bytes);
        })?;
        opened?;
        Ok(value)
    }
}

/// Marks a read that was counted as a repeat as audited, and returns a log index that includes it.
fn finish_repeat(context: &RequestContext, state: &State) -> u64 {
    if let Some(audited) = &context.audited {
        audited.is_logged.store(true, Ordering::Relaxed);
    }
    state.index()
}
