//! Encoding of join tokens other than the default ones.

use coffer_core::cluster::join_token::{JoinTokenStatus, NewToken, Token, TokenDigest};
use coffer_core::id::{NodeId, TokenId};
use coffer_core::time::Timestamp;
use coffer_proto::stored;

use super::CodecError;
use super::access::authors::{decode_author, encode_author};
use super::common::{decode_role, encode_role, non_empty, variant_from_number, variant_to_number};

pub(super) fn encode_new(token: &NewToken) -> stored::CreateToken {
    stored::CreateToken {
        id: token.id.to_string(),
        role: encode_role(token.role),
        digest: token.digest.0.to_vec(),
        ttl: token.ttl_secs,
        uses_max: token.uses_max,
        node: encode_node(token.returning),
    }
}

pub(super) fn decode_new(token: stored::CreateToken) -> Result<NewToken, CodecError> {
    Ok(NewToken {
        id: TokenId::parse(&token.id)?,
        role: decode_role(token.role)?,
        digest: decode_digest(&token.digest)?,
        ttl_secs: token.ttl,
        uses_max: token.uses_max,
        returning: decode_node(&token.node)?,
    })
}

fn encode_node(node: Option<NodeId>) -> String {
    node.map_or_else(String::new, |node| node.to_string())
}

fn decode_node(node: &str) -> Result<Option<NodeId>, CodecError> {
    Ok(non_empty(node).map(NodeId::parse).transpose()?)
}

pub(super) fn encode_token(token: &Token) -> stored::Token {
    stored::Token {
        id: token.id.to_string(),
        role: encode_role(token.role),
        digest: token.digest.0.to_vec(),
        created_at: token.created_at.nanos(),
        expires_at: token.expires_at.map(Timestamp::nanos),
        uses_max: token.uses_max,
        uses: token.uses,
        used_at: token.used_at.map(Timestamp::nanos),
        revoked_at: token.revoked_at.map(Timestamp::nanos),
        author: token.author.as_ref().map(encode_author),
        node: encode_node(token.returning),
    }
}

pub(super) fn decode_token(token: stored::Token) -> Result<Token, CodecError> {
    Ok(Token {
        id: TokenId::parse(&token.id)?,
        role: decode_role(token.role)?,
        digest: decode_digest(&token.digest)?,
        created_at: Timestamp::from_nanos(token.created_at),
        expires_at: token.expires_at.map(Timestamp::from_nanos),
        uses_max: token.uses_max,
        uses: token.uses,
        used_at: token.used_at.map(Timestamp::from_nanos),
        revoked_at: token.revoked_at.map(Timestamp::from_nanos),
        author: token.author.map(decode_author).transpose()?,
        returning: decode_node(&token.node)?,
    })
}

pub(super) fn encode_refusal(id: TokenId, status: JoinTokenStatus) -> stored::TokenRefusal {
    let status = variant_to_number(&JoinTokenStatus::NUMBERS, status);
    stored::TokenRefusal { id: id.to_string(), status }
}

pub(super) fn decode_token_status(number: u32) -> Result<JoinTokenStatus, CodecError> {
    variant_from_number("standing", &JoinTokenStatus::NUMBERS, number)
}

fn decode_digest(bytes: &[u8]) -> Result<TokenDigest, CodecError> {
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
    use crate::codec::{decode_record, restore, snapshot_records};

    #[test]
    fn join_token_round_trips() {
        let timestamp = Timestamp::from_nanos(7);
        let fresh = Token {
            author: None,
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
            ..fresh.clone()
        };
        let node = NodeId::from_entropy([4; 17]);
        let bound = Token { returning: Some(node), ..fresh.clone() };
        for (name, token) in [
            ("snapshot-token", fresh),
            ("snapshot-token-ended", revoked),
            ("snapshot-token-bound", bound),
        ] {
            let stored =
                stored::SnapshotRecord { record: Some(Record::Token(encode_token(&token))) };
            let mut builder = StateBuilder::default();
            restore(decode_record(&stored.encode_to_vec()).unwrap(), &mut builder).unwrap();
            let state = builder.finish();
            assert_eq!(state.tokens().iter().next().unwrap().as_ref(), &token);
            assert_eq!(
                snapshot_records(&state).collect::<Vec<_>>(),
                [stored.record.clone().unwrap()]
            );
            assert_golden(name, &stored.encode_to_vec());
        }
    }
}
