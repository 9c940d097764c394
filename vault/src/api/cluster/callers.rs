//! Who calls at the node port, by what the connection proved.

use std::sync::Arc;

use coffer_core::id::NodeId;
use coffer_core::node::{KeyPin, Node, Role};
use coffer_core::state::State;
use coffer_manager::Manager;
use coffer_pki::identity::Claim;
use coffer_tls::peer::Proven;
use tonic::{Request, Status};

/// The node that calls, by what it proved.
pub(in crate::api) fn caller<T>(request: &Request<T>) -> Result<NodeId, Status> {
    let claim = request.extensions().get::<Proven>().and_then(Proven::node);
    let claim = claim.ok_or_else(|| Status::permission_denied("no certificate was shown"))?;
    NodeId::parse(&claim.node).map_err(|_| Status::permission_denied("not a node's certificate"))
}

/// The record of the manager that calls. The key that it proved has to stand there: the gate lets in whoever may only be
/// too new for what is known here, and a certificate alone gives nothing away.
pub(in crate::api) fn recorded<'a>(
    claim: Option<&Claim>,
    state: &'a State,
) -> Result<&'a Arc<Node>, Status> {
    let node = claim.and_then(|claim| {
        let node = state.node(NodeId::parse(&claim.node).ok()?)?;
        let is_proven = node.is_proven_by(KeyPin(*claim.key.bytes()));
        (is_proven && node.role == Role::Manager).then_some(node)
    });
    node.ok_or_else(|| Status::permission_denied("this node is no manager"))
}

/// Returns the member that calls on the peer link, unless this state has applied its removal.
pub(in crate::api) fn member<T>(
    request: &Request<T>,
    manager: &Manager,
    state: &State,
) -> Result<NodeId, Status> {
    let key = request.extensions().get::<Proven>().and_then(Proven::peer_key);
    let member = key.and_then(|key| manager.member_with(key, state));
    member.ok_or_else(|| Status::permission_denied("the caller is not a member of Raft"))
}

/// What the caller proved that it is.
pub(in crate::api) fn claim_of<T>(request: &Request<T>) -> Option<Claim> {
    request.extensions().get::<Proven>().and_then(Proven::node).cloned()
}
