//! Streams changes to a waiting client over a single call, because polling would flood the audit
//! log.

use std::time::Duration;

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_manager::Manager;
use coffer_raft::View;
use futures_util::stream;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::admission::{Reader, ResponseStream};
use super::errors::OrStatus as _;

/// The minimum interval between checks, which is fast enough for interactive use.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The maximum interval between checks. Some results depend on the clock or the disk, and
/// permissions can expire.
const PAUSE_MAX: Duration = Duration::from_millis(500);

impl Reader {
    /// Calls `read` on the latest state, and streams its result immediately and whenever the result
    /// changes. The stream ends on the first error, or when the caller may no longer see `kind`.
    pub(super) fn watch<T: Clone + PartialEq + Send + Sync + 'static>(
        self,
        kind: Kind,
        read: impl Fn(&Manager, &View, &Permissions) -> Result<T, Status> + Send + Sync + 'static,
    ) -> ResponseStream<T> {
        self.watch_every(PAUSE_MIN, kind, read)
    }

    /// Like `watch`, but waits at least `pause` between checks.
    pub(super) fn watch_every<T: Clone + PartialEq + Send + Sync + 'static>(
        self,
        pause: Duration,
        kind: Kind,
        read: impl Fn(&Manager, &View, &Permissions) -> Result<T, Status> + Send + Sync + 'static,
    ) -> ResponseStream<T> {
        let read = move |manager: &Manager, view: &View, permissions: &Permissions| {
            permissions.require_some(Verb::See, kind).or_status()?;
            read(manager, view, permissions)
        };
        Box::pin(stream::unfold(Some((self, read, None)), move |state| async move {
            let (reader, read, last) = state?;
            Some(match reader.next_change(pause, &read, last).await {
                Ok((next, index)) => (Ok(next.clone()), Some((reader, read, Some((next, index))))),
                Err(error) => (Err(error), None),
            })
        }))
    }

    /// Waits for a result that differs from `last`, and returns it with its state's index.
    async fn next_change<T: PartialEq>(
        &self,
        pause: Duration,
        read: &(impl Fn(&Manager, &View, &Permissions) -> Result<T, Status> + Sync),
        last: Option<(T, u64)>,
    ) -> Result<(T, u64), Status> {
        let (last, mut last_index) = last.unzip();
        let mut applied = self.manager.consensus().events().applied();
        loop {
            if let Some(last_index) = last_index {
                sleep(pause).await;
                timeout(PAUSE_MAX, applied.wait_for(|index| *index > last_index)).await.ok();
            }
            let view = self.manager.read().await?;
            let next = read(&self.manager, &view, &self.permissions_in(&view.state))?;
            if last.as_ref() != Some(&next) {
                return Ok((next, view.applied_index()));
            }
            last_index = Some(view.applied_index());
        }
    }
}
