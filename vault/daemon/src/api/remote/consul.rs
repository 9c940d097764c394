//! Serves the connections of `--consul-addr`. They reach Consul's API and nothing else, and only a
//! token authenticates them.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use axum::response::Response;
use coffer_core::node::connection_slots::{ConnectionLimits, LimitKey};
use futures_util::FutureExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tonic::Status;

use super::{TLS_HANDSHAKE_RECORD, set_options};
use crate::api::compat::{Adapter, CompatServer};
use crate::api::connection_slots::ConnectionSlots;
use crate::api::listener::{Peer, Proof};
use crate::api::public::{HEADER_BYTES_MAX, NEEDS_TLS, Payer, READ_TIMEOUT};
use crate::node::Daemon;

/// The limit on connections that have not sent a valid token, counted by source address.
/// Prometheus opens one connection for each service, all at once.
const ANONYMOUS: ConnectionLimits = ConnectionLimits { total: 1_280, per_key: 1_280 };
/// The limit on the other connections, counted by identity. It exceeds the limit on blocking
/// queries, which leaves room for writes.
const WITH_TOKEN: ConnectionLimits = ConnectionLimits { total: 10_240, per_key: 2_560 };
/// The allowance for evicted connections that have not closed yet.
const CLOSING_MAX: usize = 64;
/// How long to wait for the next request's headers. Go's clients close their side after 90 s.
const IDLE_TIMEOUT: Duration = Duration::from_mins(2);

const CONSUL: Adapter = Adapter {
    name: "Consul",
    is_public: |_| false,
    respond: |channel, request| coffer_compat_consul::respond(channel, request).boxed(),
    error: coffer_compat_consul::error,
};

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The server for Consul's API.
pub(super) struct ConsulServer {
    daemon: Arc<Daemon>,
    api: Arc<CompatServer>,
    anonymous: Arc<ConnectionSlots>,
    with_token: Arc<ConnectionSlots>,
    /// The permits for open sockets.
    pub(super) open: Arc<Semaphore>,
}

impl ConsulServer {
    pub(super) fn new(daemon: &Arc<Daemon>, vault: &CompatServer) -> Self {
        let max_files =
            getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
        let [anonymous, with_token] = shares(max_files.unwrap_or(usize::MAX));
        Self {
            daemon: Arc::clone(daemon),
            api: vault.with_adapter(CONSUL),
            open: Arc::new(Semaphore::new(anonymous.total + with_token.total + CLOSING_MAX)),
            anonymous: ConnectionSlots::new(anonymous),
            with_token: ConnectionSlots::new(with_token),
        }
    }

    /// Serves one connection until it closes or loses its slot.
    pub(super) async fn serve(&self, stream: TcpStream, tls: Option<TlsAcceptor>, from: IpAddr) {
        let payer = &Payer::new(from.into());
        let serving = async move {
            let (stream, lacks_tls) =
                timeout(READ_TIMEOUT, handshake(stream, tls)).boxed().await??;
            let service = service_fn(move |request| {
                self.respond(request, lacks_tls, from, payer).map(Ok::<_, Infallible>).boxed()
            });
            // Half-closed connections are not allowed, so that a disconnect ends a blocking query.
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .title_case_headers(true)
                .header_read_timeout(IDLE_TIMEOUT)
                .max_buf_size(HEADER_BYTES_MAX)
                .serve_connection(TokioIo::new(stream), service);
            connection.await.map_err(io::Error::other)
        };
        let serving = payer.run(serving.boxed(), |key| {
            let has_token = matches!(key, LimitKey::Identity(_));
            let slots = if has_token { &self.with_token } else { &self.anonymous };
            (slots.acquire(key), self.daemon.cpu_shares.for_caller(key))
        });
        if let Some(Err(error)) = serving.await {
            tracing::debug!(%from, %error, "a connection to Consul's API failed");
        }
    }

    async fn respond(
        &self,
        request: Request<Incoming>,
        lacks_tls: bool,
        from: IpAddr,
        payer: &Payer,
    ) -> Response {
        let (mut head, body) = request.into_parts();
        coffer_compat_consul::normalize_token(&mut head);
        let peer = Peer::remote(Proof::Anonymous, from.into(), from);
        let sender = if lacks_tls {
            Err(Status::invalid_argument(NEEDS_TLS))
        } else {
            self.api.identify(&mut head, &peer).await
        };
        payer.switch_to(sender.as_ref().unwrap_or(&peer).counted_as).await;
        self.api.respond(sender, head, Body::new(body)).await
    }
}

/// Returns the stream, and whether the client should have used TLS but did not.
async fn handshake(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
) -> io::Result<(Box<dyn Stream>, bool)> {
    set_options(&stream)?;
    let mut first = [0];
    stream.peek(&mut first).await?;
    match tls {
        Some(tls) if first == [TLS_HANDSHAKE_RECORD] => {
            Ok((Box::new(tls.accept(stream).await?), false))
        }
        _ => Ok((Box::new(stream), tls.is_some())),
    }
}

/// Lowers the limits to half of the daemon's file descriptors, so that Raft always has some left.
fn shares(max_files: usize) -> [ConnectionLimits; 2] {
    [(ANONYMOUS, max_files / 8), (WITH_TOKEN, max_files / 8 * 3)].map(|(share, max)| {
        ConnectionLimits { total: share.total.min(max), per_key: share.per_key.min(max) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_use_at_most_half_of_the_descriptors() {
        assert_eq!(shares(1_024).map(|share| share.total), [128, 384]);
        assert_eq!(shares(65_536).map(|share| share.total), [ANONYMOUS.total, WITH_TOKEN.total]);
    }
}
