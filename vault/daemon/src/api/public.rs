//! Serves HTTP/1.1 to clients of the API port that present no certificate. Anyone who can reach the
//! port can call these routes, so the size and duration of each request are limited here, before a
//! handler runs.

mod certs;
mod payer;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::header::{CONNECTION, CONTENT_TYPE, HOST};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use coffer_core::cluster::balancer::Source;
use coffer_core::node::connection_slots::ConnectionLimits;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};
use tower::ServiceExt as _;

use super::compat::{self, CompatServer};
use super::listener::Peer;
use super::remote::Entrance;
use crate::node::Daemon;
pub(super) use payer::{Payer, SenderSlots};

/// The limit on connections without a client certificate, counted by source address. It is separate
/// so that a fleet of ACME clients and people who are logging in do not evict each other.
const ANONYMOUS: ConnectionLimits = ConnectionLimits { total: 512, per_key: 256 };
/// The limit on connections whose latest request had a valid token, counted by identity.
const WITH_TOKEN: ConnectionLimits = ConnectionLimits { total: 1_024, per_key: 512 };
pub(super) const CONNECTIONS_MAX: usize = ANONYMOUS.total + WITH_TOKEN.total;
/// The size limit for a request's line and headers.
pub(super) const HEADER_BYTES_MAX: usize = 16 << 10;
/// The size limit for an anonymous body. The largest is an ACME request with an encoded CSR.
pub(super) const BODY_BYTES_MAX: usize = 64 << 10;
/// How long to wait for the next request's headers, and then for its body. ACME clients keep their
/// connection open while they generate a key.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// The age after which a connection is closed following its next response.
const KEEP_ALIVE: Duration = Duration::from_mins(1);
/// The age at which a connection is closed even if the client has not read its response.
const LIFETIME: Duration = Duration::from_mins(2);
pub(super) const NEEDS_TLS: &str = "this request requires TLS: use https://";

/// The sender of a request. Handlers extract it as `Extension<PublicClient>`.
#[derive(Clone, Debug)]
pub(super) struct PublicClient {
    pub source: Source,
    /// The origin that the client used, as `https://NAME[:PORT]`. It is `None` unless `NAME` is one
    /// of the API port's names. Any port is accepted, because a load balancer may change it.
    pub origin: Option<String>,
}

/// How a client connected.
#[derive(Clone, Copy)]
pub(super) enum Transport {
    Tls,
    /// TLS with a client certificate that gives no permissions. Its requests cannot have passed
    /// through a proxy that reads them, so `X-Forwarded-For` is the client's own.
    TlsWithCertificate,
    Plain,
}

/// The server for clients without a certificate.
pub(super) struct PublicServer {
    daemon: Arc<Daemon>,
    entrance: Arc<Entrance>,
    over_tls: Router,
    plain: Router,
    vault: Arc<CompatServer>,
    slots: SenderSlots,
}

impl PublicServer {
    pub(super) fn new(
        daemon: &Arc<Daemon>,
        entrance: Arc<Entrance>,
        vault: Arc<CompatServer>,
    ) -> Self {
        let plain = certs::router(daemon);
        let over_tls = plain.clone().merge(super::acme::routes(&vault.gate));
        let needs_login = async || {
            let message = "this request requires a client certificate: run 'coffer login'";
            error_response(StatusCode::UNAUTHORIZED, message)
        };
        let needs_tls = async || error_response(StatusCode::BAD_REQUEST, NEEDS_TLS);
        Self {
            daemon: Arc::clone(daemon),
            entrance,
            over_tls: over_tls.fallback(needs_login),
            plain: plain.fallback(needs_tls),
            vault,
            slots: SenderSlots::new(ANONYMOUS, WITH_TOKEN),
        }
    }

    /// Serves one connection until it closes or loses its slot.
    pub(super) async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        transport: Transport,
        source: Source,
    ) {
        let start = Instant::now();
        let payer = &Payer::new(source.address.into());
        let service = service_fn(|request| async move {
            let mut response = self.respond(request, transport, source, payer).await;
            if start.elapsed() >= KEEP_ALIVE {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response)
        });

        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .half_close(true)
            .header_read_timeout(READ_TIMEOUT)
            .max_buf_size(HEADER_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service);

        let serving = payer.run(connection, &self.slots, &self.daemon.cpu_shares);
        if let Ok(Some(Err(error))) = timeout(LIFETIME, serving).await {
            tracing::debug!(%source, %error, "a connection without a certificate failed");
        }
    }

    /// Determines who sent a request, charges it to them, and responds.
    async fn respond(
        &self,
        request: Request<Incoming>,
        transport: Transport,
        tcp_source: Source,
        payer: &Payer,
    ) -> Response {
        let (mut head, body) = request.into_parts();
        // A client certificate rules out an HTTP proxy, so `X-Forwarded-For` is ignored with one.
        let forwarded = match transport {
            Transport::TlsWithCertificate => Ok(tcp_source),
            Transport::Tls | Transport::Plain => self.entrance.source_of(tcp_source, &head.headers),
        };
        let source = match forwarded {
            Ok(source) => source,
            Err(error) => return error_response(StatusCode::BAD_REQUEST, &error.to_string()),
        };

        // These paths accept tokens. A request with a valid one is charged to its identity.
        let is_metrics = head.uri.path() == "/metrics";
        if is_metrics || head.uri.path().starts_with(compat::PREFIX) {
            let peer = Peer::anonymous(source);
            let sender = match transport {
                Transport::Plain => Err(Status::invalid_argument(NEEDS_TLS)),
                _ => self.vault.identify(&mut head, &peer).await,
            };
            payer.switch_to(sender.as_ref().unwrap_or(&peer).counted_as).await;
            if is_metrics {
                let page = Box::pin(self.vault.metrics(sender)).await;
                return page.unwrap_or_else(|status| metrics_error(&status));
            }
            return self.vault.respond(sender, head, Body::new(body)).await;
        }

        // Any other request is charged to its source address.
        payer.switch_to(source.address.into()).await;
        if head.uri.path().starts_with("//v1/") {
            let text = "the path starts with two slashes: remove the one at the end of VAULT_ADDR";
            return coffer_compat_vault::error(&Status::invalid_argument(text));
        }
        self.route(head, Body::new(body), transport, source).await
    }

    /// Reads the body of a request that needs no token, and passes the request to its handler.
    async fn route(
        &self,
        mut head: Parts,
        body: Body,
        transport: Transport,
        source: Source,
    ) -> Response {
        let Ok(body) = timeout(READ_TIMEOUT, to_bytes(body, BODY_BYTES_MAX)).await else {
            let message = "the request body did not arrive in time";
            return error_response(StatusCode::REQUEST_TIMEOUT, message);
        };
        let Ok(body) = body else {
            let message = format!("expected a request body of at most {BODY_BYTES_MAX} bytes");
            return error_response(StatusCode::PAYLOAD_TOO_LARGE, &message);
        };

        let host = head.headers.get(HOST).and_then(|host| host.to_str().ok());
        let origin = host.and_then(|host| parse_origin(host, &self.names()?));
        head.extensions.insert(PublicClient { source, origin });

        let router = match transport {
            Transport::Tls | Transport::TlsWithCertificate => self.over_tls.clone(),
            Transport::Plain => self.plain.clone(),
        };
        let Ok(response) = router.oneshot(Request::from_parts(head, Body::from(body))).await;
        response
    }

    fn names(&self) -> Option<Vec<String>> {
        let manager = self.daemon.manager().ok()?;
        let port = self.daemon.metrics().clients.port()?;
        manager
            .consensus()
            .with_state(|state| Some(port.names(&state.node(manager.node_id())?.addr)))
    }
}

/// Converts a `Host` header to an origin, if its host is one of `names`.
fn parse_origin(header: &str, names: &[String]) -> Option<String> {
    let authority: Authority = header.parse().ok()?;
    let host = authority.host();
    let port = authority.port_u16().map_or_default(|port| format!(":{port}"));
    let is_known = |name: &String| {
        host.eq_ignore_ascii_case(&if name.contains(':') {
            format!("[{name}]")
        } else {
            name.clone()
        })
    };
    // The comparison rejects a user name or an invalid port, both of which `Authority` allows.
    (names.iter().any(is_known) && header == format!("{host}{port}"))
        .then(|| format!("https://{header}"))
}

fn metrics_error(status: &Status) -> Response {
    let (code, message) = match status.code() {
        Code::Unauthenticated => {
            (StatusCode::UNAUTHORIZED, "send a valid token as 'Authorization: Bearer TOKEN'")
        }
        Code::PermissionDenied => (StatusCode::FORBIDDEN, status.message()),
        Code::InvalidArgument => (StatusCode::BAD_REQUEST, status.message()),
        _ => (StatusCode::SERVICE_UNAVAILABLE, status.message()),
    };
    error_response(code, message)
}

/// Builds an error response in Docker's format, which also closes the connection.
fn error_response(status: StatusCode, message: &str) -> Response {
    let headers = [(CONTENT_TYPE, "application/json"), (CONNECTION, "close")];
    (status, headers, json!({ "message": message }).to_string()).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_must_name_this_port() {
        let names = ["vault.example", "10.0.0.1", "fd00::1"].map(String::from);
        for host in ["vault.example", "Vault.Example:443", "10.0.0.1:2376", "[fd00::1]:2376"] {
            assert_eq!(parse_origin(host, &names), Some(format!("https://{host}")));
        }
        for host in [
            "",
            "evil.example",
            "vault.example.evil",
            "evil@vault.example",
            "vault.example:1@evil",
            "vault.example:x",
            "vault.example/x",
            "[10.0.0.1]",
        ] {
            assert_eq!(parse_origin(host, &names), None, "{host}");
        }
    }
}
