//! Encoding of join tokens other than the default ones.

use coffer_core::cluster::join_token::{JoinTokenStatus, NewToken, Token, TokenDigest};
use coffer_core::id::{NodeId, TokenId};
use coffer_core::time::Timestamp;
use coffer_proto::stored;

use super::CodecError;
use super::common::{role_from, role_to};

pub(super) fn new_to(token: &NewToken) -> stored::CreateToken {
    stored::CreateToken {
        id: token.id.to_string(),
        role: role_to(token.role),
        digest: token.digest.0.to_vec(),
        ttl: token.ttl_secs,
        uses_max: token.uses_max,
        node: node_to(token.returning),
    }
}

pub(super) fn new_from(token: stored::CreateToken) -> Result<NewToken, CodecError> {
    Ok(NewToken {
        id: TokenId::parse(&token.id)?,
        role: role_from(token.role)?,
        digest: digest_from(&token.digest)?,
        ttl_secs: token.ttl,
        uses_max: token.uses_max,
        returning: node_from(&token.node)?,
    })
}

fn node_to(node: Option<NodeId>) -> String {
    node.map_or_else(String::new, |node| node.to_string())
}

fn node_from(node: &str) -> Result<Option<NodeId>, CodecError> {
    Ok((!node.is_empty()).then(|| NodeId::parse(node)).transpose()?)
}

pub(super) fn token_to(token: &Token) -> stored::Token {
    stored::Token {
        id: token.id.to_string(),
        role: role_to(token.role),
        digest: token.digest.0.to_vec(),
        created_at: token.created_at.nanos(),
        expires_at: token.expires_at.map(Timestamp::nanos),
        uses_max: token.uses_max,
        uses: token.uses,
        used_at: token.used_at.map(Timestamp::nanos),
        revoked_at: token.revoked_at.map(Timestamp::nanos),
        node: node_to(token.returning),
    }
}

pub(super) fn token_from(token: stored::Token) -> Result<Token, CodecError> {
    Ok(Token {
        id: TokenId::parse(&token.id)?,
        role: role_from(token.role)?,
        digest: digest_from(&token.digest)?,
        created_at: Timestamp::from_nanos(token.created_at),
        expires_at: token.expires_at.map(Timestamp::from_nanos),
        uses_max: token.uses_max,
        uses: token.uses,
        used_at: token.used_at.map(Timestamp::from_nanos),
        revoked_at: token.revoked_at.map(Timestamp::from_nanos),
        returning: node_from(&token.node)?,
    })
}

pub(super) fn refusal_to(id: TokenId, status: JoinTokenStatus) -> stored::TokenRefusal {
    stored::TokenRefusal { id: id.to_string(), status: token_status_to(status) }
}

pub(super) fn token_status_to(status: JoinTokenStatus) -> u32 {
    let row = JoinTokenStatus::NUMBERS.into_iter().find(|(candidate, _)| *candidate == status);
    row.expect("every token status has a number").1
}

pub(super) fn token_status_from(number: u32) -> Result<JoinTokenStatus, CodecError> {
    let row = JoinTokenStatus::NUMBERS.into_iter().find(|(_, candidate)| *candidate == number);
    row.map(|(status, _)| status).ok_or(CodecError::Range { field: "standing" })
}

fn digest_from(bytes: &[u8]) -> Result<TokenDigest, CodecError> {
    let digest = bytes.try_into().map_err(|_| CodecError::Range { field: "digest" })?;
    Ok(TokenDigest(digest))
}

#[cfg(test)]
mod tests {
    use coffer_core::node::Role;
    use coffer_core::state::StateBuilder;
    use coffer_proto::stored::snapshot_record::Record;
    use coffer_testkit::assert_golden;
    use prost::Message;

    use super::*;
    use crate::codec::{record_of, records_of, restore};

    #[test]
    fn join_token_round_trips() {
        let timestamp = Timestamp::from_nanos(7);
        let fresh = Token {
            id: TokenId::from_entropy([9; 17]),
            role: Role::Manager,
            digest: TokenDigest([3; 32]),
            created_at: timestamp,
            expires_at: None,
            uses_max: None,
            uses: 0,
            used_at: None,
            revoked_at: None,
            returning: None,
        };
        let revoked = Token {
            expires_at: Some(timestamp.plus(1)),
            uses_max: Some(2),
            uses: 2,
            used_at: Some(timestamp.plus(2)),
            revoked_at: Some(timestamp.plus(3)),
            ..fresh
        };
        let node = NodeId::from_entropy([4; 17]);
        let bound = Token { returning: Some(node), ..fresh };
        for (name, token) in [
            ("snapshot-token", fresh),
            ("snapshot-token-ended", revoked),
            ("snapshot-token-bound", bound),
        ] {
            let stored = stored::SnapshotRecord { record: Some(Record::Token(token_to(&token))) };
            let mut builder = StateBuilder::default();
            restore(record_of(&stored.encode_to_vec()).unwrap(), &mut builder).unwrap();
            let state = builder.finish();
            assert_eq!(state.tokens().iter().next().unwrap().as_ref(), &token);
            assert_eq!(records_of(&state).collect::<Vec<_>>(), [stored.record.clone().unwrap()]);
            assert_golden(name, &stored.encode_to_vec());
        }
    }
}
