//! Certificates for workloads.
