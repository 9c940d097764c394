//! The audit between nodes: what a manager tells another of its records, and `AuditRelay`, by which workers tell of theirs.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::NodeId;
use coffer_manager::Manager;
use coffer_manager::client::audit::{Files, Question};
use coffer_proto::v1;
use coffer_proto::v1::audit_relay_server::AuditRelay;
use coffer_raft::audit_report_to;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::callers::caller;
use crate::api::operator::audit_scan::scan;
use crate::node::Daemon;

/// A worker that takes longer for one page is asked nothing more in its session.
const ANSWER_MAX: Duration = Duration::from_mins(1);

type Questions = mpsc::Sender<Result<v1::AuditPageRequest, Status>>;

#[tonic::async_trait]
impl AuditRelay for Daemon {
    type ServeStream = ReceiverStream<Result<v1::AuditPageRequest, Status>>;

    async fn serve(
        &self,
        request: Request<Streaming<v1::AuditPage>>,
    ) -> Result<Response<Self::ServeStream>, Status> {
        let (questions, (worker, asked)) = (self.relay.listen(caller(&request)?), mpsc::channel(1));
        tokio::spawn(relay(questions, worker, request.into_inner()));
        Ok(Response::new(ReceiverStream::new(asked)))
    }
}

async fn relay(
    mut questions: mpsc::Receiver<Question>,
    worker: Questions,
    mut pages: Streaming<v1::AuditPage>,
) -> Option<()> {
    loop {
        let (asked, answer) = tokio::select! {
            question = questions.recv() => question?,
            () = worker.closed() => return None,
            unasked = pages.message() => {
                let refusal = Status::invalid_argument("a page that nobody asked for");
                return worker.send(Err(unasked.transpose()?.err().unwrap_or(refusal))).await.ok();
            }
        };
        worker.send(Ok(asked)).await.ok()?;
        let page = timeout(ANSWER_MAX, pages.message()).await.ok()?.ok()??;
        // Whoever asked may be gone.
        answer.send(page).ok();
    }
}

impl Daemon {
    pub(super) async fn audit_page(
        &self,
        manager: &Manager,
        asked: v1::AuditPageRequest,
    ) -> Result<v1::AuditPage, Status> {
        let node = NodeId::parse(&asked.node)
            .map_err(|_| Status::invalid_argument("not the ID of a node"))?;
        if node != manager.node_id() {
            return self.relay.ask(node, asked).await;
        }
        Files { audit: manager.audit().clone(), opens: self.opens()? }.page(asked, false).await
    }
}

/// Reads all of this manager's records, and says what stands at these numbers.
pub(in crate::api) async fn check(
    manager: Arc<Manager>,
    numbers: Vec<u64>,
) -> Result<v1::CheckAuditResponse, Status> {
    // Whoever was asked first has seen to it that few do this at once.
    let reports = scan(true, move |is_wanted| manager.check_audit(&numbers, is_wanted)).await?;
    let reports =
        reports.map_err(|error| Status::data_loss(coffer_os::error_chain::chain(&error)))?;
    Ok(v1::CheckAuditResponse { reports: reports.iter().map(audit_report_to).collect() })
}
