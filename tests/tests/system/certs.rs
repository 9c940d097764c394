//! Certificates for workloads.

mod files;
mod servers;
mod specs;
mod teams;
mod volumes;
mod api_port;
mod api_port;
mod authority;
mod by_hand;
mod servers;
mod shell;
mod specs;
mod verifiers;
