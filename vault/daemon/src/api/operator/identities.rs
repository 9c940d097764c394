//! Converts identities, groups and bindings to and from API messages.

use coffer_core::access::{
    Binding, FOREVER, IdentityChange, IdentityName, IssuerName, JwtLogin, Kind, Login, Names,
    Permissions, RequiredPermission, Role, Token, TokenDigest, Verb,
};
use coffer_core::id::{NodeId, ObjectId};
use coffer_core::limits::GROUP_CHANGE_MAX;
use coffer_core::number::saturate;
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_os::entropy;
use coffer_pki::ssh::Fingerprint;
use coffer_proto::v1;
use tonic::Status;

use crate::api::convert::nanos;
use crate::api::errors::{OrStatus as _, invalid};

pub(super) fn name_from(text: &str) -> Result<IdentityName, Status> {
    IdentityName::parse(text).map_err(invalid)
}

pub(super) fn issuer_name_from(text: &str) -> Result<IssuerName, Status> {
    IssuerName::parse(text).map_err(invalid)
}

pub(super) fn new_identity_change(name: &str) -> Result<IdentityChange, Status> {
    Ok(IdentityChange::new(name_from(name)?, ObjectId::from_entropy(entropy::random())))
}

pub(super) fn encode_token(token: &Token) -> v1::AccessToken {
    v1::AccessToken {
        id: token.digest.to_string(),
        until: nanos(token.until),
        from: token.from.iter().map(ToString::to_string).collect(),
        used_at: token.used_at.map_or(0, nanos),
    }
}

/// Looks up one of an identity's tokens by ID.
pub(super) fn find_token_digest(state: &State, name: &IdentityName, id: &str) -> TokenDigest {
    let tokens =
        state.policy().identity(name.as_str()).into_iter().flat_map(|identity| &identity.tokens);
    // A missing token is reported later, after the caller's permission has been checked.
    let digest = tokens.map(|token| token.digest).find(|digest| digest.to_string() == id);
    digest.unwrap_or(TokenDigest([0; 32]))
}

pub(super) fn members_from(texts: &[String]) -> Result<Vec<IdentityName>, Status> {
    if texts.len() > GROUP_CHANGE_MAX {
        return Err(invalid(format_args!("specify at most {GROUP_CHANGE_MAX} members at a time")));
    }
    texts.iter().map(|text| name_from(text)).collect()
}

/// Parses an expiry time. Zero means never, and a time before 1970 counts as already expired.
pub(super) fn expiry_from_nanos(nanos: i64) -> Timestamp {
    if nanos == 0 { FOREVER } else { Timestamp::from_nanos(nanos.try_into().unwrap_or(1)) }
}

pub(super) fn expiry_to_nanos(until: Timestamp) -> i64 {
    if until == FOREVER { 0 } else { nanos(until) }
}

pub(super) fn decode_binding(binding: Option<v1::Binding>) -> Result<Binding, Status> {
    let v1::Binding { identity, role, names, until } = binding.unwrap_or_default();
    Ok(Binding {
        identity: name_from(&identity)?,
        role: Role::parse(&role).map_err(invalid)?,
        names: Names::parse(&names).map_err(invalid)?,
        until: expiry_from_nanos(until),
    })
}

pub(super) fn encode_binding(binding: &Binding) -> v1::Binding {
    v1::Binding {
        identity: binding.identity.to_string(),
        role: binding.role.to_string(),
        names: binding.names.to_string(),
        until: expiry_to_nanos(binding.until),
    }
}

/// Parses a permission to check. An empty name means all names.
pub(super) fn parse_required_permission(
    verb: &str,
    kind: &str,
    name: &str,
) -> Result<RequiredPermission, Status> {
    let verb = Verb::parse(verb).map_err(invalid)?;
    let kind = Kind::parse(kind).map_err(invalid)?;
    if Role::allowing(verb, kind).next().is_none() {
        let verbs = Verb::ALL.iter().filter(|verb| Role::Admin.allows(**verb, kind));
        let verbs = verbs.map(|verb| verb.as_str()).collect::<Vec<_>>().join(", ");
        return Err(invalid(format_args!("{kind} has no verb {verb}: expected one of {verbs}")));
    }
    if name.is_empty() || !kind.has_names() {
        return Ok(RequiredPermission::on_all(verb, kind));
    }
    Ok(RequiredPermission::new(verb, kind, Names::parse(name).map_err(invalid)?.as_str()))
}

/// Parses a local user given as `HOST:UID`.
pub(super) fn parse_local_user(state: &State, text: &str) -> Result<Login, Status> {
    let (host, uid) = split_user(text)?;
    state.user_login(host, uid).or_status()
}

/// Parses the format produced by `format_login`, even if the node has been removed.
pub(super) fn parse_login(state: &State, text: &str) -> Result<Login, Status> {
    if let Some(key) = Fingerprint::parse(text) {
        return Ok(Login::SshKey(key));
    }
    if text.starts_with("jwt ") {
        return JwtLogin::parse(text).map(Login::Jwt).map_err(invalid);
    }
    let (host, uid) = split_user(text)?;
    let node =
        NodeId::parse(host).or_else(|_| state.find_node(host).map(|node| node.id)).or_status()?;
    Ok(Login::User(node, uid))
}

fn split_user(text: &str) -> Result<(&str, u32), Status> {
    let split = text.rsplit_once(':').and_then(|(host, uid)| Some((host, uid.parse().ok()?)));
    split.ok_or_else(|| invalid("expected a manager and a user ID, as in host-1:1000"))
}

fn format_login(state: &State, login: &Login) -> String {
    match login {
        Login::User(node, uid) => match state.node(*node) {
            Some(node) => format!("{}:{uid}", node.hostname),
            None => login.to_string(),
        },
        Login::SshKey(_) | Login::Jwt(_) => login.to_string(),
    }
}

/// Describes an identity or group, limited to what the caller may see. A caller whose permissions
/// cover only some names, such as a team lead, sees only the bindings within those names and the
/// identities that have them.
///
/// Returns `None` if the identity or group should not be listed for this caller.
pub(super) fn encode_identity(
    state: &State,
    permissions: &Permissions,
    name: &IdentityName,
    now: Timestamp,
) -> Option<v1::Identity> {
    let bindings = state.policy().bindings_of(name.as_str()).iter().filter(|binding| {
        now < binding.until && permissions.may(Verb::See, Kind::Access, binding.names.as_str())
    });
    let identity = state.policy().identity(name.as_str());
    let message = v1::Identity {
        name: name.to_string(),
        is_group: identity.is_none(),
        bindings: bindings.map(encode_binding).collect(),
        ..v1::Identity::default()
    };

    let has_bindings = !message.bindings.is_empty();
    let may_see_all = permissions.may(Verb::See, Kind::Access, "*");
    if !may_see_all {
        return has_bindings.then_some(message);
    }
    let Some(identity) = identity else {
        // A built-in group always exists, so it is listed only if it has been granted something.
        return (has_bindings || !name.is_built_in()).then_some(message);
    };

    let session_count = state.policy().sessions_of(identity, now);
    let invitation = identity.invitation.filter(|invitation| now < invitation.until);
    Some(v1::Identity {
        id: identity.id.to_string(),
        groups: identity.groups.iter().map(ToString::to_string).collect(),
        logins: identity.logins.iter().map(|login| format_login(state, login)).collect(),
        tokens: identity.tokens.iter().map(encode_token).collect(),
        sessions: saturate(session_count),
        is_suspended: identity.is_suspended,
        until: expiry_to_nanos(identity.until),
        invited_until: invitation.map_or(0, |invitation| nanos(invitation.until)),
        ..message
    })
}
