//! The API that operators and their tools call, over the Unix socket or the network.

mod access;
mod acme_keys;
pub(super) mod api_port;
mod audit;
pub(super) mod audit_scan;
mod backup;
mod cert_authority;
mod certificates;
mod certs;
mod events;
mod holders;
mod login;
pub(crate) mod logs;
mod nodes;
mod policy;
mod requests;
mod roots;
mod secrets;
mod services;
mod specs;
pub(crate) mod status;
mod subjects;
mod swarm;
mod tokens;
mod transfer;
mod trash;
mod trust;
