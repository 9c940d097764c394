//! Consensus, built on openraft with Coffer's log, snapshots and types. No other crate refers to
//! openraft.

pub mod adopt;
mod batcher;
mod codec;
mod config;
mod conflict;
mod consensus;
mod deadline;
mod digests;
pub mod events;
mod followers;
mod history;
mod housekeeping;
mod leader_changes;
mod leadership;
mod machine;
mod members;
mod network;
mod reads;
mod recover;
mod start;
mod store;
mod types;

/// The log target that openraft uses.
pub const LOG_TARGET: &str = "openraft";

pub use adopt::{IncompleteError, adopt};
pub use codec::CodecError;
pub use codec::audit::{decode_report as audit_report_from, encode_report as audit_report_to};
pub use consensus::{Consensus, ConsensusOptions, ProposeError};
pub use deadline::with_call_deadline;
pub use digests::Digests;
pub use history::LogTip;
pub use machine::{RestoreError, View, ViewReader};
pub use members::{MemberChange, MemberChangeError, MemberStatus, RaftStatus};
pub use network::{RpcHandler, decode_data_keys, decode_tip, encode_data_keys, encode_tip};
pub use reads::Freshness;
pub use recover::{SalvagedState, Store};
pub use start::StartError;
pub use store::EntryError;

#[cfg(test)]
mod tests;
