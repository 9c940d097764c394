//! `Tickets`, for people: a manager makes them, a worker runs a command by one. And `Errands`, by which the worker shows
//! a ticket to whoever leads.

use std::sync::Arc;
use std::time::Duration;

use proto::v1;
use proto::v1::errands_client::ErrandsClient;
use proto::v1::errands_server::Errands;
use proto::v1::run_ticket_response::Said;
use proto::v1::tickets_server::Tickets;
use service_spec::message::grant_from;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use vault_core::access::Rights;
use vault_core::id::{NodeId, ServiceId, TaskId};
use vault_core::limits::WORKER_CALL_MAX;
use vault_core::service::{SpecError, Stop, TaskSpec, Workdir};

use super::logs::{self, LINES_WAITING_MAX};
use super::tokens;
use crate::agent::worker::Worker;
use crate::agent::{LogLine, Range, Wanted};
use crate::api::cluster::callers;
use crate::api::convert;
use crate::api::errors;
use crate::api::request_error::RequestError;
use crate::manager::TicketRefused;
use crate::node::Daemon;

/// Between two tries to reach who leads, and how many there are.
const AGAIN: Duration = Duration::from_secs(1);
const TRIES: usize = 30;

type Message = Result<v1::RunTicketResponse, Status>;

#[tonic::async_trait]
impl Tickets for Daemon {
    async fn create_ticket(
        &self,
        request: Request<v1::CreateTicketRequest>,
    ) -> Result<Response<v1::CreateTicketResponse>, Status> {
        let checked = convert::request_context(&request, &[]).and_then(|asked| {
            let v1::CreateTicketRequest { node, grants, ttl_secs } = request.into_inner();
            let grants = grants.into_iter().map(grant_from).collect::<Result<Vec<_>, _>>()?;
            Ok((asked, node, grants, ttl_secs))
        });
        let (asked, node, grants, ttl_secs) = checked?;
        let manager = self.manager()?;
        let created = manager.create_ticket(asked, &node, grants, ttl_secs).await;
        let (id, ticket) = created.map_err(|error| tokens::of_token(&error))?;
        let view = manager.consensus().view();
        let listed = view.state.tokens().get(id);
        let listed = listed
            .map(|token| tokens::listed(&view.state, &Rights::root(), token, view.state.clock()));
        let answer = v1::CreateTicketResponse { ticket: ticket.to_string(), listed };
        Ok(convert::touching(answer, vec![id.object()]))
    }

    type RunStream = ReceiverStream<Message>;

    async fn run(
        &self,
        request: Request<v1::RunTicketRequest>,
    ) -> Result<Response<Self::RunStream>, Status> {
        let asked = convert::request_context(&request, &[])?;
        let uid = asked.actor.as_ref().map_or(u32::MAX, |actor| actor.uid);
        let Some(worker) = self.worker() else {
            self.manager()?;
            return Err(Status::failed_precondition(
                "this node is a manager, and needs no ticket: leave it out",
            ));
        };
        let redeem = v1::RedeemRequest { run: Some(request.into_inner()), uid };
        let channel = worker.leader().await?;
        let mut managers = ErrandsClient::new(channel);
        let answer = timeout(WORKER_CALL_MAX, managers.redeem(redeem)).await;
        let late = |_| Status::deadline_exceeded("the managers do not answer in time");
        let answer = answer.map_err(late)??.into_inner();
        let service = ServiceId::parse(&answer.service_id);
        let service = service.map_err(|_| Status::internal("the answer names no service"))?;
        let (said, waiting) = mpsc::channel(LINES_WAITING_MAX);
        tokio::spawn(attend(worker, service, said));
        Ok(Response::new(ReceiverStream::new(waiting)))
    }
}

#[tonic::async_trait]
impl Errands for Daemon {
    async fn redeem(
        &self,
        request: Request<v1::RedeemRequest>,
    ) -> Result<Response<v1::RedeemResponse>, Status> {
        let node = node_of(&request)?;
        let v1::RedeemRequest { run, uid } = request.into_inner();
        let (ticket, task) =
            run.ok_or(RequestError::Missing { field: "the command" }).and_then(task_from)?;
        let manager = self.manager()?;
        let redeemed = manager.redeem((node, uid), &ticket, task).await;
        let service_id = redeemed.map_err(|error| of_ticket(&error))?.to_string();
        Ok(Response::new(v1::RedeemResponse { service_id }))
    }

    async fn finish(
        &self,
        request: Request<v1::FinishRequest>,
    ) -> Result<Response<v1::FinishResponse>, Status> {
        let node = node_of(&request)?;
        let service = ServiceId::parse(&request.into_inner().service_id);
        let service = service.map_err(|_| Status::invalid_argument("not the ID of a service"))?;
        let manager = self.manager()?;
        let finished = manager.finish_ticket(node, service).await;
        let last = finished.map_err(|error| of_ticket(&error))?;
        Ok(Response::new(v1::FinishResponse {
            state: last.as_ref().map_or(0, |status| status.state.number()),
            exit_code: last.as_ref().and_then(|status| status.exit_code),
            error: last.map_or_else(String::new, |status| status.error),
        }))
    }
}

/// The gate let it in: it is a node, and proved which.
fn node_of<T>(request: &Request<T>) -> Result<NodeId, Status> {
    let claim = callers::claim_of(request);
    let node = claim.and_then(|claim| NodeId::parse(&claim.node).ok());
    node.ok_or_else(|| Status::permission_denied("this call needs a certificate of this cluster"))
}

fn task_from(run: v1::RunTicketRequest) -> Result<(String, TaskSpec), RequestError> {
    let v1::RunTicketRequest { ticket, command, env, workdir, stop_grace } = run;
    let workdir = Some(workdir).filter(|path| !path.is_empty());
    let default = Stop::default();
    let task = TaskSpec {
        command,
        env,
        workdir: workdir
            .map(|path| Workdir::parse(&path))
            .transpose()
            .map_err(SpecError::from)?
            .unwrap_or_default(),
        stop: Stop { grace_ns: stop_grace.unwrap_or(default.grace_ns), ..default },
        ..TaskSpec::default()
    };
    Ok((ticket, task))
}

fn of_ticket(error: &TicketRefused) -> Status {
    match error {
        TicketRefused::Unknown(_) | TicketRefused::Worthless(..) => {
            Status::permission_denied(error.to_string())
        }
        TicketRefused::NotRunning => Status::not_found(error.to_string()),
        TicketRefused::Spec(_) => Status::invalid_argument(error.to_string()),
        TicketRefused::Call(error) => errors::of_manager_call(error),
    }
}

/// Tells what the command writes, and how it ends. It ends, too, once nobody listens any more.
async fn attend(worker: Arc<Worker>, service: ServiceId, said: mpsc::Sender<Message>) {
    let works = worker.assigned().works();
    let (lines, mut waiting) = mpsc::channel::<LogLine>(LINES_WAITING_MAX);
    let wanted = || {
        let work = works.borrow();
        let is_its = |task: &TaskId| {
            let facts = work.assignments.get(task).and_then(|task| task.facts.as_ref());
            facts.is_some_and(|facts| facts.service == service)
        };
        let tasks: Vec<_> = work.assignments.keys().copied().filter(is_its).collect();
        let has_ended =
            |task: &TaskId| work.assignments.get(task).is_some_and(|task| task.reached.has_ended());
        // Before it is there it has not ended.
        let goes_on = tasks.is_empty() || !tasks.iter().all(has_ended);
        Wanted { tasks, goes_on }
    };
    let telling = worker.logs().tell(Range { tail: None, since: 0, follow: true }, wanted, lines);
    let passing = async {
        while let Some(line) = waiting.recv().await {
            let line = logs::chunk(line);
            let message = v1::RunTicketResponse { said: Some(Said::Line(line)) };
            if said.send(Ok(message)).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        // Both end with the command.
        ((), ()) = async { tokio::join!(telling, passing) } => {}
        () = said.closed() => {}
    }
    let end = finish(&worker, service).await;
    let end = end.map(|end| v1::RunTicketResponse { said: Some(Said::End(end)) });
    // Whoever asked may be gone.
    said.send(end).await.ok();
}

/// Has the managers end it. What they do not hear would go on.
async fn finish(worker: &Worker, service: ServiceId) -> Result<v1::FinishResponse, Status> {
    let mut failed = Status::unavailable("no manager answers");
    for _ in 0..TRIES {
        let asking = async {
            let request = v1::FinishRequest { service_id: service.to_string() };
            ErrandsClient::new(worker.leader().await?).finish(request).await
        };
        match timeout(WORKER_CALL_MAX, asking).await {
            Ok(Ok(end)) => return Ok(end.into_inner()),
            Ok(Err(status)) if status.code() == tonic::Code::NotFound => return Err(status),
            Ok(Err(status)) => failed = status,
            Err(_) => {}
        }
        sleep(AGAIN).await;
    }
    Err(failed)
}

impl Worker {
    /// A way to whoever leads.
    async fn leader(&self) -> Result<Channel, Status> {
        let dialled = timeout(WORKER_CALL_MAX, self.dial_leader()).await;
        let late = |_| Status::deadline_exceeded("no manager answers in time");
        dialled
            .map_err(late)?
            .map_err(|text| Status::unavailable(format!("no manager can be reached: {text}")))
    }
}
