//! A minimal HTTP/2 client connection. It is kept cheap because clients and servers compete for CPU
//! on one machine.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::uri::{Authority, Scheme};
use http::{Request, Response, Uri};
use http_body::{Body as _, Frame};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::body::Body;

/// The receive window per stream. The connection's window is a multiple of it.
const WINDOW: u32 = 1 << 20;

/// An HTTP/2 connection, shared between clones. Once it closes, every call fails.
#[derive(Clone)]
pub struct Wire {
    sender: SendRequest<Bytes>,
    scheme: Scheme,
    authority: Authority,
}

impl Wire {
    /// Performs the HTTP/2 handshake with `origin` over `stream`.
    pub async fn handshake<S>(stream: S, origin: &Uri) -> io::Result<Self>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW).initial_connection_window_size(16 * WINDOW);
        let (sender, connection) = builder.handshake(stream).await.map_err(io::Error::other)?;
        tokio::spawn(connection);
        let parts = origin.clone().into_parts();
        let (scheme, authority) =
            parts.scheme.zip(parts.authority).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Self { sender, scheme, authority })
    }
}

impl tower::Service<Request<Body>> for Wire {
    type Response = Response<ResponseBody>;
    type Error = h2::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.sender.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (mut parts, body) = request.into_parts();
        let mut uri = parts.uri.into_parts();
        (uri.scheme, uri.authority) = (Some(self.scheme.clone()), Some(self.authority.clone()));
        parts.uri = Uri::from_parts(uri).expect("a scheme, authority and path form a valid URI");
        let sent = self.sender.send_request(Request::from_parts(parts, ()), false);
        Box::pin(async move {
            let (response, stream) = sent?;
            send(body, stream).await?;
            Ok(response.await?.map(|body| ResponseBody { body, data_ended: false }))
        })
    }
}

/// Queues the whole request body at once, without waiting for flow control.
async fn send(mut body: Body, mut stream: SendStream<Bytes>) -> Result<(), h2::Error> {
    let mut last = Bytes::new();
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let data = frame.map_err(|_| h2::Reason::INTERNAL_ERROR)?.into_data();
        let previous = std::mem::replace(&mut last, data.unwrap_or_default());
        if !previous.is_empty() {
            stream.send_data(previous, false)?;
        }
    }
    stream.send_data(last, true)
}

/// A response body, including its trailers.
pub struct ResponseBody {
    body: RecvStream,
    data_ended: bool,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if !self.data_ended {
            if let Some(data) = ready!(self.body.poll_data(cx)) {
                let data = data?;
                self.body.flow_control().release_capacity(data.len())?;
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            self.data_ended = true;
        }
        let trailers = ready!(self.body.poll_trailers(cx))?;
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }
}
