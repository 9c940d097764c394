//! Encoding for identities, groups and bindings, and for changes to them.

pub(super) mod authors;
mod leases;
mod requests;
mod trust;

use coffer_core::access::{
    AccessRefusal, Approver, Batch, Binding, CodeDigest, FOREVER, Identity, IdentityChange,
    IdentityName, Invitation, Login, Names, Policy, PolicyChange, RefusalKind, Role, Session,
    SessionChange, SessionOrigin, TokenDigest,
};
use coffer_core::cluster::ApiRoot;
use coffer_core::id::{NodeId, ObjectId};
use coffer_core::number::saturate;
use coffer_core::time::Timestamp;
use coffer_pki::public::KeyDigest;
use coffer_pki::ssh::Fingerprint;
use coffer_proto::stored::access_step::Step as Stored;
use coffer_proto::stored::snapshot_record::Record;
use coffer_proto::stored::{self, batch_step, login};

pub(super) use requests::request_from;

use super::common::{decode_sealed, encode_sealed, variant_from_number, variant_to_number};
use super::{CodecError, required};
pub(super) use trust::{decode_issuer, restore_session};

/// Returns the whole policy as snapshot records, including the built-in entries, so that no stored
/// permission depends on a default in the code.
pub(super) fn snapshot_records(policy: &Policy) -> impl Iterator<Item = Record> {
    let groups = policy.groups().map(|name| Record::Group(name.to_string()));
    let identities =
        policy.identities().map(|identity| Record::Identity(encode_identity(identity)));
    let bindings = policy.bindings().map(|binding| Record::Binding(encode_binding(binding)));
    let names = groups.chain(identities);
    let requests =
        policy.requests().map(|request| Record::AccessRequest(requests::encode_request(request)));
    let index = (policy.index() != 0).then(|| Record::PolicyIndex(policy.index()));
    names
        .chain(bindings)
        .chain(trust::snapshot_records(policy))
        .chain(requests)
        .chain(authors::snapshot_records(policy))
        .chain(index)
}

pub(super) fn encode_step(step: &PolicyChange) -> stored::AccessStep {
    let encoded = match step {
        PolicyChange::Grant(binding) => Stored::Grant(encode_binding(binding)),
        PolicyChange::Revoke(binding) => Stored::Revoke(encode_binding(binding)),
        PolicyChange::Identity(change) => Stored::Identity(stored::IdentityChange {
            name: change.name.to_string(),
            id: change.id.to_string(),
            invite: change.invite.map(|code| code.0.to_vec()),
            grant: change.grant.as_ref().map(encode_binding),
            is_suspended: change.is_suspended,
            until: change.until.map(encode_expiry),
            add_login: change.add_login.as_ref().map(encode_login),
            remove_login: change.remove_login.as_ref().map(encode_login),
            keeps_acme_keys: change.keeps_acme_keys,
            add_token: change.add_token.as_ref().map(trust::encode_token),
            remove_token: change.remove_token.map(|token| token.0.to_vec()),
        }),
        PolicyChange::Group { name, add, remove } => Stored::Group(stored::GroupChange {
            name: name.to_string(),
            add: add.iter().map(ToString::to_string).collect(),
            remove: remove.iter().map(ToString::to_string).collect(),
        }),
        PolicyChange::Remove(name) => Stored::Remove(name.to_string()),
        PolicyChange::Request(step) => Stored::Request(requests::encode_step(step)),
        PolicyChange::Apply(Batch { index, steps }) => Stored::Apply(stored::AccessBatch {
            index: *index,
            steps: steps.iter().map(encode_batch_step).collect(),
        }),
        PolicyChange::Login { session, by: fingerprint, code } => Stored::Login(stored::LogIn {
            session: session.bytes().to_vec(),
            by: fingerprint.0.to_vec(),
            code: code.map(|code| code.0.to_vec()),
        }),
        PolicyChange::Session(change) => leases::encode_change(*change),
        PolicyChange::Logout(key) => Stored::Logout(key.bytes().to_vec()),
        PolicyChange::SetIssuer(issuer) => Stored::SetIssuer(trust::encode_issuer(issuer)),
        PolicyChange::RemoveIssuer { name, force } => {
            Stored::RemoveIssuer(stored::RemoveIssuer { name: name.to_string(), force: *force })
        }
        PolicyChange::JwtLogin(entry) => Stored::JwtLogin(trust::encode_entry(entry)),
        PolicyChange::TokenLogin { session, token, from, is_extensible } => {
            Stored::TokenLogin(stored::TokenLogIn {
                session: session.bytes().to_vec(),
                token: token.0.to_vec(),
                from: from.to_string(),
                is_extensible: *is_extensible,
            })
        }
    };
    stored::AccessStep { step: Some(encoded) }
}

pub(super) fn decode_step(step: stored::AccessStep) -> Result<PolicyChange, CodecError> {
    Ok(match step.step.ok_or(CodecError::UnknownAction)? {
        Stored::Grant(binding) => PolicyChange::Grant(decode_binding(binding)?),
        Stored::Revoke(binding) => PolicyChange::Revoke(decode_binding(binding)?),
        Stored::Identity(change) => PolicyChange::Identity(Box::new(IdentityChange {
            name: decode_identity_name(&change.name)?,
            id: ObjectId::parse(&change.id)?,
            invite: change.invite.as_deref().map(decode_code).transpose()?,
            grant: change.grant.map(decode_binding).transpose()?,
            is_suspended: change.is_suspended,
            until: change.until.map(decode_expiry),
            add_login: change.add_login.map(decode_login).transpose()?,
            remove_login: change.remove_login.map(decode_login).transpose()?,
            keeps_acme_keys: change.keeps_acme_keys,
            add_token: change.add_token.map(trust::decode_token).transpose()?,
            remove_token: change.remove_token.as_deref().map(decode_token_digest).transpose()?,
        })),
        Stored::Group(change) => PolicyChange::Group {
            name: decode_identity_name(&change.name)?,
            add: decode_identity_names(&change.add)?,
            remove: decode_identity_names(&change.remove)?,
        },
        Stored::Remove(name) => PolicyChange::Remove(decode_identity_name(&name)?),
        Stored::Request(step) => PolicyChange::Request(requests::decode_step(step)?),
        Stored::Apply(stored::AccessBatch { index, steps }) => PolicyChange::Apply(Batch {
            index,
            steps: steps.into_iter().map(decode_batch_step).collect::<Result<_, _>>()?,
        }),
        Stored::Login(login) => PolicyChange::Login {
            session: decode_key(&login.session)?,
            by: Fingerprint(decode_digest_bytes(&login.by)?),
            code: login.code.as_deref().map(decode_code).transpose()?,
        },
        Stored::CreateSession(child) => PolicyChange::Session(leases::decode_child(&child)?),
        Stored::RenewSession(renewal) => PolicyChange::Session(leases::decode_renewal(&renewal)?),
        Stored::RemoveToken(token) => {
            PolicyChange::Session(SessionChange::RemoveToken(decode_token_digest(&token)?))
        }
        Stored::Logout(key) => PolicyChange::Logout(decode_key(&key)?),
        Stored::SetIssuer(issuer) => PolicyChange::SetIssuer(decode_issuer(&issuer)?),
        Stored::RemoveIssuer(removal) => PolicyChange::RemoveIssuer {
            name: trust::decode_name(&removal.name)?,
            force: removal.force,
        },
        Stored::JwtLogin(entry) => PolicyChange::JwtLogin(Box::new(trust::decode_entry(entry)?)),
        Stored::TokenLogin(login) => PolicyChange::TokenLogin {
            session: decode_key(&login.session)?,
            token: decode_token_digest(&login.token)?,
            from: login.from.parse().map_err(|_| CodecError::Range { field: "address" })?,
            is_extensible: login.is_extensible,
        },
    })
}

fn encode_batch_step(step: &PolicyChange) -> stored::BatchStep {
    let step = match encode_step(step).step {
        Some(Stored::Grant(binding)) => batch_step::Step::Grant(binding),
        Some(Stored::Revoke(binding)) => batch_step::Step::Revoke(binding),
        Some(Stored::Identity(change)) => batch_step::Step::Identity(change),
        Some(Stored::Group(change)) => batch_step::Step::Group(change),
        Some(Stored::Remove(name)) => batch_step::Step::Remove(name),
        Some(Stored::SetIssuer(issuer)) => batch_step::Step::SetIssuer(issuer),
        Some(Stored::RemoveIssuer(removal)) => batch_step::Step::RemoveIssuer(removal),
        _ => unreachable!("a plan has no other steps"),
    };
    stored::BatchStep { step: Some(step) }
}

fn decode_batch_step(step: stored::BatchStep) -> Result<PolicyChange, CodecError> {
    let step = step.step.map(|step| match step {
        batch_step::Step::Grant(binding) => Stored::Grant(binding),
        batch_step::Step::Revoke(binding) => Stored::Revoke(binding),
        batch_step::Step::Identity(change) => Stored::Identity(change),
        batch_step::Step::Group(change) => Stored::Group(change),
        batch_step::Step::Remove(name) => Stored::Remove(name),
        batch_step::Step::SetIssuer(issuer) => Stored::SetIssuer(issuer),
        batch_step::Step::RemoveIssuer(removal) => Stored::RemoveIssuer(removal),
    });
    decode_step(stored::AccessStep { step })
}

fn encode_binding(binding: &Binding) -> stored::Binding {
    stored::Binding {
        identity: binding.identity.to_string(),
        role: binding.role.to_string(),
        names: binding.names.to_string(),
        until: encode_expiry(binding.until),
    }
}

pub(super) fn decode_binding(binding: stored::Binding) -> Result<Binding, CodecError> {
    Ok(Binding {
        identity: decode_identity_name(&binding.identity)?,
        role: Role::parse(&binding.role).map_err(|_| CodecError::Range { field: "role" })?,
        names: decode_names(&binding.names)?,
        until: decode_expiry(binding.until),
    })
}

fn encode_identity(identity: &Identity) -> stored::Identity {
    stored::Identity {
        id: identity.id.to_string(),
        name: identity.name.to_string(),
        groups: identity.groups.iter().map(ToString::to_string).collect(),
        provider_groups: identity.provider_groups.iter().map(ToString::to_string).collect(),
        logins: identity.logins.iter().map(encode_login).collect(),
        tokens: identity.tokens.iter().map(trust::encode_token).collect(),
        sessions: identity
            .sessions
            .iter()
            .map(|session| encode_session(identity, session))
            .collect(),
        invitation: identity.invitation.map(|invitation| stored::Invitation {
            code: invitation.code.0.to_vec(),
            until: invitation.until.nanos(),
        }),
        until: encode_expiry(identity.until),
        is_suspended: identity.is_suspended,
    }
}

pub(super) fn decode_identity(identity: stored::Identity) -> Result<Identity, CodecError> {
    let mut decoded = Identity {
        id: ObjectId::parse(&identity.id)?,
        name: decode_identity_name(&identity.name)?,
        groups: decode_identity_names(&identity.groups)?,
        provider_groups: decode_identity_names(&identity.provider_groups)?,
        logins: identity.logins.into_iter().map(decode_login).collect::<Result<_, _>>()?,
        tokens: identity.tokens.into_iter().map(trust::decode_token).collect::<Result<_, _>>()?,
        sessions: Vec::new(),
        invitation: identity.invitation.map(decode_invitation).transpose()?,
        until: decode_expiry(identity.until),
        is_suspended: identity.is_suspended,
    };

    let sessions = identity.sessions.iter().map(|session| decode_session(&decoded, session));
    decoded.sessions = sessions.collect::<Result<_, _>>()?;
    Ok(decoded)
}

fn decode_invitation(invitation: stored::Invitation) -> Result<Invitation, CodecError> {
    let code = decode_code(&invitation.code)?;
    Ok(Invitation { code, until: Timestamp::from_nanos(invitation.until) })
}

/// Encodes a session. It refers to its JWT login or its token by the index in `identity`, because a
/// login can be long and can have thousands of sessions.
fn encode_session(identity: &Identity, session: &Session) -> stored::Session {
    let mut stored = stored::Session {
        key: session.key.bytes().to_vec(),
        until: session.until.nanos(),
        groups: session.groups.iter().map(ToString::to_string).collect(),
        lease: session.lease.map(leases::encode_lease),
        is_by_device_flow: session.is_by_device_flow,
        ..stored::Session::default()
    };

    match &session.origin {
        SessionOrigin::SshKey(key) => stored.by = key.0.to_vec(),
        SessionOrigin::Jwt(jwt) => {
            let mut logins = identity.logins.iter();
            let index = logins.position(|login| matches!(login, Login::Jwt(other) if other == jwt));
            stored.jwt = index.map(saturate);
        }
        SessionOrigin::Token(digest) => {
            let index = identity.tokens.iter().position(|token| token.digest == *digest);
            stored.token = index.map(saturate);
        }
    }
    stored
}

fn decode_session(identity: &Identity, session: &stored::Session) -> Result<Session, CodecError> {
    let login =
        session.jwt.and_then(|position| identity.logins.iter().nth(saturate::<usize>(position)));
    let token = session.token.and_then(|position| identity.tokens.get(saturate::<usize>(position)));

    let origin = match (login, token) {
        (Some(Login::Jwt(login)), _) => SessionOrigin::Jwt(login.clone()),
        (_, Some(token)) => SessionOrigin::Token(token.digest),
        _ => SessionOrigin::SshKey(Fingerprint(decode_digest_bytes(&session.by)?)),
    };
    let key = decode_key(&session.key)?;
    let until = Timestamp::from_nanos(session.until);
    let lease = session.lease.as_ref().map(leases::decode_lease).transpose()?;
    Ok(Session {
        key,
        origin,
        until,
        lease,
        groups: decode_identity_names(&session.groups)?,
        is_by_device_flow: session.is_by_device_flow,
    })
}

fn encode_login(login: &Login) -> stored::Login {
    let method = match login {
        Login::SshKey(key) => login::Method::SshKey(key.0.to_vec()),
        Login::User(node, uid) => {
            login::Method::User(stored::LocalUser { node: node.to_string(), uid: *uid })
        }
        Login::Jwt(login) => login::Method::Jwt(login.to_string()),
    };
    stored::Login { method: Some(method) }
}

fn decode_login(login: stored::Login) -> Result<Login, CodecError> {
    Ok(match login.method.ok_or(CodecError::UnknownAction)? {
        login::Method::SshKey(key) => Login::SshKey(Fingerprint(decode_digest_bytes(&key)?)),
        login::Method::User(user) => Login::User(NodeId::parse(&user.node)?, user.uid),
        login::Method::Jwt(login) => Login::Jwt(trust::decode_login(&login)?),
    })
}

pub(super) fn encode_api_root(root: &ApiRoot) -> stored::ApiRoot {
    stored::ApiRoot {
        certificate: root.certificate.clone(),
        key: Some(encode_sealed(&root.key)),
        is_known_to_former_manager: root.is_exposed,
    }
}

pub(super) fn encode_set_api_root(root: &ApiRoot, replaces: bool) -> stored::command::Action {
    stored::command::Action::SetApiRoot(stored::SetApiRoot {
        root: Some(encode_api_root(root)),
        replaces,
    })
}

pub(super) fn decode_api_root(root: Option<stored::ApiRoot>) -> Result<ApiRoot, CodecError> {
    let root = required("API root", root)?;
    Ok(ApiRoot {
        certificate: root.certificate,
        key: decode_sealed(root.key)?,
        is_exposed: root.is_known_to_former_manager,
    })
}

/// The on-disk number for each kind of rejection.
const REFUSALS: [(RefusalKind, u32); 8] = [
    (RefusalKind::Unauthenticated, 1),
    (RefusalKind::Denied, 2),
    (RefusalKind::NotFound, 3),
    (RefusalKind::Invalid, 4),
    (RefusalKind::Full, 5),
    (RefusalKind::Conflict, 6),
    (RefusalKind::UnknownSshKey, 7),
    (RefusalKind::OutsideProfile, 8),
];

pub(super) fn encode_refusal(refusal: &AccessRefusal) -> stored::AccessRefusal {
    let kind = variant_to_number(&REFUSALS, refusal.kind);
    stored::AccessRefusal { kind, text: refusal.text.clone() }
}

pub(super) fn decode_refusal(refusal: stored::AccessRefusal) -> Result<AccessRefusal, CodecError> {
    Ok(variant_from_number("refusal", &REFUSALS, refusal.kind)?.with_message(refusal.text))
}

pub(super) fn decode_identity_name(name: &str) -> Result<IdentityName, CodecError> {
    IdentityName::parse(name).map_err(|_| CodecError::Range { field: "identity" })
}

pub(super) fn decode_approver(text: &str) -> Result<Approver, CodecError> {
    Approver::parse_stored(text).ok_or(CodecError::Range { field: "approver" })
}

pub(super) fn decode_names(text: &str) -> Result<Names, CodecError> {
    Names::parse(text).map_err(|_| CodecError::Range { field: "names" })
}

pub(super) fn decode_identity_names<T: FromIterator<IdentityName>>(
    names: &[String],
) -> Result<T, CodecError> {
    names.iter().map(|name| decode_identity_name(name)).collect()
}

pub(super) fn decode_key(bytes: &[u8]) -> Result<KeyDigest, CodecError> {
    decode_digest_bytes(bytes).map(KeyDigest::from_bytes)
}

fn decode_code(bytes: &[u8]) -> Result<CodeDigest, CodecError> {
    decode_digest_bytes(bytes).map(CodeDigest)
}

fn decode_token_digest(bytes: &[u8]) -> Result<TokenDigest, CodecError> {
    decode_digest_bytes(bytes).map(TokenDigest)
}

fn decode_digest_bytes(bytes: &[u8]) -> Result<[u8; 32], CodecError> {
    bytes.try_into().map_err(|_| CodecError::Range { field: "digest" })
}

/// Encodes an expiry time plus one, so that 0 means no expiry and an expiry at the Unix epoch can
/// still be represented.
fn encode_expiry(until: Timestamp) -> u64 {
    until.nanos().wrapping_add(1)
}

fn decode_expiry(stored: u64) -> Timestamp {
    stored.checked_sub(1).map_or(FOREVER, Timestamp::from_nanos)
}
