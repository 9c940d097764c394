//! Charges a connection's slot and CPU time to the sender of its latest request. That is an
//! identity if the request had a valid token, and otherwise the source address.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use coffer_core::node::connection_slots::{ConnectionLimits, LimitKey};
use coffer_os::cpu_share::CpuShares;
use parking_lot::Mutex;

use crate::api::connection_slots::{ConnectionSlot, ConnectionSlots};

/// The connection slots of an HTTP server, which are separate for senders with a token.
pub(in crate::api) struct SenderSlots {
    anonymous: Arc<ConnectionSlots>,
    with_token: Arc<ConnectionSlots>,
}

impl SenderSlots {
    pub(in crate::api) fn new(anonymous: ConnectionLimits, with_token: ConnectionLimits) -> Self {
        Self {
            anonymous: ConnectionSlots::new(anonymous),
            with_token: ConnectionSlots::new(with_token),
        }
    }

    fn acquire(&self, key: LimitKey) -> ConnectionSlot {
        let has_token = matches!(key, LimitKey::Identity(_));
        if has_token { self.with_token.acquire(key) } else { self.anonymous.acquire(key) }
    }
}

/// The key that one connection is currently charged to.
pub(in crate::api) struct Payer(Mutex<LimitKey>);

impl Payer {
    pub(in crate::api) fn new(key: LimitKey) -> Self {
        Self(Mutex::new(key))
    }

    /// Charges all further work to `key`.
    pub(in crate::api) async fn switch_to(&self, key: LimitKey) {
        let previous = std::mem::replace(&mut *self.0.lock(), key);
        if previous != key {
            // Yield, so that the previous key is charged only for the work done so far.
            tokio::task::yield_now().await;
        }
    }

    /// Serves a connection with the payer's resources. Returns `None` if it loses its slot.
    pub(in crate::api) async fn run<T>(
        &self,
        serving: impl Future<Output = T>,
        slots: &SenderSlots,
        cpu_shares: &CpuShares,
    ) -> Option<T> {
        let mut serving = pin!(serving);
        let mut current_key = *self.0.lock();
        let mut slot = slots.acquire(current_key);
        let mut cpu_share = cpu_shares.for_caller(current_key);

        poll_fn(|context| {
            let key = *self.0.lock();
            if key != current_key {
                current_key = key;
                slot = slots.acquire(key);
                cpu_share = cpu_shares.for_caller(key);
            }
            if slot.poll(context).is_err() {
                return Poll::Ready(None);
            }
            cpu_share.poll(context, |context| serving.as_mut().poll(context)).map(Some)
        })
        .await
    }
}
