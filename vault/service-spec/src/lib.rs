//! Converts `coffer_core::service::ServiceSpec` to and from its two external forms: the protobuf
//! message used by the API, the log and nodes, and Docker's JSON. Add a new field to both `message`
//! and `docker`, or to `container` if it is a container option.
//!
//! `objects` writes Docker's JSON for secrets, configs and nodes, which the CLI and the daemon
//! share. `volume_report` encodes what nodes report about their volumes.

mod certificate;
mod container;
pub mod docker;
pub mod fields;
pub mod instance;
pub mod message;
mod message_error;
pub mod objects;
pub mod request_json;
mod service;
pub mod volume_report;

pub use service::Service;
