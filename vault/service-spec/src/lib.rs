//! The two other shapes of a service's specification, which is `coffer_core::service::ServiceSpec`: the message that calls,
//! log and nodes have, and Docker's JSON. A new field has its place in `message` and in `docker`, or both in
//! `container`.

mod container;
pub mod docker;
pub mod fields;
pub mod given;
pub mod message;
mod message_error;
pub mod objects;
mod service;

pub use service::Service;
