//! Reading a whole audit: seconds of a processor and of the disk. All callers but root share one place for it, and it stops soon
//! after its caller has gone.

use std::sync::Arc;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;
use tonic::Status;

/// Root needs none: nobody else can keep it waiting.
static OF_OTHERS: Semaphore = Semaphore::const_new(1);

/// Reads on a thread of its own. `read` is given what tells whether its caller still waits.
pub(in crate::api) async fn scan<T: Send + 'static>(
    is_owner: bool,
    read: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
) -> Result<T, Status> {
    scan_in(&OF_OTHERS, is_owner, read).await
}

/// The same place, for a call that has other managers read.
pub(super) fn place(is_owner: bool) -> Result<Option<SemaphorePermit<'static>>, Status> {
    place_in(&OF_OTHERS, is_owner)
}

fn place_in(places: &Semaphore, is_owner: bool) -> Result<Option<SemaphorePermit<'_>>, Status> {
    let busy = |_| Status::resource_exhausted("another audit is being read: try again later");
    (!is_owner).then(|| places.try_acquire().map_err(busy)).transpose()
}

async fn scan_in<T: Send + 'static>(
    places: &'static Semaphore,
    is_owner: bool,
    read: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
) -> Result<T, Status> {
    let place = place_in(places, is_owner)?;
    // Dropped with this future, which ends with the call.
    let caller = Arc::new(());
    let waits = Arc::downgrade(&caller);
    let reading = spawn_blocking(move || {
        let _place = place;
        read(&|| waits.strong_count() > 0)
    });
    let read = reading.await.map_err(|error| Status::internal(error.to_string()));
    drop(caller);
    read
}

#[cfg(test)]
mod tests {
    use std::thread::yield_now;

    use tonic::Code;

    use super::*;

    fn read_until_unwanted(is_wanted: &dyn Fn() -> bool) {
        while is_wanted() {
            yield_now();
        }
    }

    // Case 50.
    #[tokio::test]
    async fn one_audit_is_read_at_a_time_but_for_root_and_none_for_a_caller_who_has_gone() {
        static PLACES: Semaphore = Semaphore::const_new(1);
        let (started, begun) = tokio::sync::oneshot::channel();
        let endless = tokio::spawn(scan_in(&PLACES, false, |is_wanted| {
            started.send(()).unwrap();
            read_until_unwanted(is_wanted);
        }));
        begun.await.unwrap();
        let refused = scan_in(&PLACES, false, |_| ()).await;
        assert_eq!(refused.unwrap_err().code(), Code::ResourceExhausted);
        assert!(scan_in(&PLACES, true, |is_wanted| is_wanted()).await.unwrap());
        endless.abort();
        // Its place is free once it has stopped.
        drop(PLACES.acquire().await.unwrap());
        scan_in(&PLACES, false, |_| ()).await.unwrap();
    }
}
