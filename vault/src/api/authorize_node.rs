//! The gate of the node port: the certificate proves a key, the node's record decides what it may do, on
//! every call.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use pki::identity::Claim;
use pki::leaf;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tower::{Layer, Service};
use vault_core::access::{Call, Caller, may};
use vault_core::id::{ClusterId, NodeId};
use vault_core::limits::{
    ASSIGNMENT_BYTES_MAX, CALL_KIB, REQUEST_BYTES_MAX, STRANGER_MESSAGE_BYTES_MAX,
};
use vault_core::node::KeyPin;
use vault_core::places::LimitKey;
#[cfg(debug_assertions)]
use vault_core::planted::{self, Bug};
use vault_core::state::State;

use super::errors;
use super::quota::{self, Quotas, Terms};
use crate::manager::Manager;
use crate::node::Daemon;
use crate::os::clock;
use crate::raft::View;
use crate::storage::recovery_epoch;
use crate::tls::peer::Proven;
use crate::tls::trusted_managers::{Trust, raft_id};

/// Puts the gate before services.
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

    /// Whoever calls is a stranger, whatever its record says by now: nothing else is served there.
    pub(super) fn for_strangers(daemon: Arc<Daemon>) -> Self {
        Self { daemon, is_for_strangers: true, quotas: Quotas::default() }
    }
}

impl<S> Layer<S> for NodeGateLayer {
    type Service = NodeGate<S>;

    fn layer(&self, inner: S) -> NodeGate<S> {
        NodeGate { inner, gate: self.clone() }
    }
}

/// The gate.
#[derive(Clone)]
pub(super) struct NodeGate<S> {
    inner: S,
    gate: NodeGateLayer,
}

type Answer = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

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
    type Future = Answer;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Answer {
        let proven = request.extensions().get::<Proven>().cloned();
        let claim = proven.as_ref().and_then(Proven::node);
        let judged = match Call::from_path(request.uri().path()) {
            None => Err(errors::no_such_call()),
            Some(call) => {
                let manager = self.gate.daemon.manager().ok();
                let judge = manager.as_ref().filter(|_| !self.gate.is_for_strangers);
                let caller = judge.map_or(Caller::Stranger, |manager| {
                    caller(claim, &Known::by(manager), clock::now().secs())
                });
                let refusal = || refusal(claim, manager.as_deref());
                let counted = || judge.and_then(|_| counted_for(caller, call, claim));
                may(caller, call).then(counted).ok_or_else(refusal)
            }
        };
        let (head, body) = request.into_parts();
        let metered = judged.and_then(|counted| match counted {
            Some((key, terms)) => {
                let (body, reserved) = self.gate.quotas.meter(key, terms, body)?;
                Ok((body, Some(reserved)))
            }
            None => Ok((body, None)),
        });
        let (body, reserved) = match metered {
            Ok(metered) => metered,
            Err(refused) => return Box::pin(async move { Ok(refused.into_http()) }),
        };
        let answer = self.inner.call(Request::from_parts(head, body));
        match reserved {
            Some(reserved) => {
                Box::pin(async move { Ok(quota::answer(answer.await?, reserved).await) })
            }
            None => Box::pin(answer),
        }
    }
}

/// Whom a call is counted for, and on which terms. Strangers' connections have bounds of their own.
fn counted_for(caller: Caller, call: Call, claim: Option<&Claim>) -> Option<(LimitKey, Terms)> {
    match caller {
        Caller::Worker => {
            let id = NodeId::parse(&claim?.node).ok()?;
            // Two messages may be queued for a node that does not read them.
            let is_large = call == Call::DispatcherAssignments;
            let least_kib = if is_large { 2 * (ASSIGNMENT_BYTES_MAX >> 10) } else { CALL_KIB };
            // Of what tasks write, the first line may come late.
            let terms = Terms { longest: REQUEST_BYTES_MAX, least_kib, is_prompt: false };
            Some((LimitKey::Node(id), terms))
        }
        // One of these was more when it came.
        Caller::Certified | Caller::Stranger => {
            let longest = STRANGER_MESSAGE_BYTES_MAX;
            Some((LimitKey::Certified, Terms { longest, least_kib: CALL_KIB, is_prompt: true }))
        }
        Caller::Manager | Caller::Root | Caller::Owner | Caller::Operator | Caller::Remote => None,
    }
}

fn refusal(claim: Option<&Claim>, manager: Option<&Manager>) -> Status {
    let Some(claim) = claim else {
        return Status::permission_denied("this call needs a certificate of this cluster");
    };
    let text = format!("node {} may not make this call", claim.node);
    match manager {
        // It may be a manager of before a recovery.
        Some(manager) => recovery_epoch::refusal(text, manager.membership()),
        None => Status::permission_denied(text),
    }
}

/// What this manager knows of the others.
pub(super) struct Known {
    cluster: ClusterId,
    view: View,
    trust: Trust,
}

impl Known {
    pub(super) fn by(manager: &Manager) -> Self {
        let consensus = manager.consensus();
        let cluster = manager.membership().cluster;
        // In this order, as in `TrustedManagers::raft_id`.
        Self { cluster, trust: consensus.trusted().trust(), view: consensus.view() }
    }

    /// The node that proved this, and its key, if that is its newest one and the record has others still.
    pub(super) fn first_use(&self, claim: &Claim) -> Option<(NodeId, KeyPin)> {
        let (id, pin) = (NodeId::parse(&claim.node).ok()?, KeyPin(*claim.key.bytes()));
        self.view.state.has_former_keys(id, pin).then_some((id, pin))
    }
}

/// What a connection's other side is, by its record.
pub(super) fn caller(claim: Option<&Claim>, known: &Known, now_secs: u64) -> Caller {
    caller_by(claim, known.cluster, (&known.view.state, &known.trust), now_secs)
}

/// The certificate proves a key. Whose key that is and what its owner may do, the records say, and who is a manager,
/// after this one was away, most of the others.
fn caller_by(
    claim: Option<&Claim>,
    cluster: ClusterId,
    (state, trust): (&State, &Trust),
    now_secs: u64,
) -> Caller {
    let is_good =
        |claim: &&Claim| claim.not_after_secs >= now_secs && claim.cluster == cluster.as_str();
    let Some(claim) = claim.filter(is_good) else { return Caller::Stranger };
    let Ok(id) = NodeId::parse(&claim.node) else { return Caller::Stranger };
    let is_certified = claim.role == leaf::Role::Manager;
    let was_removed = state.was_removed(id);
    #[cfg(debug_assertions)]
    if is_certified
        && (was_removed && planted::on(Bug::RemovedMemberBelieved)
            || state.node(id).is_some() && planted::on(Bug::DemotedMemberBelieved))
    {
        return Caller::Manager;
    }
    if was_removed {
        return Caller::Stranger;
    }
    if raft_id(claim, cluster, state, trust).is_some() {
        return Caller::Manager;
    }
    let is_recorded =
        state.node(id).is_some_and(|node| node.is_proven_by(KeyPin(*claim.key.bytes())));
    match (is_recorded, is_certified) {
        (true, _) => Caller::Worker,
        (false, true) => Caller::Certified,
        (false, false) => Caller::Stranger,
    }
}

#[cfg(test)]
mod tests {
    use pki::public::KeyDigest;
    use vault_core::access::CALLS;
    use vault_core::feature::Level;
    use vault_core::labels::Labels;
    use vault_core::manager_list::ListedManager;
    use vault_core::node::{Availability, Machine, Node, NodeStatus, Role};
    use vault_core::root::NodeTrust;
    use vault_core::state::Restoring;
    use vault_core::time::Timestamp;
    use vault_core::versioned::Meta;

    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn id(n: u8) -> NodeId {
        NodeId::from_entropy([n; 17])
    }

    fn cluster() -> ClusterId {
        ClusterId::from_entropy([9; 17])
    }

    fn node(n: u8, role: Role, pins: &[u8]) -> Node {
        let at = Timestamp::default();
        Node {
            id: id(n),
            meta: Meta { version_index: 1, created_at: at, updated_at: at },
            hostname: String::new(),
            role,
            availability: Availability::Active,
            addr: String::new(),
            engine_version: String::new(),
            level: Level::FIRST,
            labels: Labels::default(),
            status: NodeStatus::Ready,
            raft_id: (role == Role::Manager).then_some(n.into()),
            pins: pins.iter().map(|pin| KeyPin([*pin; 32])).collect(),
            certificate: String::new(),
            certificate_end_secs: 0,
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

    /// 1 is a manager, 2 a worker, 3 a manager that was demoted, 4 was removed, 5 is not known.
    fn state() -> State {
        let mut parts = Restoring::default();
        parts.node(node(1, Role::Manager, &[10, 11]));
        parts.node(node(2, Role::Worker, &[20]));
        parts.node(node(3, Role::Worker, &[30]));
        parts.removed_node(id(4), NOW + 1);
        parts.finish()
    }

    // Cases C24, C25, C35, C37.
    #[test]
    fn the_record_decides_what_a_caller_is_on_every_call() {
        use leaf::Role::{Manager, Worker};
        let state = state();
        for (n, role, key, now, expected) in [
            (1, Manager, 10, NOW, Caller::Manager),
            (1, Manager, 11, NOW, Caller::Manager),
            // Its end came while the connection was open.
            (1, Manager, 10, NOW + 1, Caller::Stranger),
            // Signed by the root's key, and none of the record's: by whoever stole that.
            (1, Manager, 12, NOW, Caller::Certified),
            (1, Worker, 10, NOW, Caller::Worker),
            (2, Worker, 20, NOW, Caller::Worker),
            (2, Manager, 20, NOW, Caller::Worker),
            (2, Manager, 10, NOW, Caller::Certified),
            (3, Manager, 30, NOW, Caller::Worker),
            (4, Manager, 40, NOW, Caller::Stranger),
            (4, Worker, 40, NOW, Caller::Stranger),
            (5, Worker, 50, NOW, Caller::Stranger),
            // Nobody has a record of it. Whoever has the root's key can sign that.
            (5, Manager, 50, NOW, Caller::Certified),
        ] {
            let claim = claim(n, role, key);
            let known = by_records(&claim, &state, now);
            assert_eq!(known, expected, "{n} {role:?} {key} {now}");
        }
        let malformed = Claim { node: "manager".to_owned(), ..claim(1, Manager, 10) };
        assert_eq!(by_records(&malformed, &state, NOW), Caller::Stranger);
        let other = ClusterId::from_entropy([8; 17]).to_string();
        let of_another_cluster = Claim { cluster: other, ..claim(1, Manager, 10) };
        assert_eq!(by_records(&of_another_cluster, &state, NOW), Caller::Stranger);
    }

    fn by_records(claim: &Claim, state: &State, now: u64) -> Caller {
        caller_by(Some(claim), cluster(), (state, &Trust::Records), now)
    }

    /// 1 took another key, 3 was demoted, 6 came, and 4 was removed: all while this manager was away.
    #[test]
    fn a_manager_that_was_away_believes_nobody_and_then_whom_most_managers_name() {
        use leaf::Role::{Manager, Worker};
        let mut parts = Restoring::default();
        parts.node(node(1, Role::Manager, &[10]));
        parts.node(node(2, Role::Worker, &[20]));
        parts.node(node(3, Role::Manager, &[30]));
        parts.removed_node(id(4), NOW + 1);
        let state = parts.finish();
        let listed = |n: u8, key: u8| {
            let (raft_id, keys) = (n.into(), vec![KeyPin([key; 32])]);
            ListedManager { id: id(n), raft_id, addr: String::new(), keys }
        };
        let told = Trust::Told([listed(1, 11), listed(6, 60), listed(4, 40)].into());
        for (n, role, key, away, then) in [
            (1, Manager, 10, Caller::Worker, Caller::Worker),
            (1, Manager, 11, Caller::Certified, Caller::Manager),
            (1, Manager, 99, Caller::Certified, Caller::Certified),
            (1, Worker, 11, Caller::Stranger, Caller::Stranger),
            (2, Manager, 20, Caller::Worker, Caller::Worker),
            (3, Manager, 30, Caller::Worker, Caller::Worker),
            (4, Manager, 40, Caller::Stranger, Caller::Stranger),
            (6, Manager, 60, Caller::Certified, Caller::Manager),
        ] {
            let claim = claim(n, role, key);
            for (trust, expected) in [(&Trust::Nobody, away), (&told, then)] {
                let known = caller_by(Some(&claim), cluster(), (&state, trust), NOW);
                assert_eq!(known, expected, "{n} {role:?} {key} {trust:?}");
            }
        }
    }

    // Case C38.
    #[test]
    fn without_a_certificate_only_the_root_and_a_certificate_can_be_asked_for() {
        let nobody = caller_by(None, cluster(), (&state(), &Trust::Records), NOW);
        let may = CALLS.iter().filter(|(call, ..)| may(nobody, *call)).map(|(_, _, path, _)| *path);
        assert_eq!(
            may.collect::<Vec<_>>(),
            [
                "/docker.swarmkit.v1.CA/GetRootCACertificate",
                "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate",
                "/docker.swarmkit.v1.NodeCA/NodeCertificateStatus",
            ]
        );
    }
}
