//! Proxies requests to the local Docker Engine unchanged, including bodies, streams and connections
//! that are upgraded for a terminal.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use coffer_http::unix::{JSON, UnixClient};
use http_body_util::BodyExt;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::UPGRADE;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::copy_bidirectional;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::http_error::HttpError;
use crate::response::{Body, HttpResult, full_body};
use crate::version::Versions;

/// The timeout for a simple query to the engine.
const DEADLINE: Duration = Duration::from_secs(20);

/// The timeout for querying the engine's API versions. It is short because a client's first call
/// has to wait for this query.
const VERSION_DEADLINE: Duration = Duration::from_secs(2);
/// How long to cache the engine's API versions, which an upgrade can change.
const VERSION_CACHE_TTL: Duration = Duration::from_secs(2);

/// The local Docker Engine. It can be stopped, restarted or replaced at any time.
pub struct Engine {
    socket: PathBuf,
    version_cache: Mutex<VersionCache>,
}

/// The cached API versions of the engine.
#[derive(Clone, Copy, Default)]
struct VersionCache {
    versions: Option<Versions>,
    checked_at: Option<Instant>,
}

impl Engine {
    pub fn new(socket: PathBuf) -> Self {
        Self { socket, version_cache: Mutex::default() }
    }

    /// Sends a GET request to the engine and parses the JSON response.
    pub(crate) async fn get_json(&self, path: &str) -> Result<Value, HttpError> {
        let local = UnixClient::at(self.socket.clone());
        let body = (JSON, String::new());
        let bytes = local.fetch(Method::GET, path, body, DEADLINE).await;
        serde_json::from_slice(&bytes.map_err(|error| engine_error(&error))?)
            .map_err(|error| engine_error(&error))
    }

    /// Forwards a client's request to the engine. If the engine upgrades the connection, as it does
    /// for a terminal, the bytes are then relayed in both directions in the background.
    pub(crate) async fn forward<B>(&self, mut request: Request<B>) -> HttpResult
    where
        B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static,
    {
        let mut sender = connect(&self.socket).await?;
        let client_upgrade =
            request.headers().contains_key(UPGRADE).then(|| hyper::upgrade::on(&mut request));
        let mut response =
            sender.send_request(request).await.map_err(|error| engine_error(&error))?;

        let is_switching = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        let Some(client) = client_upgrade.filter(|_| is_switching) else {
            return Ok(response.map(|body| body.map_err(Into::into).boxed_unsync()));
        };

        // The client's connection is upgraded only after it gets the response, so the relay must
        // wait in a separate task.
        let engine = hyper::upgrade::on(&mut response);
        tokio::spawn(async move {
            // There is nothing to relay if either side has disconnected.
            let (Ok(client), Ok(engine)) = tokio::join!(client, engine) else { return };
            let mut client = TokioIo::new(client);
            let mut engine = TokioIo::new(engine);
            if let Err(error) = copy_bidirectional(&mut client, &mut engine).await {
                tracing::debug!(%error, "a terminal connection failed");
            }
        });

        let (head, _) = response.into_parts();
        Ok(Response::<Body>::from_parts(head, full_body(Bytes::new())))
    }

    /// Returns the cached range of API versions that both the engine and this server support.
    pub(crate) fn known_versions(&self) -> Versions {
        self.version_cache.lock().versions.unwrap_or(Versions::SUPPORTED)
    }

    /// Returns the supported API versions, refreshing the cache if it is stale. Keeps the cached
    /// versions if the engine does not respond.
    pub(crate) async fn versions(&self) -> Versions {
        let is_fresh = |time: Instant| time.elapsed() < VERSION_CACHE_TTL;
        if !self.version_cache.lock().checked_at.is_some_and(is_fresh) {
            let response = timeout(VERSION_DEADLINE, self.get_json("/version")).await;
            let reported =
                response.ok().and_then(Result::ok).and_then(|reported| Versions::shared(&reported));
            let mut version_cache = self.version_cache.lock();
            version_cache.versions = reported.or(version_cache.versions);
            version_cache.checked_at = Some(Instant::now());
        }
        self.known_versions()
    }
}

fn engine_error(error: &dyn std::error::Error) -> HttpError {
    let text = format!("the Docker Engine on this machine is not responding: {error}");
    HttpError::new(StatusCode::BAD_GATEWAY, text)
}

async fn connect<B>(engine: &Path) -> Result<http1::SendRequest<B>, HttpError>
where
    B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static,
{
    let stream = UnixStream::connect(engine).await.map_err(|error| engine_error(&error))?;
    let (sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(|error| engine_error(&error))?;
    // The task exits once the sender and the response are dropped.
    drop(tokio::spawn(connection.with_upgrades()));
    Ok(sender)
}
