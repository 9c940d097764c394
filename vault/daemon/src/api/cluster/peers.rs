//! The `Managers` service: the calls between managers other than Raft's.

use coffer_core::catalog::Health;
use coffer_core::feature::Level;
use coffer_core::id::{ObjectId, ServiceId};
use coffer_core::limits::HOST_BYTES_MAX;
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::node::manager_list::ListedManager;
use coffer_core::node::raft_peer::RaftPeerChange;
use coffer_core::node::{KeyPin, Node, is_one_word};
use coffer_core::state::command::{Action, ManagerDescription, NodeAction};
use coffer_manager::Manager;
use coffer_manager::client::peers::{encode_listed, encode_members};
use coffer_os::clock;
use coffer_pki::rollover::Rollover;
use coffer_proto::v1;
use coffer_proto::v1::managers_server::Managers;
use coffer_raft::{View, encode_data_keys};
use coffer_storage::rollovers;
use coffer_tls::peer::ProvenIdentity;
use tonic::{Request, Response, Status, Streaming};

use super::callers::{claim_of, manager_record, member};
use super::{audit, ca, reports};
use crate::api::admission::ResponseStream;
use crate::api::errors::invalid;
use crate::api::operator::logs;
use crate::api::{Reply, attach};
use crate::node::Daemon;

impl Managers for Daemon {
    /// Records the peer key of a node that is becoming a manager, and sends it the data keys.
    async fn admit(&self, request: Request<v1::AdmitRequest>) -> Reply<v1::AdmitResponse> {
        let (manager, view) = self.view().await?;
        let node = manager_record(claim_of(&request).as_ref(), &view.state)?;
        let description = parse_description(request.get_ref())?;
        let raft_id = require_admissible(&manager, &view, node, &description).await?;
        let peer_key = parse_pin(&request.get_ref().peer_key)?;

        if !description.is_recorded_in(node) {
            manager.act(Action::Node(NodeAction::DescribeManager(node.id, description))).await?;
        }
        let admit = RaftPeerChange::Admit { replaces: node.raft_peer.peer_key, key: peer_key };
        manager.act(Action::Node(NodeAction::ChangeRaftPeer(node.id, raft_id, admit))).await?;

        // Read the keys before checking the state for a demotion, so that a demoted node cannot get
        // a key that was created after its demotion.
        let data_keys = manager.keys().export();
        let view = manager.read().await?;
        if view.state.has_removed(node.id, raft_id) {
            return Err(demotion_error());
        }
        let cluster = view.state.cluster().ok_or_else(demotion_error)?;
        let lock = manager.open_active_unlock_key(cluster)?;

        tracing::info!(node = %node.id, "admitted a manager and sent it the keys");
        Ok(Response::new(v1::AdmitResponse {
            cluster_id: manager.membership().cluster.to_string(),
            raft_id,
            recovery_epoch: manager.membership().recovery_epoch,
            membership: Some(encode_members(&view.members())),
            keys: encode_data_keys(&data_keys),
            lock_version: lock.as_ref().map_or(0, |lock| lock.version),
            unlock_key: lock.map_or_default(|lock| lock.key.expose().to_vec()),
        }))
    }

    /// Lists the managers from local state, even without a majority. This is safe because the
    /// caller compares the responses of several managers.
    async fn list(
        &self,
        request: Request<v1::ListManagersRequest>,
    ) -> Reply<v1::ListManagersResponse> {
        // The key is enough, because a node needs this list to renew an expired certificate.
        let unknown = || Status::permission_denied("this node's key is not recognized");
        let Some(ProvenIdentity::Node(claim) | ProvenIdentity::Key(claim)) =
            request.extensions().get()
        else {
            return Err(unknown());
        };

        let manager = self.manager()?;
        let state = manager.consensus().view().state;
        state.node_with_key(KeyPin(*claim.key.bytes())).ok_or_else(unknown)?;

        let managers = state.managers().filter_map(|node| ListedManager::of(node));
        let managers = managers.map(|listed| encode_listed(&listed)).collect();
        let rollovers = rollovers::read(manager.disk_lock().dir.as_ref());
        let rollovers = rollovers.iter().map(Rollover::encode).collect();
        Ok(Response::new(v1::ListManagersResponse { rollovers, managers }))
    }

    async fn keyring(&self, request: Request<v1::KeyringRequest>) -> Reply<v1::KeyringResponse> {
        // Read the keys before the linearizable read, because a lagging manager may already have a
        // key that was created after the caller's removal.
        let keys = self.manager()?.keys().export();
        let (manager, view) = self.view().await?;
        let node = member(&request, &manager, &view.state)?;
        tracing::info!(%node, "sending the data keys to a manager");
        Ok(Response::new(v1::KeyringResponse { keys: encode_data_keys(&keys) }))
    }

    async fn renew(
        &self,
        request: Request<v1::RenewManagerRequest>,
    ) -> Reply<v1::RenewManagerResponse> {
        let (manager, view) = self.view().await?;
        let id = member(&request, &manager, &view.state)?;
        let v1::RenewManagerRequest { request, key_in_use } = request.into_inner();
        manager.renew(id, parse_pin(&key_in_use)?, &request).await.map_err(ca::admit_status)?;
        Ok(Response::new(v1::RenewManagerResponse {}))
    }

    async fn report(&self, _request: Request<v1::ReportRequest>) -> Reply<v1::ReportResponse> {
        Ok(Response::new(reports::report(&*self.manager()?)))
    }

    async fn read_audit(&self, request: Request<v1::AuditPageRequest>) -> Reply<v1::AuditPage> {
        let manager = self.manager()?;
        Ok(Response::new(self.audit_page(&manager, request.into_inner()).await?))
    }

    async fn check_audit(
        &self,
        request: Request<v1::CheckAuditRequest>,
    ) -> Reply<v1::CheckAuditResponse> {
        let manager = self.manager()?;
        Ok(Response::new(audit::check(manager, request.into_inner().numbers).await?))
    }

    async fn publish_audit(
        &self,
        _request: Request<v1::PublishAuditRequest>,
    ) -> Reply<v1::PublishAuditResponse> {
        let published = self.manager()?.publish_audit().await;
        published.map_err(|error| Status::unavailable(coffer_os::error_chain::chain(&error)))?;
        Ok(Response::new(v1::PublishAuditResponse {}))
    }

    async fn restart_ttl(
        &self,
        request: Request<v1::RestartTtlRequest>,
    ) -> Reply<v1::RestartTtlResponse> {
        let v1::RestartTtlRequest { serial, id, status } = request.into_inner();
        let parsed = ObjectId::parse(&serial).ok().zip(Health::parse(&status));
        let (serial, status) = parsed.ok_or_else(|| Status::invalid_argument("invalid check"))?;
        self.manager()?.restart_ttl(serial, &id, status)?;
        Ok(Response::new(v1::RestartTtlResponse {}))
    }

    type LogsStream = logs::Chunks;

    async fn logs(&self, request: Request<v1::LogsRequest>) -> Reply<Self::LogsStream> {
        let (manager, view) = self.view().await?;
        let peer = member(&request, &manager, &view.state)?;
        let request = request.into_inner();
        let service = ServiceId::parse(&request.reference);
        let service = service.map_err(|_| Status::invalid_argument("invalid service ID"))?;
        let (lines, work) =
            logs::from_this_manager(self.output(manager), service, logs::range_of(&request));
        // Limit this work like any other caller's, because the other manager may be requesting the
        // logs for any team.
        self.spawn_for(Some(LimitKey::Node(peer)), work);
        Ok(Response::new(lines))
    }

    type AttachStream = ResponseStream<v1::AttachOutput>;

    async fn attach(
        &self,
        request: Request<Streaming<v1::AttachInput>>,
    ) -> Reply<Self::AttachStream> {
        attach::serve_manager(self, request.into_inner()).await
    }

    async fn hello(&self, _request: Request<v1::HelloRequest>) -> Reply<v1::HelloResponse> {
        let manager = self.manager()?;
        let fitness = manager.fitness();
        Ok(Response::new(v1::HelloResponse {
            has_responsive_disk: fitness.has_responsive_disk,
            has_free_space: fitness.has_free_space,
            has_agreed_clock: fitness.has_agreed_clock,
            has_compared: manager.consensus().digests().last_request().is_some(),
            has_conflict: manager.consensus().conflict_index().is_some(),
            node_id: manager.node_id().to_string(),
            clock: clock::now().nanos(),
            applied: manager.consensus().view().applied_index(),
            served_keys: manager.metrics().clients.served_keys(),
        }))
    }
}

fn parse_pin(bytes: &[u8]) -> Result<KeyPin, Status> {
    bytes.try_into().map(KeyPin).map_err(|_| Status::invalid_argument("expected a key digest"))
}

fn parse_description(request: &v1::AdmitRequest) -> Result<ManagerDescription, Status> {
    let addr = coffer_os::address::parse(&request.addr, 0).map_err(invalid)?;
    if [&request.hostname, &request.engine_version].into_iter().any(|text| !is_one_word(text)) {
        return Err(Status::invalid_argument(format!(
            "the hostname and version must be 1 to {HOST_BYTES_MAX} bytes of printable ASCII"
        )));
    }
    Ok(ManagerDescription {
        addr: addr.to_string(),
        hostname: request.hostname.clone(),
        engine_version: request.engine_version.clone(),
        level: Level(request.level.max(Level::FIRST.0)),
        machine: None,
    })
}

fn demotion_error() -> Status {
    Status::failed_precondition("this node is being demoted")
}

/// Checks that a node may become a manager with the address and feature level in `description`, and
/// returns its Raft ID.
async fn require_admissible(
    manager: &Manager,
    view: &View,
    node: &Node,
    description: &ManagerDescription,
) -> Result<u64, Status> {
    if node.raft_peer.demotion.is_some() {
        return Err(demotion_error());
    }
    let raft_id = node.raft_id.ok_or_else(demotion_error)?;

    if view.members().members.iter().any(|member| member.raft_id == raft_id) {
        // The node would rejoin with an empty log, under a Raft ID that has already acknowledged
        // entries.
        return Err(Status::failed_precondition(format!(
            "node {0} is already a manager. If it lost its files, run on a manager: \
             coffer node demote {0}",
            node.id
        )));
    }

    if description.level < view.state.level() {
        return Err(Status::failed_precondition(format!(
            "this cluster is at feature level {}, but cofferd {} only supports level {}: \
             join with a newer cofferd",
            view.state.level(),
            description.engine_version,
            description.level
        )));
    }

    // Another record may have this address from the past. Refuse only if that manager still
    // responds there.
    if let Some(id) = view.state.manager_at(node.id, &description.addr)
        && let Some(other) = view.state.node(id)
        && other.raft_peer.peer_key.is_some()
        && let Some(key) = manager.key_at(&description.addr).await
        && other.raft_peer.keys().contains(&key)
    {
        return Err(Status::failed_precondition(format!(
            "{} is the address of manager {}. Give each manager its own --advertise-addr",
            description.addr, other.id
        )));
    }

    Ok(raft_id)
}
