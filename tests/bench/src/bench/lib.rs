//! Code shared by the benchmark programs.

pub mod agents;
pub mod api;
pub mod app_starts;
pub mod applying;
pub mod consul;
pub mod creates;
pub mod daemon;
pub mod engine;
pub mod etcd;
pub mod failover;
pub mod figures;
pub mod handshakes;
pub mod load;
pub mod machine;
pub mod nodes;
pub mod openbao;
pub mod packages;
pub mod probes;
pub mod reader;
pub mod renewing;
pub mod rotating;
pub mod session;
pub mod signing;
pub mod slow_disk;
pub mod swarm;
pub mod vault;
pub mod wire;

/// An error that aborts a benchmark.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
