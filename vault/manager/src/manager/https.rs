//! Sends a single HTTPS request to a server outside the cluster, on a new connection. Redirects are
//! not followed, and the caller sets the timeout.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coffer_http::{Body, HttpError};
use coffer_os::simulation::Wire;
use coffer_pki::url::HttpsUrl;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Request, Response};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::lookup_host;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// How long to wait for one address before also trying the next, as RFC 8305 recommends.
const HEAD_START: Duration = Duration::from_millis(250);

/// An error from an HTTPS request.
#[derive(Debug, thiserror::Error)]
pub enum HttpsError {
    #[error("the server cannot be reached")]
    Reach(#[source] io::Error),
    #[error("the TLS handshake failed")]
    Tls(#[source] io::Error),
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("cannot build the request")]
    Request(#[from] hyper::http::Error),
    #[error("the server responded with status {0}")]
    Status(u16),
}

/// Resolves a URL's host to its addresses.
pub(super) async fn addrs_of(url: &HttpsUrl) -> Result<Vec<SocketAddr>, HttpsError> {
    Ok(lookup_host((url.host(), url.port())).await.map_err(HttpsError::Reach)?.collect())
}

/// Sends a request to the first address that accepts a connection. It is a POST if there is a JSON
/// body, and a GET otherwise.
pub(super) async fn send_request(
    url: &HttpsUrl,
    addrs: &[SocketAddr],
    tls: Arc<ClientConfig>,
    json: Option<String>,
    bytes_max: usize,
) -> Result<Response<Body>, HttpsError> {
    let (head, body) = start_request(url, addrs, Some(tls), &[], json).await?.into_parts();
    Ok(Response::from_parts(head, coffer_http::read(body, bytes_max).await?))
}

/// Like `send_request`, but leaves the response's body unread. Without `tls`, it uses plain HTTP.
pub(super) async fn start_request(
    url: &HttpsUrl,
    addrs: &[SocketAddr],
    tls: Option<Arc<ClientConfig>>,
    headers: &[(&str, String)],
    json: Option<String>,
) -> Result<Response<Incoming>, HttpsError> {
    let mut request = match json {
        Some(_) => Request::post(url.target()).header(CONTENT_TYPE, "application/json"),
        None => Request::get(url.target()),
    };
    for (name, value) in headers {
        request = request.header(*name, value);
    }
    let request = request
        .header(HOST, url.authority())
        .header(USER_AGENT, concat!("cofferd/", env!("CARGO_PKG_VERSION")))
        .body(json.unwrap_or_default())?;
    let stream = dial(addrs).await.map_err(HttpsError::Reach)?;
    let response = if let Some(tls) = tls {
        let name = ServerName::try_from(url.host().to_owned()).map_err(io::Error::other);
        let handshake = TlsConnector::from(tls).connect(name.map_err(HttpsError::Tls)?, stream);
        coffer_http::send(handshake.await.map_err(HttpsError::Tls)?, request).await?
    } else {
        coffer_http::send(stream, request).await?
    };
    let status = response.status();
    if status.is_success() { Ok(response) } else { Err(HttpsError::Status(status.as_u16())) }
}

/// Races the addresses, so that one that drops packets does not use up the caller's time.
async fn dial(addrs: &[SocketAddr]) -> io::Result<Wire> {
    let mut untried = addrs.iter();
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::ErrorKind::NotFound.into();
    loop {
        attempts.extend(untried.next().copied().map(Wire::connect));
        match timeout(HEAD_START, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => last_error = error,
            Ok(None) => return Err(last_error),
            Err(_elapsed) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket, TcpStream};

    use super::*;

    #[tokio::test]
    async fn unresponsive_address_does_not_block_the_next() {
        // Linux drops connection requests while a listener's queue is full.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let full = socket.listen(0).unwrap();
        let available = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addrs = [&full, &available].map(|listener| listener.local_addr().unwrap());
        let _queued = TcpStream::connect(addrs[0]).await.unwrap();
        timeout(Duration::from_secs(30), dial(&addrs)).await.unwrap().unwrap();
    }
}
