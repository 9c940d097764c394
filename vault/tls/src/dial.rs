//! Opens TLS connections to other nodes. A manager's connections to its peers are kept by `dialer`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::limits::{DIAL_MS_MAX, DIAL_PAUSE_MS, HANDSHAKE_MS_MAX};
use coffer_os::simulation::Wire;
use coffer_pki::identity::Claim;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};

use super::cork::Corked;

/// How long to wait for a rejection alert, which arrives just after the client completes the
/// handshake.
const REFUSED_WITHIN: Duration = Duration::from_secs(1);

/// A connection after its handshake.
pub(super) type TlsConnection = Corked<TlsStream<Wire>>;

/// The time of the last failed connection attempt, used for backoff. Every call on a broken
/// connection redials, and a leader calls every manager on each read, so a manager that is down
/// would otherwise be dialed a thousand times a second.
#[derive(Default)]
pub(super) struct DialBackoff(Mutex<Option<Instant>>);

impl DialBackoff {
    /// Dials, first waiting briefly if the previous attempt failed.
    pub(super) async fn dial<T>(
        self: Arc<Self>,
        dialing: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let failed_at = self.0.lock().take();
        if let Some(failed_at) = failed_at {
            sleep_until(failed_at + Duration::from_millis(DIAL_PAUSE_MS)).await;
        }
        let result = dialing.await;
        if result.is_err() {
            *self.0.lock() = Some(Instant::now());
        }
        result
    }
}

/// Opens a dedicated connection to the server with this TLS name.
pub async fn dial_once(
    config: Arc<ClientConfig>,
    addr: &str,
    name: &'static str,
) -> Result<Channel, tonic::transport::Error> {
    endpoint().connect_with_connector(connector(config, addr, name)).await
}

/// Like `dial_once`, but connects on first use.
pub fn dial_lazily(config: Arc<ClientConfig>, addr: &str, name: &'static str) -> Channel {
    endpoint().connect_with_connector_lazy(connector(config, addr, name))
}

fn connector(
    config: Arc<ClientConfig>,
    addr: &str,
    name: &'static str,
) -> tower::util::BoxService<tonic::transport::Uri, TokioIo<TlsConnection>, io::Error> {
    let addr = addr.to_owned();
    tower::util::BoxService::new(tower::service_fn(move |_| {
        let config = Arc::clone(&config);
        let addr = addr.clone();
        async move { connect(config, addr, name.to_owned()).await.map(TokioIo::new) }
    }))
}

/// Returns whether the server trusts this node's certificate. A server that does not sends an alert
/// right after the handshake, so silence counts as acceptance.
pub async fn is_trusted_by_server(
    config: Arc<ClientConfig>,
    addr: &str,
    name: &str,
) -> io::Result<bool> {
    let mut stream = connect(config, addr.to_owned(), name.to_owned()).await?;
    match timeout(REFUSED_WITHIN, stream.read_u8()).await {
        Err(_) | Ok(Ok(_)) => Ok(true),
        Ok(Err(error)) if is_refusal(&error) => Ok(false),
        Ok(Err(error)) => Err(error),
    }
}

fn is_refusal(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::AlertReceived(_)))
}

pub(super) fn endpoint() -> Endpoint {
    // This name is never resolved, because our own connector opens the connections.
    Endpoint::from_static("http://node.invalid")
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(8 << 20)
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(5))
}

/// The certificates that a server presented.
#[derive(Clone, Debug)]
pub struct PresentedChain {
    /// The chain in DER, leaf first. The server has proved possession of the leaf's key.
    pub chain: Vec<CertificateDer<'static>>,
    pub claim: Claim,
}

impl PresentedChain {
    fn from_stream(stream: &TlsConnection) -> io::Result<Self> {
        let chain = stream.get_ref().get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let leaf = chain.first().map_or(&[][..], |leaf| leaf.as_ref());
        Ok(Self { claim: Claim::from_der(leaf).map_err(io::Error::other)?, chain })
    }
}

/// Opens a connection and returns the server's certificates, so that the caller can decide whether
/// to trust it.
pub async fn dial_with_chain(
    config: Arc<ClientConfig>,
    addr: &str,
    name: &str,
) -> io::Result<(Channel, PresentedChain)> {
    let stream = connect(config, addr.to_owned(), name.to_owned()).await?;
    let chain = PresentedChain::from_stream(&stream)?;
    Ok((single_channel(stream).await?, chain))
}

/// Returns a channel that never reconnects, because another connection may reach another node.
pub(super) async fn single_channel(stream: TlsConnection) -> io::Result<Channel> {
    let slot = Arc::new(Mutex::new(Some(TokioIo::new(stream))));
    let connector = tower::service_fn(move |_| {
        let stream = slot.lock().take();
        std::future::ready(stream.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
    });
    endpoint().connect_with_connector(connector).await.map_err(io::Error::other)
}

pub(super) async fn connect(
    config: Arc<ClientConfig>,
    addr: String,
    name: String,
) -> io::Result<TlsConnection> {
    let timeout_error = |_| io::Error::new(io::ErrorKind::TimedOut, "connection timed out");
    let addr: SocketAddr = addr.parse().map_err(io::Error::other)?;
    let dialing = timeout(Duration::from_millis(DIAL_MS_MAX), Wire::connect(addr));
    let stream = dialing.await.map_err(timeout_error)??;
    stream.set_nodelay()?;
    let name = ServerName::try_from(name).map_err(io::Error::other)?;
    let handshake = TlsConnector::from(config).connect(name, stream);
    let result =
        timeout(Duration::from_millis(HANDSHAKE_MS_MAX), handshake).await.map_err(timeout_error)?;
    result.map(Corked::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes `attempts` failing connection attempts, and returns the elapsed time.
    async fn fail_dials(backoff: &Arc<DialBackoff>, attempts: usize) -> Duration {
        let start = Instant::now();
        for _ in 0..attempts {
            let refused = async { Err::<(), _>(io::ErrorKind::ConnectionRefused.into()) };
            let error =
                Arc::clone(backoff).dial(refused).await.expect_err("the connection is refused");
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        }
        start.elapsed()
    }

    #[tokio::test]
    async fn failed_dial_delays_the_next_attempt() {
        let backoff = Arc::<DialBackoff>::default();
        let pause = Duration::from_millis(DIAL_PAUSE_MS);
        let elapsed = fail_dials(&backoff, 6).await;
        assert!(elapsed >= 5 * pause, "{elapsed:?}");
    }

    #[tokio::test]
    async fn successful_dial_clears_the_backoff() {
        let backoff = Arc::<DialBackoff>::default();
        fail_dials(&backoff, 1).await;
        Arc::clone(&backoff).dial(async { Ok(()) }).await.expect("the connection succeeds");
        assert!(backoff.0.lock().is_none(), "the backoff is cleared");
    }
}
