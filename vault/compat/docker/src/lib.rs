//! Docker's Engine API: HTTP/1 with JSON, as stock `docker` clients speak it, in front of the calls of `coffer.v1`.
//!
//! A translation and nothing else. Each request becomes calls that anybody could make, through the gate that everybody
//! passes; every rule is behind them. What belongs to an engine goes on to the Docker Engine of this machine.

mod answer;
mod body;
mod calls;
mod credentials;
mod engine;
mod events;
mod flush;
mod info;
mod logs;
mod networks;
mod nodes;
mod query;
mod reach;
mod refused;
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
use hyper::{Method, Request};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;

pub use calls::Calls;
pub use engine::Engine;

/// A client that has not sent all headers of its next request by then is let go. Docker's clients connect anew.
const HEADERS_DEADLINE: Duration = Duration::from_mins(1);
/// Room for the headers of one request.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// Wraps a change so that it runs to completion, even if its future is dropped.
pub type Protect = Arc<dyn Fn(BoxFuture<'static, ()>) -> BoxFuture<'static, ()> + Send + Sync>;

/// What requests are answered with.
#[derive(Clone)]
pub struct Backend {
    /// The calls of `coffer.v1`, made for the peer of one connection.
    pub calls: Calls,
    /// The Docker Engine that images, containers and networks are left to.
    pub engine: Option<Arc<Engine>>,
    /// For the names of services that nobody gave one.
    pub chance: fn() -> [u8; 4],
    /// The caller's memory quota for request bodies, in KiB.
    pub quota: Arc<Semaphore>,
    /// The same for lists, which wait until there is room.
    pub lists: Arc<Semaphore>,
    /// Keeps a change that needs several calls going when its client disconnects.
    pub protect: Protect,
}

/// Serves one connection until either side ends it.
pub async fn serve(
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    backend: Backend,
) {
    let (connection, flushes) = flush::watch(connection);
    let service = service_fn(move |request: Request<_>| {
        let (backend, flushes) = (backend.clone(), flushes.clone());
        // The response to HEAD has no body, so it shows no key.
        let is_get = request.method() == Method::GET;
        async move {
            let response = route::answer(&backend, request).await;
            if is_get && let Some(&key) = response.extensions().get::<swarm::PendingKey>() {
                tokio::spawn(key.activate_after(flushes.next(), backend));
            }
            Ok::<_, Infallible>(response)
        }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        // A client may have said all and still listen.
        .half_close(true)
        .header_read_timeout(HEADERS_DEADLINE)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(connection), service)
        .with_upgrades()
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "a connection of a Docker client broke");
    }
}
