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
    build_response(status, "text/plain; charset=utf-8", body.to_owned())
}

/// Builds a response in the Prometheus text format.
pub(super) fn metrics(body: String) -> TextResponse {
    build_response(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", body)
}

fn build_response(status: StatusCode, content_type: &'static str, body: String) -> TextResponse {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Serves until `stop` completes, then aborts all connections. Accept errors are not fatal.
pub(super) async fn serve<F, A>(
    listener: TcpListener,
    handler: Arc<F>,
    stop: impl Future<Output = ()>,
) where
    F: Fn(String) -> A + Send + Sync + 'static,
    A: Future<Output = TextResponse> + Send,
{
    let mut connections = JoinSet::new();
    tokio::select! {
        () = accept(&listener, handler, &mut connections) => {}
        () = stop => {}
    }
    connections.shutdown().await;
}

/// Accepts connections forever, and serves each one in a task that is added to `connections`.
async fn accept<F, A>(listener: &TcpListener, handler: Arc<F>, connections: &mut JoinSet<()>)
where
    F: Fn(String) -> A + Send + Sync + 'static,
    A: Future<Output = TextResponse> + Send,
{
    let response_permits = Arc::new(Semaphore::new(RESPONSES_MAX));
    let open_permits = Arc::new(Semaphore::new(OPEN_MAX));
    // One sender for each connection that can still be evicted, oldest first.
    let mut evictors: VecDeque<oneshot::Sender<()>> = VecDeque::new();

    loop {
        let Ok(permit) = Arc::clone(&open_permits).acquire_owned().await else { return };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a metrics connection");
                sleep(ACCEPT_RETRY).await;
                continue;
            }
        };

        // Forget the connections that have finished. If too many remain, evict the oldest, so that
        // idle clients cannot lock out a scraper. Dropping its sender tells its task to close it.
        while connections.try_join_next().is_some() {}
        evictors.retain(|evictor| !evictor.is_closed());
        if evictors.len() >= WAITING_MAX {
            evictors.pop_front();
        }
        let (evictor, evicted) = oneshot::channel();
        evictors.push_back(evictor);

        let handler = Arc::clone(&handler);
        let response_permits = Arc::clone(&response_permits);
        connections.spawn(async move {
            // Drop clients that are too slow to send the request or read the response.
            let exchange = serve_connection(stream, handler.as_ref(), &response_permits, evicted);
            timeout(REQUEST_TIMEOUT, exchange).await.ok();
            drop(permit);
        });
    }
}

/// Serves one request, unless the connection is evicted before its response has begun.
async fn serve_connection<F, A>(
    stream: TcpStream,
    handler: &F,
    response_permits: &Semaphore,
    evicted: oneshot::Receiver<()>,
) where
    F: Fn(String) -> A,
    A: Future<Output = TextResponse>,
{
    // Holds one of the `RESPONSES_MAX` permits until the whole response has been written.
    let permit = OnceLock::new();
    let respond = async |request: Request<Incoming>| {
        permit.set(response_permits.acquire().await).ok();
        if matches!(*request.method(), Method::GET | Method::HEAD) {
            return Ok::<_, Infallible>(handler(request.uri().path().to_owned()).await);
        }
        let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "");
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        Ok(response)
    };

    let exchange = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service_fn(respond));

    let eviction = async {
        // Nothing is ever sent: the signal is that the sender is dropped.
        evicted.await.ok();
        // A response that has begun may finish.
        if permit.get().is_some() {
            pending::<()>().await;
        }
    };

    tokio::select! {
        // A scraper that disconnects early is not worth logging.
        _ = exchange => {}
        () = eviction => {}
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
        let handler = Arc::new(|_: String| pending::<TextResponse>());
        let server = tokio::spawn(async move { serve(listener, handler, pending()).await });
        let mut waiting = JoinSet::new();
        for _ in 0..OPEN_MAX + 100 {
            waiting.spawn(send_request(TcpStream::connect(addr).await.unwrap()));
        }
        for closed in 0..OPEN_MAX + 100 - RESPONSES_MAX - WAITING_MAX {
            // This must happen well before the server's own timeout.
            let finished = timeout(REQUEST_TIMEOUT / 2, waiting.join_next()).await;
            assert!(finished.is_ok(), "{closed} were closed");
        }
        server.abort();
    }

    /// Sends a request and waits for the connection to close.
    async fn send_request(mut stream: TcpStream) {
        stream.write_all(b"GET /readyz HTTP/1.1\r\n\r\n").await.ok();
        stream.read_to_end(&mut Vec::new()).await.ok();
    }
}
