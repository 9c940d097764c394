//! Protects work from being canceled partway. A server drops a request's future when the client
//! disconnects, and a protected future then continues as its own task.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// Tracks unfinished work, so that a daemon can wait for it before it exits.
#[derive(Clone, Default)]
pub struct Completions(watch::Sender<()>);

/// A future that runs to completion, even if it is dropped. Its task-locals stay with it.
pub struct Uncancellable<T: Send + 'static>(Option<BoxFuture<'static, T>>);

impl Completions {
    /// Protects `work` from cancellation. A task is only spawned if the returned future is dropped
    /// before it finishes.
    pub fn protect<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Uncancellable<T> {
        let unfinished = self.0.subscribe();
        Uncancellable(Some(Box::pin(async move {
            let _unfinished = unfinished;
            work.await
        })))
    }

    /// Waits until all protected work has finished.
    pub async fn finished(&self) {
        self.0.closed().await;
    }
}

impl<T: Send + 'static> Future for Uncancellable<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // Take the future out while polling it, so that `drop` does not resume it after a panic.
        let mut work = self.0.take().expect("a future is not polled after it has finished");
        let polled = work.as_mut().poll(context);
        self.0 = polled.is_pending().then_some(work);
        polled
    }
}

impl<T: Send + 'static> Drop for Uncancellable<T> {
    fn drop(&mut self) {
        // If there is no runtime, the process is exiting and the work can be dropped.
        if let (Some(work), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(work);
        }
    }
}
