//! Audit queries between nodes. Managers serve their records to each other directly, and workers
//! serve theirs through `AuditRelay`.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::NodeId;
use coffer_manager::Manager;
use coffer_manager::client::audit::{Files, RelayedRequest};
use coffer_proto::v1;
use coffer_proto::v1::audit_relay_server::AuditRelay;
use coffer_raft::audit_report_to;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::callers::caller;
use crate::api::Reply;
use crate::api::operator::audit_scan::scan;
use crate::node::Daemon;

/// The timeout for one page. A worker that exceeds it has to connect again.
const PAGE_TIMEOUT: Duration = Duration::from_mins(1);

type PageRequests = mpsc::Sender<Result<v1::AuditPageRequest, Status>>;

impl AuditRelay for Daemon {
    type ServeStream = ReceiverStream<Result<v1::AuditPageRequest, Status>>;

    async fn serve(&self, request: Request<Streaming<v1::AuditPage>>) -> Reply<Self::ServeStream> {
        let requests = self.relay.listen(caller(&request)?);
        let (worker, receiver) = mpsc::channel(1);
        tokio::spawn(relay(requests, worker, request.into_inner()));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

async fn relay(
    mut requests: mpsc::Receiver<RelayedRequest>,
    worker: PageRequests,
    mut pages: Streaming<v1::AuditPage>,
) -> Option<()> {
    loop {
        let (request, reply) = tokio::select! {
            request = requests.recv() => request?,
            () = worker.closed() => return None,
            unexpected = pages.message() => {
                let refusal = Status::invalid_argument("received an audit page that was not requested");
                return worker.send(Err(unexpected.transpose()?.err().unwrap_or(refusal))).await.ok();
            }
        };
        worker.send(Ok(request)).await.ok()?;
        let page = timeout(PAGE_TIMEOUT, pages.message()).await.ok()?.ok()??;
        // The requester may have disconnected.
        reply.send(page).ok();
    }
}

impl Daemon {
    pub(super) async fn audit_page(
        &self,
        manager: &Manager,
        request: v1::AuditPageRequest,
    ) -> Result<v1::AuditPage, Status> {
        let node = NodeId::parse(&request.node)
            .map_err(|_| Status::invalid_argument("invalid node ID"))?;
        if node != manager.node_id() {
            return self.relay.request_page(node, request).await;
        }
        Files { audit: manager.audit().clone(), opens: self.access_log_dir()? }
            .page(request, false)
            .await
    }
}

/// Verifies all of this manager's audit records, and reports the chain heads at the given record
/// numbers.
pub(in crate::api) async fn check(
    manager: Arc<Manager>,
    numbers: Vec<u64>,
) -> Result<v1::CheckAuditResponse, Status> {
    // The manager that received the original request has already limited concurrency.
    let reports =
        scan(true, move |should_continue| manager.check_audit(&numbers, should_continue)).await?;
    let reports =
        reports.map_err(|error| Status::data_loss(coffer_os::error_chain::chain(&error)))?;
    Ok(v1::CheckAuditResponse { reports: reports.iter().map(audit_report_to).collect() })
}
