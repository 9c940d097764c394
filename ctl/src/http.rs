//! HTTP requests of the command line, with its deadline, its size limit and its error messages.

use std::io;
use std::time::Duration;

use hyper::{Request, StatusCode};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use crate::human::os_error;

/// What the program says that it is.
pub(crate) const AGENT: &str = concat!("coffer/", env!("CARGO_PKG_VERSION"));

/// A list or a secret comes at once, from wherever it is.
const ANSWER_DEADLINE: Duration = Duration::from_secs(30);

/// Bytes of an answer: a swarm lists its configs with their values, of which each has 1 MiB at most.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// What was answered.
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    body: coffer_http::Body,
}

/// Why there is no answer.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HttpError {
    #[error("it cannot be reached: {0}")]
    Unreachable(String),
    #[error("no proper answer: {0}")]
    Broken(String),
    #[error("no answer within {} seconds", ANSWER_DEADLINE.as_secs())]
    Late,
    #[error("an answer of more than {} MiB", ANSWER_BYTES_MAX >> 20)]
    TooLarge,
}

impl Answer {
    /// The answer as text; what is none reads as nothing.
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

/// Connects, then asks one question.
pub(crate) async fn ask<S>(
    connecting: impl Future<Output = io::Result<S>>,
    request: Request<String>,
) -> Result<Answer, HttpError>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let asking = async {
        let stream = connecting.await.map_err(|error| HttpError::unreachable(&error))?;
        let (head, body) = coffer_http::send(stream, request).await?.into_parts();
        Ok(Answer { status: head.status, body: coffer_http::read(body, ANSWER_BYTES_MAX).await? })
    };
    timeout(ANSWER_DEADLINE, asking).await.unwrap_or(Err(HttpError::Late))
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use static_assertions::assert_not_impl_any;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    assert_not_impl_any!(Answer: Debug, Clone, PartialEq);

    /// What comes of a question that is answered with these bytes.
    async fn answered(bytes: &str) -> Result<Answer, HttpError> {
        let (own, mut other) = duplex(1 << 10);
        let request = Request::get("/x").header("Host", "h").body(String::new()).unwrap();
        let answering = async {
            let mut asked = Vec::new();
            while !asked.ends_with(b"\r\n\r\n") {
                asked.push(other.read_u8().await.unwrap());
            }
            other.write_all(bytes.as_bytes()).await.unwrap();
            drop(other);
        };
        tokio::join!(ask(async { Ok(own) }, request), answering).0
    }

    #[tokio::test]
    async fn an_answer_is_whole_or_an_error() {
        let parts = "HTTP/1.1 404 Not Found\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n";
        let answer = answered(parts).await.unwrap();
        assert_eq!((answer.status.as_u16(), answer.text()), (404, "abc"));
        for broken in ["", "SSH-2.0\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab"] {
            let error = answered(broken).await.err();
            assert!(matches!(error, Some(HttpError::Broken(_))), "{broken}: {error:?}");
        }
    }

    #[tokio::test]
    async fn who_is_not_there_is_told_in_short_words() {
        let connecting =
            async { Err::<tokio::io::DuplexStream, _>(io::ErrorKind::NotFound.into()) };
        let request = Request::get("/").body(String::new()).unwrap();
        let error = ask(connecting, request).await.err();
        assert_eq!(error, Some(HttpError::Unreachable("entity not found".to_owned())));
    }
}
