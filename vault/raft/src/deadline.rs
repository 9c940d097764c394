//! The deadline shared by all proposals and reads of one API call.

use std::time::Duration;

use tokio::time::Instant;

/// How long a call waits for consensus before it fails with an unknown outcome.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);

tokio::task_local! {
    static END: Instant;
}

/// Runs `work` with a single deadline for all of its proposals and reads.
pub async fn one_call<W: Future>(work: W) -> W::Output {
    END.scope(Instant::now() + PATIENCE, work).await
}

/// Returns the current call's deadline, or a new deadline if there is no such call.
pub(super) fn end() -> Instant {
    END.try_with(|end| *end).unwrap_or_else(|_| Instant::now() + PATIENCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_call_has_a_single_deadline() {
        let (first, second) = one_call(async { (end(), end()) }).await;
        assert_eq!(first, second);
        assert!(first <= Instant::now() + PATIENCE && first < end());
    }
}
