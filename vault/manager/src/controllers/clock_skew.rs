//! Periodically measures the other managers' clock offsets, for `coffer status`, the metrics and
//! certificate renewal. This controller only records the offsets and does not act on them.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coffer_core::cluster::clocks::ClockOffset;
use coffer_core::limits::{CLOCK_POLL_INTERVAL, DIAL_MS_MAX};
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_os::clock;
use coffer_raft::{MemberStatus, View};
use tokio::time::timeout;

use super::{Controller, Next};
use crate::client;
use crate::manager::Manager;

/// The controller that polls the other managers' clocks.
pub struct ClockSkew;

impl Controller for ClockSkew {
    const NAME: &'static str = "clock-skew";
    const RETRY: Duration = CLOCK_POLL_INTERVAL;
    type Watched = ();
    type Error = Infallible;

    fn watched(&self, _state: &State) {}

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        _view: &View,
        _leads: bool,
    ) -> Result<Next, Infallible> {
        let mut leads = manager.consensus().leads();
        tokio::select! {
            // Do not delay shutdown by waiting for responses.
            () = async { while leads.changed().await.is_ok() {} } => {}
            () = measure_all(manager) => {}
        }
        Ok(Next::After(CLOCK_POLL_INTERVAL))
    }
}

async fn measure_all(manager: &Manager) {
    let own = manager.node_id().to_string();
    let members = manager.consensus().raft_status().members;
    let others = members.iter().filter(|member| member.node_id != own);
    let asked = others.map(|member| async {
        match measure(manager, member).await {
            Some(difference) => manager.meters().clocks.keep(&member.node_id, difference),
            None => tracing::debug!(node = member.node_id, "cannot measure a peer's clock"),
        }
    });
    futures_util::future::join_all(asked).await;
}

async fn measure(manager: &Manager, member: &MemberStatus) -> Option<ClockOffset> {
    // Discard the first sample, whose round trip may include connection setup.
    sample(manager, member).await?;
    sample(manager, member).await
}

async fn sample(manager: &Manager, member: &MemberStatus) -> Option<ClockOffset> {
    let (sent, start) = (clock::now(), Instant::now());
    let call = client::peers::hello(manager.dialer(), &member.node_id);
    let answer = timeout(Duration::from_millis(DIAL_MS_MAX), call).await.ok()?.ok()?;
    let took_ns = u64::try_from(start.elapsed().as_nanos()).ok()?;
    manager.meters().clients.record_peer_keys(&answer.served_keys);
    Some(ClockOffset::measured(sent, took_ns, Timestamp::from_nanos(answer.clock)))
}
