//! Sample join tokens.

use super::*;

pub(super) fn token_id() -> TokenId {
    TokenId::from_entropy([9; 17])
}

pub(super) fn bound_token() -> NewToken {
    let returning = Some(bound_node_id());
    NewToken { role: Role::Worker, uses_max: Some(1), returning, ..new_token() }
}

fn bound_node_id() -> NodeId {
    NodeId::from_entropy([2; 17])
}

pub(super) fn new_token() -> NewToken {
    let id = token_id();
    let digest = TokenDigest([3; 32]);
    let ttl_secs = Some(3_600);
    let uses_max = Some(2);
    let returning = None;
    NewToken { id, role: Role::Manager, digest, ttl_secs, uses_max, returning }
}
