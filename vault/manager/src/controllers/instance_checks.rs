//! Runs the checks of registered service instances, and records the changes. Runs on the leader.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::catalog::Health;
use coffer_core::catalog::check_timers::DueProbe;
use coffer_core::catalog::instance_spec::Probe;
use coffer_core::catalog::registration::RegistrationAction;
use coffer_core::state::State;
use coffer_os::simulation::Wire;
use coffer_raft::View;
use hyper::header::{CONNECTION, HOST, USER_AGENT};
use hyper::{Request, StatusCode};
use tokio::io::AsyncReadExt as _;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Controller, Next};
use crate::manager::{CallError, Manager, RequestContext};

/// The resolution of the timers. All changes within this time share one log entry.
const TICK: Duration = Duration::from_millis(250);
const RESPONSE_BYTES_MAX: u64 = 32 << 10;

pub struct InstanceChecks {
    local_ports: Vec<u16>,
    probes: JoinSet<(DueProbe, Health)>,
}

impl InstanceChecks {
    /// Creates a controller that avoids the given ports as well as the cluster's.
    pub fn with_excluded_ports(local_ports: Vec<u16>) -> Self {
        Self { local_ports, probes: JoinSet::new() }
    }
}

impl Controller for InstanceChecks {
    const NAME: &'static str = "instance-checks";
    const RETRY: Duration = Duration::from_secs(1);
    /// Whether there is nothing to check.
    type Watched = bool;
    type Error = CallError;

    fn watched(&self, state: &State) -> bool {
        state.registrations().is_empty()
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, CallError> {
        if !is_leader || view.state.registrations().is_empty() {
            return Ok(Next::Change);
        }

        let reserved_ports = view.state.reserved_ports(&self.local_ports);
        let now = manager.now();
        let report = manager.with_check_timers(|timers, now_ms| {
            // Read the latest state. `view` might lack an instance whose timer was just updated,
            // and that timer would then be discarded.
            let state = manager.consensus().view().state;

            // Collect the probes that have finished, and start those that are due.
            while let Some(Ok((probe, status))) = self.probes.try_join_next() {
                timers.finish(&probe, status);
            }
            for probe in timers.start_probes(&state, &reserved_ports, now_ms) {
                self.probes.spawn(run(probe));
            }
            timers.report(&state, now, now_ms)
        });

        let Some(report) = report.flatten() else { return Ok(Next::After(TICK)) };
        // If this leader is cut off, a failed probe says nothing about the instance.
        let raft_status = manager.consensus().raft_status();
        if raft_status.is_leader && !raft_status.has_lost_quorum() {
            let action = RegistrationAction::Report(report);
            manager.change_registrations(RequestContext::default(), action).await?;
        }
        Ok(Next::After(TICK))
    }
}

async fn run(probe: DueProbe) -> (DueProbe, Health) {
    let status = timeout(Duration::from_millis(probe.timeout_ms), send(&probe.target)).await;
    (probe, status.ok().flatten().unwrap_or(Health::Critical))
}

/// Probes a target, without following redirects or reading the body. Returns `None` on failure.
async fn send(target: &Probe) -> Option<Health> {
    let stream = Wire::connect(target.addr).await.ok()?;
    let Some(path) = &target.path else { return Some(Health::Passing) };
    // A server could otherwise send interim responses without end.
    let (reader, writer) = tokio::io::split(stream);
    let stream = tokio::io::join(reader.take(RESPONSE_BYTES_MAX), writer);
    let request = Request::get(path)
        .header(HOST, target.addr.to_string())
        .header(USER_AGENT, "Consul Health Check")
        .header(CONNECTION, "close");
    match coffer_http::send(stream, request.body(String::new()).ok()?).await.ok()?.status() {
        StatusCode::TOO_MANY_REQUESTS => Some(Health::Warning),
        status => status.is_success().then_some(Health::Passing),
    }
}
