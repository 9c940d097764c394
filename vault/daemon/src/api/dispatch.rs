//! Routes a call to its service by path. tonic's general-purpose router does more boxing and
//! matching than a few fixed names need.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use coffer_core::limits::REQUEST_BYTES_MAX;
use coffer_proto::api;
use coffer_proto::server::Call;
use tonic::body::Body;
use tonic::codegen::BoxFuture;
use tonic::codegen::http::{Request, Response};
use tower::Service;

use super::errors;
use crate::node::Daemon;

/// The router for all API services. It does not compile unless the daemon implements every call.
#[derive(Clone)]
pub(super) struct Dispatch(pub Arc<Daemon>);

impl Service<Request<Body>> for Dispatch {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let call = Call::new(request, REQUEST_BYTES_MAX);
        api::route(Arc::clone(&self.0), call)
            .unwrap_or_else(|| Box::pin(async { Ok(errors::no_such_call().into_http()) }))
    }
}
