//! The code that the generated gRPC clients share. As in `server`, a call with a single request and
//! response uses the same copy of tonic's code as every other.

use std::marker::PhantomData;

use prost::bytes::Bytes;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::{Stream, StreamExt};
use tonic::codegen::{Body as HttpBody, StdError};
use tonic::{Request, Response, Status, Streaming};

use crate::Reply;
use crate::codec::{Decode, Encode, MessageCodec, Outgoing, UNDECODED, decode};

/// A call's path, with the types of its request and response. Either may be `Streaming`.
pub struct Method<In, Out> {
    path: &'static str,
    types: PhantomData<fn(In) -> Out>,
}

impl<In, Out> Method<In, Out> {
    pub(crate) const fn new(path: &'static str) -> Self {
        Self { path, types: PhantomData }
    }

    pub fn path(self) -> PathAndQuery {
        PathAndQuery::from_static(self.path)
    }
}

/// A connection that can carry gRPC calls, such as a `Channel`.
pub trait Transport:
    GrpcService<Body, ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError>> + Send + 'static>
{
}

impl<T> Transport for T where
    T: GrpcService<
            Body,
            ResponseBody: HttpBody<Data = Bytes, Error: Into<StdError>> + Send + 'static,
        >
{
}

pub async fn unary<Out: Decode>(
    grpc: &mut Grpc<impl Transport>,
    path: PathAndQuery,
    request: Request<impl Encode>,
) -> Reply<Out> {
    decode_response(unary_undecoded(grpc, path, request.map(Outgoing::new)).await?)
}

pub async fn server_streaming<Out: Decode>(
    grpc: &mut Grpc<impl Transport>,
    path: PathAndQuery,
    request: Request<impl Encode>,
) -> Reply<Streaming<Out>> {
    ready(grpc).await?;
    grpc.server_streaming(request.map(Outgoing::new), path, MessageCodec(decode)).await
}

pub async fn client_streaming<Out: Decode>(
    grpc: &mut Grpc<impl Transport>,
    path: PathAndQuery,
    request: Request<impl Stream<Item: Encode> + Send + 'static>,
) -> Reply<Out> {
    ready(grpc).await?;
    let request = request.map(|stream| stream.map(Outgoing::new));
    decode_response(grpc.client_streaming(request, path, UNDECODED).await?)
}

pub async fn streaming<Out: Decode>(
    grpc: &mut Grpc<impl Transport>,
    path: PathAndQuery,
    request: Request<impl Stream<Item: Encode> + Send + 'static>,
) -> Reply<Streaming<Out>> {
    ready(grpc).await?;
    let request = request.map(|stream| stream.map(Outgoing::new));
    grpc.streaming(request, path, MessageCodec(decode)).await
}

async fn unary_undecoded(
    grpc: &mut Grpc<impl Transport>,
    path: PathAndQuery,
    request: Request<Outgoing>,
) -> Reply<Bytes> {
    ready(grpc).await?;
    grpc.unary(request, path, UNDECODED).await
}

async fn ready(grpc: &mut Grpc<impl Transport>) -> Result<(), Status> {
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))
}

fn decode_response<M: Decode>(response: Response<Bytes>) -> Reply<M> {
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}
