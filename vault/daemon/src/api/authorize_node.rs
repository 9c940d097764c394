//! Authorizes every call on the node port. The handshake only proves that the caller has a key. The
//! caller's permissions come from its node record or, for a peer key, from Raft's membership.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use coffer_core::access::{Call, Caller, may_call};
use coffer_core::id::{ClusterId, NodeId};
use coffer_core::limits::{
    ASSIGNMENT_BYTES_MAX, CALL_KIB, REQUEST_BYTES_MAX, STRANGER_MESSAGE_BYTES_MAX,
};
use coffer_core::node::KeyPin;
use coffer_core::node::connection_slots::LimitKey;
#[cfg(feature = "planted")]
use coffer_core::planted::{self, Bug};
use coffer_core::state::State;
use coffer_manager::Manager;
use coffer_pki::identity::Claim;
use coffer_pki::leaf;
use coffer_proto::ErrorReason;
use coffer_tls::peer::ProvenIdentity;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::BoxFuture;
use tonic::codegen::http::{Request, Response};
use tower::{Layer, Service};

use super::errors;
use super::node_connection::NodePeer;
use super::quota::{self, CallLimits, Quotas, Reservation};
use crate::node::Daemon;

/// A tower layer that wraps services in the node gate.
#[derive(Clone)]
pub(super) struct NodeGateLayer {
    daemon: Arc<Daemon>,
    is_for_strangers: bool,
    quotas: Quotas,
}

impl NodeGateLayer {
    pub(super) fn for_nodes(daemon: Arc<Daemon>) -> Self {
        Self { daemon, is_for_strangers: false, quotas: Quotas::default() }
    }

    /// Creates a gate that treats every caller as unauthenticated, even one whose node record has
    /// appeared since it connected. It guards the server that only offers unauthenticated calls.
    pub(super) fn for_strangers(daemon: Arc<Daemon>) -> Self {
        Self { daemon, is_for_strangers: true, quotas: Quotas::default() }
    }

    /// Authorizes a request, and counts it against the caller's quota if there is one.
    fn authorize(
        &self,
        request: Request<Body>,
    ) -> Result<(Request<Body>, Option<Arc<Reservation>>), Status> {
        let call = Call::from_path(request.uri().path()).ok_or_else(errors::no_such_call)?;
        let identity =
            request.extensions().get::<ProvenIdentity>().unwrap_or(&ProvenIdentity::Nothing);

        // Only a manager can recognize nodes. On any other node, and on the server for strangers,
        // every caller counts as a stranger.
        let manager = match self.daemon.manager().ok() {
            Some(manager) if !self.is_for_strangers => manager,
            _ if may_call(Caller::Stranger, call) => return Ok((request, None)),
            manager => return Err(refusal(identity, manager.as_deref())),
        };

        let now_secs = manager.wall_time().secs();
        let (caller, _) = manager
            .consensus()
            .with_state(|state| classify_peer(identity, &manager, state, now_secs));

        // A starting manager rejects calls from other managers, except probes, until it has had
        // time to learn whether any of them were removed.
        let is_starting = !manager.dialer().is_raft_started();
        if is_starting && caller == Caller::Manager && call != Call::PeersProbe {
            return Err(Status::unavailable("this manager is starting"));
        }
        if !may_call(caller, call) {
            return Err(refusal(identity, Some(&manager)));
        }

        let Some((key, limits)) = quota_for(caller, call, identity.node()) else {
            return Ok((request, None));
        };
        let (head, body) = request.into_parts();
        let (body, reservation) = self.quotas.meter(key, limits, body)?;
        Ok((Request::from_parts(head, body), Some(reservation)))
    }
}

impl<S> Layer<S> for NodeGateLayer {
    type Service = NodeGate<S>;

    fn layer(&self, inner: S) -> NodeGate<S> {
        NodeGate { inner, gate: self.clone() }
    }
}

/// A service that authorizes calls on the node port.
#[derive(Clone)]
pub(super) struct NodeGate<S> {
    inner: S,
    gate: NodeGateLayer,
}

type ResponseFuture = BoxFuture<Response<Body>, Infallible>;

impl<S> Service<Request<Body>> for NodeGate<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> ResponseFuture {
        // Handlers in other crates look up the identity by its own type.
        if let Some(peer) = request.extensions().get::<NodePeer>().cloned() {
            request.extensions_mut().insert(peer.proven);
        }

        let (request, reservation) = match self.gate.authorize(request) {
            Ok(admitted) => admitted,
            Err(status) => return Box::pin(async move { Ok(status.into_http()) }),
        };

        let future = self.inner.call(request);
        match reservation {
            Some(reservation) => {
                Box::pin(async move { Ok(quota::meter_response(future.await?, reservation).await) })
            }
            None => Box::pin(future),
        }
    }
}

/// Returns the quota key and the limits for a call. Unauthenticated connections are limited
/// elsewhere.
fn quota_for(caller: Caller, call: Call, claim: Option<&Claim>) -> Option<(LimitKey, CallLimits)> {
    match caller {
        Caller::Worker => {
            let id = NodeId::parse(&claim?.node).ok()?;
            // Reserve memory for two assignment messages, which is how many can be queued if the
            // node stops reading.
            let is_large = call == Call::DispatcherAssignments;
            let min_kib = if is_large { 2 * (ASSIGNMENT_BYTES_MAX >> 10) } else { CALL_KIB };
            // The first message of a task's log stream may arrive late.
            let limits = CallLimits { max_bytes: REQUEST_BYTES_MAX, min_kib, is_prompt: false };
            Some((LimitKey::Node(id), limits))
        }
        // A caller can only be a `Stranger` here if it has lost privileges since it connected.
        Caller::Certified | Caller::Stranger => {
            let max_bytes = STRANGER_MESSAGE_BYTES_MAX;
            let limits = CallLimits { max_bytes, min_kib: CALL_KIB, is_prompt: true };
            Some((LimitKey::Certified, limits))
        }
        Caller::Manager | Caller::Root | Caller::Owner | Caller::Operator | Caller::Remote => None,
    }
}

/// Explains why a peer may not make a call.
fn refusal(identity: &ProvenIdentity, manager: Option<&Manager>) -> Status {
    match identity {
        ProvenIdentity::Node(claim) => {
            let text = format!("node {} may not make this call", claim.node);
            if manager.is_some_and(|manager| is_removed(manager, claim)) {
                let text = format!("{text}: it was removed from the cluster");
                return ErrorReason::NodeRemoved.attach(Status::permission_denied(text));
            }
            Status::permission_denied(text)
        }
        ProvenIdentity::Peer(_) => {
            Status::permission_denied("this peer key may not make this call")
        }
        ProvenIdentity::Nothing | ProvenIdentity::Key(_) => {
            Status::permission_denied("this call requires a certificate from this cluster")
        }
    }
}

/// Returns whether a node was removed for good. One that is dormant after a restore can return.
fn is_removed(manager: &Manager, claim: &Claim) -> bool {
    let Ok(id) = NodeId::parse(&claim.node) else { return false };
    manager
        .consensus()
        .with_state(|state| state.was_removed(id) && !state.last_restore().is_dormant(id))
}

/// Classifies the peer of a connection, and returns the node that it claims to be.
pub(super) fn classify_peer(
    identity: &ProvenIdentity,
    manager: &Manager,
    state: &State,
    now_secs: u64,
) -> (Caller, Option<NodeId>) {
    match identity {
        ProvenIdentity::Node(claim) => {
            let caller = certified_caller(claim, manager.membership().cluster, state, now_secs);
            (caller, NodeId::parse(&claim.node).ok())
        }
        ProvenIdentity::Peer(key) => match manager.member_by_key(*key, state) {
            Some(id) => (Caller::Manager, Some(id)),
            #[cfg(feature = "planted")]
            None if planted::on(Bug::RemovedMemberTrusted)
                || planted::on(Bug::DemotedMemberTrusted) =>
            {
                (Caller::Manager, None)
            }
            None => (Caller::Stranger, None),
        },
        ProvenIdentity::Nothing | ProvenIdentity::Key(_) => (Caller::Stranger, None),
    }
}

/// Classifies the holder of a certificate. No certificate grants a manager's permissions.
fn certified_caller(claim: &Claim, cluster: ClusterId, state: &State, now_secs: u64) -> Caller {
    let is_valid = claim.not_after_secs >= now_secs && claim.cluster == cluster.as_str();
    let id = NodeId::parse(&claim.node).ok().filter(|id| is_valid && !state.was_removed(*id));
    let Some(id) = id else { return Caller::Stranger };
    if state.node(id).is_some_and(|node| node.accepts_key(KeyPin(*claim.key.bytes()))) {
        return Caller::Worker;
    }
    if claim.role == leaf::Role::Manager { Caller::Certified } else { Caller::Stranger }
}

#[cfg(test)]
mod tests {
    use coffer_core::access::CALLS;
    use coffer_core::cluster::root::NodeTrust;
    use coffer_core::feature::Level;
    use coffer_core::labels::Labels;
    use coffer_core::node::{Availability, Machine, Node, NodeStatus, Role};
    use coffer_core::secret::Meta;
    use coffer_core::state::StateBuilder;
    use coffer_core::time::Timestamp;
    use coffer_pki::public::KeyDigest;

    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn id(n: u8) -> NodeId {
        NodeId::from_entropy([n; 17])
    }

    fn cluster() -> ClusterId {
        ClusterId::from_entropy([9; 17])
    }

    fn node(n: u8, role: Role, pins: &[u8]) -> Node {
        let timestamp = Timestamp::default();
        Node {
            id: id(n),
            meta: Meta { version_index: 1, created_at: timestamp, updated_at: timestamp },
            hostname: String::new(),
            role,
            availability: Availability::Active,
            addr: String::new(),
            engine_version: String::new(),
            level: Level::FIRST,
            labels: Labels::default(),
            status: NodeStatus::Ready,
            raft_id: (role == Role::Manager).then_some(n.into()),
            raft_peer: coffer_core::node::raft_peer::RaftPeer::default(),
            pins: pins.iter().map(|pin| KeyPin([*pin; 32])).collect(),
            certificate: String::new(),
            certificate_expiry_secs: 0,
            token: None,
            machine: Machine::default(),
            confirmed: None,
            engine: None,
            trust: NodeTrust::default(),
        }
    }

    fn claim(n: u8, role: leaf::Role, key: u8) -> Claim {
        Claim {
            cluster: cluster().to_string(),
            node: id(n).to_string(),
            role,
            key: KeyDigest::from_bytes([key; 32]),
            not_before_secs: NOW - 3_600,
            not_after_secs: NOW,
        }
    }

    /// Node 1 is a manager, 2 a worker, 3 a demoted manager, 4 has been removed, and 5 is unknown.
    fn state() -> State {
        let mut builder = StateBuilder::default();
        builder.node(node(1, Role::Manager, &[10, 11]));
        builder.node(node(2, Role::Worker, &[20]));
        builder.node(node(3, Role::Worker, &[30]));
        builder.removed_node(id(4), NOW + 1);
        builder.finish()
    }

    // Covers cases C24, C25, C35, C37 in docs/attacks.md.
    #[test]
    fn node_record_determines_caller_kind() {
        use leaf::Role::{Manager, Worker};
        let state = state();
        for (n, role, key, now, expected) in [
            // A manager's certificate only grants a worker's permissions. A manager's permissions
            // require the peer link.
            (1, Manager, 10, NOW, Caller::Worker),
            (1, Manager, 11, NOW, Caller::Worker),
            // The certificate expired while the connection was open.
            (1, Manager, 10, NOW + 1, Caller::Stranger),
            // The key is not in the node's record, so the certificate was forged with a stolen root
            // key.
            (1, Manager, 12, NOW, Caller::Certified),
            (1, Worker, 10, NOW, Caller::Worker),
            (2, Worker, 20, NOW, Caller::Worker),
            (2, Manager, 20, NOW, Caller::Worker),
            (2, Manager, 10, NOW, Caller::Certified),
            (3, Manager, 30, NOW, Caller::Worker),
            (4, Manager, 40, NOW, Caller::Stranger),
            (4, Worker, 40, NOW, Caller::Stranger),
            (5, Worker, 50, NOW, Caller::Stranger),
            // This node has no record. Anyone with the root key could have signed the certificate.
            (5, Manager, 50, NOW, Caller::Certified),
        ] {
            let claim = claim(n, role, key);
            let actual = classify_claim(&claim, &state, now);
            assert_eq!(actual, expected, "{n} {role:?} {key} {now}");
        }
        let malformed = Claim { node: "manager".to_owned(), ..claim(1, Manager, 10) };
        assert_eq!(classify_claim(&malformed, &state, NOW), Caller::Stranger);
        let other_cluster = ClusterId::from_entropy([8; 17]).to_string();
        let foreign_claim = Claim { cluster: other_cluster, ..claim(1, Manager, 10) };
        assert_eq!(classify_claim(&foreign_claim, &state, NOW), Caller::Stranger);
    }

    fn classify_claim(claim: &Claim, state: &State, now: u64) -> Caller {
        certified_caller(claim, cluster(), state, now)
    }

    // Covers case C38 in docs/attacks.md.
    #[test]
    fn unauthenticated_callers_can_only_request_certificates() {
        let stranger = Caller::Stranger;
        let allowed = CALLS
            .iter()
            .filter(|(call, ..)| may_call(stranger, *call))
            .map(|(_, _, path, _)| *path);
        assert_eq!(
            allowed.collect::<Vec<_>>(),
            [
                // The handler itself rejects callers that did not use the peer link.
                "/coffer.v1.Peers/Probe",
                // The handler rejects callers that have not proved a member's key.
                "/coffer.v1.Managers/List",
                "/docker.swarmkit.v1.CA/GetRootCACertificate",
                "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate",
                "/docker.swarmkit.v1.NodeCA/NodeCertificateStatus",
            ]
        );
    }
}
