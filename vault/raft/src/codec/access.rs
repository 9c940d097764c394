//! Encoding for identities, groups and bindings, and for changes to them.

mod leases;
mod requests;
mod trust;

use coffer_core::access::{
    AccessRefusal, Batch, Binding, CodeDigest, FOREVER, Identity, IdentityChange, Invitation,
    Login, Names, Policy, PolicyChange, RefusalKind, Role, Session, SessionChange, SessionOrigin,
    SubjectName, TokenDigest,
};
use coffer_core::cluster::ApiRoot;
use coffer_core::id::{NodeId, ObjectId};
use coffer_core::time::Timestamp;
use coffer_pki::public::KeyDigest;
use coffer_pki::ssh::Fingerprint;
use coffer_proto::stored::access_step::Step as Stored;
use coffer_proto::stored::snapshot_record::Record;
use coffer_proto::stored::{self, batch_step, login};

pub(super) use requests::request_from;

use super::common::{sealed_from, sealed_to};
use super::{CodecError, required};
pub(super) use trust::{issuer_from, restore_session};

/// Returns the whole policy as snapshot records, including the built-in entries, so that no stored
/// permission depends on a default in the code.
pub(super) fn records_of(policy: &Policy) -> impl Iterator<Item = Record> {
    let groups = policy.groups().map(|name| Record::Group(name.to_string()));
    let identities = policy.identities().map(|identity| Record::Identity(identity_to(identity)));
    let bindings = policy.bindings().map(|binding| Record::Binding(binding_to(binding)));
    let subjects = groups.chain(identities);
    let requests =
        policy.requests().map(|request| Record::AccessRequest(requests::request_to(request)));
    let index = (policy.index() != 0).then(|| Record::PolicyIndex(policy.index()));
    subjects.chain(bindings).chain(trust::records_of(policy)).chain(requests).chain(index)
}

pub(super) fn step_to(step: &PolicyChange) -> stored::AccessStep {
    let to_strings = |names: &[SubjectName]| names.iter().map(ToString::to_string).collect();
    let step = match step {
        PolicyChange::Grant(binding) => Stored::Grant(binding_to(binding)),
        PolicyChange::Revoke(binding) => Stored::Revoke(binding_to(binding)),
        PolicyChange::Identity(change) => Stored::Identity(stored::IdentityChange {
            name: change.name.to_string(),
            id: change.id.to_string(),
            invite: change.invite.map(|code| code.0.to_vec()),
            grant: change.grant.as_ref().map(binding_to),
            is_suspended: change.is_suspended,
            until: change.until.map(end_to),
            add_login: change.add_login.as_ref().map(login_to),
            remove_login: change.remove_login.as_ref().map(login_to),
            add_token: change.add_token.as_ref().map(trust::token_to),
            remove_token: change.remove_token.map(|token| token.0.to_vec()),
        }),
        PolicyChange::Group { name, add, remove } => Stored::Group(stored::GroupChange {
            name: name.to_string(),
            add: to_strings(add),
            remove: to_strings(remove),
        }),
        PolicyChange::Remove(name) => Stored::Remove(name.to_string()),
        PolicyChange::Request(step) => Stored::Request(requests::step_to(step)),
        PolicyChange::Apply(Batch { index, steps }) => Stored::Apply(stored::AccessBatch {
            index: *index,
            steps: steps.iter().map(batch_step_to).collect(),
        }),
        PolicyChange::Login { session, by: fingerprint, code } => Stored::Login(stored::LogIn {
            session: session.bytes().to_vec(),
            by: fingerprint.0.to_vec(),
            code: code.map(|code| code.0.to_vec()),
        }),
        PolicyChange::Session(change) => leases::change_to(*change),
        PolicyChange::Logout(key) => Stored::Logout(key.bytes().to_vec()),
        PolicyChange::SetIssuer(issuer) => Stored::SetIssuer(trust::issuer_to(issuer)),
        PolicyChange::RemoveIssuer { name, force } => {
            Stored::RemoveIssuer(stored::RemoveIssuer { name: name.to_string(), force: *force })
        }
        PolicyChange::JwtLogin(entry) => Stored::JwtLogin(trust::entry_to(entry)),
        PolicyChange::TokenLogin { session, token, from, is_extensible } => {
            Stored::TokenLogin(stored::TokenLogIn {
                session: session.bytes().to_vec(),
                token: token.0.to_vec(),
                from: from.to_string(),
                is_extensible: *is_extensible,
            })
        }
    };
    stored::AccessStep { step: Some(step) }
}

pub(super) fn step_from(step: stored::AccessStep) -> Result<PolicyChange, CodecError> {
    let code = |code: Option<Vec<u8>>| code.map(|code| digest(&code).map(CodeDigest)).transpose();
    Ok(match step.step.ok_or(CodecError::UnknownAction)? {
        Stored::Grant(binding) => PolicyChange::Grant(binding_from(binding)?),
        Stored::Revoke(binding) => PolicyChange::Revoke(binding_from(binding)?),
        Stored::Identity(change) => PolicyChange::Identity(Box::new(IdentityChange {
            name: subject_from(&change.name)?,
            id: ObjectId::parse(&change.id)?,
            invite: code(change.invite)?,
            grant: change.grant.map(binding_from).transpose()?,
            is_suspended: change.is_suspended,
            until: change.until.map(end_from),
            add_login: change.add_login.map(login_from).transpose()?,
            remove_login: change.remove_login.map(login_from).transpose()?,
            add_token: change.add_token.map(trust::token_from).transpose()?,
            remove_token: change
                .remove_token
                .map(|token| digest(&token).map(TokenDigest))
                .transpose()?,
        })),
        Stored::Group(change) => PolicyChange::Group {
            name: subject_from(&change.name)?,
            add: subjects_from(&change.add)?,
            remove: subjects_from(&change.remove)?,
        },
        Stored::Remove(name) => PolicyChange::Remove(subject_from(&name)?),
        Stored::Request(step) => PolicyChange::Request(requests::step_from(step)?),
        Stored::Apply(stored::AccessBatch { index, steps }) => PolicyChange::Apply(Batch {
            index,
            steps: steps.into_iter().map(batch_step_from).collect::<Result<_, _>>()?,
        }),
        Stored::Login(login) => PolicyChange::Login {
            session: key_from(&login.session)?,
            by: Fingerprint(digest(&login.by)?),
            code: code(login.code)?,
        },
        Stored::CreateSession(child) => PolicyChange::Session(leases::child_from(&child)?),
        Stored::RenewSession(renewal) => PolicyChange::Session(leases::renewal_from(&renewal)?),
        Stored::RemoveToken(token) => {
            PolicyChange::Session(SessionChange::RemoveToken(TokenDigest(digest(&token)?)))
        }
        Stored::Logout(key) => PolicyChange::Logout(key_from(&key)?),
        Stored::SetIssuer(issuer) => PolicyChange::SetIssuer(issuer_from(issuer)?),
        Stored::RemoveIssuer(removal) => PolicyChange::RemoveIssuer {
            name: trust::name_from(&removal.name)?,
            force: removal.force,
        },
        Stored::JwtLogin(entry) => PolicyChange::JwtLogin(Box::new(trust::entry_from(entry)?)),
        Stored::TokenLogin(login) => PolicyChange::TokenLogin {
            session: key_from(&login.session)?,
            token: TokenDigest(digest(&login.token)?),
            from: login.from.parse().map_err(|_| CodecError::Range { field: "address" })?,
            is_extensible: login.is_extensible,
        },
    })
}

fn batch_step_to(step: &PolicyChange) -> stored::BatchStep {
    let step = match step_to(step).step {
        Some(Stored::Grant(binding)) => batch_step::Step::Grant(binding),
        Some(Stored::Revoke(binding)) => batch_step::Step::Revoke(binding),
        Some(Stored::Identity(change)) => batch_step::Step::Identity(change),
        Some(Stored::Group(change)) => batch_step::Step::Group(change),
        Some(Stored::Remove(name)) => batch_step::Step::Remove(name),
        _ => unreachable!("a plan has no other steps"),
    };
    stored::BatchStep { step: Some(step) }
}

fn batch_step_from(step: stored::BatchStep) -> Result<PolicyChange, CodecError> {
    let step = step.step.map(|step| match step {
        batch_step::Step::Grant(binding) => Stored::Grant(binding),
        batch_step::Step::Revoke(binding) => Stored::Revoke(binding),
        batch_step::Step::Identity(change) => Stored::Identity(change),
        batch_step::Step::Group(change) => Stored::Group(change),
        batch_step::Step::Remove(name) => Stored::Remove(name),
    });
    step_from(stored::AccessStep { step })
}

fn binding_to(binding: &Binding) -> stored::Binding {
    stored::Binding {
        subject: binding.subject.to_string(),
        role: binding.role.to_string(),
        names: binding.names.to_string(),
        until: end_to(binding.until),
    }
}

pub(super) fn binding_from(binding: stored::Binding) -> Result<Binding, CodecError> {
    Ok(Binding {
        subject: subject_from(&binding.subject)?,
        role: Role::parse(&binding.role).map_err(|_| CodecError::Range { field: "role" })?,
        names: Names::parse(&binding.names).map_err(|_| CodecError::Range { field: "names" })?,
        until: end_from(binding.until),
    })
}

fn identity_to(identity: &Identity) -> stored::Identity {
    stored::Identity {
        id: identity.id.to_string(),
        name: identity.name.to_string(),
        groups: identity.groups.iter().map(ToString::to_string).collect(),
        logins: identity.logins.iter().map(login_to).collect(),
        tokens: identity.tokens.iter().map(trust::token_to).collect(),
        sessions: identity.sessions.iter().map(|session| session_to(identity, session)).collect(),
        invitation: identity.invitation.map(|invitation| stored::Invitation {
            code: invitation.code.0.to_vec(),
            until: invitation.until.nanos(),
        }),
        until: end_to(identity.until),
        is_suspended: identity.is_suspended,
    }
}

pub(super) fn identity_from(identity: stored::Identity) -> Result<Identity, CodecError> {
    let convert = |invitation: stored::Invitation| {
        digest(&invitation.code).map(|code| Invitation {
            code: CodeDigest(code),
            until: Timestamp::from_nanos(invitation.until),
        })
    };
    let mut decoded = Identity {
        id: ObjectId::parse(&identity.id)?,
        name: subject_from(&identity.name)?,
        groups: subjects_from(&identity.groups)?,
        logins: identity.logins.into_iter().map(login_from).collect::<Result<_, _>>()?,
        tokens: identity.tokens.into_iter().map(trust::token_from).collect::<Result<_, _>>()?,
        sessions: Vec::new(),
        invitation: identity.invitation.map(convert).transpose()?,
        until: end_from(identity.until),
        is_suspended: identity.is_suspended,
    };
    let sessions = identity.sessions.iter().map(|session| session_from(&decoded, session));
    decoded.sessions = sessions.collect::<Result<_, _>>()?;
    Ok(decoded)
}

/// Encodes a session. The session refers to its JWT login by index, because a login can be long and
/// can have thousands of sessions.
fn session_to(identity: &Identity, session: &Session) -> stored::Session {
    let key = session.key.bytes().to_vec();
    let until = session.until.nanos();
    let groups = session.groups.iter().map(ToString::to_string).collect();
    let lease = session.lease.map(leases::lease_to);
    let mut stored = stored::Session { key, until, groups, lease, ..stored::Session::default() };
    let to_index =
        |position: Option<usize>| position.and_then(|position| u32::try_from(position).ok());
    match &session.origin {
        SessionOrigin::SshKey(key) => stored.by = key.0.to_vec(),
        SessionOrigin::Jwt(jwt) => {
            let is_origin =
                |login: &Login| matches!(login, Login::Jwt(candidate) if candidate == jwt);
            stored.jwt = to_index(identity.logins.iter().position(is_origin));
        }
        SessionOrigin::Token(token_digest) => {
            stored.token =
                to_index(identity.tokens.iter().position(|token| token.digest == *token_digest));
        }
    }
    stored
}

fn session_from(identity: &Identity, session: &stored::Session) -> Result<Session, CodecError> {
    let to_index = |position: u32| usize::try_from(position).unwrap_or(usize::MAX);
    let login = session.jwt.and_then(|position| identity.logins.iter().nth(to_index(position)));
    let origin =
        match (login, session.token.and_then(|position| identity.tokens.get(to_index(position)))) {
            (Some(Login::Jwt(login)), _) => SessionOrigin::Jwt(login.clone()),
            (_, Some(token)) => SessionOrigin::Token(token.digest),
            _ => SessionOrigin::SshKey(Fingerprint(digest(&session.by)?)),
        };
    let key = key_from(&session.key)?;
    let until = Timestamp::from_nanos(session.until);
    let lease = session.lease.as_ref().map(leases::lease_from).transpose()?;
    Ok(Session { key, origin, until, lease, groups: subjects_from(&session.groups)? })
}

fn login_to(login: &Login) -> stored::Login {
    let method = match login {
        Login::SshKey(key) => login::Method::SshKey(key.0.to_vec()),
        Login::User(node, uid) => {
            login::Method::User(stored::LocalUser { node: node.to_string(), uid: *uid })
        }
        Login::Jwt(login) => login::Method::Jwt(login.to_string()),
    };
    stored::Login { method: Some(method) }
}

fn login_from(login: stored::Login) -> Result<Login, CodecError> {
    Ok(match login.method.ok_or(CodecError::UnknownAction)? {
        login::Method::SshKey(key) => Login::SshKey(Fingerprint(digest(&key)?)),
        login::Method::User(user) => Login::User(NodeId::parse(&user.node)?, user.uid),
        login::Method::Jwt(login) => Login::Jwt(trust::login_from(&login)?),
    })
}

pub(super) fn api_root_to(root: &ApiRoot) -> stored::ApiRoot {
    stored::ApiRoot {
        certificate: root.certificate.clone(),
        key: Some(sealed_to(&root.key)),
        is_known_to_former_manager: root.is_exposed,
    }
}

pub(super) fn set_api_root_to(root: &ApiRoot, replaces: bool) -> stored::command::Action {
    stored::command::Action::SetApiRoot(stored::SetApiRoot {
        root: Some(api_root_to(root)),
        replaces,
    })
}

pub(super) fn api_root_from(root: Option<stored::ApiRoot>) -> Result<ApiRoot, CodecError> {
    let root = required("API root", root)?;
    Ok(ApiRoot {
        certificate: root.certificate,
        key: sealed_from(root.key)?,
        is_exposed: root.is_known_to_former_manager,
    })
}

/// The on-disk number for each kind of rejection.
const REFUSALS: [(RefusalKind, u32); 5] = [
    (RefusalKind::Unauthenticated, 1),
    (RefusalKind::Denied, 2),
    (RefusalKind::NotFound, 3),
    (RefusalKind::Invalid, 4),
    (RefusalKind::Full, 5),
];

pub(super) fn refusal_to(refusal: &AccessRefusal) -> stored::AccessRefusal {
    let row = REFUSALS.into_iter().find(|(kind, _)| *kind == refusal.kind);
    stored::AccessRefusal {
        kind: row.expect("every kind has a number").1,
        text: refusal.text.clone(),
    }
}

pub(super) fn refusal_from(refusal: stored::AccessRefusal) -> Result<AccessRefusal, CodecError> {
    let row = REFUSALS.into_iter().find(|(_, number)| *number == refusal.kind);
    row.map(|(kind, _)| kind.because(refusal.text)).ok_or(CodecError::Range { field: "refusal" })
}

pub(super) fn subject_from(name: &str) -> Result<SubjectName, CodecError> {
    SubjectName::parse(name).map_err(|_| CodecError::Range { field: "subject" })
}

fn subjects_from<T: FromIterator<SubjectName>>(names: &[String]) -> Result<T, CodecError> {
    names.iter().map(|name| subject_from(name)).collect()
}

pub(super) fn key_from(bytes: &[u8]) -> Result<KeyDigest, CodecError> {
    digest(bytes).map(KeyDigest::from_bytes)
}

fn digest(bytes: &[u8]) -> Result<[u8; 32], CodecError> {
    bytes.try_into().map_err(|_| CodecError::Range { field: "digest" })
}

/// Encodes an expiry time plus one, so that 0 means no expiry and an expiry at the Unix epoch can
/// still be represented.
fn end_to(until: Timestamp) -> u64 {
    until.nanos().wrapping_add(1)
}

fn end_from(stored: u64) -> Timestamp {
    stored.checked_sub(1).map_or(FOREVER, Timestamp::from_nanos)
}
