//! Encoding of issuers, tokens, JWT logins and program sessions.

use std::sync::Arc;

use coffer_core::access::{Issuer, IssuerName, JwtEntry, JwtLogin, Network, Policy, Token};
use coffer_core::id::ObjectId;
use coffer_core::time::Timestamp;
use coffer_proto::stored;
use coffer_proto::stored::snapshot_record::Record;

use super::{
    decode_code, decode_identity_name, decode_identity_names, decode_key, decode_session,
    decode_token_digest, encode_session,
};
use crate::codec::{CodecError, required};

pub(super) fn snapshot_records(policy: &Policy) -> impl Iterator<Item = Record> {
    let sessions = policy.program_sessions().map(|(identity, session)| {
        Record::ProgramSession(stored::ProgramSession {
            identity: identity.name.to_string(),
            session: Some(encode_session(identity, session)),
        })
    });
    policy.issuers().map(|issuer| Record::Issuer(encode_issuer(issuer))).chain(sessions)
}

pub(crate) fn restore_session(
    policy: &mut Policy,
    stored: stored::ProgramSession,
) -> Result<(), CodecError> {
    let identity = required("identity", policy.identity(&stored.identity))?;
    let session = decode_session(identity, &required("session", stored.session)?)?;
    policy.put_program_session(identity.name.clone(), session);
    Ok(())
}

pub(super) fn encode_issuer(issuer: &Issuer) -> stored::Issuer {
    stored::Issuer { line: issuer.to_line() }
}

pub(crate) fn decode_issuer(issuer: &stored::Issuer) -> Result<Arc<Issuer>, CodecError> {
    Issuer::parse(&issuer.line).map(Arc::new).map_err(|_| CodecError::Range { field: "issuer" })
}

pub(super) fn decode_name(name: &str) -> Result<IssuerName, CodecError> {
    IssuerName::parse(name).map_err(|_| CodecError::Range { field: "issuer" })
}

pub(super) fn decode_login(text: &str) -> Result<JwtLogin, CodecError> {
    JwtLogin::parse(text).map_err(|_| CodecError::Range { field: "login" })
}

pub(super) fn encode_entry(entry: &JwtEntry) -> stored::JwtLogIn {
    let new_identity = entry.newcomer.as_ref().map(|(name, id)| (name.to_string(), id.to_string()));
    let (new_name, new_id) = new_identity.unwrap_or_default();
    stored::JwtLogIn {
        session: entry.session.bytes().to_vec(),
        login: entry.login.to_string(),
        groups: entry.groups.iter().map(ToString::to_string).collect(),
        code: entry.code.map(|code| code.0.to_vec()),
        new_name,
        new_id,
        is_by_device_flow: entry.is_by_device_flow,
    }
}

pub(super) fn decode_entry(entry: stored::JwtLogIn) -> Result<JwtEntry, CodecError> {
    let new_identity = match entry.new_name.as_str() {
        "" => None,
        name => Some((decode_identity_name(name)?, ObjectId::parse(&entry.new_id)?)),
    };
    Ok(JwtEntry {
        session: decode_key(&entry.session)?,
        login: decode_login(&entry.login)?,
        groups: decode_identity_names(&entry.groups)?,
        code: entry.code.as_deref().map(decode_code).transpose()?,
        newcomer: new_identity,
        is_by_device_flow: entry.is_by_device_flow,
    })
}

pub(super) fn encode_token(token: &Token) -> stored::AccessToken {
    stored::AccessToken {
        digest: token.digest.0.to_vec(),
        until: token.until.nanos(),
        from: token.from.iter().map(ToString::to_string).collect(),
        used_at: token.used_at.map(Timestamp::nanos),
    }
}

pub(super) fn decode_token(token: stored::AccessToken) -> Result<Token, CodecError> {
    let networks: Result<_, _> = token.from.iter().map(|network| Network::parse(network)).collect();
    Ok(Token {
        digest: decode_token_digest(&token.digest)?,
        until: Timestamp::from_nanos(token.until),
        from: networks.map_err(|_| CodecError::Range { field: "network" })?,
        used_at: token.used_at.map(Timestamp::from_nanos),
    })
}
