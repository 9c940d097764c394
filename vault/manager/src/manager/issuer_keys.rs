//! This manager's cache of JWT issuers' keys and of OIDC providers' endpoints. Requests go only to
//! URLs given by an admin or by the issuer itself, never to a URL in a token. `coffer_core::access`
//! decides when to fetch and which addresses are allowed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::{
    AddressError, FetchedKeys, Issuer, IssuerName, Policy, require_dialable, require_proxiable,
};
use coffer_core::limits::ISSUER_RESPONSE_BYTES_MAX;
use coffer_os::clock;
use coffer_os::error_chain::chain;
use coffer_pki::jwt::{self, DiscoveryError, KeySet, KeySetError};
use coffer_pki::oidc::Endpoints;
use coffer_pki::url::{HttpsUrl, UrlError};
use coffer_tls::{TlsError, issuer_client_config};
use hyper::header::CACHE_CONTROL;
use hyper::http::request::Builder;
use hyper::{Request, Response};
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::sync::watch;
use tokio::time::timeout;

use super::Manager;
use super::https::{self, HttpsError, Route};

/// The combined timeout for fetching an issuer's discovery document and keys.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a login waits for an issuer's keys. After that, the fetch continues in the background.
/// The wait is short because an unauthenticated connection is closed after five seconds.
const LOGIN_WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// An error from fetching an issuer's keys.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error(
        "there is no CA to verify the issuer with: install ca-certificates on the managers, or pass --ca"
    )]
    Roots(#[from] TlsError),
    #[error("the issuer's key URL is invalid")]
    Url(#[from] UrlError),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error(transparent)]
    Https(#[from] HttpsError),
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    #[error(transparent)]
    Keys(#[from] KeySetError),
}

/// What a TLS connection to a server outside the cluster depends on.
#[derive(Clone, Copy)]
pub(super) struct Outbound {
    /// The time at which the server's certificate must be valid.
    pub(super) now_secs: u64,
    allows_tls12: bool,
}

impl Manager {
    pub(super) fn outbound(&self) -> Outbound {
        let allows_tls12 = self.consensus.with_state(|state| {
            state.cluster().is_some_and(|cluster| cluster.settings.api.allows_tls12())
        });
        Outbound { now_secs: self.wall_time().secs(), allows_tls12 }
    }
}

impl Outbound {
    pub(super) fn client_config(self, ca: Option<&str>) -> Result<Arc<ClientConfig>, TlsError> {
        issuer_client_config(ca, self.now_secs, self.allows_tls12)
    }
}

/// An issuer's key set with its caching directives, and an OIDC provider's endpoints.
pub(super) struct KeySetResponse {
    keys: KeySet,
    cache_control: String,
    endpoints: Option<Endpoints>,
}

/// The cached keys of each issuer that has been used. An issuer that is re-added starts with an
/// empty cache.
#[derive(Default)]
pub(super) struct IssuerKeys(Mutex<BTreeMap<IssuerName, CacheEntry>>);

type CacheEntry = (Arc<Issuer>, watch::Sender<CachedKeys>);

#[derive(Default)]
struct CachedKeys {
    keys: FetchedKeys,
    endpoints: Option<Arc<Endpoints>>,
    is_fetching: bool,
    /// The error from the last fetch, if it failed.
    error: Option<String>,
    /// The error from the last request for a person's login, if it failed.
    login_error: Option<String>,
}

impl IssuerKeys {
    /// Returns an issuer's keys. If the cached keys are stale or `force_refresh` is set, they are
    /// fetched again first, subject to a rate limit.
    pub(super) async fn get_or_fetch(
        &self,
        policy: &Policy,
        issuer: &Arc<Issuer>,
        force_refresh: bool,
        outbound: Outbound,
    ) -> Option<Arc<KeySet>> {
        if issuer.keys.is_some() {
            return issuer.keys.clone();
        }
        let cache = self.refreshed(policy, issuer, force_refresh, outbound).await;
        cache.borrow().keys.usable(clock::now().secs()).cloned()
    }

    /// Returns an OIDC provider's endpoints, which are cached for as long as its keys.
    pub(super) async fn endpoints(
        &self,
        policy: &Policy,
        issuer: &Arc<Issuer>,
        outbound: Outbound,
    ) -> Option<Arc<Endpoints>> {
        let cache = self.refreshed(policy, issuer, false, outbound).await;
        let cache = cache.borrow();
        cache.keys.usable(clock::now().secs()).and_then(|_| cache.endpoints.clone())
    }

    /// Keeps the outcome of a login's request for `status`, and logs the start of a failure.
    pub(super) fn record_login_error(
        &self,
        policy: &Policy,
        issuer: &Arc<Issuer>,
        error: Option<String>,
    ) {
        self.cache_for(policy, issuer).send_modify(|cache| {
            if let Some(error) = error.as_ref().filter(|_| cache.login_error.is_none()) {
                tracing::warn!(issuer = %issuer.name, error, "cannot reach an OIDC provider");
            }
            cache.login_error = error;
        });
    }

    async fn refreshed(
        &self,
        policy: &Policy,
        issuer: &Arc<Issuer>,
        force_refresh: bool,
        outbound: Outbound,
    ) -> watch::Sender<CachedKeys> {
        let cache = self.cache_for(policy, issuer);
        let now_secs = clock::now().secs();
        if force_refresh || !cache.borrow().keys.is_fresh(now_secs) {
            let should_fetch = cache.send_if_modified(|cache| {
                let should_fetch = !cache.is_fetching && cache.keys.try_begin_fetch(now_secs);
                cache.is_fetching |= should_fetch;
                should_fetch
            });
            if should_fetch {
                tokio::spawn(refresh(Arc::clone(issuer), cache.clone(), outbound));
            }
            timeout(LOGIN_WAIT_TIMEOUT, cache.subscribe().wait_for(|cache| !cache.is_fetching))
                .await
                .ok();
        }
        cache
    }

    /// Caches the keys that were fetched before the issuer was added.
    pub(super) fn insert(&self, policy: &Policy, issuer: &Arc<Issuer>, response: KeySetResponse) {
        self.cache_for(policy, issuer).send_modify(|cache| cache.apply_fetch_result(Ok(response)));
    }

    /// Returns the number of usable keys, and the error from the last request if it failed.
    pub(super) fn status(&self, policy: &Policy, issuer: &Arc<Issuer>) -> (usize, Option<String>) {
        let cache = self.cache_for(policy, issuer);
        let cache = cache.borrow();
        let keys = issuer.keys.as_ref().or_else(|| cache.keys.usable(clock::now().secs()));
        let error = cache.error.as_ref().or(cache.login_error.as_ref());
        (keys.map_or(0, |keys| keys.count()), error.cloned())
    }

    fn cache_for(&self, policy: &Policy, issuer: &Arc<Issuer>) -> watch::Sender<CachedKeys> {
        let mut caches = self.0.lock();
        if let Some((_, cache)) =
            caches.get(&issuer.name).filter(|(cached_issuer, _)| Arc::ptr_eq(cached_issuer, issuer))
        {
            return cache.clone();
        }
        let cache = watch::Sender::default();
        caches.retain(|name, _| policy.issuer(name).is_some());
        caches.insert(issuer.name.clone(), (Arc::clone(issuer), cache.clone()));
        cache
    }
}

impl CachedKeys {
    fn apply_fetch_result(&mut self, fetched: Result<KeySetResponse, String>) {
        let now_secs = clock::now().secs();
        let store = |response: KeySetResponse| {
            self.keys.replace(response.keys, &response.cache_control, now_secs);
            self.endpoints = response.endpoints.map(Arc::new);
        };
        self.error = fetched.map(store).err();
        self.is_fetching = false;
    }
}

async fn refresh(issuer: Arc<Issuer>, cache: watch::Sender<CachedKeys>, outbound: Outbound) {
    let fetched = fetch(&issuer, outbound).await.map_err(|error| chain(&error));
    let is_new_error = |error: &&String| cache.borrow().error.as_ref() != Some(error);
    if let Some(error) = fetched.as_ref().err().filter(is_new_error) {
        tracing::warn!(issuer = %issuer.name, error, "cannot fetch an issuer's keys");
    }
    cache.send_modify(|cache| cache.apply_fetch_result(fetched));
}

/// Fetches an issuer's discovery document, and then its keys unless an admin has given them.
pub(super) async fn fetch(
    issuer: &Issuer,
    outbound: Outbound,
) -> Result<KeySetResponse, FetchError> {
    let fetched = timeout(FETCH_TIMEOUT, Box::pin(fetch_documents(issuer, outbound))).await;
    fetched.unwrap_or(Err(FetchError::Timeout(FETCH_TIMEOUT)))
}

async fn fetch_documents(
    issuer: &Issuer,
    outbound: Outbound,
) -> Result<KeySetResponse, FetchError> {
    let issuer_url = issuer.url.as_str();
    let discovery = get(issuer, &jwt::discovery_url(issuer_url), outbound).await?.into_body();
    // Only an OIDC provider, which has a client, needs endpoints.
    let endpoints = issuer.client.as_ref().map(|_| Endpoints::parse(&discovery, issuer_url));
    let endpoints = endpoints.transpose()?;
    if let Some(keys) = issuer.keys.as_deref().cloned() {
        return Ok(KeySetResponse { keys, cache_control: String::new(), endpoints });
    }

    let keys_url = jwt::parse_discovery_url(&discovery, issuer_url, "jwks_uri")?;
    let response = get(issuer, &keys_url, outbound).await?;
    let header = response.headers().get(CACHE_CONTROL).and_then(|header| header.to_str().ok());
    let cache_control = header.unwrap_or_default().to_owned();
    Ok(KeySetResponse { keys: KeySet::parse(response.body())?, cache_control, endpoints })
}

async fn get(
    issuer: &Issuer,
    url: &str,
    outbound: Outbound,
) -> Result<Response<coffer_http::Body>, FetchError> {
    let url = HttpsUrl::parse(url)?;
    let response = send(issuer, &url, Request::get(url.target()), String::new(), outbound).await?;
    Ok(https::require_success(response)?)
}

/// Sends a request to one of an issuer's URLs. The name is resolved only once, so the addresses
/// that were checked are the ones that get dialed.
pub(super) async fn send(
    issuer: &Issuer,
    url: &HttpsUrl,
    request: Builder,
    body: String,
    outbound: Outbound,
) -> Result<Response<coffer_http::Body>, FetchError> {
    let route = https::route_to(url).await?;
    match &route {
        Route::Direct(addrs) => addrs
            .iter()
            .try_for_each(|addr| require_dialable(addr.ip(), issuer.is_private).map(drop))?,
        Route::Proxy(_) => require_proxiable(url.host(), issuer.is_private)?,
    }
    let tls = outbound.client_config(issuer.ca.as_deref())?;
    let response = https::send(url, route, Some(tls), request, body).await?;
    Ok(https::read(response, ISSUER_RESPONSE_BYTES_MAX).await?)
}
