//! Renews a manager's own certificate well before it expires, using a new key each time.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::limits::{NODE_RENEW_CHECK_INTERVAL, RENEW_RETRY};
use coffer_core::state::State;
use coffer_os::entropy;
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::Manager;
use crate::manager::own_certificate::{RenewError, current_claim, renew};

/// The controller that renews this manager's certificate.
pub struct CertificateRenewal {
    /// Random jitter, so that managers created together do not all renew at once.
    jitter: u32,
}

impl Default for CertificateRenewal {
    fn default() -> Self {
        Self { jitter: u32::from_le_bytes(entropy::random()) }
    }
}

impl Controller for CertificateRenewal {
    const NAME: &'static str = "certificate-renewal";
    const RETRY: Duration = RENEW_RETRY;
    type Watched = ();
    type Error = RenewError;

    fn watched(&self, _state: &State) {}

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        _view: &View,
        _is_leader: bool,
    ) -> Result<Next, RenewError> {
        renew_if_due(manager, self.jitter).await.map(Next::After)
    }

    fn log_failure(error: &str) {
        tracing::warn!(error, "this manager's certificate could not be renewed; retrying");
    }
}

/// Renews the certificate if it is due, and returns the delay until the next check. The delay is
/// always short, because clocks can be changed and machines can be suspended.
async fn renew_if_due(manager: &Arc<Manager>, jitter: u32) -> Result<Duration, RenewError> {
    // Check the certificate that is in use rather than the one in the node's record, because the
    // two can differ after a crash.
    let now_secs = manager.wall_time().secs();
    let due_secs = coffer_pki::renewal::due_secs(&current_claim(manager)?, jitter, now_secs);
    if now_secs < due_secs {
        return Ok(Duration::from_secs(due_secs - now_secs).min(NODE_RENEW_CHECK_INTERVAL));
    }
    // Do not trust the local clock before the others are known.
    if manager.times().median.is_some() {
        renew(manager).await?;
        tracing::info!("this manager has a new certificate");
    }
    Ok(RENEW_RETRY)
}
