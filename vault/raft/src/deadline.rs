//! The deadline shared by all proposals and reads of one API call.

use std::time::Duration;

use tokio::time::Instant;

/// How long a call waits for consensus before it fails with an unknown outcome.
pub(super) const CONSENSUS_TIMEOUT: Duration = Duration::from_secs(20);

tokio::task_local! {
    static DEADLINE: Instant;
}

/// Runs `work` with a single deadline for all of its proposals and reads.
pub async fn with_call_deadline<W: Future>(work: W) -> W::Output {
    DEADLINE.scope(Instant::now() + CONSENSUS_TIMEOUT, work).await
}

/// Returns the current call's deadline, or a new deadline if there is no such call.
pub(super) fn call_deadline() -> Instant {
    DEADLINE.try_with(|deadline| *deadline).unwrap_or_else(|_| Instant::now() + CONSENSUS_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_call_has_a_single_deadline() {
        let (first, second) =
            with_call_deadline(async { (call_deadline(), call_deadline()) }).await;
        assert_eq!(first, second);
        assert!(first <= Instant::now() + CONSENSUS_TIMEOUT && first < call_deadline());
    }
}
