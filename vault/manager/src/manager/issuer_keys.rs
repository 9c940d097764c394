//! This manager's cache of JWT issuers' keys. Keys are only fetched from URLs given by an admin or
//! by the issuer itself, never from a URL in a token. `coffer_core::access` decides when to fetch
//! and which addresses are allowed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::{
    AddressError, FetchedKeys, Issuer, IssuerName, Policy, require_dialable,
};
use coffer_core::limits::ISSUER_RESPONSE_BYTES_MAX;
use coffer_core::time::Timestamp;
use coffer_os::clock;
use coffer_os::error_chain::chain;
use coffer_pki::jwt::{self, DiscoveryError, KeySet, KeySetError};
use coffer_pki::url::{HttpsUrl, UrlError};
use coffer_tls::{TlsError, issuer_client_config};
use hyper::Response;
use hyper::header::CACHE_CONTROL;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use super::https::{self, HttpsError};

/// The combined timeout for fetching an issuer's discovery document and keys.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a login waits for an issuer's keys. After that, the fetch continues in the background.
/// The wait is short because an unauthenticated connection is closed after five seconds.
const LOGIN_WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// An error from fetching an issuer's keys.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("no response within {} s", FETCH_TIMEOUT.as_secs())]
    Timeout,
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

/// An issuer's key set and its caching directives.
pub(super) struct KeySetResponse {
    keys: KeySet,
    cache_control: String,
}

/// The cached keys of each issuer that has been used. An issuer that is re-added starts with an
/// empty cache.
#[derive(Default)]
pub(super) struct IssuerKeys(Mutex<BTreeMap<IssuerName, CacheEntry>>);

type CacheEntry = (Arc<Issuer>, watch::Sender<CachedKeys>);

#[derive(Default)]
struct CachedKeys {
    keys: FetchedKeys,
    is_fetching: bool,
    /// The error from the last fetch, if it failed.
    error: Option<String>,
}

impl IssuerKeys {
    /// Returns an issuer's keys. If the cached keys are stale or `force_refresh` is set, they are
    /// fetched again first, subject to a rate limit. The issuer's certificate must be valid at
    /// `wall_time`.
    pub(super) async fn get_or_fetch(
        &self,
        policy: &Policy,
        issuer: &Arc<Issuer>,
        force_refresh: bool,
        wall_time: Timestamp,
    ) -> Option<Arc<KeySet>> {
        if issuer.keys.is_some() {
            return issuer.keys.clone();
        }
        let cache = self.cache_for(policy, issuer);
        let now_secs = clock::now().secs();
        if force_refresh || !cache.borrow().keys.is_fresh(now_secs) {
            let should_fetch = cache.send_if_modified(|cache| {
                let should_fetch = !cache.is_fetching && cache.keys.try_begin_fetch(now_secs);
                cache.is_fetching |= should_fetch;
                should_fetch
            });
            if should_fetch {
                tokio::spawn(refresh(Arc::clone(issuer), cache.clone(), wall_time));
            }
            timeout(LOGIN_WAIT_TIMEOUT, cache.subscribe().wait_for(|cache| !cache.is_fetching))
                .await
                .ok();
        }
        cache.borrow().keys.usable(clock::now().secs()).cloned()
    }

    /// Caches the keys that were fetched before the issuer was added.
    pub(super) fn insert(&self, policy: &Policy, issuer: &Arc<Issuer>, response: KeySetResponse) {
        self.cache_for(policy, issuer).send_modify(|cache| cache.apply_fetch_result(Ok(response)));
    }

    /// Returns the number of usable keys, and the error from the last fetch if it failed.
    pub(super) fn status(&self, policy: &Policy, issuer: &Arc<Issuer>) -> (usize, Option<String>) {
        let cache = self.cache_for(policy, issuer);
        let cache = cache.borrow();
        let keys = issuer.keys.as_ref().or_else(|| cache.keys.usable(clock::now().secs()));
        (keys.map_or(0, |keys| keys.count()), cache.error.clone())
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
        self.error = fetched
            .map(|response| self.keys.replace(response.keys, &response.cache_control, now_secs))
            .err();
        self.is_fetching = false;
    }
}

async fn refresh(issuer: Arc<Issuer>, cache: watch::Sender<CachedKeys>, wall_time: Timestamp) {
    let fetched = fetch(&issuer, wall_time).await.map_err(|error| chain(&error));
    let is_new_error = |error: &&String| cache.borrow().error.as_ref() != Some(error);
    if let Some(error) = fetched.as_ref().err().filter(is_new_error) {
        tracing::warn!(issuer = %issuer.name, error, "cannot fetch an issuer's keys");
    }
    cache.send_modify(|cache| cache.apply_fetch_result(fetched));
}

/// Fetches an issuer's discovery document and then its keys.
pub(super) async fn fetch(
    issuer: &Issuer,
    wall_time: Timestamp,
) -> Result<KeySetResponse, FetchError> {
    let fetching = async {
        let discovery = get(issuer, &jwt::discovery_url(issuer.url.as_str()), wall_time).await?;
        let keys_url = jwt::parse_discovery_url(discovery.body(), issuer.url.as_str(), "jwks_uri")?;
        let response = get(issuer, &keys_url, wall_time).await?;
        let header = response.headers().get(CACHE_CONTROL).and_then(|header| header.to_str().ok());
        let cache_control = header.unwrap_or_default().to_owned();
        Ok(KeySetResponse { keys: KeySet::parse(response.body())?, cache_control })
    };
    timeout(FETCH_TIMEOUT, Box::pin(fetching)).await.unwrap_or(Err(FetchError::Timeout))
}

/// Fetches a URL. The name is resolved only once, so the addresses that were checked are the ones
/// that get dialed.
async fn get(
    issuer: &Issuer,
    url: &str,
    wall_time: Timestamp,
) -> Result<Response<coffer_http::Body>, FetchError> {
    let url = HttpsUrl::parse(url)?;
    let addrs = https::addrs_of(&url).await?;
    addrs.iter().try_for_each(|addr| require_dialable(addr.ip(), issuer.is_private).map(drop))?;
    let tls = issuer_client_config(issuer.ca.as_deref(), wall_time.secs())?;
    Ok(https::send_request(&url, &addrs, tls, None, ISSUER_RESPONSE_BYTES_MAX).await?)
}
