//! An HTTP/1 server for scrapers and probes. It serves one request per connection, with limits on
//! size, time and concurrency. Request bodies are never read.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The maximum number of concurrent responses, enough for a few scrapers, a probe and a manual
/// request.
const RESPONSES_MAX: usize = 16;
/// The limit on connections that are sending a request or waiting for a response. Beyond it, the
/// oldest is closed.
const WAITING_MAX: usize = 64;
/// The limit on open connections, including those that are being closed. Further connections wait
/// in the kernel's backlog.
const OPEN_MAX: usize = RESPONSES_MAX + WAITING_MAX + 16;
/// The maximum size of a request's headers. Prometheus sends a few hundred bytes.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// The total time allowed for a request and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a failed accept, which allows time for resources such as descriptors to be
/// freed.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

pub(super) type TextResponse = Response<String>;

/// Builds a plain-text response.
pub(super) fn text(status: StatusCode, body: &str) -> TextResponse {
    answer(status, "text/plain; charset=utf-8", body.to_owned())
}

/// Builds a response in the Prometheus text format.
pub(super) fn metrics(body: String) -> TextResponse {
    answer(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", body)
}

fn answer(status: StatusCode, kind: &'static str, body: String) -> TextResponse {
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    answer.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    answer
}

/// Serves until `stop` completes, then aborts all connections. Accept errors are not fatal.
pub(super) async fn serve<F, A>(
    listener: TcpListener,
    answer: Arc<F>,
    stop: impl Future<Output = ()>,
) where
    F: Fn(String) -> A + Send + Sync + 'static,
    A: Future<Output = TextResponse> + Send,
{
    let mut serving = JoinSet::new();
    tokio::select! {
        () = accept(&listener, answer, &mut serving) => {}
        () = stop => {}
    }
    serving.shutdown().await;
}

async fn accept<F, A>(listener: &TcpListener, answer: Arc<F>, serving: &mut JoinSet<()>)
where
    F: Fn(String) -> A + Send + Sync + 'static,
    A: Future<Output = TextResponse> + Send,
{
    let answers = Arc::new(Semaphore::new(RESPONSES_MAX));
    let open = Arc::new(Semaphore::new(OPEN_MAX));
    let mut asking: VecDeque<oneshot::Sender<()>> = VecDeque::new();
    loop {
        let Ok(permit) = Arc::clone(&open).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let answer = Arc::clone(&answer);
                let answers = Arc::clone(&answers);
                while serving.try_join_next().is_some() {}
                asking.retain(|one| !one.is_closed());
                if asking.len() >= WAITING_MAX {
                    // Dropping the sender tells the connection's task to close it.
                    asking.pop_front();
                }
                let (waits, given_up) = oneshot::channel();
                asking.push_back(waits);
                serving.spawn(async move {
                    // Drop clients that are too slow to send the request or read the response.
                    let exchange = serve_connection(stream, answer.as_ref(), &answers, given_up);
                    timeout(REQUEST_TIMEOUT, exchange).await.ok();
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a metrics connection");
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn serve_connection<F, A>(
    stream: TcpStream,
    answer: &F,
    answers: &Semaphore,
    given_up: oneshot::Receiver<()>,
) where
    F: Fn(String) -> A,
    A: Future<Output = TextResponse>,
{
    // Holds one of the `RESPONSES_MAX` permits until the whole response has been written.
    let place = OnceLock::new();
    let serve = async |request: Request<Incoming>| {
        place.set(answers.acquire().await).ok();
        if matches!(*request.method(), Method::GET | Method::HEAD) {
            return Ok::<_, Infallible>(answer(request.uri().path().to_owned()).await);
        }
        let mut refused = text(StatusCode::METHOD_NOT_ALLOWED, "");
        refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        Ok(refused)
    };
    let exchange = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service_fn(serve));
    let given_up = async {
        given_up.await.ok();
        if place.get().is_some() {
            pending::<()>().await;
        }
    };
    tokio::select! {
        // A scraper that disconnects early is not worth logging.
        _ = exchange => {}
        () = given_up => {}
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    // Covers case 53 in docs/attacks.md.
    #[tokio::test]
    async fn waiting_connections_are_limited() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let answer = Arc::new(|_: String| pending::<TextResponse>());
        let serving = tokio::spawn(async move { serve(listener, answer, pending()).await });
        let mut waiting = JoinSet::new();
        for _ in 0..OPEN_MAX + 100 {
            waiting.spawn(send_request(TcpStream::connect(addr).await.unwrap()));
        }
        for closed in 0..OPEN_MAX + 100 - RESPONSES_MAX - WAITING_MAX {
            // This must happen well before the server's own timeout.
            let one = timeout(REQUEST_TIMEOUT / 2, waiting.join_next()).await;
            assert!(one.is_ok(), "{closed} were closed");
        }
        serving.abort();
    }

    /// Sends a request and waits for the connection to close.
    async fn send_request(mut stream: TcpStream) {
        stream.write_all(b"GET /readyz HTTP/1.1\r\n\r\n").await.ok();
        stream.read_to_end(&mut Vec::new()).await.ok();
    }
}
