//! Encoding of issuers, tokens, JWT logins and program sessions.

use std::sync::Arc;

use coffer_core::access::{
    CodeDigest, Issuer, IssuerKind, IssuerName, JwtEntry, JwtLogin, Network, OidcClient, Policy,
    Token, TokenDigest,
};
use coffer_core::id::ObjectId;
use coffer_core::time::Timestamp;
use coffer_pki::jwt::KeySet;
use coffer_pki::url::HttpsUrl;
use coffer_proto::stored;
use coffer_proto::stored::snapshot_record::Record;

use super::{digest, key_from, session_from, session_to, subject_from, subjects_from};
use crate::codec::{CodecError, required};

pub(super) fn records_of(policy: &Policy) -> impl Iterator<Item = Record> {
    let sessions = policy.program_sessions().map(|(identity, session)| {
        Record::ProgramSession(stored::ProgramSession {
            identity: identity.name.to_string(),
            session: Some(session_to(identity, session)),
        })
    });
    policy.issuers().map(|issuer| Record::Issuer(issuer_to(issuer))).chain(sessions)
}

pub(crate) fn restore_session(
    policy: &mut Policy,
    stored: stored::ProgramSession,
) -> Result<(), CodecError> {
    let identity = required("identity", policy.identity(&stored.identity))?;
    let session = session_from(identity, &required("session", stored.session)?)?;
    policy.put_program_session(identity.name.clone(), session);
    Ok(())
}

pub(super) fn issuer_to(issuer: &Issuer) -> stored::Issuer {
    let convert_client =
        |OidcClient { id, scopes, groups_claim }| stored::OidcClient { id, scopes, groups_claim };
    stored::Issuer {
        name: issuer.name.to_string(),
        kind: issuer.kind.to_string(),
        url: issuer.url.to_string(),
        keys: issuer.keys.as_ref().map(|keys| keys.to_json()),
        ca: issuer.ca.clone(),
        is_private: issuer.is_private,
        client: issuer.client.clone().map(convert_client),
        audiences: issuer.audiences.clone(),
    }
}

pub(crate) fn issuer_from(issuer: stored::Issuer) -> Result<Arc<Issuer>, CodecError> {
    let convert_client =
        |stored::OidcClient { id, scopes, groups_claim }| OidcClient { id, scopes, groups_claim };
    let keys = issuer.keys.map(|keys| KeySet::parse(keys.as_bytes()).map(Arc::new));
    Ok(Arc::new(Issuer {
        name: name_from(&issuer.name)?,
        kind: IssuerKind::parse(&issuer.kind).map_err(|_| CodecError::Range { field: "kind" })?,
        url: HttpsUrl::parse(&issuer.url).map_err(|_| CodecError::Range { field: "URL" })?,
        keys: keys.transpose().map_err(|_| CodecError::Range { field: "keys" })?,
        ca: issuer.ca,
        is_private: issuer.is_private,
        client: issuer.client.map(convert_client),
        audiences: issuer.audiences,
    }))
}

pub(super) fn name_from(name: &str) -> Result<IssuerName, CodecError> {
    IssuerName::parse(name).map_err(|_| CodecError::Range { field: "issuer" })
}

pub(super) fn login_from(text: &str) -> Result<JwtLogin, CodecError> {
    JwtLogin::parse(text).map_err(|_| CodecError::Range { field: "login" })
}

pub(super) fn entry_to(entry: &JwtEntry) -> stored::JwtLogIn {
    let new_identity = entry.newcomer.as_ref().map(|(name, id)| (name.to_string(), id.to_string()));
    let (new_name, new_id) = new_identity.unwrap_or_default();
    stored::JwtLogIn {
        session: entry.session.bytes().to_vec(),
        login: entry.login.to_string(),
        groups: entry.groups.iter().map(ToString::to_string).collect(),
        code: entry.code.map(|code| code.0.to_vec()),
        new_name,
        new_id,
    }
}

pub(super) fn entry_from(entry: stored::JwtLogIn) -> Result<JwtEntry, CodecError> {
    let new_identity = match entry.new_name.as_str() {
        "" => None,
        name => Some((subject_from(name)?, ObjectId::parse(&entry.new_id)?)),
    };
    Ok(JwtEntry {
        session: key_from(&entry.session)?,
        login: login_from(&entry.login)?,
        groups: subjects_from(&entry.groups)?,
        code: entry.code.map(|code| digest(&code).map(CodeDigest)).transpose()?,
        newcomer: new_identity,
    })
}

pub(super) fn token_to(token: &Token) -> stored::AccessToken {
    stored::AccessToken {
        digest: token.digest.0.to_vec(),
        until: token.until.nanos(),
        from: token.from.iter().map(ToString::to_string).collect(),
        used_at: token.used_at.map(Timestamp::nanos),
    }
}

pub(super) fn token_from(token: stored::AccessToken) -> Result<Token, CodecError> {
    let networks: Result<_, _> = token.from.iter().map(|network| Network::parse(network)).collect();
    Ok(Token {
        digest: TokenDigest(digest(&token.digest)?),
        until: Timestamp::from_nanos(token.until),
        from: networks.map_err(|_| CodecError::Range { field: "network" })?,
        used_at: token.used_at.map(Timestamp::from_nanos),
    })
}
