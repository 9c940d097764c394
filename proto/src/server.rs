//! The code that the generated gRPC servers share.
//!
//! The servers that tonic generates contain a copy of its protocol code for every call. Here, only
//! decoding the request and calling the handler depend on the call.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{Context, Poll};

use prost::bytes::Bytes;
use tonic::body::Body;
use tonic::codegen::tokio_stream::{Stream, StreamExt};
use tonic::codegen::{BoxFuture, BoxStream, Service, http};
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status, Streaming};

use crate::Reply;
use crate::codec::{Decode, Encode, MessageCodec, Outgoing, UNDECODED, decode};

/// The HTTP response to a call, which reports errors in its gRPC status.
pub type ResponseFuture = BoxFuture<http::Response<Body>, Infallible>;

/// The calls of one service, as implemented by `T`.
pub trait Routes<T> {
    const NAME: &'static str;

    /// Passes a call to the method that its path names.
    fn route(handler: Arc<T>, call: Call) -> ResponseFuture;
}

/// A server for the service `R`.
pub struct Server<T, R> {
    handler: Arc<T>,
    limits: Limits,
    routes: PhantomData<R>,
}

#[derive(Clone, Copy, Default)]
struct Limits {
    request_bytes: Option<usize>,
    response_bytes: Option<usize>,
}

impl<T, R> Server<T, R> {
    pub fn new(handler: T) -> Self {
        Self::from_arc(Arc::new(handler))
    }

    pub fn from_arc(handler: Arc<T>) -> Self {
        Self { handler, limits: Limits::default(), routes: PhantomData }
    }

    /// Limits the size of a request. The default is 4 MiB.
    #[must_use]
    pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {
        self.limits.request_bytes = Some(bytes);
        self
    }

    /// Limits the size of a response. By default, there is no limit.
    #[must_use]
    pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {
        self.limits.response_bytes = Some(bytes);
        self
    }
}

impl<T, R> Clone for Server<T, R> {
    fn clone(&self) -> Self {
        Self { handler: Arc::clone(&self.handler), ..*self }
    }
}

impl<T, R: Routes<T>> NamedService for Server<T, R> {
    const NAME: &'static str = R::NAME;
}

impl<T, R: Routes<T>> Service<http::Request<Body>> for Server<T, R> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> ResponseFuture {
        R::route(Arc::clone(&self.handler), Call { request, limits: self.limits })
    }
}

/// A call whose body has not been read yet.
pub struct Call {
    request: http::Request<Body>,
    limits: Limits,
}

impl Call {
    pub fn new(request: http::Request<Body>, request_bytes_max: usize) -> Self {
        let limits = Limits { request_bytes: Some(request_bytes_max), response_bytes: None };
        Self { request, limits }
    }

    pub(crate) fn path(&self) -> &str {
        self.request.uri().path()
    }

    pub(crate) fn unimplemented(self) -> ResponseFuture {
        Box::pin(async { Ok(Status::unimplemented("").into_http()) })
    }

    pub(crate) fn unary<In: Decode, F: ReplyFuture<Outgoing>>(
        self,
        method: impl FnOnce(Request<In>) -> F + Send + 'static,
    ) -> ResponseFuture {
        self.serve_unary(Method::with_decoder(method))
    }

    pub(crate) fn server_streaming<In: Decode, F: ReplyFuture<BoxStream<Outgoing>>>(
        self,
        method: impl FnOnce(Request<In>) -> F + Send + 'static,
    ) -> ResponseFuture {
        self.serve_stream(Method::with_decoder(method))
    }

    pub(crate) fn client_streaming<In: Decode, F: ReplyFuture<Outgoing>>(
        self,
        method: impl FnOnce(Request<Streaming<In>>) -> F + Send + 'static,
    ) -> ResponseFuture {
        let method = Method::new(|request| Box::pin(method(request)));
        let mut grpc = self.grpc(MessageCodec(decode::<In>));
        Box::pin(async move { Ok(grpc.client_streaming(method, self.request).await) })
    }

    pub(crate) fn streaming<In: Decode, F: ReplyFuture<BoxStream<Outgoing>>>(
        self,
        method: impl FnOnce(Request<Streaming<In>>) -> F + Send + 'static,
    ) -> ResponseFuture {
        let method = Method::new(|request| Box::pin(method(request)));
        let mut grpc = self.grpc(MessageCodec(decode::<In>));
        Box::pin(async move { Ok(grpc.streaming(method, self.request).await) })
    }

    fn serve_unary(self, method: Method<Bytes, Outgoing>) -> ResponseFuture {
        let mut grpc = self.grpc(UNDECODED);
        Box::pin(async move { Ok(grpc.unary(method, self.request).await) })
    }

    fn serve_stream(self, method: Method<Bytes, BoxStream<Outgoing>>) -> ResponseFuture {
        let mut grpc = self.grpc(UNDECODED);
        Box::pin(async move { Ok(grpc.server_streaming(method, self.request).await) })
    }

    fn grpc<T: Send + 'static>(&self, codec: MessageCodec<T>) -> Grpc<MessageCodec<T>> {
        let mut grpc = Grpc::new(codec);
        if let Some(bytes) = self.limits.request_bytes {
            grpc = grpc.max_decoding_message_size(bytes);
        }
        if let Some(bytes) = self.limits.response_bytes {
            grpc = grpc.max_encoding_message_size(bytes);
        }
        grpc
    }
}

/// Erases the type of a method's response.
pub(crate) fn erase_message(result: Reply<impl Encode>) -> Reply<Outgoing> {
    Ok(result?.map(Outgoing::new))
}

/// Erases the type of a method's stream of responses.
pub(crate) fn erase_stream<S, M>(result: Reply<S>) -> Reply<BoxStream<Outgoing>>
where
    S: Stream<Item = Result<M, Status>> + Send + 'static,
    M: Encode,
{
    Ok(result?.map(|stream| -> BoxStream<_> {
        Box::pin(stream.map(|message| message.map(Outgoing::new)))
    }))
}

/// A method that is running.
pub(crate) trait ReplyFuture<T>: Future<Output = Reply<T>> + Send + 'static {}

impl<T, F: Future<Output = Reply<T>> + Send + 'static> ReplyFuture<T> for F {}

type BoxedReply<T> = BoxFuture<Response<T>, Status>;
type BoxedMethod<In, Out> = Box<dyn FnOnce(Request<In>) -> BoxedReply<Out> + Send>;

/// A method of a service, in the form that tonic calls.
struct Method<In, Out>(Option<BoxedMethod<In, Out>>);

impl<In, Out> Method<In, Out> {
    fn new(method: impl FnOnce(Request<In>) -> BoxedReply<Out> + Send + 'static) -> Self {
        Self(Some(Box::new(method)))
    }
}

impl<Out: 'static> Method<Bytes, Out> {
    fn with_decoder<In: Decode, F: ReplyFuture<Out>>(
        method: impl FnOnce(Request<In>) -> F + Send + 'static,
    ) -> Self {
        Self::new(|request| {
            let (metadata, extensions, bytes) = request.into_parts();
            match decode(bytes) {
                Ok(message) => Box::pin(method(Request::from_parts(metadata, extensions, message))),
                Err(status) => rejected(status),
            }
        })
    }
}

fn rejected<T: 'static>(status: Status) -> BoxedReply<T> {
    Box::pin(async { Err(status) })
}

impl<In, Out> Service<Request<In>> for Method<In, Out> {
    type Response = Response<Out>;
    type Error = Status;
    type Future = BoxedReply<Out>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<In>) -> BoxedReply<Out> {
        self.0.take().expect("tonic calls a method once per request")(request)
    }
}

#[cfg(test)]
mod tests;
