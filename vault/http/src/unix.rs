//! An HTTP client for local Unix sockets, used for the Docker Engine. Each request opens its own
//! connection.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Method, Request, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::{Body, HttpError};

/// The timeout for a request that should complete promptly.
const CALL_TIMEOUT: Duration = Duration::from_mins(1);
/// The maximum response size. A Docker Engine returns about 10 KiB per container.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
pub const JSON: &str = "application/json";

/// An error from a request over a Unix socket.
#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    #[error("cannot connect to {}", path.display())]
    Connect {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("cannot build the request")]
    Request(#[from] hyper::http::Error),
    /// An error response, with the server's own message.
    #[error("{text}")]
    Refused { status: StatusCode, text: String },
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("the response is not valid JSON")]
    Json(#[from] serde_json::Error),
    #[error("the response is missing {0}")]
    Missing(&'static str),
}

impl LocalError {
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status: StatusCode::NOT_FOUND, .. })
    }

    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Refused { status: StatusCode::CONFLICT, .. })
    }
}

/// A client for one Unix socket.
#[derive(Debug, Clone)]
pub struct UnixClient(Arc<Path>);

/// Percent-encodes text for Docker's API, leaving the colons in image names unchanged.
pub fn percent_encode_for_docker(text: &str) -> String {
    crate::percent_encode(text).replace("%3A", ":")
}

impl UnixClient {
    pub fn at(socket: PathBuf) -> Self {
        Self(socket.into())
    }

    pub fn socket(&self) -> &Path {
        &self.0
    }

    /// Returns the server's PID, as reported by the kernel.
    pub async fn server_pid(&self) -> Result<Option<i32>, LocalError> {
        let credentials = self.connect().await?.peer_cred();
        Ok(credentials.ok().and_then(|peer| peer.pid()))
    }

    async fn connect(&self) -> Result<UnixStream, LocalError> {
        let to_error = |source| LocalError::Connect { path: self.0.to_path_buf(), source };
        let connecting = timeout(CALL_TIMEOUT, UnixStream::connect(&self.0)).await;
        connecting.map_err(|_| LocalError::Timeout(CALL_TIMEOUT))?.map_err(to_error)
    }

    /// Sends a request and returns the response body as a stream.
    pub async fn open(
        &self,
        method: Method,
        path: &str,
        body: (&str, String),
    ) -> Result<Incoming, LocalError> {
        self.open_with(method, path, body, None).await
    }

    /// Like `open`, with an optional extra header, given as its name and value. A status other than
    /// 2xx is an error, which carries the server's message.
    pub async fn open_with(
        &self,
        method: Method,
        path: &str,
        (content_type, body): (&str, String),
        header: Option<(&str, &str)>,
    ) -> Result<Incoming, LocalError> {
        let stream = self.connect().await?;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, "docker")
            .header(USER_AGENT, concat!("cofferd/", env!("CARGO_PKG_VERSION")))
            .header(CONTENT_TYPE, content_type);
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }

        let response = crate::send(stream, request.body(body)?).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(response.into_body());
        }

        // Docker reports errors as `{"message": "..."}`. For any other body, report the status.
        let error_body = read(response.into_body()).await?;
        let error: Value = serde_json::from_slice(&error_body).unwrap_or_default();
        let text = match error["message"].as_str() {
            Some(message) => message.to_owned(),
            None => format!("the server responded with {status}"),
        };
        Err(LocalError::Refused { status, text })
    }

    /// Sends a request and reads the whole response within a time limit.
    pub async fn fetch(
        &self,
        method: Method,
        path: &str,
        body: (&str, String),
        time_limit: Duration,
    ) -> Result<Body, LocalError> {
        let exchange = async { read(self.open(method, path, body).await?).await };
        timeout(time_limit, exchange).await.map_err(|_| LocalError::Timeout(time_limit))?
    }

    /// Sends a JSON request with the default timeout. An empty response is returned as `Null`.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, LocalError> {
        let body = body.map_or_else(String::new, |body| body.to_string());
        let response = self.fetch(method, path, (JSON, body), CALL_TIMEOUT).await?;
        Ok(if response.is_empty() { Value::Null } else { serde_json::from_slice(&response)? })
    }

    /// Like `call`, but deserializes the response into `T`.
    pub async fn call_as<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<T, LocalError> {
        Ok(serde_json::from_value(self.call(method, path, body).await?)?)
    }
}

/// Reads a whole response body of at most `RESPONSE_BYTES_MAX` bytes.
pub async fn read(body: Incoming) -> Result<Body, LocalError> {
    Ok(crate::read(body, RESPONSE_BYTES_MAX).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_escapes_json_but_not_image_names() {
        assert_eq!(percent_encode_for_docker("a/b:1.2"), "a/b:1.2");
        assert_eq!(percent_encode_for_docker("{\"x\": [1&2]}"), "%7B%22x%22:%20%5B1%262%5D%7D");
    }
}
