//! Encodes log entries and snapshot records as protobuf, and decodes them. Decoding validates
//! everything, including names and IDs. An unknown action stops the node instead of being skipped.

mod access;
mod acme;
pub(crate) mod audit;
mod backup;
mod command;
mod common;
mod consul_kv;
mod delivery;
mod exposure;
mod kv;
mod new_value;
mod node;
mod object;
mod outcome;
mod raft_peer;
mod registration;
mod root;
mod rotation;
mod service;
mod settings;
mod token;
mod trash;
mod webhook;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coffer_core::feature::Level;
use coffer_core::id::IdError;
use coffer_core::keys::seal::KeyDigest;
use coffer_core::labels::LabelsError;
use coffer_core::name::{NameError, TargetError};
use coffer_core::secret::{VersionLabelError, VersionLimitError};
use coffer_proto::bound::{self, BoundError};
use coffer_proto::stored;
use coffer_service_spec::message::MessageError;
use coffer_storage::log::Position;
use prost::Message;
use prost::bytes::Buf;

use super::types::{LogId, Member, Membership, Payload, Proposal, log_id, position};

pub(super) use command::{from_stored as command_from, to_stored as command_to};
pub(super) use object::{decode_record, restore, snapshot_records, snapshot_start_record};
pub(super) use outcome::{decode_outcome, encode_outcome};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// An error from decoding stored data.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("invalid stored data")]
    Bound(#[from] BoundError),
    #[error("{field} is missing")]
    Missing { field: &'static str },
    #[error("{field} is out of range")]
    Range { field: &'static str },
    #[error(
        "cofferd {VERSION} cannot read this data because a newer version wrote it. Upgrade this node to at least the version that the other managers run"
    )]
    UnknownAction,
    #[error(
        "the data needs feature level {needed}{}, but this is cofferd {VERSION}, which supports level {supported}. Run the newer version on this node",
        version_suffix(.version)
    )]
    NewerLevel { needed: Level, supported: Level, version: String },
    #[error("invalid ID")]
    Id(#[from] IdError),
    #[error("invalid name")]
    Name(#[from] NameError),
    #[error("invalid target path")]
    Target(#[from] TargetError),
    #[error("invalid service spec")]
    Spec(#[from] MessageError),
    #[error("invalid labels")]
    Labels(#[from] LabelsError),
    #[error("invalid version label")]
    VersionLabel(#[from] VersionLabelError),
    #[error("invalid version limit")]
    VersionLimit(#[from] VersionLimitError),
}

/// Formats the part of the error message that names the cofferd version, if one was recorded.
fn version_suffix(version: &str) -> String {
    if version.is_empty() { String::new() } else { format!(" of cofferd {version}") }
}

/// Encodes a feature level. Nearly every command has the first level, so that is encoded as 0,
/// which takes no space in protobuf.
fn encode_level(level: Level) -> u32 {
    if level == Level::FIRST { 0 } else { level.0 }
}

/// Decodes a feature level, and rejects it if this build does not support it. `version` is a
/// release that supports the level, for use in the error message.
fn decode_level(stored: u32, version: &str, supported: Level) -> Result<Level, CodecError> {
    let required = Level(stored).max(Level::FIRST);
    if required > supported {
        let version = version.to_owned();
        return Err(CodecError::NewerLevel { needed: required, supported, version });
    }
    Ok(required)
}

/// Encodes an optional data key digest.
pub(super) fn encode_digest(digest: Option<KeyDigest>) -> Vec<u8> {
    digest.map_or_else(Vec::new, |KeyDigest(digest)| digest.to_vec())
}

fn decode_digest(bytes: &[u8]) -> Result<Option<KeyDigest>, CodecError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let digest = bytes.try_into().map_err(|_| CodecError::Range { field: "digest" })?;
    Ok(Some(KeyDigest(digest)))
}

/// Unwraps a required field.
pub(super) fn required<T>(field: &'static str, value: Option<T>) -> Result<T, CodecError> {
    value.ok_or(CodecError::Missing { field })
}

pub(super) fn encode_id(id: &LogId) -> stored::LogId {
    let Position { term, node, index } = position(id);
    stored::LogId { term, node, index }
}

pub(super) fn decode_id(stored::LogId { term, node, index }: stored::LogId) -> LogId {
    log_id(Position { term, node, index })
}

/// Encodes an entry's payload.
pub(super) fn encode_payload(payload: &Payload) -> Vec<u8> {
    let payload = match payload {
        Payload::Blank => stored::entry::Payload::Blank(stored::Blank {}),
        Payload::Normal(Proposal(command)) => {
            stored::entry::Payload::Command(command::to_stored(command))
        }
        Payload::Membership(membership) => {
            stored::entry::Payload::Membership(encode_membership(membership))
        }
    };
    stored::Entry { payload: Some(payload) }.encode_to_vec()
}

/// Decodes an entry's payload.
pub(super) fn decode_payload(bytes: impl Buf) -> Result<Payload, CodecError> {
    decode_payload_up_to(Level::max_supported(), bytes)
}

/// Like `decode_payload`, but acts as a build that supports feature levels only up to `supported`.
fn decode_payload_up_to(supported: Level, bytes: impl Buf) -> Result<Payload, CodecError> {
    let entry: stored::Entry = bound::decode_stored(bytes)?;
    Ok(match entry.payload.ok_or(CodecError::UnknownAction)? {
        stored::entry::Payload::Blank(_) => Payload::Blank,
        stored::entry::Payload::Command(command) => {
            Payload::Normal(Proposal(Arc::new(command::from_stored(command, supported)?)))
        }
        stored::entry::Payload::Membership(membership) => {
            Payload::Membership(decode_membership(Some(membership))?)
        }
    })
}

pub(super) fn encode_membership(membership: &Membership) -> stored::Membership {
    let configs = membership.get_joint_config().iter();
    let members = membership.nodes().map(|(id, member)| {
        let Member { node_id, addr, keys } = member.clone();
        let keys = keys.iter().map(|key| key.0.to_vec()).collect();
        (*id, stored::Member { node_id, addr, keys })
    });
    stored::Membership {
        configs: configs
            .map(|ids| stored::VoterSet { ids: ids.iter().copied().collect() })
            .collect(),
        members: members.collect(),
    }
}

pub(super) fn decode_membership(
    membership: Option<stored::Membership>,
) -> Result<Membership, CodecError> {
    let membership = required("membership", membership)?;
    let configs = membership.configs.into_iter();
    let configs = configs.map(|set| set.ids.into_iter().collect::<BTreeSet<_>>()).collect();
    let members = membership.members.into_iter().map(|(id, member)| {
        let stored::Member { node_id, addr, keys } = member;
        let keys = keys.iter().map(|key| common::decode_pin(key)).collect::<Result<_, _>>()?;
        Ok((id, Member { node_id, addr, keys }))
    });
    let members: BTreeMap<u64, Member> = members.collect::<Result<_, CodecError>>()?;
    Membership::new(configs, members).map_err(|_| CodecError::Range { field: "membership" })
}

#[cfg(test)]
pub(super) mod tests;
