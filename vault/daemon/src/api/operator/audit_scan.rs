//! Limits full scans of the audit logs, which take seconds of CPU and disk time. All callers except
//! root share one permit, and a scan stops soon after its caller disconnects.

use std::sync::Arc;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;
use tonic::Status;

use crate::api::errors::internal;

/// The permit shared by callers other than root. Root needs none, so others cannot block it.
static NON_ROOT_SCANS: Semaphore = Semaphore::const_new(1);

/// Runs `read` on a blocking thread, passing it a function that returns whether the caller is still
/// waiting.
pub(in crate::api) async fn scan<T: Send + 'static>(
    is_owner: bool,
    read: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
) -> Result<T, Status> {
    scan_with_permit(&NON_ROOT_SCANS, is_owner, read).await
}

/// Acquires the scan permit, for a call that makes other managers scan their logs.
pub(super) fn acquire_permit(is_owner: bool) -> Result<Option<SemaphorePermit<'static>>, Status> {
    acquire_permit_from(&NON_ROOT_SCANS, is_owner)
}

fn acquire_permit_from(
    permits: &Semaphore,
    is_owner: bool,
) -> Result<Option<SemaphorePermit<'_>>, Status> {
    let busy = |_| Status::resource_exhausted("another audit scan is in progress: try again later");
    (!is_owner).then(|| permits.try_acquire().map_err(busy)).transpose()
}

async fn scan_with_permit<T: Send + 'static>(
    permits: &'static Semaphore,
    is_owner: bool,
    read: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
) -> Result<T, Status> {
    let permit = acquire_permit_from(permits, is_owner)?;
    // This `Arc` is dropped when the call returns or is canceled, which lets the scan detect
    // cancellation.
    let caller = Arc::new(());
    let weak_caller = Arc::downgrade(&caller);
    let task = spawn_blocking(move || {
        let _permit = permit;
        read(&|| weak_caller.strong_count() > 0)
    });
    let result = task.await.map_err(internal);
    drop(caller);
    result
}

#[cfg(test)]
mod tests {
    use std::thread::yield_now;

    use tonic::Code;

    use super::*;

    fn read_until_canceled(should_continue: &dyn Fn() -> bool) {
        while should_continue() {
            yield_now();
        }
    }

    // Covers case 50 in docs/attacks.md.
    #[tokio::test]
    async fn non_root_scans_are_exclusive_and_cancelable() {
        static PERMITS: Semaphore = Semaphore::const_new(1);
        let (started_tx, started_rx) = tokio::sync::oneshot::channel();
        let endless_scan = tokio::spawn(scan_with_permit(&PERMITS, false, |should_continue| {
            started_tx.send(()).unwrap();
            read_until_canceled(should_continue);
        }));
        started_rx.await.unwrap();
        let refused = scan_with_permit(&PERMITS, false, |_| ()).await;
        assert_eq!(refused.unwrap_err().code(), Code::ResourceExhausted);
        assert!(
            scan_with_permit(&PERMITS, true, |should_continue| should_continue()).await.unwrap()
        );
        endless_scan.abort();
        // The permit is released once the scan stops.
        drop(PERMITS.acquire().await.unwrap());
        scan_with_permit(&PERMITS, false, |_| ()).await.unwrap();
    }
}
