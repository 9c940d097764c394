//! Certificates for workloads.

pub(crate) mod acme_client;
mod acme_clients;
mod acme_protocol;
mod api_port;
mod authority;
mod by_hand;
pub(crate) mod files;
mod servers;
pub(crate) mod shell;
mod specs;
mod teams;
mod verifiers;
