//! The Docker Engine API, served on top of `coffer.v1` in the HTTP/1 and JSON form that stock
//! `docker` clients use.
//!
//! This crate only translates requests. Each one becomes ordinary `coffer.v1` calls, which are
//! authorized and validated as usual. Requests that are meant for an engine are forwarded to the
//! local Docker Engine.

mod body;
mod calls;
mod credentials;
mod engine;
mod events;
mod flush;
mod http_error;
mod info;
mod logs;
mod networks;
mod nodes;
mod query;
mod reachability;
mod response;
mod root_certificate;
mod root_change;
mod route;
mod secrets;
mod services;
mod swarm;
mod swarm_settings;
mod tasks;
mod time;
mod version;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;

pub use calls::Calls;
pub use engine::Engine;

/// How long a client may take to send the headers of its next request before it is disconnected.
/// Docker clients reconnect automatically.
const HEADERS_DEADLINE: Duration = Duration::from_mins(1);
/// The maximum size of a request's headers.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// A function that wraps a future so that it runs to completion, even if it is dropped.
pub type CancellationShield =
    Arc<dyn Fn(BoxFuture<'static, ()>) -> BoxFuture<'static, ()> + Send + Sync>;

/// The handler for paths below `/v1/`, which belong to Vault's API and can share a connection.
pub type VaultApi =
    Arc<dyn Fn(route::Incoming) -> BoxFuture<'static, Response<tonic::body::Body>> + Send + Sync>;

/// This node's cluster membership state, as `/_ping` reports it.
#[derive(Clone, Copy)]
pub enum NodeState {
    Inactive,
    Locked,
    Worker,
    Manager,
}

/// The services and quotas used to handle a connection's requests.
#[derive(Clone)]
pub struct Backend {
    /// The `coffer.v1` service, acting on behalf of this connection's peer.
    pub calls: Calls,
    /// Returns this node's state. Clients and load balancers ping often, so this is not a
    /// `coffer.v1` call, which would contact the leader and write an audit record.
    pub node_state: Arc<dyn Fn() -> NodeState + Send + Sync>,
    /// The Docker Engine that handles images, containers and networks.
    pub engine: Option<Arc<Engine>>,
    /// A source of randomness for naming services that were created without a name.
    pub random: fn() -> [u8; 4],
    /// The caller's memory quota for request bodies, in KiB.
    pub quota: Arc<Semaphore>,
    /// The caller's memory quota for list requests, which wait until enough is available.
    pub lists: Arc<Semaphore>,
    /// Runs a multi-call change to completion, even if the client disconnects.
    pub protect: CancellationShield,
    pub vault: VaultApi,
}

/// Serves one connection until either side closes it.
pub async fn serve(
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    backend: Backend,
) {
    let (connection, flushes) = flush::watch(connection);
    let service = service_fn(move |request: Request<_>| {
        let backend = backend.clone();
        let flushes = flushes.clone();
        // A pending unlock key is activated once the response that contains it has been flushed.
        // That applies only to GET: a HEAD response has no body, so the client would miss the key.
        let is_get = request.method() == Method::GET;
        async move {
            let response = route::handle(&backend, request).await;
            if is_get && let Some(&key) = response.extensions().get::<swarm::PendingKey>() {
                tokio::spawn(key.activate_after(flushes.next(), backend));
            }
            Ok::<_, Infallible>(response)
        }
    });

    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        // A client may close its write side and still wait for the response.
        .half_close(true)
        .header_read_timeout(HEADERS_DEADLINE)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(connection), service)
        .with_upgrades()
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "a connection from a Docker client failed");
    }
}
