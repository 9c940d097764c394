//! Certificates for workloads.

mod api_port;
mod authority;
mod by_hand;
mod files;
mod servers;
mod shell;
mod specs;
mod teams;
mod verifiers;
mod volumes;
