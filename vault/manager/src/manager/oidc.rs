//! Calls an OIDC provider for a person's login: it starts device flows, exchanges codes and reads
//! UserInfo. There is no callback, so a code only ever arrives from the client that will hold the
//! session.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coffer_core::access::{
    Issuer, IssuerName, JwtEntry, JwtRequest, OidcClient, RefusalKind, audit_note,
};
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::secret::Class;
use coffer_core::state::State;
use coffer_http::{Body, encode_form, percent_encode};
use coffer_os::error_chain::chain;
use coffer_pki::jwt::{Claims, Jwt, MergedClaims};
use coffer_pki::oidc::{
    DeviceCodes, Endpoints, ResponseError, SecretMethod, Tokens, is_invalid_client,
};
use coffer_pki::public::KeyDigest;
use coffer_pki::url::HttpsUrl;
use hyper::Request;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::http::request::Builder;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::time::{Instant, timeout_at};
use zeroize::Zeroizing;

use super::issuer_keys::{self, FetchError};
use super::logins::JwtLoginError;
use super::rate_limit::RateLimitKind;
use super::{CallError, Manager, RequestContext};

/// The time that a provider gets for all the requests of one call.
pub const PROVIDER_TIMEOUT: Duration = Duration::from_secs(8);
/// The limits on calls in progress for one provider: from one address, and from all of them.
const SOURCE_CALLS_MAX: usize = 8;
const PROVIDER_CALLS_MAX: usize = 128;
const DEVICE_GRANT: &str = "urn:ietf:params:oauth:grant-type:device_code";

/// A code from a provider. It deliberately does not implement `Debug`.
pub struct OidcGrant {
    pub code: Zeroizing<String>,
    pub verifier: Zeroizing<String>,
    /// The port that received the browser, or `None` for a device code.
    pub redirect_port: Option<u16>,
}

/// A client that has not logged in yet, and the provider that it has chosen.
#[derive(Clone, Copy)]
pub struct OidcAttempt<'a> {
    pub state: &'a State,
    pub issuer: &'a Arc<Issuer>,
    pub client: &'a OidcClient,
    pub key: KeyDigest,
    pub from: IpAddr,
}

/// The calls that are waiting for a provider.
#[derive(Default)]
pub(super) struct ProviderCalls(Mutex<Vec<PendingCall>>);

#[derive(Clone, PartialEq)]
struct PendingCall {
    issuer: IssuerName,
    /// The combination of the issuer and the caller's address.
    source: LimitKey,
    key: KeyDigest,
}

/// One call's permission to contact a provider, which ends on drop.
struct Exchange<'a> {
    manager: &'a Manager,
    attempt: OidcAttempt<'a>,
    endpoints: Arc<Endpoints>,
    pending: PendingCall,
    deadline: Instant,
}

impl Manager {
    /// Returns a provider's endpoints, from the cache if possible.
    pub async fn provider_endpoints(
        &self,
        state: &State,
        issuer: &Arc<Issuer>,
    ) -> Result<Arc<Endpoints>, JwtLoginError> {
        let endpoints = self.issuer_keys.endpoints(state.policy(), issuer, self.outbound()).await;
        endpoints.ok_or_else(|| JwtLoginError::NoKeys(issuer.name.clone()))
    }

    /// Returns whether a login with this key is waiting for a provider.
    pub fn is_calling_provider(&self, key: &KeyDigest) -> bool {
        self.provider_calls.0.lock().iter().any(|call| call.key == *key)
    }

    /// Asks a provider for the codes of a device flow.
    pub async fn start_device_flow(
        &self,
        attempt: OidcAttempt<'_>,
        pkce_challenge: &str,
    ) -> Result<DeviceCodes, JwtLoginError> {
        attempt.issuer.require_device_flow().map_err(CallError::from)?;
        let exchange = Exchange::begin(self, attempt).await?;
        let unsupported = || exchange.refusal("it does not offer the device flow");
        let url = exchange.endpoints.device.as_ref().ok_or_else(unsupported)?;
        let fields = [
            ("scope", &*attempt.client.scope()),
            ("code_challenge", pkce_challenge),
            ("code_challenge_method", "S256"),
        ];
        let (status, body) = exchange.post(url, &fields).await?;
        DeviceCodes::parse(status, &body).map_err(|error| exchange.rejection(error))
    }

    /// Exchanges a code, and creates a person's session. Returns the index of the log entry.
    pub async fn log_in_by_oidc(
        &self,
        context: RequestContext,
        attempt: OidcAttempt<'_>,
        grant: &OidcGrant,
        request: &JwtRequest<'_>,
    ) -> Result<u64, JwtLoginError> {
        let OidcAttempt { state, issuer, .. } = attempt;
        let is_by_device_flow = grant.redirect_port.is_none();
        if is_by_device_flow {
            issuer.require_device_flow().map_err(CallError::from)?;
        }

        let exchange = Exchange::begin(self, attempt).await?;
        let tokens = exchange.redeem(grant).await?;
        let jwt = Jwt::parse(&tokens.id_token)?;
        // The device flow has no nonce.
        let nonce = if is_by_device_flow { None } else { Some(&request.session) };
        let claims = self.verify_jwt(state.policy(), issuer, &jwt, nonce).await?;
        context.add_audit_note(&audit_note(&claims));

        let merged = exchange.add_user_info(&claims, &tokens).await?;
        let claims = merged.as_ref().map_or(claims, |merged| merged.claims());

        let entry = state.policy().entry_for(issuer, &claims, request, self.now());
        let entry = JwtEntry { is_by_device_flow, ..entry.map_err(CallError::from)? };

        // The issuer's configuration may have changed during the exchange, so catch up first.
        self.read().await?;
        let index = self
            .complete_jwt_login(context, state.policy(), entry, jwt.digest(), RateLimitKind::Logins)
            .await?;

        // A whole office may share one address, so only failures count against it.
        self.rate_limits.refund(RateLimitKind::ProviderCalls, exchange.pending.source);
        Ok(index)
    }
}

impl<'a> Exchange<'a> {
    async fn begin(manager: &'a Manager, attempt: OidcAttempt<'a>) -> Result<Self, JwtLoginError> {
        let issuer = attempt.issuer.name.clone();
        let source =
            digest(&SHA256, format!("{issuer} {:?}", LimitKey::from(attempt.from)).as_bytes());
        let source = LimitKey::Client(source.as_ref().try_into().unwrap_or_default());
        manager.charge_rate_limit(RateLimitKind::ProviderCalls, source)?;

        let endpoints = manager.provider_endpoints(attempt.state, attempt.issuer).await?;

        let mut calls = manager.provider_calls.0.lock();
        let from_source = calls.iter().filter(|call| call.source == source).count();
        let to_issuer = calls.iter().filter(|call| call.issuer == issuer).count();
        if from_source >= SOURCE_CALLS_MAX || to_issuer >= PROVIDER_CALLS_MAX {
            let text = format!("too many logins are waiting for {issuer}. Try again later");
            return Err(CallError::from(RefusalKind::Full.with_message(text)).into());
        }

        let pending = PendingCall { issuer, source, key: attempt.key };
        calls.push(pending.clone());
        let deadline = Instant::now() + PROVIDER_TIMEOUT;
        Ok(Self { manager, attempt, endpoints, pending, deadline })
    }

    async fn redeem(&self, grant: &OidcGrant) -> Result<Tokens, JwtLoginError> {
        let redirect = grant.redirect_port.map(|port| self.attempt.client.redirect.uri(port));
        let mut fields = match &redirect {
            Some(uri) => vec![
                ("grant_type", "authorization_code"),
                ("code", &grant.code),
                ("redirect_uri", uri),
            ],
            None => vec![("grant_type", DEVICE_GRANT), ("device_code", &grant.code)],
        };
        fields.push(("code_verifier", &grant.verifier));
        let (status, body) = self.post(&self.endpoints.token, &fields).await?;
        Tokens::parse(status, &body).map_err(|error| self.rejection(error))
    }

    /// Completes an ID token's claims from the UserInfo endpoint. Returns `None` if that is not
    /// needed, or not possible.
    async fn add_user_info(
        &self,
        claims: &Claims<'_>,
        tokens: &Tokens,
    ) -> Result<Option<MergedClaims>, JwtLoginError> {
        let Some(url) = &self.endpoints.user_info else { return Ok(None) };
        if !self.attempt.issuer.needs_user_info(claims) || tokens.access_token.is_empty() {
            return Ok(None);
        }

        let bearer = Zeroizing::new(format!("Bearer {}", *tokens.access_token));
        let request = Request::get(url.target()).header(AUTHORIZATION, bearer.as_str());
        let (status, body) = self.send(url, request, String::new()).await?;
        let merged = claims.with_user_info(status, &body);
        merged.map(Some).map_err(|error| self.refusal(format_args!("UserInfo failed: {error}")))
    }

    /// Posts a form with the client's credentials, in a second way if the first is rejected.
    async fn post(
        &self,
        url: &HttpsUrl,
        fields: &[(&str, &str)],
    ) -> Result<(u16, Body), JwtLoginError> {
        let mut methods = self.endpoints.secret_methods.iter().copied();
        let first = methods.next().unwrap_or(SecretMethod::Header);
        let (status, body) = self.post_with(first, url, fields).await?;

        match methods.next().filter(|_| self.attempt.client.secret.is_some()) {
            Some(second) if is_invalid_client(status, &body) => {
                self.post_with(second, url, fields).await
            }
            Some(_) | None => Ok((status, body)),
        }
    }

    async fn post_with(
        &self,
        method: SecretMethod,
        url: &HttpsUrl,
        fields: &[(&str, &str)],
    ) -> Result<(u16, Body), JwtLoginError> {
        let id = &self.attempt.client.id;
        let secret = self.client_secret()?;
        let mut fields = fields.to_vec();
        let mut request =
            Request::post(url.target()).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        match &secret {
            Some(secret) if method == SecretMethod::Body => {
                fields.extend([("client_id", id.as_str()), ("client_secret", secret)]);
            }
            Some(secret) => {
                let pair = Zeroizing::new([percent_encode(id), percent_encode(secret)].join(":"));
                request =
                    request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(&pair)));
                // Google's device endpoint wants the ID here, but Okta's token endpoint does not.
                fields.extend((*url != self.endpoints.token).then_some(("client_id", id.as_str())));
            }
            None => fields.push(("client_id", id)),
        }
        self.send(url, request, encode_form(&fields)).await
    }

    fn client_secret(&self) -> Result<Option<Zeroizing<String>>, JwtLoginError> {
        let OidcAttempt { state, issuer, client, .. } = self.attempt;
        let open = || {
            let secret = state.client_secret(issuer)?;
            let value =
                self.manager.open_version(Class::Secret, secret.id, secret.current_version()?);
            Some(Zeroizing::new(str::from_utf8(value.ok()?.expose()).ok()?.trim().to_owned()))
        };
        let unusable = || self.refusal("its client secret is not text, or cannot be decrypted");
        client.secret.as_ref().map(|_| open().ok_or_else(unusable)).transpose()
    }

    /// Sends a request. Only admins learn why a connection failed, since that names inner hosts.
    async fn send(
        &self,
        url: &HttpsUrl,
        request: Builder,
        body: String,
    ) -> Result<(u16, Body), JwtLoginError> {
        let OidcAttempt { state, issuer, .. } = self.attempt;
        let request = request.header(ACCEPT, "application/json");
        let sending = issuer_keys::send(issuer, url, request, body, self.manager.outbound());
        let sent = timeout_at(self.deadline, Box::pin(sending)).await;
        let sent = sent.unwrap_or(Err(FetchError::Timeout(PROVIDER_TIMEOUT)));
        let cause = sent.as_ref().err().map(|error| format!("{}: {}", url.host(), chain(error)));
        self.manager.issuer_keys.record_login_error(state.policy(), issuer, cause);
        let response = sent.map_err(|_| {
            self.refusal(format_args!(
                "the manager got no usable response from {}. Try again; an admin can see the cause with 'coffer access issuer ls'",
                url.host()
            ))
        })?;
        Ok((response.status().as_u16(), response.into_body()))
    }

    fn rejection(&self, error: ResponseError) -> JwtLoginError {
        match error {
            ResponseError::Pending { slows_down } => JwtLoginError::Pending { slows_down },
            other => self.refusal(other),
        }
    }

    fn refusal(&self, reason: impl std::fmt::Display) -> JwtLoginError {
        JwtLoginError::Provider { issuer: self.pending.issuer.clone(), reason: reason.to_string() }
    }
}

impl Drop for Exchange<'_> {
    fn drop(&mut self) {
        let mut calls = self.manager.provider_calls.0.lock();
        if let Some(index) = calls.iter().position(|call| *call == self.pending) {
            calls.swap_remove(index);
        }
    }
}
