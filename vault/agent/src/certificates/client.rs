//! Sends this node's certificate requests and reports to the managers, whatever its role.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::TaskId;
use coffer_core::service::{CertificateAddress, CertificateGrant, Per};
use coffer_core::workload::{TaskCertificateReport, TaskCertificateRequest};
use coffer_manager::TaskCertificate;
use coffer_memory::Guarded;
use coffer_os::error_chain::chain;
use coffer_os::per_key::PerKey;
use coffer_os::{clock, entropy};
use coffer_pki::workload::NewKey;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::{CertificateSet, SetError, wire};
use crate::reports::{RoleHandle, RoleReceiver};

/// The number of concurrent requests per node, and per team. The second limit keeps a team with
/// thousands of tasks from delaying the others.
const REQUESTS_MAX: usize = 16;
const TEAM_REQUESTS_MAX: usize = 8;
/// The timeout for one call, which includes a worker's wait for a session.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a batch of reports, during which the next batch accumulates.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// The client that all of this node's tasks share.
pub(crate) struct CertificateClient {
    roles: RoleReceiver,
    requests: Semaphore,
    team_requests: PerKey<String, Semaphore>,
    /// Allows one connection at a time in addition to the session, because managers limit them per
    /// node.
    direct_connections: Semaphore,
    /// The latest report for each certificate, until the managers accept it.
    unsent: Mutex<BTreeMap<(TaskId, u8), TaskCertificateReport>>,
    reported: Notify,
    /// Each task's service or volume, and when the first of its certificates expires.
    pub(super) expiries: Mutex<BTreeMap<TaskId, (String, u64)>>,
}

/// A verified response.
pub(super) struct FetchedCertificate {
    /// The new set, or the task's current set if no file changes.
    pub set: Arc<CertificateSet>,
    pub revision: u64,
    pub renew_in: Duration,
    /// Why the managers did not renew a certificate that is due.
    pub error: Option<String>,
}

impl CertificateClient {
    /// Returns the services and volumes that hold an expired certificate on this node.
    pub(crate) fn expired(&self) -> BTreeSet<String> {
        let now_secs = clock::now().secs();
        let expiries = self.expiries.lock();
        let expired = expiries.values().filter(|(_, expiry_secs)| *expiry_secs < now_secs);
        expired.map(|(service, _)| service.clone()).collect()
    }

    pub(crate) fn new(roles: RoleReceiver) -> Self {
        Self {
            expiries: Mutex::default(),
            roles,
            requests: Semaphore::new(REQUESTS_MAX),
            team_requests: PerKey::default(),
            direct_connections: Semaphore::new(1),
            unsent: Mutex::default(),
            reported: Notify::new(),
        }
    }

    /// Asks the managers which certificate and roots a task should have. `position` is the grant's
    /// index in the task's spec, and `current` is the set that the task holds.
    pub(super) async fn fetch(
        &self,
        team: &str,
        task: TaskId,
        position: u8,
        grant: &CertificateGrant,
        current: Option<&Arc<CertificateSet>>,
    ) -> Result<FetchedCertificate, Status> {
        // Wait for the team's permit first, so that a team's backlog holds none of the node's.
        let team_requests =
            self.team_requests.get_or_create(team.to_owned(), || Semaphore::new(TEAM_REQUESTS_MAX));
        let _permits = (team_requests.acquire().await, self.requests.acquire().await);

        let held = current.map(|set| set.serial);
        let mut request =
            TaskCertificateRequest { task, position, csr: Vec::new(), held, address: None };

        // A task's own key never leaves this node. A service's shared key comes from the managers.
        let mut local_key = None;
        if grant.per == Per::Task {
            let new_key =
                NewKey::generate(grant.key_type, &entropy::source()).map_err(internal_error)?;
            // Copy the key into guarded memory, with nothing appended.
            let guarded_key = super::concat_guarded(new_key.key.expose_pem().as_bytes(), "");
            local_key = Some(guarded_key.map_err(internal_error)?);
            request.csr = new_key.csr.into_bytes();
        }

        // Only over a direct connection does a manager see the address of this node.
        let is_direct = grant.addresses.contains(&CertificateAddress::Node);
        let _connection_permit =
            if is_direct { Some(self.direct_connections.acquire().await) } else { None };
        let response = self.call(|role| wire::send_request(role, request, is_direct)).await?;

        Ok(FetchedCertificate {
            set: build_certificate_set(&response, local_key.as_deref(), current)
                .map_err(internal_error)?,
            revision: response.revision,
            renew_in: Duration::from_secs(response.renew_in_secs),
            error: response.error,
        })
    }

    /// Queues a report, replacing any earlier one for the same certificate.
    pub(super) fn report(&self, report: TaskCertificateReport) {
        self.unsent.lock().insert((report.task, report.position), report);
        self.reported.notify_one();
    }

    /// Discards the queued reports of a task that is stopping.
    pub(super) fn forget(&self, task: TaskId) {
        self.expiries.lock().remove(&task);
        self.unsent.lock().extract_if((task, 0)..=(task, u8::MAX), |_, _| true).for_each(drop);
    }

    /// Sends the queued reports in batches. Never returns.
    pub(crate) async fn forward_reports(&self) {
        loop {
            self.reported.notified().await;
            if let Err(status) = self.flush().await {
                tracing::debug!(error = status.message(), "cannot report certificates; retrying");
                self.reported.notify_one();
            }
            sleep(REPORT_INTERVAL).await;
        }
    }

    async fn flush(&self) -> Result<(), Status> {
        let reports: Vec<_> = self.unsent.lock().values().cloned().collect();
        for batch in reports.chunks(wire::REPORTS_MAX) {
            self.call(|role| wire::send_reports(role, batch.to_vec())).await?;
            self.unsent.lock().retain(|_, report| !batch.contains(report));
        }
        Ok(())
    }

    /// Makes one call. A role change cancels it, because a demoted manager must be able to close.
    async fn call<T, F>(&self, send: impl FnOnce(RoleHandle) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let role_changed = || Status::unavailable("this node is changing its role");
        let timed_out =
            |_| Status::unavailable("the managers did not respond: see 'coffer status'");
        let mut roles = self.roles.clone();
        let role = roles.borrow_and_update().clone().ok_or_else(role_changed)?;
        tokio::select! {
            response = timeout(CALL_TIMEOUT, send(role)) => response.map_err(timed_out)?,
            _ = roles.changed() => Err(role_changed()),
        }
    }
}

fn internal_error(error: impl std::error::Error + 'static) -> Status {
    Status::internal(chain(&error))
}

/// Combines a response with the key that this node generated, or with the set that the task holds.
fn build_certificate_set(
    response: &TaskCertificate,
    local_key: Option<&Guarded>,
    current: Option<&Arc<CertificateSet>>,
) -> Result<Arc<CertificateSet>, SetError> {
    let pair = match &response.chain {
        Some(chain) => local_key.or(response.key.as_ref()).map(|key| (key, chain.as_str())),
        None => current.map(|current| (current.key.as_ref(), current.chain())),
    };
    let (key, chain) = pair.ok_or(SetError::Invalid)?;
    match current.filter(|current| current.chain() == chain && current.roots() == response.roots) {
        Some(unchanged) => Ok(Arc::clone(unchanged)),
        None => {
            CertificateSet::parse(key.expose(), chain, &response.roots, clock::now()).map(Arc::new)
        }
    }
}
