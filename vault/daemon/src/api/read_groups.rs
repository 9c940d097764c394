//! Lets applications' concurrent reads share one confirmation of the leader, which costs the
//! managers as much CPU time as several reads. Other calls never wait for a group.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};
use tonic::Status;

/// A group that is older than this no longer waits for readers that keep arriving.
const GATHER_TIME_MAX: Duration = Duration::from_millis(16);
/// A yield that takes this long has run other tasks, such as the handshakes of further readers.
const BUSY_YIELD: Duration = Duration::from_micros(100);
/// If the previous group had at least this many readers, and the open one has fewer than half as
/// many, the open group waits for the missing readers, which are probably being throttled.
const LARGE_GROUP: usize = 16;
const STRAGGLER_WAIT: Duration = Duration::from_millis(1);

/// The log index that the local state has caught up to.
type Confirmation = Result<u64, Status>;

#[derive(Clone, Default)]
pub(super) struct ReadGroups(Arc<Mutex<OpenGroup>>);

#[derive(Default)]
struct OpenGroup {
    readers: Vec<oneshot::Sender<Confirmation>>,
    previous_size: usize,
}

impl OpenGroup {
    /// Returns whether several clients are reading. A single client never needs to wait.
    fn has_concurrent_readers(&self) -> bool {
        self.readers.len().max(self.previous_size) > 1
    }

    fn expects_more(&self) -> bool {
        self.previous_size >= LARGE_GROUP && self.readers.len() < self.previous_size / 2
    }

    fn close(&mut self) -> Vec<oneshot::Sender<Confirmation>> {
        self.previous_size = self.readers.len();
        std::mem::take(&mut self.readers)
    }
}

impl ReadGroups {
    /// Joins the open group and returns its confirmation. Only the first reader's `confirm` runs,
    /// and only after the group has closed, so every read is linearizable.
    pub(super) async fn join<F>(&self, confirm: impl FnOnce() -> F + Send + 'static) -> Confirmation
    where
        F: Future<Output = Confirmation> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let is_first = {
            let mut group = self.0.lock();
            group.readers.push(sender);
            group.readers.len() == 1
        };
        if is_first {
            // This is a task of its own, because the first reader may be throttled or canceled.
            tokio::spawn(self.clone().serve(confirm));
        }
        receiver.await.map_err(|_| Status::unavailable("the daemon is shutting down"))?
    }

    async fn serve<F: Future<Output = Confirmation>>(self, confirm: impl FnOnce() -> F) {
        self.gather().await;
        let readers = self.0.lock().close();
        let confirmation = confirm().await;
        for reader in readers {
            // The reader may have been canceled.
            reader.send(confirmation.clone()).ok();
        }
    }

    fn reader_count(&self) -> usize {
        self.0.lock().readers.len()
    }

    /// Waits while more readers are likely to arrive. This costs no throughput as long as the
    /// runtime has other work.
    async fn gather(&self) {
        let start = Instant::now();
        while start.elapsed() < GATHER_TIME_MAX {
            let previous_count = self.reader_count();
            let yielded_at = Instant::now();
            // The first yield only polls the sockets. Their tasks run during the second.
            yield_now().await;
            yield_now().await;
            let is_busy =
                yielded_at.elapsed() > BUSY_YIELD && self.0.lock().has_concurrent_readers();
            if is_busy || self.reader_count() > previous_count {
                continue;
            }

            if self.0.lock().expects_more() {
                sleep(STRAGGLER_WAIT).await;
            }
            if self.reader_count() == previous_count {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    /// Reads after a number of yields. Returns the `id` of the reader that confirmed.
    async fn read(groups: &ReadGroups, id: u64, yields: u64) -> u64 {
        for _ in 0..yields {
            yield_now().await;
        }
        groups.join(async move || Ok(id)).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn group_waits_only_while_more_readers_are_likely() {
        let groups = &ReadGroups::default();
        let start = Instant::now();
        let readers = (0..).take(LARGE_GROUP).map(|id| read(groups, id, id));
        assert_eq!(join_all(readers).await, [0; LARGE_GROUP]);
        assert_eq!(start.elapsed(), Duration::ZERO);

        let confirmed = tokio::join!(read(groups, 1, 0), read(groups, 2, 10));
        assert_eq!(confirmed, (1, 1), "a straggler joins the group that follows a large one");

        let start = Instant::now();
        read(groups, 3, 0).await;
        assert_eq!(start.elapsed(), Duration::ZERO, "a lone reader waits for no timer");
    }

    #[tokio::test]
    async fn reader_never_joins_a_confirmation_that_has_begun() {
        let groups = ReadGroups::default();
        let same_groups = groups.clone();
        let confirmed = groups.join(async move || Ok(read(&same_groups, 2, 0).await)).await;
        assert_eq!(confirmed.unwrap(), 2);
    }

    #[tokio::test]
    async fn group_outlives_its_first_reader() {
        let groups = &ReadGroups::default();
        let mut first = Box::pin(read(groups, 1, 0));
        assert!(futures_util::poll!(&mut first).is_pending());
        drop(first);
        assert_eq!(read(groups, 2, 0).await, 1);
    }
}
