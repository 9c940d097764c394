//! Certificates for workloads.

mod files;
mod servers;
mod specs;
mod teams;
mod volumes;
mod api_port;
mod api_port;
mod servers;
mod specs;
