//! Limits what one caller has in Raft's queue: one expensive command, or many cheap ones. So
//! another caller's command waits for little, however many calls the first one makes.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use vault_core::places::LimitKey;
use vault_core::state::COST_MAX;

use crate::os::per_key::PerKey;

/// A command whose caller hung up may still be in the queue. It keeps its place for this long.
const ABANDONED_COUNTS: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Turns(PerKey<LimitKey, Semaphore>);

/// A command's place in its caller's share of the queue.
pub(super) struct Turn(Option<OwnedSemaphorePermit>);

impl Turns {
    /// Waits until the caller's earlier commands leave room for one of this cost.
    pub(super) async fn take(&self, key: LimitKey, cost: u16) -> Turn {
        let share = self.0.of(key, || Semaphore::new(COST_MAX.into()));
        Turn(share.acquire_many_owned(cost.into()).await.ok())
    }
}

impl Turn {
    /// Frees the place at once, because the command has its outcome.
    pub(super) fn finish(mut self) {
        self.0 = None;
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(permit) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move {
                tokio::time::sleep(ABANDONED_COUNTS).await;
                drop(permit);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn an_expensive_command_holds_back_its_caller_alone_even_if_it_hangs_up() {
        let turns = Turns::default();
        let take = |user, cost| turns.take(LimitKey::User(user), cost).now_or_never();
        take(1, COST_MAX).unwrap().finish();
        let expensive = take(1, COST_MAX).unwrap();
        assert!(take(1, 1).is_none() && take(2, COST_MAX).is_some());
        drop(expensive);
        assert!(take(1, 1).is_none());
        turns.take(LimitKey::User(1), COST_MAX).await.finish();
    }
}
