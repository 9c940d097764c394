//! Renews a manager's own certificate well before it expires, using a new key each time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::renewal::{RenewalDecision, judge};
use coffer_core::limits::{RENEW_CHECK_INTERVAL, RENEW_RETRY};
use coffer_core::state::State;
use coffer_os::{clock, entropy};
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::Manager;
use crate::manager::own_certificate::{RenewError, in_use, renew};

/// The controller that renews this manager's certificate.
pub struct CertificateRenewal {
    /// Random jitter, so that managers created together do not all renew at once.
    draw: u32,
}

impl Default for CertificateRenewal {
    fn default() -> Self {
        Self { draw: u32::from_le_bytes(entropy::random()) }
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
        _leads: bool,
    ) -> Result<Next, RenewError> {
        renew_if_due(manager, self.draw).await.map(Next::After)
    }

    fn log_failure(error: &str) {
        tracing::warn!(error, "this manager's certificate could not be renewed; retrying");
    }
}

/// Renews the certificate if it is due, and returns the delay until the next check. The delay is
/// always short, because clocks can be changed and machines can be suspended.
async fn renew_if_due(manager: &Arc<Manager>, draw: u32) -> Result<Duration, RenewError> {
    // Check the certificate that is in use rather than the one in the node's record, because the
    // two can differ after a crash.
    let due_secs = coffer_pki::renewal::due(&in_use(manager)?, draw);
    let own = manager.node_id().to_string();
    let members = manager.consensus().raft_status().members;
    let clocks = &manager.meters().clocks;
    let others = members.iter().filter(|member| member.node_id != own);
    let known =
        others.filter_map(|member| Some((member.node_id.clone(), clocks.of(&member.node_id)?)));
    let known: BTreeMap<_, _> = known.collect();
    match judge(clock::now().secs(), due_secs, members.len() <= 1, &known) {
        RenewalDecision::Later(secs) => Ok(Duration::from_secs(secs).min(RENEW_CHECK_INTERVAL)),
        RenewalDecision::ClocksUnknown => Err(RenewError::ClocksUnknown),
        RenewalDecision::ClockAhead(ns) => {
            Err(RenewError::ClockAhead(Duration::from_nanos(ns).as_secs()))
        }
        RenewalDecision::Now => {
            renew(manager).await?;
            tracing::info!("this manager has a new certificate");
            Ok(RENEW_RETRY)
        }
    }
}
