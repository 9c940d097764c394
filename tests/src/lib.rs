//! Shared helpers for end-to-end tests: the binaries, test nodes, and host inspection.
//!
//! Nothing here is specific to one test. Every wait has a deadline, and none depends on a fixed
//! sleep.

pub mod authority;
pub mod bad_disk;
pub mod binaries;
pub mod cluster;
pub mod console;
pub mod consul_api;
pub mod daemon;
pub mod databases;
pub mod disk;
pub mod engine;
pub mod faketime;
pub mod golden;
pub mod hosts;
pub mod http;
pub mod http2;
pub mod impostor;
pub mod keyfiles;
pub mod messages;
pub mod needs;
pub mod node;
pub mod operator;
pub mod packages;
pub mod peers;
pub mod processes;
pub mod programs;
pub mod proxy;
pub mod reader;
pub mod receiver;
pub mod registry;
pub mod run;
pub mod scratch;
pub mod stolen_root;
pub mod stranger;
pub mod supervisor;
pub mod trace;
pub mod unlock_tools;
pub mod vault_api;
pub mod wait;
pub mod warnings;
pub mod wire;

pub use authority::Authority;
pub use bad_disk::BadDisk;
pub use daemon::{Daemon, ExitedDaemon};
pub use impostor::Impostor;
pub use keyfiles::KeyFiles;
pub use node::Node;
pub use operator::Operator;
pub use run::Run;
pub use scratch::Scratch;
pub use stolen_root::StolenRoot;
pub use trace::Trace;
pub use wait::{assert_holds_for, wait_for, wait_until, wait_until_none, wait_until_stable};
pub use wire::Wire;
