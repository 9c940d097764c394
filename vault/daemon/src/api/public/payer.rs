//! Charges a connection's slot and CPU time to the sender of its latest request. That is an
//! identity if the request had a valid token, and otherwise the source address.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use coffer_core::node::connection_slots::LimitKey;
use coffer_os::cpu_share::CpuShare;
use parking_lot::Mutex;

use crate::api::connection_slots::ConnectionSlot;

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
        resources_of: impl Fn(LimitKey) -> (ConnectionSlot, CpuShare),
    ) -> Option<T> {
        let mut serving = pin!(serving);
        let mut current_key = *self.0.lock();
        let (mut slot, mut cpu_share) = resources_of(current_key);
        poll_fn(|context| {
            let key = *self.0.lock();
            if key != current_key {
                (current_key, (slot, cpu_share)) = (key, resources_of(key));
            }
            if slot.poll(context).is_err() {
                return Poll::Ready(None);
            }
            cpu_share.poll(context, |context| serving.as_mut().poll(context)).map(Some)
        })
        .await
    }
}
