//! Join tokens and tickets.

use super::*;

pub(super) fn token_id() -> TokenId {
    TokenId::from_entropy([9; 17])
}

pub(super) fn ticket() -> NewToken {
    let purpose = Purpose::Ticket { node: bound_to(), grants: spec().task.grants.clone() };
    NewToken { purpose, ..bound_token() }
}

pub(super) fn redeem() -> Redeem {
    Redeem {
        digest: TokenDigest([5; 32]),
        node: NodeId::from_entropy([4; 17]),
        service: ServiceId::from_entropy([5; 17]),
        spec: Box::new(spec()),
    }
}

pub(super) fn bound_token() -> NewToken {
    let purpose = Purpose::Join { returning: Some(bound_to()) };
    NewToken { role: Role::Worker, uses_max: Some(1), purpose, ..new_token() }
}

fn bound_to() -> NodeId {
    NodeId::from_entropy([2; 17])
}

pub(super) fn new_token() -> NewToken {
    let (id, digest) = (token_id(), TokenDigest([3; 32]));
    let (ttl_secs, uses_max) = (Some(3_600), Some(2));
    let purpose = Purpose::Join { returning: None };
    NewToken { id, role: Role::Manager, digest, ttl_secs, uses_max, purpose }
}
