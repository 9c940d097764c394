//! SwarmKit's `Dispatcher` service: a node's session with the leader, heartbeats, task assignments
//! and status updates.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use coffer_agent::certificates::wire;
use coffer_core::catalog::worker_address;
use coffer_core::feature::Level;
use coffer_core::id::{NodeId, ObjectId};
use coffer_core::labels::Labels;
use coffer_core::limits::{WORKER_BEAT, WORKER_BEAT_SPREAD};
use coffer_core::node::{Availability, Machine, WorkerDescription};
use coffer_core::state::command::{Action, ServiceAction};
use coffer_core::time::Timestamp;
use coffer_manager::Manager;
use coffer_manager::node_sessions::{NewSession, NodeSessionInfo, SessionError};
use coffer_os::entropy;
use coffer_proto::swarmkit::dispatcher_server::Dispatcher;
use coffer_proto::swarmkit::{self, issuance_status, node_spec};
use coffer_service_spec::volume_report::holder_report_from_bytes;
use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, WatchStream};
use tonic::{Request, Response, Status};

use super::assignments;
use super::ca::certificate_summary;
use super::callers::caller;
use crate::api::admission::ResponseStream;
use crate::api::convert::non_zero;
use crate::api::errors::invalid;
use crate::api::node_connection::NodePeer;
use crate::api::{Reply, errors};
use crate::node::Daemon;

/// The load-balancing weight given to every manager. Swarm uses the same value.
const WEIGHT: i64 = 10;

fn session_status(error: SessionError) -> Status {
    match error {
        SessionError::NotLeader | SessionError::TooMany(_) => {
            Status::unavailable(error.to_string())
        }
        SessionError::NotRegistered => Status::invalid_argument(error.to_string()),
        SessionError::Call(error) => errors::call_error_status(&error),
    }
}

fn session_id(text: &str) -> Result<ObjectId, Status> {
    ObjectId::parse(text).map_err(|_| session_status(SessionError::NotRegistered))
}

fn origin<T>(request: &Request<T>) -> Option<IpAddr> {
    request.extensions().get::<NodePeer>().map(|peer| peer.origin)
}

/// Parses a worker's description. If the worker advertises no usable address, `origin` is used
/// instead. A stock engine never advertises one.
fn parse_description(
    reported: Option<swarmkit::NodeDescription>,
    origin: Option<IpAddr>,
    manager_addr: &str,
) -> Result<WorkerDescription, Status> {
    let reported = reported.unwrap_or_default();
    let platform = reported.platform.unwrap_or_default();
    let engine = reported.engine.unwrap_or_default();
    let resources = reported.resources.unwrap_or_default();

    let manager_ip = manager_addr.parse().ok().map(|addr: SocketAddr| addr.ip());
    let advertised = reported.coffer_address.and_then(|text| text.parse().ok());
    let mut candidates = [advertised, origin].into_iter().flatten();
    let address = candidates.find_map(|address| worker_address(address, manager_ip));

    let machine = Machine {
        os: platform.os,
        architecture: platform.architecture,
        nano_cpus: u64::try_from(resources.nano_cpus).unwrap_or(0),
        memory_bytes: u64::try_from(resources.memory_bytes).unwrap_or(0),
        // `with_labels` adds these below.
        labels: Labels::default(),
        runs_images: reported.coffer_runs_images,
        engine_silent_since: non_zero(reported.coffer_engine_silent_since)
            .map(Timestamp::from_nanos),
        is_rootless: reported.coffer_is_rootless,
        is_dedicated: reported.coffer_is_dedicated,
        address,
    };

    // A stock engine reports no feature level.
    let level = Level(reported.coffer_level.max(Level::FIRST.0));
    let hostname = reported.hostname;
    let engine_version = engine.engine_version;
    let description = WorkerDescription { hostname, engine_version, level, machine };
    description.with_labels(engine.labels).map_err(invalid)
}

/// Builds the message that tells a node about itself, the managers and the root CA.
fn session_message(
    id: NodeId,
    session: ObjectId,
    update: &NodeSessionInfo,
) -> swarmkit::SessionMessage {
    // In Swarm, `Rotate` tells the node to renew its certificate now.
    let issuance = if update.is_to_renew {
        issuance_status::State::Rotate
    } else {
        issuance_status::State::Issued
    };
    let certificate = certificate_summary(id, update.role, issuance);
    let role = certificate.role;

    let availability = match update.availability {
        Availability::Active => node_spec::Availability::Active,
        Availability::Pause => node_spec::Availability::Pause,
        Availability::Drain => node_spec::Availability::Drain,
    };

    let labels = update.labels.as_map().clone();
    let spec = swarmkit::NodeSpec {
        annotations: Some(swarmkit::Annotations { name: String::new(), labels }),
        desired_role: role,
        membership: node_spec::Membership::Accepted.into(),
        availability: availability.into(),
    };

    let ready = swarmkit::node_status::State::Ready.into();
    let managers = update.managers.iter().map(|peer| swarmkit::WeightedPeer {
        peer: Some(swarmkit::Peer { node_id: peer.node_id.clone(), addr: peer.addr.clone() }),
        weight: WEIGHT,
    });
    swarmkit::SessionMessage {
        session_id: session.to_string(),
        node: Some(swarmkit::NodeObject {
            id: id.to_string(),
            spec: Some(spec),
            description: None,
            status: Some(swarmkit::NodeStatus { state: ready }),
            certificate: Some(certificate),
            role,
        }),
        managers: managers.collect(),
        root_ca: update.roots.as_bytes().to_vec(),
    }
}

/// Returns the next heartbeat period, with jitter to spread the load.
fn next_heartbeat_period() -> swarmkit::Period {
    let spread = u64::try_from(WORKER_BEAT_SPREAD.as_millis()).unwrap_or(0);
    let jitter = u64::from(u16::from_le_bytes(entropy::random())) % (2 * spread + 1);
    let millis = u64::try_from(WORKER_BEAT.as_millis()).unwrap_or(0) - spread + jitter;
    let nanos = i32::try_from(millis % 1_000 * 1_000_000).unwrap_or(0);
    swarmkit::Period { seconds: i64::try_from(millis / 1_000).unwrap_or(0), nanos }
}

impl Dispatcher for Daemon {
    type SessionStream = ResponseStream<swarmkit::SessionMessage>;
    type AssignmentsStream = ResponseStream<swarmkit::AssignmentsMessage>;

    async fn session(
        &self,
        request: Request<swarmkit::SessionRequest>,
    ) -> Reply<Self::SessionStream> {
        let id = caller(&request)?;
        let origin = origin(&request);
        let mut description = request.into_inner().description;
        let tls = description.as_mut().and_then(|description| description.tls_info.take());
        let trust_root = tls.unwrap_or_default().trust_root;
        let manager = self.manager()?;
        let description = parse_description(description, origin, &manager.announced_address())?;

        let NewSession { session, session_info } =
            manager.begin_session(id, description, &trust_root).await.map_err(session_status)?;
        let messages = WatchStream::new(session_info)
            .map(move |update| Ok(session_message(id, session, &update)));
        Ok(Response::new(Box::pin(messages)))
    }

    async fn heartbeat(
        &self,
        request: Request<swarmkit::HeartbeatRequest>,
    ) -> Reply<swarmkit::HeartbeatResponse> {
        let id = caller(&request)?;
        let origin = origin(&request);
        let heartbeat = request.into_inner();
        let session = session_id(&heartbeat.session_id)?;
        let manager = self.manager()?;

        let result = if heartbeat.coffer_leaves {
            manager.end_session(id, session).await
        } else if !heartbeat.coffer_trusts.is_empty() {
            manager.update_trust(id, session, &heartbeat.coffer_trusts).await
        } else if heartbeat.coffer_description.is_some() {
            let local_addr = manager.announced_address();
            let description = parse_description(heartbeat.coffer_description, origin, &local_addr)?;
            manager.update_description(id, session, description).await
        } else {
            manager.sessions().record_heartbeat(id, session)
        };
        result.map_err(session_status)?;

        Ok(Response::new(swarmkit::HeartbeatResponse { period: Some(next_heartbeat_period()) }))
    }

    async fn update_task_status(
        &self,
        request: Request<swarmkit::UpdateTaskStatusRequest>,
    ) -> Reply<swarmkit::UpdateTaskStatusResponse> {
        let id = caller(&request)?;
        let request = request.into_inner();
        let session = session_id(&request.session_id)?;
        let manager = self.manager()?;
        manager.sessions().record_heartbeat(id, session).map_err(session_status)?;

        // A report on the holders of volumes is sent instead of task updates.
        if let Some(bytes) = request.coffer_holders {
            return update_holders(&manager, id, session, &bytes).await.map(Response::new);
        }

        if request.updates.is_empty() {
            // A worker's `status` sends an empty update to check whether the managers have a
            // majority.
            manager.read().await?;
        }

        let reports = assignments::reports(&manager.consensus().view().state, id, request.updates)?;
        if !reports.is_empty() {
            manager.sessions().wait_for_write_permit(id, session).await.map_err(session_status)?;
            manager.act(Action::Service(ServiceAction::ReportTasks(id, reports))).await?;
        }
        Ok(Response::new(swarmkit::UpdateTaskStatusResponse::default()))
    }

    async fn task_certificate(
        &self,
        request: Request<swarmkit::TaskCertificateRequest>,
    ) -> Reply<swarmkit::TaskCertificateResponse> {
        let id = caller(&request)?;
        let address = request.extensions().get::<NodePeer>().and_then(|peer| peer.address);
        let request = wire::parse_request(request.into_inner(), address)?;
        let certificate = self.manager()?.task_certificate(id, request).await?;
        Ok(Response::new(wire::encode_response(certificate)))
    }

    async fn report_certificates(
        &self,
        request: Request<swarmkit::ReportCertificatesRequest>,
    ) -> Reply<swarmkit::ReportCertificatesResponse> {
        let id = caller(&request)?;
        let request = request.into_inner();
        let session = session_id(&request.session_id)?;
        let reports = wire::parse_reports(request.reports)?;
        let manager = self.manager()?;
        manager.sessions().wait_for_write_permit(id, session).await.map_err(session_status)?;
        manager.report_certificates(id, reports).await?;
        Ok(Response::new(swarmkit::ReportCertificatesResponse {}))
    }

    /// Streams the node's complete assignments, followed by changes, until the session ends.
    async fn assignments(
        &self,
        request: Request<swarmkit::AssignmentsRequest>,
    ) -> Reply<Self::AssignmentsStream> {
        let id = caller(&request)?;
        let session = session_id(&request.into_inner().session_id)?;
        let manager = self.manager()?;
        let assigned = manager.subscribe_to_assignments(id, session).map_err(session_status)?;
        let (messages, receiver) = mpsc::channel(1);
        let streamer =
            assignments::stream_assignments(Arc::clone(&manager), id, assigned, messages);
        let task = self.node_runtime.spawn(streamer);
        manager.sessions().set_stream_task(id, session, task.abort_handle());
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

/// Stores a node's report on its volumes' holders.
async fn update_holders(
    manager: &Manager,
    id: NodeId,
    session: ObjectId,
    bytes: &[u8],
) -> Result<swarmkit::UpdateTaskStatusResponse, Status> {
    let report = holder_report_from_bytes(bytes);
    let report = report.map_err(|_| Status::invalid_argument("invalid holder report"))?;
    let changes = manager.filter_holder_report(id, report).await?;
    if changes.is_some() {
        manager.sessions().wait_for_write_permit(id, session).await.map_err(session_status)?;
    }

    let receipt = manager.store_holder_report(id, changes).await?;
    Ok(swarmkit::UpdateTaskStatusResponse {
        coffer_restart_turns: receipt.restart_turns,
        coffer_skipped: receipt.skipped,
        coffer_dismissed: receipt.dismissed,
        coffer_is_deferred: receipt.is_deferred,
    })
}
