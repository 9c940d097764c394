//! The CLI's HTTP client, with a timeout, a size limit and readable errors.

use std::io;
use std::time::Duration;

use hyper::{Request, StatusCode};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use crate::human::os_error;

/// The `User-Agent` header value.
pub(crate) const AGENT: &str = concat!("coffer/", env!("CARGO_PKG_VERSION"));

/// The timeout for a whole request. Every response that the CLI fetches should arrive well within
/// it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum response size. Swarm's config list includes the values, at up to 1 MiB each.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// An HTTP response.
pub(crate) struct HttpResponse {
    pub(crate) status: StatusCode,
    body: coffer_http::Body,
}

/// An error from an HTTP request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HttpError {
    #[error("cannot connect: {0}")]
    Unreachable(String),
    #[error("invalid response: {0}")]
    Broken(String),
    #[error("no response within {} seconds", RESPONSE_TIMEOUT.as_secs())]
    TimedOut,
    #[error("the response is larger than {} MiB", RESPONSE_BYTES_MAX >> 20)]
    TooLarge,
}

impl HttpResponse {
    /// Returns the body as text, or an empty string if it is not UTF-8.
    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap_or_default()
    }
}

impl HttpError {
    pub(crate) fn unreachable(error: &io::Error) -> Self {
        Self::Unreachable(os_error(error))
    }
}

impl From<coffer_http::HttpError> for HttpError {
    fn from(error: coffer_http::HttpError) -> Self {
        match error {
            coffer_http::HttpError::Protocol(error) => Self::Broken(error.to_string()),
            coffer_http::HttpError::TooLarge(_) => Self::TooLarge,
        }
    }
}

/// Connects and sends one request.
pub(crate) async fn send<S>(
    connecting: impl Future<Output = io::Result<S>>,
    request: Request<String>,
) -> Result<HttpResponse, HttpError>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let exchange = async {
        let stream = connecting.await.map_err(|error| HttpError::unreachable(&error))?;
        let (head, body) = coffer_http::send(stream, request).await?.into_parts();
        Ok(HttpResponse {
            status: head.status,
            body: coffer_http::read(body, RESPONSE_BYTES_MAX).await?,
        })
    };
    timeout(RESPONSE_TIMEOUT, exchange).await.unwrap_or(Err(HttpError::TimedOut))
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use static_assertions::assert_not_impl_any;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    assert_not_impl_any!(HttpResponse: Debug, Clone, PartialEq);

    /// Sends a request to a fake server that replies with `bytes`.
    async fn send_to_fake_server(bytes: &str) -> Result<HttpResponse, HttpError> {
        let (client, mut server) = duplex(1 << 10);
        let request = Request::get("/x").header("Host", "h").body(String::new()).unwrap();
        let serve = async {
            let mut received = Vec::new();
            while !received.ends_with(b"\r\n\r\n") {
                received.push(server.read_u8().await.unwrap());
            }
            server.write_all(bytes.as_bytes()).await.unwrap();
            drop(server);
        };
        tokio::join!(send(async { Ok(client) }, request), serve).0
    }

    #[tokio::test]
    async fn incomplete_response_is_an_error() {
        let chunked = "HTTP/1.1 404 Not Found\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n";
        let response = send_to_fake_server(chunked).await.unwrap();
        assert_eq!((response.status.as_u16(), response.text()), (404, "abc"));
        for broken in ["", "SSH-2.0\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab"] {
            let error = send_to_fake_server(broken).await.err();
            assert!(matches!(error, Some(HttpError::Broken(_))), "{broken}: {error:?}");
        }
    }

    #[tokio::test]
    async fn connection_error_has_short_message() {
        let connecting =
            async { Err::<tokio::io::DuplexStream, _>(io::ErrorKind::NotFound.into()) };
        let request = Request::get("/").body(String::new()).unwrap();
        let error = send(connecting, request).await.err();
        assert_eq!(error, Some(HttpError::Unreachable("entity not found".to_owned())));
    }
}
