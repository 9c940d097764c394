//! Turns writes to Consul's keys into commands. A write is sealed for the local state, without
//! asking the leader, and is sealed again if that state was out of date.

use coffer_core::access::{Kind, RequiredPermission, Verb};
use coffer_core::consul_kv::{KeyAction, KeyPut};
use coffer_core::id::ObjectId;
use coffer_core::keys::seal::{Plaintext, seal};
use coffer_core::name::SecretName;
use coffer_core::secret::Class;
use coffer_core::state::command::{Action, Refusal, SecretAction};
use coffer_os::entropy;
use coffer_raft::Freshness;
use tokio::sync::Mutex;

use super::kv::PREPARE_ATTEMPTS;
use super::{CallError, Manager, RequestContext};

impl Manager {
    /// Writes a key. Returns `false` if `cas` does not match.
    pub async fn put_consul_key(
        &self,
        context: RequestContext,
        name: &SecretName,
        value: &Plaintext,
        flags: u64,
        cas: Option<u64>,
    ) -> Result<bool, CallError> {
        let required = RequiredPermission::new(Verb::Write, Kind::Config, name.shared());
        let authorize = || self.permissions_now(context.actor.as_ref()).require(&required);
        // Authorize first, so that a caller cannot occupy the queue of another team's key.
        if authorize().is_err() {
            // Another manager may just have granted the permission.
            Box::pin(self.catch_up()).await?;
            authorize()?;
        }

        // Concurrent writes to one key would be sealed for the same version, so they take turns.
        let queue = self.key_queues.get_or_create(name.folded(), Mutex::default);
        let _guard = queue.lock().await;

        for attempt in (0_u32..).take(PREPARE_ATTEMPTS) {
            // A follower lags behind the leader, whose writes could keep taking the next version
            // number. Each retry therefore skips further ahead.
            let skipped_numbers = attempt.pow(2);
            let put = KeyPut { flags, cas, ..self.seal_key(name, value, skipped_numbers)? };
            match self.change_consul_keys(context.clone(), KeyAction::Put(Box::new(put))).await {
                Err(CallError::Refused(refusal)) if refusal.needs_reseal() => {}
                other => return other,
            }
            Box::pin(self.catch_up()).await?;
        }

        Err(Refusal::NumberTaken.into())
    }

    /// Proposes a change to keys. Returns `false` if its check-and-set index does not match.
    pub async fn change_consul_keys(
        &self,
        context: RequestContext,
        action: KeyAction,
    ) -> Result<bool, CallError> {
        let action = Action::Secret(SecretAction::Consul(action));
        let changed = match self.act_for(context, action).await {
            Err(CallError::Refused(Refusal::OutOfSequence)) => return Ok(false),
            other => other?,
        };
        // The next write is sealed for the local state, so wait until it includes this change. The
        // change has succeeded even if the wait fails.
        if self.consensus.with_state(|state| state.index() < changed.index) {
            let freshness = Freshness::AtLeast(changed.index);
            Box::pin(self.consensus.read_with_freshness(freshness)).await.ok();
        }
        Ok(true)
    }

    fn seal_key(
        &self,
        name: &SecretName,
        value: &Plaintext,
        skipped_numbers: u32,
    ) -> Result<KeyPut, CallError> {
        let (existing, in_use) = self.consensus.with_state(|state| {
            (state.configs().by_name(&name.folded()).cloned(), state.key_in_use())
        });
        let (id, number, same_as) = match existing {
            Some(config) => {
                let is_same = self.open_config(&config)?.expose() == value.expose();
                let number = config.next.saturating_add(skipped_numbers);
                (config.id, number, is_same.then(|| config.current()))
            }
            None => (ObjectId::from_entropy(entropy::random()), 1, None),
        };
        let context = self.seal_context(Class::Config, id, number);
        let sealed = seal(self.keys.ring().sealing_key(in_use), &context, entropy::random(), value);
        Ok(KeyPut { name: name.clone(), id, number, sealed, flags: 0, cas: None, same_as })
    }
}
