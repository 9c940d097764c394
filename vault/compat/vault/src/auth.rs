//! Logins and tokens: `auth/*` and `sys/auth`.

mod responses;

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::Extensions;
use axum::response::Response;
use coffer_proto::v1;
use coffer_proto::v1::session_login_request::Credential;
use coffer_proto::v1::sessions_client::SessionsClient;
use tonic::Code;
use zeroize::Zeroizing;

use crate::envelope::{self, Envelope};
use crate::failure::Failure;
use crate::request::{ApiRequest, Operation};
use crate::{route, times};
use responses::{Auth, Lookup};

const CREATE_HINT: &str = "for an independent token, run `coffer access token create`";

/// The token that a request was authenticated with.
pub(crate) struct CallerToken(Zeroizing<String>);

/// Stores a verified token with its request, because `lookup-self` and `renew-self` return it.
pub fn attach_token(extensions: &mut Extensions, token: Zeroizing<String>) {
    extensions.insert(Arc::new(CallerToken(token)));
}

impl CallerToken {
    fn expose(&self) -> &str {
        &self.0
    }
}

/// Serves a decoded path such as `auth/token/lookup-self` or `sys/auth`.
pub(crate) async fn serve(mut request: ApiRequest, path: &str) -> Result<Response, Failure> {
    match *route::without_slash(path).split('/').collect::<Vec<_>>() {
        ["sys", "auth"] => list_methods(request).await,
        ["auth", "token", "lookup-self"] => look_up(request).await,
        ["auth", "token", "renew-self"] => renew(request).await,
        ["auth", "token", "revoke-self"] => revoke(request, None).await,
        ["auth", "token", "revoke"] => {
            let token = request.body.take_or_default("token")?;
            revoke(request, Some(token)).await
        }
        ["auth", "token", "create"] => create(request).await,
        ["auth", "token", "create" | "create-orphan" | "roles", ..] => {
            Err(Failure::unsupported("orphan tokens or token roles", CREATE_HINT))
        }
        ["auth", "token", ..] => Err(Failure::unsupported(
            "managing other tokens or their accessors",
            "use lookup-self, renew-self, revoke-self or revoke, or `coffer access suspend`",
        )),
        // The mount's name is ignored, and may have several segments.
        ["auth", _, .., "login"] => log_in(request).await,
        ["auth", _, .., "login" | "oidc", _] => Err(Failure::unsupported(
            "password or browser logins through Vault's API",
            "run `coffer login`, then `coffer context env`",
        )),
        _ => Err(Failure::unsupported(
            "configuring auth methods or their roles through Vault's API",
            "use `coffer access trust` for JWTs, and `coffer access token create` for AppRole",
        )),
    }
}

async fn list_methods(request: ApiRequest) -> Result<Response, Failure> {
    request.require(Operation::Read)?;
    // The list is fixed, but the call authorizes and audits the request.
    SessionsClient::new(request.channel).lookup(v1::OwnSessionRequest {}).await?;
    Ok(envelope::mirrored_response(&responses::methods()))
}

/// Logs in at any mount. The parameters determine the method.
async fn log_in(request: ApiRequest) -> Result<Response, Failure> {
    request.require(Operation::Write)?;
    let ApiRequest { channel, mut body, .. } = request;

    // A Vault role is a Coffer identity, and an AppRole's secret ID is an access token.
    let (identity, credential) = match (body.take("jwt")?, body.take("role_id")?) {
        (Some(jwt), None) => (body.take_or_default("role")?, Credential::Jwt(jwt)),
        (None, Some(role)) => (role, Credential::AccessToken(body.take_or_default("secret_id")?)),
        _ => {
            let hint = "send either \"role\" and \"jwt\", or \"role_id\" and \"secret_id\"";
            let feature = "logins other than JWT, Kubernetes and AppRole";
            return Err(Failure::unsupported(feature, hint));
        }
    };

    let login = v1::SessionLoginRequest { identity, credential: Some(credential) };
    let session = match SessionsClient::new(channel).login(login).await {
        // Unlike other denials, a failed login has status 400 and gives its reason.
        Err(status) if status.code() == Code::PermissionDenied => {
            return Err(Failure::invalid(status.message()));
        }
        response => response?.into_inner(),
    };
    Ok(Envelope::auth(Auth::of(&session, &session.token)).with_warning(body.warning()).ok())
}

async fn look_up(request: ApiRequest) -> Result<Response, Failure> {
    request.require(Operation::Read).or_else(|_| request.require(Operation::Write))?;
    let session = SessionsClient::new(request.channel).lookup(v1::OwnSessionRequest {}).await?;
    let token = request.token.as_deref().map_or("", CallerToken::expose);
    Ok(Envelope::data(Lookup::of(session.get_ref(), token)).ok())
}

/// Creates a child token, which has its parent's permissions.
async fn create(request: ApiRequest) -> Result<Response, Failure> {
    request.require(Operation::Write)?;
    let ApiRequest { channel, mut body, .. } = request;

    body.refuse(&["no_parent", "id", "entity_alias", "role_name"], CREATE_HINT)?;
    let hint = "a child token has its parent's permissions";
    body.refuse(&["no_default_policy", "bound_cidrs"], hint)?;
    body.refuse(&["num_uses", "period"], "set \"ttl\" and \"explicit_max_ttl\" instead")?;
    if !matches!(body.take_or_default::<String>("type")?.as_str(), "" | "service") {
        return Err(Failure::unsupported("batch tokens", "leave out \"type\""));
    }

    // `lease` is the former name of `ttl`.
    let ttl: Duration = body.take_or_default("ttl")?;
    let lease: Duration = body.take_or_default("lease")?;
    let ttl_secs = if ttl.is_zero() { lease.as_secs() } else { ttl.as_secs() };
    let child = v1::CreateSessionRequest {
        ttl_secs,
        max_ttl_secs: body.take_or_default::<Duration>("explicit_max_ttl")?.as_secs(),
        is_renewable: body.take("renewable")?.unwrap_or(true),
        policies: body.take_or_default("policies")?,
        display_name: body.take_or_default("display_name")?,
    };

    // Metadata is dropped with a warning, unless it is empty.
    let meta = body.take_json("meta").filter(|json| json.get() != "{}");

    let start = Instant::now();
    let session = SessionsClient::new(channel).create(child).await?.into_inner();
    Ok(Envelope::auth(Auth::of(&session, &session.token))
        .with_warning(cap_warning(ttl_secs, &session, start.elapsed()))
        .with_warning(meta.map(|_| "Coffer does not store a token's \"meta\"".to_owned()))
        .with_warning(body.warning())
        .ok())
}

async fn renew(request: ApiRequest) -> Result<Response, Failure> {
    request.require(Operation::Write)?;
    let ApiRequest { channel, mut body, token, .. } = request;
    let ttl_secs = body.take_or_default::<Duration>("increment")?.as_secs();
    let renewal = v1::RenewSessionRequest { ttl_secs };
    let start = Instant::now();
    let session = SessionsClient::new(channel).renew(renewal).await?.into_inner();
    let warning = match session.kind() {
        v1::SessionKind::AccessToken => Some("an access token's expiry cannot change".to_owned()),
        _ => cap_warning(ttl_secs, &session, start.elapsed()),
    };
    let auth = Auth::of(&session, token.as_deref().map_or("", CallerToken::expose));
    Ok(Envelope::auth(auth).with_warning(warning).with_warning(body.warning()).ok())
}

async fn revoke(request: ApiRequest, token: Option<String>) -> Result<Response, Failure> {
    request.require(Operation::Write)?;
    SessionsClient::new(request.channel).revoke(v1::RevokeSessionRequest { token }).await?;
    Ok(envelope::no_content())
}

/// Returns Vault's warning for a lifetime that is shorter than requested.
fn cap_warning(
    requested_secs: u64,
    session: &v1::BearerSession,
    elapsed: Duration,
) -> Option<String> {
    let requested_secs =
        if requested_secs == 0 { session.initial_ttl_secs } else { requested_secs };
    // Part of the lifetime may have passed during a slow call.
    (session.ttl_secs.saturating_add(elapsed.as_secs()) < requested_secs).then(|| {
        let [requested, granted] = [requested_secs, session.ttl_secs].map(times::duration);
        format!(
            "TTL of \"{requested}\" exceeded the effective max_ttl of \"{granted}\"; TTL value is capped accordingly. For a long-lived token, run `coffer access token create`"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_call_is_not_reported_as_a_capped_lifetime() {
        let session = v1::BearerSession { ttl_secs: 58, ..Default::default() };
        assert!(cap_warning(60, &session, Duration::from_secs(2)).is_none());
        assert!(cap_warning(60, &session, Duration::from_secs(1)).is_some());
    }
}
