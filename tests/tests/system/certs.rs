//! Certificates for workloads.

mod servers;
mod specs;
