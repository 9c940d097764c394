//! Tests of whole programs and their disks. They share one binary because cargo runs test binaries
//! sequentially, which would leave cores idle during each binary's slowest test. To run one module,
//! use `cargo test -p coffer-tests --test system cluster::`. CONTRIBUTING.md explains the tiers.

mod access;
mod attacks;
mod backup;
mod certs;
mod cli;
mod cluster;
mod console;
mod consul;
mod crash;
mod daemon;
mod damage;
mod engine;
mod faults;
mod golden;
mod guides;
mod infrastructure;
mod kernels;
mod leaks;
mod lock;
mod metrics;
mod operations;
mod packaging;
mod planted;
mod production;
mod secrets;
mod soak;
mod tasks;
mod unattended;
mod upgrade;
mod vault_api;
mod volumes;
