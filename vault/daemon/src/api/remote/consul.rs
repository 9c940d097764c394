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
use coffer_core::cluster::balancer::Source;
use coffer_core::node::connection_slots::ConnectionLimits;
use futures_util::FutureExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::Entrance;
use crate::api::compat::{Adapter, CompatServer};
use crate::api::listener::Peer;
use crate::api::public::{HEADER_BYTES_MAX, NEEDS_TLS, Payer, READ_TIMEOUT, SenderSlots};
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

/// What is known about a connection after its handshake.
#[derive(Clone, Copy)]
struct Link {
    source: Source,
    /// Whether the client should have used TLS, but did not.
    lacks_tls: bool,
    has_certificate: bool,
}

/// The server for Consul's API.
pub(super) struct ConsulServer {
    daemon: Arc<Daemon>,
    entrance: Arc<Entrance>,
    api: Arc<CompatServer>,
    slots: SenderSlots,
    /// The permits for open sockets.
    pub(super) open: Arc<Semaphore>,
}

impl ConsulServer {
    pub(super) fn new(daemon: &Arc<Daemon>, entrance: Arc<Entrance>, vault: &CompatServer) -> Self {
        let max_files =
            getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
        let [anonymous, with_token] = shares(max_files.unwrap_or(usize::MAX));
        Self {
            daemon: Arc::clone(daemon),
            entrance,
            api: vault.with_adapter(CONSUL),
            open: Arc::new(Semaphore::new(anonymous.total + with_token.total + CLOSING_MAX)),
            slots: SenderSlots::new(anonymous, with_token),
        }
    }

    /// Serves one connection until it closes or loses its slot.
    pub(super) async fn serve(&self, stream: TcpStream, needs_tls: bool, from: IpAddr) {
        let payer = &Payer::new(from.into());
        let serving = async move {
            let opening = self.open(stream, needs_tls, from, payer).boxed();
            let (stream, link) = opening.await.ok_or(io::ErrorKind::ConnectionAborted)?;
            let service = service_fn(move |request| {
                self.respond(request, link, payer).map(Ok::<_, Infallible>).boxed()
            });

            // Half-closed connections are not allowed, so that a disconnect ends a blocking query.
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .title_case_headers(true)
                .header_read_timeout(IDLE_TIMEOUT)
                .max_buf_size(HEADER_BYTES_MAX)
                .serve_connection(TokioIo::new(stream), service);
            tokio::select! {
                served = connection => served.map_err(io::Error::other),
                () = self.entrance.wait_until_delisted(link.source) => Ok(()),
            }
        };

        let outcome = payer.run(serving.boxed(), &self.slots, &self.daemon.cpu_shares).await;
        if let Some(Err(error)) = outcome {
            tracing::debug!(%from, %error, "a connection to Consul's API failed");
        }
    }

    async fn open(
        &self,
        stream: TcpStream,
        needs_tls: bool,
        from: IpAddr,
        payer: &Payer,
    ) -> Option<(Box<dyn Stream>, Link)> {
        let deadline = Instant::now() + READ_TIMEOUT;
        let arrival =
            timeout_at(deadline, self.entrance.receive(stream, from, "consul")).await.ok()??;
        payer.switch_to(arrival.source.address.into()).await;
        let link = Link { source: arrival.source, lacks_tls: false, has_certificate: false };
        if !(self.entrance.is_tls(&arrival, deadline).await? && needs_tls) {
            return Some((Box::new(arrival.stream), Link { lacks_tls: needs_tls, ..link }));
        }
        let stream = self.entrance.handshake(arrival, deadline).await?;
        let has_certificate = stream.get_ref().1.peer_certificates().is_some();
        Some((Box::new(stream), Link { has_certificate, ..link }))
    }

    async fn respond(&self, request: Request<Incoming>, link: Link, payer: &Payer) -> Response {
        let (mut head, body) = request.into_parts();
        coffer_compat_consul::normalize_token(&mut head);
        let forwarded = if link.has_certificate {
            Ok(link.source)
        } else {
            self.entrance.source_of(link.source, &head.headers)
        };
        let source = forwarded.unwrap_or(link.source);
        let peer = Peer::anonymous(source);
        let sender = match forwarded {
            _ if link.lacks_tls => Err(Status::invalid_argument(NEEDS_TLS)),
            Err(error) => Err(Status::invalid_argument(error.to_string())),
            Ok(_) => self.api.identify(&mut head, &peer).await,
        };
        payer.switch_to(sender.as_ref().unwrap_or(&peer).counted_as).await;
        self.api.respond(sender, head, Body::new(body)).await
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
