//! Blocking queries: reads that wait until their result changes.
//!
//! Only the first read confirms leadership. Every later local state is at least as new, so a query
//! that wakes needs nothing from Raft, and a change of leader does not affect it.

mod waiters;

use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::{Call, Permissions};
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::state::State;
use coffer_manager::Manager;
use coffer_os::entropy;
use coffer_proto::v1::Blocking;
use coffer_raft::View;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Status};

use super::admission::Reader;
use super::errors::OrStatus as _;
use super::quota::{CallLimits, Reservation};
use super::read_consistency;
use crate::node::Daemon;
pub(super) use waiters::Waiters;

const WAIT_DEFAULT: Duration = Duration::from_mins(5);
const WAIT_MAX: Duration = Duration::from_mins(10);
/// The limits of a call that can block. They are small because thousands may arrive at once.
pub(super) const LIMITS: CallLimits =
    CallLimits { max_bytes: 8 << 10, min_kib: 16, is_prompt: true };

/// The changes that wake a query.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Catalog,
    /// The config with this name.
    Key(String),
    /// The configs whose names start with this text.
    Prefix(String),
}

/// The details that the gate attaches to a call that can block.
#[derive(Clone)]
pub(super) struct WaitContext {
    pub waiters: Arc<Waiters>,
    pub payer: LimitKey,
    pub reserved: Option<Arc<Reservation>>,
    pub allows_stale: bool,
}

/// Returns whether a call is one of the reads that Consul's clients watch or poll.
pub(super) fn can_block(call: Call) -> bool {
    matches!(
        call,
        Call::ConsulStatusDescribe
            | Call::ConsulKvGet
            | Call::ConsulKvList
            | Call::CatalogServices
            | Call::CatalogInstances
            | Call::CatalogNodes
    )
}

impl Daemon {
    /// Like `view_for`, but first waits until `index_of` exceeds the index in `blocking`, or the
    /// time is up. `index_of` must fail if the caller lacks permission for the result.
    pub(super) fn blocking_view<T, F>(
        &self,
        request: &Request<T>,
        blocking: Option<Blocking>,
        topic: Topic,
        index_of: F,
    ) -> impl Future<Output = Result<(Arc<Manager>, View, Permissions), Status>> + use<T, F>
    where
        F: Fn(&State, &Permissions) -> Result<u64, Status>,
    {
        // Take what is needed from the request now, so that the future does not borrow it.
        let reader = Reader::from_request(self, request);
        let freshness = read_consistency::requested_freshness(request);
        let context = request.extensions().get::<WaitContext>().cloned();
        let Blocking { index, wait_ms } = blocking.unwrap_or_default();

        async move {
            let reader = reader?;
            reader.manager.read_as(freshness).await?;
            let deadline = Instant::now() + wait_time(wait_ms);

            // Subscribe before looking at the state, so that no change is missed. A query without
            // an index never waits.
            let mut waiter = match context {
                Some(context) if index > 0 => Some(Waiters::add(context, &reader, topic)),
                _ => None,
            };

            loop {
                let view = reader.manager.consensus().view();
                let permissions = reader.permissions_in(&view.state);
                permissions.require_login().or_status()?;

                let must_wait =
                    index_of(&view.state, &permissions)? <= index && Instant::now() < deadline;
                let wakeup = match waiter.as_mut() {
                    Some(waiter) if must_wait => waiter.wait_for_change(),
                    _ => return Ok((reader.manager, view, permissions)),
                };

                // A view would keep old state in memory for as long as the query waits.
                drop((view, permissions));
                // A timeout is not an error: the next iteration returns the unchanged result.
                timeout_at(deadline, wakeup).await.unwrap_or(Ok(()))?;
            }
        }
    }
}

/// Adds up to a sixteenth, so that queries that started together do not time out together.
fn wait_time(wait_ms: u64) -> Duration {
    let wait = if wait_ms == 0 { WAIT_DEFAULT } else { Duration::from_millis(wait_ms) };
    let wait = wait.min(WAIT_MAX);
    let [random] = entropy::random();
    wait + wait * u32::from(random) / (16 << 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_has_a_default_and_a_maximum() {
        for (wait_ms, secs) in [(0, 300), (16_000, 16), (u64::MAX, 600)] {
            assert!((secs..=secs + secs / 16).contains(&wait_time(wait_ms).as_secs()));
        }
    }
}
