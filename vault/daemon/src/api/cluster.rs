//! The API that other nodes call on the node port.

mod assignments;
pub(super) mod audit;
pub(crate) mod ca;
pub(super) mod callers;
mod dispatcher;
mod engines;
pub(super) mod forged_certificates;
pub(super) mod leader_proxy;
pub(crate) mod log_broker;
pub(crate) mod peers;
mod probe;
pub(crate) mod reports;
mod task_message;
