//! Limits each caller's share of the Raft proposal queue to one expensive command or many cheap
//! ones. This keeps one busy caller from delaying the others.

use std::time::Duration;

use coffer_core::access::Permissions;
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::state::COST_MAX;
use coffer_core::state::command::Action;
use coffer_os::per_key::PerKey;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Manager, RequestContext, access};

/// How long a command keeps its slot after its caller disconnects. The command may still be in
/// Raft's queue during that time.
const ABANDONED_HOLD_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct QueueSlots(PerKey<LimitKey, Semaphore>);

/// A command's slot in its caller's share of the queue.
pub(super) struct QueueSlot(Option<OwnedSemaphorePermit>);

impl Manager {
    /// Waits for the caller's turn to run an action. Root and the cluster itself never wait.
    pub(super) async fn take_queue_slot(
        &self,
        context: &RequestContext,
        permissions: &Permissions,
        action: &Action,
    ) -> QueueSlot {
        let Some(key) = access::limit_key(context, permissions) else { return QueueSlot(None) };
        let cost = self.consensus.with_state(|state| state.cost(action));
        self.queue_slots.take(key, cost).await
    }
}

impl QueueSlots {
    /// Waits until the caller's earlier commands leave room for one of this cost.
    pub(super) async fn take(&self, key: LimitKey, cost: u16) -> QueueSlot {
        let share = self.0.get_or_create(key, || Semaphore::new(COST_MAX.into()));
        QueueSlot(share.acquire_many_owned(cost.into()).await.ok())
    }
}

impl QueueSlot {
    /// Releases the slot immediately, because the command has finished.
    pub(super) fn finish(mut self) {
        self.0 = None;
    }
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        if let Some(permit) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move {
                tokio::time::sleep(ABANDONED_HOLD_TIME).await;
                drop(permit);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::access::{Binding, Caller, Policy, PolicyChange, Role};
    use coffer_core::keys::seal::Plaintext;
    use coffer_core::name::SecretName;
    use coffer_core::secret::Class;
    use coffer_core::secret::expiry::ExpiryChange;
    use coffer_core::state::command::{Action, Actor};
    use futures_util::FutureExt as _;

    use super::*;
    use crate::manager::{CallError, NewSecret, SecretChanges};
    use crate::testing;

    #[tokio::test]
    async fn queued_commands_count_against_the_memory_budget() {
        let dir = coffer_testkit::temp_dir();
        let manager = testing::manager(&dir).await;
        let viewer = Policy::default().bindings().next().unwrap().clone();
        let grant = PolicyChange::Grant(Binding { role: Role::Developer, ..viewer });
        manager.act(Action::Access(grant)).await.unwrap();

        let actor = Actor { uid: 1_000, caller: Some(Caller::Operator), ..Actor::CLUSTER };
        let context = RequestContext { actor: Some(actor), ..RequestContext::default() };
        let key = access::limit_key(&context, &manager.permissions_now(context.actor.as_ref()));
        let _busy = manager.queue_slots.take(key.unwrap(), COST_MAX).await;
        let create = |name| {
            let config = NewSecret {
                name: SecretName::parse(name).unwrap(),
                labels: coffer_core::labels::Labels::default(),
                limit: coffer_core::secret::VersionLimit::default(),
                is_template: false,
                value: Plaintext::new(vec![0; 600_000]),
                is_object: false,
                expiry: ExpiryChange::default(),
            };
            Box::pin(manager.create_secrets(context.clone(), Class::Config, vec![config]))
        };
        let mut first = create("first");
        assert!(first.as_mut().now_or_never().is_none(), "it waits for its turn");
        assert!(matches!(create("second").now_or_never(), Some(Err(CallError::NoRoom(_)))));
    }

    #[tokio::test]
    async fn dry_run_waits_for_the_callers_turn() {
        let dir = coffer_testkit::temp_dir();
        let manager = testing::manager(&dir).await;
        let actor = Actor { uid: 1_000, caller: Some(Caller::Operator), ..Actor::CLUSTER };
        let context = RequestContext { actor: Some(actor), ..RequestContext::default() };
        let key = access::limit_key(&context, &manager.permissions_now(context.actor.as_ref()));
        let busy = manager.queue_slots.take(key.unwrap(), COST_MAX).await;
        let changes = SecretChanges { is_dry_run: true, ..SecretChanges::default() };
        let mut dry_run = Box::pin(manager.change_secrets(context, &changes));
        tokio::time::timeout(Duration::from_millis(300), &mut dry_run).await.unwrap_err();
        busy.finish();
        dry_run.await.unwrap();
    }

    #[tokio::test]
    async fn expensive_command_delays_only_its_caller_even_after_disconnect() {
        let slots = QueueSlots::default();
        let take = |user, cost| slots.take(LimitKey::User(user), cost).now_or_never();
        take(1, COST_MAX).unwrap().finish();
        let expensive = take(1, COST_MAX).unwrap();
        assert!(take(1, 1).is_none() && take(2, COST_MAX).is_some());
        drop(expensive);
        assert!(take(1, 1).is_none());
        slots.take(LimitKey::User(1), COST_MAX).await.finish();
    }
}
