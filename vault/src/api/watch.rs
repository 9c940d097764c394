//! Whoever waits for something makes one call, and is sent each change: polling would fill the audit.

use std::time::Duration;

use coffer_core::access::{Kind, Rights, Verb};
use coffer_manager::Manager;
use coffer_raft::View;
use futures_util::stream;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::admission::{Answers, Reader};
use super::errors::OrStatus as _;

/// Between two looks at least: often enough for a person.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Between two looks at most: some of what is shown changes with the clock or the disk, and a right may end.
const PAUSE_MAX: Duration = Duration::from_millis(500);

impl Reader {
    /// What `look` makes of the newest state, at once and whenever that differs. It ends with the first error, and with the right
    /// to see this kind.
    pub(super) fn watch<T: Clone + PartialEq + Send + Sync + 'static>(
        self,
        kind: Kind,
        look: impl Fn(&Manager, &View, &Rights) -> Result<T, Status> + Send + Sync + 'static,
    ) -> Answers<T> {
        let look = move |manager: &Manager, view: &View, rights: &Rights| {
            rights.require_some(Verb::See, kind).or_status()?;
            look(manager, view, rights)
        };
        Box::pin(stream::unfold(Some((self, look, None)), async |open| {
            let (reader, look, last) = open?;
            Some(match reader.next_change(&look, last).await {
                Ok((next, index)) => (Ok(next.clone()), Some((reader, look, Some((next, index))))),
                Err(error) => (Err(error), None),
            })
        }))
    }

    /// The next that is not like the last one, with the index of its state.
    async fn next_change<T: PartialEq>(
        &self,
        look: &(impl Fn(&Manager, &View, &Rights) -> Result<T, Status> + Sync),
        last: Option<(T, u64)>,
    ) -> Result<(T, u64), Status> {
        let (last, mut seen) = last.unzip();
        let mut applied = self.manager.consensus().events().applied();
        loop {
            if let Some(seen) = seen {
                sleep(LOOK_EVERY).await;
                timeout(PAUSE_MAX, applied.wait_for(|index| *index > seen)).await.ok();
            }
            let view = self.manager.read().await?;
            let next = look(&self.manager, &view, &self.rights_in(&view.state))?;
            if last.as_ref() != Some(&next) {
                return Ok((next, view.applied_index()));
            }
            seen = Some(view.applied_index());
        }
    }
}
