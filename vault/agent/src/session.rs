//! The client side of a node's session with the leader.

use std::time::Duration;

use coffer_core::limits::{ASSIGNMENT_BYTES_MAX, MANAGERS_LISTED_MAX, NODE_MESSAGE_BYTES_MAX};
use coffer_core::node::{Availability, Role, WorkerDescription};
use coffer_core::number::saturate;
use coffer_core::time::Timestamp;
use coffer_proto::ErrorReason;
use coffer_proto::swarmkit::dispatcher_client::DispatcherClient;
use coffer_proto::swarmkit::{self, node_spec};
use coffer_storage::worker::Peer;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::assignments::{AssignmentStream, Reporter};

/// An open session with the leader.
pub struct Session {
    client: DispatcherClient<Channel>,
    id: String,
}

/// The stream of session updates from the leader.
pub struct SessionUpdates(Streaming<swarmkit::SessionMessage>);

/// An update that the leader sends to a node.
pub struct SessionUpdate {
    pub role: Role,
    pub availability: Availability,
    pub managers: Vec<Peer>,
    /// The root CA bundle in PEM, or empty if the update does not include it.
    pub roots: String,
    /// Whether the node should renew its certificate.
    pub is_renewal_requested: bool,
}

/// Describes this node in Swarm's terms. Only [`begin`] fills in the trusted roots.
fn description(worker: &WorkerDescription) -> swarmkit::NodeDescription {
    let machine = &worker.machine;
    swarmkit::NodeDescription {
        hostname: worker.hostname.clone(),
        platform: Some(swarmkit::Platform {
            architecture: machine.architecture.clone(),
            os: machine.os.clone(),
        }),
        resources: Some(swarmkit::Resources {
            nano_cpus: saturate::<i64>(machine.nano_cpus),
            memory_bytes: saturate::<i64>(machine.memory_bytes),
        }),
        engine: Some(swarmkit::EngineDescription {
            engine_version: worker.engine_version.clone(),
            labels: machine.labels.as_map().clone(),
        }),
        tls_info: None,
        coffer_level: worker.level.0,
        coffer_runs_images: machine.runs_images,
        coffer_engine_silent_since: machine.engine_silent_since.map_or(0, Timestamp::nanos),
        coffer_is_rootless: machine.is_rootless,
        coffer_is_dedicated: machine.is_dedicated,
        coffer_address: machine.address.as_ref().map(ToString::to_string),
    }
}

/// Opens a session by sending this node's description and the root CA bundle it trusts. Also
/// returns the first update.
pub async fn begin(
    channel: Channel,
    worker: &WorkerDescription,
    trusted_roots: &str,
) -> Result<(Session, SessionUpdates, SessionUpdate), Status> {
    let mut client =
        DispatcherClient::new(channel).max_decoding_message_size(NODE_MESSAGE_BYTES_MAX);
    let tls_info = Some(swarmkit::NodeTlsInfo { trust_root: trusted_roots.as_bytes().to_vec() });
    let description = swarmkit::NodeDescription { tls_info, ..description(worker) };
    let request =
        swarmkit::SessionRequest { description: Some(description), session_id: String::new() };
    let mut stream = client.session(request).await?.into_inner();
    let first = stream.message().await?.ok_or_else(session_ended_error)?;
    let session = Session { client, id: first.session_id.clone() };
    Ok((session, SessionUpdates(stream), parse_update(first)?))
}

/// Returns whether a manager refused a call because `node rm` has removed this node.
pub(crate) fn is_node_removed(status: &Status) -> bool {
    ErrorReason::of(status) == Some(ErrorReason::NodeRemoved)
}

fn session_ended_error() -> Status {
    Status::unavailable("the manager closed the session")
}

impl SessionUpdates {
    /// Waits for the next update.
    pub(crate) async fn next(&mut self) -> Result<SessionUpdate, Status> {
        parse_update(self.0.message().await?.ok_or_else(session_ended_error)?)
    }
}

impl Session {
    /// Opens the stream of this node's assignments.
    pub async fn assignments(&mut self) -> Result<AssignmentStream, Status> {
        let request = swarmkit::AssignmentsRequest { session_id: self.id.clone() };
        let mut client = self.client.clone().max_decoding_message_size(ASSIGNMENT_BYTES_MAX);
        Ok(AssignmentStream::new(client.assignments(request).await?.into_inner()))
    }

    pub(crate) fn reporter(&self) -> Reporter {
        Reporter { client: self.client.clone(), session_id: self.id.clone() }
    }

    /// Notifies the leader that this node is leaving.
    pub async fn leave(&mut self) -> Result<(), Status> {
        let session_id = self.id.clone();
        let request = swarmkit::HeartbeatRequest {
            session_id,
            coffer_leaves: true,
            ..swarmkit::HeartbeatRequest::default()
        };
        self.client.heartbeat(request).await.map(drop)
    }

    /// Sends a heartbeat, and returns the delay until the next one. On a node that runs containers,
    /// the heartbeat includes the node's description, because the Docker Engine's status can
    /// change.
    pub async fn heartbeat(&mut self, worker: &WorkerDescription) -> Result<Duration, Status> {
        let request = swarmkit::HeartbeatRequest {
            session_id: self.id.clone(),
            coffer_description: worker.machine.runs_images.then(|| description(worker)),
            ..swarmkit::HeartbeatRequest::default()
        };
        let period = self.client.heartbeat(request).await?.into_inner().period.unwrap_or_default();
        let secs = u64::try_from(period.seconds).unwrap_or(0);
        Ok(Duration::new(secs, u32::try_from(period.nanos).unwrap_or(0).min(999_999_999)))
    }

    /// Reports that this node has saved the given root CA bundle to disk.
    pub(crate) async fn report_trusted_roots(&mut self, roots: &str) -> Result<(), Status> {
        let request = swarmkit::HeartbeatRequest {
            session_id: self.id.clone(),
            coffer_trusts: roots.as_bytes().to_vec(),
            ..swarmkit::HeartbeatRequest::default()
        };
        self.client.heartbeat(request).await?;
        Ok(())
    }
}

fn parse_error() -> Status {
    Status::internal("cannot parse the manager's session message")
}

fn parse_update(message: swarmkit::SessionMessage) -> Result<SessionUpdate, Status> {
    let node = message.node.ok_or_else(parse_error)?;
    let role = match swarmkit::NodeRole::try_from(node.role).map_err(|_| parse_error())? {
        swarmkit::NodeRole::Worker => Role::Worker,
        swarmkit::NodeRole::Manager => Role::Manager,
    };

    let spec = node.spec.unwrap_or_default();
    let availability = match node_spec::Availability::try_from(spec.availability) {
        Ok(node_spec::Availability::Active) => Availability::Active,
        Ok(node_spec::Availability::Pause) => Availability::Pause,
        Ok(node_spec::Availability::Drain) => Availability::Drain,
        Err(_) => return Err(parse_error()),
    };

    // As in Swarm, the managers request a renewal by setting the certificate's state to `Rotate`.
    let issuance = node.certificate.unwrap_or_default().status.unwrap_or_default().state;
    let is_renewal_requested = issuance == i32::from(swarmkit::issuance_status::State::Rotate);

    let peers = message.managers.into_iter().filter_map(|manager| manager.peer);
    let managers = peers
        .map(|peer| Peer { node_id: peer.node_id, addr: peer.addr })
        .take(MANAGERS_LISTED_MAX)
        .collect();
    let roots = String::from_utf8(message.root_ca).map_err(|_| parse_error())?;

    Ok(SessionUpdate { role, availability, managers, roots, is_renewal_requested })
}
