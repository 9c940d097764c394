//! The API's traits with a default for every method, so that the fake implements only the calls
//! that the tests make.

#![allow(dead_code, reason = "the fake serves only some of the services")]

use coffer_proto::Reply;
use tonic::codegen::BoxStream;
use tonic::{Request, Status, Streaming};

/// An adapter from one of these traits to the server's trait of the same name.
pub(crate) struct WithDefaults<T>(pub(crate) T);

fn not_faked<Q, R>(_: Request<Q>) -> std::future::Ready<Reply<R>> {
    std::future::ready(Err(Status::unimplemented("only the system tests cover this call")))
}

include!("../../../../proto/src/generated/fakes.rs");
