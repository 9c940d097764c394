//! Identifies callers on the node port from their connection's authentication.

use std::sync::Arc;

use coffer_core::id::NodeId;
use coffer_core::node::{KeyPin, Node, Role};
use coffer_core::state::State;
use coffer_manager::Manager;
use coffer_pki::identity::Claim;
use coffer_tls::peer::ProvenIdentity;
use tonic::{Request, Status};

/// Returns the ID of the authenticated calling node.
pub(in crate::api) fn caller<T>(request: &Request<T>) -> Result<NodeId, Status> {
    let claim = request.extensions().get::<ProvenIdentity>().and_then(ProvenIdentity::node);
    let claim = claim.ok_or_else(|| Status::permission_denied("no certificate was presented"))?;
    NodeId::parse(&claim.node).map_err(|_| Status::permission_denied("not a node certificate"))
}

/// Returns the calling manager's node record, which must list the key that the caller authenticated
/// with. A certificate alone is not sufficient, because the gate also admits callers whose records
/// have not been replicated here yet.
pub(in crate::api) fn manager_record<'a>(
    claim: Option<&Claim>,
    state: &'a State,
) -> Result<&'a Arc<Node>, Status> {
    let node = claim.and_then(|claim| {
        let node = state.node(NodeId::parse(&claim.node).ok()?)?;
        let is_proven = node.accepts_key(KeyPin(*claim.key.bytes()));
        (is_proven && node.role == Role::Manager).then_some(node)
    });
    node.ok_or_else(|| Status::permission_denied("this node is not a manager"))
}

/// Returns the ID of the Raft member that is calling over the peer link. Fails if `state` shows
/// that the member has been removed.
pub(in crate::api) fn member<T>(
    request: &Request<T>,
    manager: &Manager,
    state: &State,
) -> Result<NodeId, Status> {
    let key = request.extensions().get::<ProvenIdentity>().and_then(ProvenIdentity::peer_key);
    let member = key.and_then(|key| manager.member_by_key(key, state));
    member.ok_or_else(|| Status::permission_denied("the caller is not a member of Raft"))
}

/// Returns the identity in the caller's verified certificate.
pub(in crate::api) fn claim_of<T>(request: &Request<T>) -> Option<Claim> {
    request.extensions().get::<ProvenIdentity>().and_then(ProvenIdentity::node).cloned()
}
