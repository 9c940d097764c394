//! Handles the API messages for issuers and for adding program logins.

use std::sync::Arc;

use coffer_core::access::{
    IdentityChange, Issuer, JwtLogin, Login, Network, OidcClient, Policy, PolicyChange, Token,
    TokenDigest,
};
use coffer_core::limits::ACCESS_TOKEN_NS;
use coffer_core::number::saturate;
use coffer_core::state::command::Action;
use coffer_core::time::Timestamp;
use coffer_manager::{Manager, RequestContext};
use coffer_os::entropy;
use coffer_pki::access_token::{AccessToken, ENTROPY_BYTES};
use coffer_pki::jwt;
use coffer_proto::v1;
use coffer_proto::v1::add_login_request::Method;
use coffer_tls::issuer_roots;
use tonic::Status;
use zeroize::Zeroizing;

use super::identities::{decode_binding, encode_token, expiry_from_nanos, new_identity_change};
use super::login;
use crate::api::errors::{OrStatus as _, invalid};

pub(super) fn decode_issuer(request: &v1::SetIssuerRequest) -> Result<Issuer, Status> {
    let issuer = Issuer::parse(&request.issuer).or_status()?;
    if issuer.ca.is_some() && issuer_roots(issuer.ca.as_deref()).is_err() {
        return Err(invalid("the CA must contain only PEM certificates, and a usable one"));
    }
    Ok(issuer)
}

pub(super) fn issuer_messages(manager: &Manager, policy: &Policy) -> Vec<v1::ListedIssuer> {
    let to_listed = |issuer: &Arc<Issuer>| {
        let (keys, error) = manager.issuer_status(policy, issuer);
        v1::ListedIssuer {
            issuer: Issuer { keys: None, ..Issuer::clone(issuer) }.to_line(),
            has_static_keys: issuer.keys.is_some(),
            keys: saturate(keys),
            error: error.unwrap_or_default(),
        }
    };
    policy.issuers().map(to_listed).collect()
}

/// Returns the named OIDC provider, or the only provider if no name is given.
pub(super) fn provider<'a>(
    policy: &'a Policy,
    name: &str,
) -> Result<(&'a Arc<Issuer>, &'a OidcClient), Status> {
    let providers = policy.issuers().filter_map(|issuer| Some((issuer, issuer.client.as_ref()?)));
    let providers: Vec<_> = providers.collect();
    let is_match = |issuer: &Issuer| {
        issuer.name.as_str().eq_ignore_ascii_case(name) || name.is_empty() && providers.len() == 1
    };
    providers.iter().find(|(issuer, _)| is_match(issuer)).copied().ok_or_else(|| {
        let names: Vec<_> = providers.iter().map(|(issuer, _)| issuer.name.as_str()).collect();
        Status::not_found(if names.is_empty() {
            "this cluster has no OIDC provider. An admin can add one: coffer access issuer add --help".to_owned()
        } else {
            format!("choose an OIDC provider with --oidc=NAME: this cluster has {}", names.join(", "))
        })
    })
}

pub(super) fn generate_token() -> AccessToken {
    let mut random = Zeroizing::new([0; ENTROPY_BYTES]);
    entropy::fill(random.as_mut());
    AccessToken::new(&random)
}

fn new_token(requested: &v1::AccessToken, now: Timestamp) -> Result<(AccessToken, Token), Status> {
    let secret = generate_token();
    let networks: Result<_, _> =
        requested.from.iter().map(|network| Network::parse(network)).collect();
    let until = if requested.until == 0 {
        now.plus(ACCESS_TOKEN_NS)
    } else {
        expiry_from_nanos(requested.until)
    };
    let digest = TokenDigest(secret.digest());
    let networks = networks.map_err(invalid)?;
    Ok((secret, Token { digest, until, from: networks, used_at: None }))
}

/// Adds a login method for a program, plus a binding if requested. Returns everything the program
/// needs to log in.
pub(super) async fn add_login(
    manager: &Manager,
    context: RequestContext,
    request: v1::AddLoginRequest,
) -> Result<v1::AddLoginResponse, Status> {
    let v1::AddLoginRequest { name, binding, addr, method } = request;
    let binding = binding.map(|binding| v1::Binding { identity: name.clone(), ..binding });
    let grant = binding.map(|binding| decode_binding(Some(binding))).transpose()?;
    let mut change = IdentityChange { grant, ..new_identity_change(&name)? };

    let mut secret = None;
    match method.ok_or_else(|| invalid("expected a JWT login or a token"))? {
        Method::Jwt(text) => {
            change.add_login = Some(Login::Jwt(JwtLogin::parse(&text).map_err(invalid)?));
        }
        Method::Token(requested) => {
            let (token_secret, token) = new_token(&requested, manager.now())?;
            secret = Some(token_secret);
            change.add_token = Some(token);
        }
    }
    let token = change.add_token.as_ref().map(encode_token);

    let action = Action::Access(PolicyChange::Identity(Box::new(change)));
    // Check now, because building the login line may create the API root. The change itself comes
    // last, so that a failure to build the line leaves no unusable token behind.
    manager.check_permission(&context, &action).await?;

    let view = manager.read().await?;
    // Consul's clients never log in, so their tokens do not need the API port.
    let ports = manager.metrics().clients.port_status();
    let has_only_consul = ports.port.is_none() && ports.consul.is_some();
    let is_for_consul = has_only_consul && token.is_some() && addr.is_empty();
    let login_line = if is_for_consul {
        String::new()
    } else {
        let addr = login::resolve_login_addr(manager, &view.state, &addr)?;
        login::build_login_line(manager, addr, None).await?
    };

    let index = manager.act_for(context, action).await?.index;
    Ok(v1::AddLoginResponse {
        index,
        line: login_line,
        audience: jwt::audience(manager.membership().cluster.as_str()),
        token,
        token_secret: secret.map_or_default(|secret| secret.expose().to_owned()),
    })
}
