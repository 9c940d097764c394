//! Logins with an SSH key, OIDC, a JWT or a token, and the login line that tells a client where to
//! connect and which CA to trust.

use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;

use coffer_core::access::JwtRequest;
use coffer_core::id::ObjectId;
use coffer_core::limits::CHALLENGE_SECS;
use coffer_core::state::State;
use coffer_manager::{
    JwtLoginError, Manager, OidcAttempt, OidcGrant, RateLimitKind, RequestContext,
};
use coffer_os::entropy;
use coffer_os::host_port::HostPort;
use coffer_pki::access_token::AccessToken;
use coffer_pki::login::{self, LoginLine, SSH_NAMESPACE};
use coffer_pki::public::KeyDigest;
use coffer_pki::ssh;
use coffer_pki::token::{RootDigest, TokenSecret};
use coffer_proto::ErrorReason;
use coffer_proto::v1;
use coffer_raft::Freshness;
use ring::hmac;
use tonic::Status;
use zeroize::Zeroizing;

use super::api_port::client_ca;
use super::identities::name_from;
use super::trust;
use crate::api::convert::{nanos, non_empty, non_zero};
use crate::api::errors::{OrStatus as _, invalid};

/// The port of a login line whose address has none, while the API port is off.
const USUAL_API_PORT: u16 = 2376;

/// How much longer a client waits between attempts when a provider asks for that (RFC 8628).
const SLOW_DOWN_SECS: u64 = 5;

/// A per-process key that authenticates challenges, so that they do not have to be stored.
static CHALLENGE_KEY: LazyLock<hmac::Key> =
    LazyLock::new(|| hmac::Key::new(hmac::HMAC_SHA256, &entropy::random::<32>()));

/// Returns the key that the caller authenticated with.
pub(super) fn caller_key(context: &RequestContext) -> Result<KeyDigest, Status> {
    let key = context.actor.as_ref().and_then(|actor| actor.key);
    key.ok_or_else(|| {
        Status::failed_precondition(
            "logging in and out only applies to remote callers, not to the local socket",
        )
    })
}

pub(super) fn caller_address(context: &RequestContext) -> Result<IpAddr, Status> {
    let address = context.actor.as_ref().and_then(|actor| actor.address);
    address.ok_or_else(|| Status::internal("the caller's address is not known"))
}

/// Builds a challenge from the current time and an HMAC of that time and the key.
fn challenge(key: &KeyDigest, now_secs: u64) -> Vec<u8> {
    let timestamp = now_secs.to_be_bytes();
    [&timestamp, hmac::sign(&CHALLENGE_KEY, &[&timestamp[..], key.bytes()].concat()).as_ref()]
        .concat()
}

fn is_fresh(challenge: &[u8], key: &KeyDigest, now_secs: u64) -> bool {
    challenge.split_first_chunk().is_some_and(|(timestamp, tag)| {
        now_secs.abs_diff(u64::from_be_bytes(*timestamp)) <= CHALLENGE_SECS
            && hmac::verify(&CHALLENGE_KEY, &[&timestamp[..], key.bytes()].concat(), tag).is_ok()
    })
}

/// Returns a login challenge. If the request names an OIDC provider, the response also has what the
/// client needs to log in through it.
///
/// No authentication is needed, because the same details appear in the URL of every login page.
pub(super) async fn begin(
    manager: &Manager,
    context: &RequestContext,
    request: v1::ChallengeRequest,
) -> Result<v1::ChallengeResponse, Status> {
    let mut response = v1::ChallengeResponse {
        cluster_id: manager.membership().cluster.to_string(),
        challenge: challenge(&caller_key(context)?, manager.wall_time().secs()),
        ..v1::ChallengeResponse::default()
    };
    let Some(name) = &request.provider else { return Ok(response) };

    let state = manager.read().await?.state;
    let attempt = oidc_attempt(&state, context, name)?;
    let OidcAttempt { issuer, client, .. } = attempt;

    if let Some(pkce_challenge) = &request.device_challenge {
        let codes = manager.start_device_flow(attempt, pkce_challenge).await?;
        response.device = Some(v1::DeviceCodes {
            device_code: codes.device_code,
            user_code: codes.user_code,
            url: codes.url.to_string(),
            interval_secs: codes.interval_secs,
            lifetime_secs: codes.lifetime_secs,
        });
    }

    let endpoints = manager.provider_endpoints(&state, issuer).await?;
    response.provider = Some(v1::Provider {
        name: issuer.name.to_string(),
        issuer_url: issuer.url.to_string(),
        authorization_url: endpoints.authorization.to_string(),
        sends_issuer: endpoints.sends_issuer,
        client_id: client.id.clone(),
        scope: client.scope(),
        redirect: client.redirect.to_string(),
    });
    Ok(response)
}

fn oidc_attempt<'a>(
    state: &'a State,
    context: &RequestContext,
    provider: &str,
) -> Result<OidcAttempt<'a>, Status> {
    let (issuer, client) = trust::provider(state.policy(), provider)?;
    Ok(OidcAttempt {
        state,
        issuer,
        client,
        key: caller_key(context)?,
        from: caller_address(context)?,
    })
}

/// The result of an attempt to log in that has not failed.
enum Progress {
    /// The session was created by the log entry with this index.
    LoggedIn(u64),
    Pending {
        slows_down: bool,
    },
}

/// Logs in with whichever credential the request has, and describes the new session.
pub(super) async fn log_in(
    manager: &Manager,
    context: RequestContext,
    request: v1::LoginRequest,
) -> Result<v1::LoginResponse, Status> {
    let key = caller_key(&context)?;
    let index = match Box::pin(create_session(manager, context.clone(), key, request)).await? {
        Progress::LoggedIn(index) => index,
        Progress::Pending { slows_down } => {
            context.add_audit_note("not logged in: a device flow is waiting for approval");
            let pending_delay_secs = Some(if slows_down { SLOW_DOWN_SECS } else { 0 });
            return Ok(v1::LoginResponse { pending_delay_secs, ..v1::LoginResponse::default() });
        }
    };

    // The session is in the local state only once its log entry has been applied here.
    let view = manager.read_as(Freshness::AtLeast(index)).await?;
    let permissions = view.state.policy().permissions_of_key(&key, manager.now());
    permissions.require_login().or_status()?;

    let api_port = manager.metrics().clients.port().map(|port| port.addr.port());
    Ok(v1::LoginResponse {
        identity: permissions.identity().map_or_default(|identity| identity.name.to_string()),
        session_until: permissions.session().map_or(0, |session| nanos(session.until)),
        docker_ca: client_ca(manager, &view.state),
        other_addrs: api_port
            .map_or_default(|port| other_manager_addrs(&view.state, manager, port)),
        pending_delay_secs: None,
    })
}

/// Verifies the credential and creates a session. If a request has several credentials, the first
/// of these is used: an access token, an OIDC grant, a JWT, an SSH signature.
async fn create_session(
    manager: &Manager,
    context: RequestContext,
    key: KeyDigest,
    request: v1::LoginRequest,
) -> Result<Progress, Status> {
    let [code, jwt, token] = [request.code, request.jwt, request.token].map(Zeroizing::new);
    let invitation = match non_empty(&code) {
        Some(code) => Some(login::parse_code(code).ok_or_else(|| invalid(login::LoginLineError))?),
        None => None,
    };

    if !token.is_empty() {
        let token = AccessToken::parse(&token).map_err(invalid)?;
        let from = caller_address(&context)?;
        let index = manager.log_in_by_token(context, key, from, &token).await?;
        return Ok(Progress::LoggedIn(index));
    }

    let identity = request.identity.as_deref().map(name_from).transpose()?;
    let jwt_request = JwtRequest {
        session: key,
        identity: identity.as_ref(),
        code: invitation.as_ref().map(|code| manager.code_digest(code)),
        id: ObjectId::from_entropy(entropy::random()),
    };

    if let Some(grant) = request.oidc {
        return log_in_by_oidc(manager, context, grant, &jwt_request).await;
    }
    if !jwt.is_empty() {
        let logging_in = manager.log_in_by_jwt(context, &jwt, &jwt_request, RateLimitKind::Logins);
        return Ok(Progress::LoggedIn(Box::pin(logging_in).await?));
    }

    // With no other credential, the request must have an SSH signature over a recent challenge.
    if !is_fresh(&request.challenge, &key, manager.wall_time().secs()) {
        return Err(Status::permission_denied(
            "the login took more than two minutes, or the manager was restarted: try again",
        ));
    }

    let message = login::message(manager.membership().cluster.as_str(), &request.challenge, &key);
    let verified = ssh::verify(&request.ssh_signature, SSH_NAMESPACE, &message);
    let signer = verified.map_err(|error| {
        ErrorReason::SshKeyRejected.attach(Status::permission_denied(error.to_string()))
    })?;
    Ok(Progress::LoggedIn(manager.log_in(context, key, signer, invitation.as_ref()).await?))
}

/// Redeems a grant from an OIDC provider. A grant without a redirect port belongs to a device flow,
/// which the client polls until the user has approved it.
async fn log_in_by_oidc(
    manager: &Manager,
    context: RequestContext,
    grant: v1::OidcGrant,
    request: &JwtRequest<'_>,
) -> Result<Progress, Status> {
    let state = manager.read().await?.state;
    let attempt = oidc_attempt(&state, &context, &grant.provider)?;
    let redirect_port = non_zero(u16::try_from(grant.redirect_port).map_err(invalid)?);
    let grant =
        OidcGrant { code: grant.code.into(), verifier: grant.pkce_verifier.into(), redirect_port };

    match Box::pin(manager.log_in_by_oidc(context, attempt, &grant, request)).await {
        Err(JwtLoginError::Pending { slows_down }) if redirect_port.is_none() => {
            Ok(Progress::Pending { slows_down })
        }
        outcome => Ok(Progress::LoggedIn(outcome?)),
    }
}

fn other_manager_addrs(state: &State, manager: &Manager, port: u16) -> Vec<String> {
    let others = state.managers().filter(|node| node.id != manager.node_id());
    let addrs = others.filter_map(|node| node.addr.parse::<SocketAddr>().ok());
    addrs.map(|addr| SocketAddr::new(addr.ip(), port).to_string()).collect()
}

/// Returns the address at which users reach this manager, unless the caller specified one.
pub(super) fn resolve_login_addr(
    manager: &Manager,
    state: &State,
    requested: &str,
) -> Result<String, Status> {
    let port = manager.metrics().clients.port();
    if !requested.is_empty() {
        let default_port = port.map_or(USUAL_API_PORT, |port| port.addr.port());
        let addr = HostPort::parse(requested, default_port).ok().map(|addr| addr.to_string());
        return addr
            .filter(|addr| login::is_addr(addr))
            .ok_or_else(|| Status::invalid_argument("expected the address as HOST or HOST:PORT"));
    }

    let port = port.ok_or_else(|| {
        Status::failed_precondition(
            "logins from other machines are disabled on this manager. Turn the API port on, then try again: coffer cluster update --api-addr 0.0.0.0:2376",
        )
    })?;
    let node_addr = state.node(manager.node_id()).map_or("", |node| node.addr.as_str());
    Ok(port.invitation_addr(node_addr))
}

/// Builds the login line to pass to `coffer login`.
pub(super) async fn build_login_line(
    manager: &Manager,
    addr: String,
    code: Option<TokenSecret>,
) -> Result<String, Status> {
    let root = RootDigest::of(&manager.api_root().await?);
    Ok(LoginLine { addr, root, code }.to_text().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenge_is_bound_to_its_key_and_expires() {
        let key = KeyDigest::from_bytes([1; 32]);
        let other = KeyDigest::from_bytes([2; 32]);
        let issued = challenge(&key, 1_000);
        assert!(is_fresh(&issued, &key, 1_120));
        assert!(!is_fresh(&issued, &key, 1_121) && !is_fresh(&issued, &other, 1_000));
        let tampered = [&2_000_u64.to_be_bytes(), &issued[8..]].concat();
        assert!(!is_fresh(&tampered, &key, 2_000) && !is_fresh(&issued[..8], &key, 1_000));
    }
}
