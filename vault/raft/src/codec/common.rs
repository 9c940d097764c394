//! Encoding of fields shared by several messages.

use std::sync::Arc;

use coffer_core::id::ObjectId;
use coffer_core::keys::seal::{Epoch, Sealed};
use coffer_core::labels::Labels;
use coffer_core::node::{KeyPin, Role};
use coffer_core::secret::{Class, Meta};
use coffer_core::service::task::{TaskState, TaskStatus};
use coffer_core::time::Timestamp;
use coffer_proto::stored;
use prost::bytes::Bytes;

use super::command::decode_all;
use super::{CodecError, required};

/// Looks up the on-disk number of a variant.
pub(super) fn variant_to_number<T: Copy + PartialEq>(table: &[(T, u32)], variant: T) -> u32 {
    let row = table.iter().find(|(candidate, _)| *candidate == variant);
    row.expect("every variant has a number").1
}

pub(super) fn variant_from_number<T: Copy>(
    field: &'static str,
    table: &[(T, u32)],
    number: u32,
) -> Result<T, CodecError> {
    let row = table.iter().find(|(_, candidate)| *candidate == number);
    row.map(|(variant, _)| *variant).ok_or(CodecError::Range { field })
}

/// Parses every text of a repeated field. An error names the field, but not the text.
pub(super) fn parse_all<T, E, C: FromIterator<T>>(
    field: &'static str,
    texts: &[String],
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<C, CodecError> {
    texts.iter().map(|text| parse(text).map_err(|_| CodecError::Range { field })).collect()
}

/// Parses an optional field. An error names the field, but not the text.
pub(super) fn parse_optional<T, E>(
    field: &'static str,
    text: Option<&str>,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Option<T>, CodecError> {
    text.map(parse).transpose().map_err(|_| CodecError::Range { field })
}

/// Returns `None` for an empty string, which is how protobuf stores an absent one.
pub(super) fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

pub(super) fn encode_labels(labels: &Labels) -> stored::Labels {
    stored::Labels { labels: labels.as_map().clone() }
}

pub(super) fn encode_meta(meta: Meta) -> stored::Meta {
    stored::Meta {
        version_index: meta.version_index,
        created_at: meta.created_at.nanos(),
        updated_at: meta.updated_at.nanos(),
    }
}

pub(super) fn decode_meta(meta: Option<stored::Meta>) -> Result<Meta, CodecError> {
    let meta = required("meta", meta)?;
    Ok(Meta {
        version_index: meta.version_index,
        created_at: Timestamp::from_nanos(meta.created_at),
        updated_at: Timestamp::from_nanos(meta.updated_at),
    })
}

pub(super) fn encode_sealed(sealed: &Sealed) -> stored::Sealed {
    stored::Sealed {
        epoch: sealed.epoch.0,
        nonce: sealed.nonce.to_vec(),
        text: Bytes::from_owner(Arc::clone(&sealed.text)),
    }
}

pub(super) fn decode_sealed(sealed: Option<stored::Sealed>) -> Result<Sealed, CodecError> {
    let sealed = required("sealed value", sealed)?;
    let nonce = sealed.nonce.as_slice().try_into();
    let nonce = nonce.map_err(|_| CodecError::Range { field: "nonce" })?;
    Ok(Sealed { epoch: Epoch(sealed.epoch), nonce, text: sealed.text.as_ref().into() })
}

pub(super) fn encode_class(class: Class) -> u32 {
    match class {
        Class::Secret => 0,
        Class::Config => 1,
    }
}

pub(super) fn decode_class(number: u32) -> Result<Class, CodecError> {
    match number {
        0 => Ok(Class::Secret),
        1 => Ok(Class::Config),
        _ => Err(CodecError::Range { field: "class" }),
    }
}

pub(super) fn encode_status(status: &TaskStatus) -> stored::TaskStatus {
    stored::TaskStatus {
        state: status.state.number(),
        at: status.at.nanos(),
        error: status.error.clone(),
        exit_code: status.exit_code,
        container: status.container.as_deref().map(coffer_service_spec::message::encode_container),
    }
}

pub(super) fn decode_status(status: stored::TaskStatus) -> Result<TaskStatus, CodecError> {
    let container =
        status.container.map(coffer_service_spec::message::decode_container).transpose()?;
    Ok(TaskStatus {
        state: decode_state(status.state)?,
        at: Timestamp::from_nanos(status.at),
        error: status.error,
        exit_code: status.exit_code,
        container: container.map(Arc::new),
    })
}

pub(super) fn decode_pin(bytes: &[u8]) -> Result<KeyPin, CodecError> {
    bytes.try_into().map(KeyPin).map_err(|_| CodecError::Range { field: "pin" })
}

pub(crate) fn encode_role(role: Role) -> u32 {
    match role {
        Role::Worker => 0,
        Role::Manager => 1,
    }
}

pub(crate) fn decode_role(number: u32) -> Result<Role, CodecError> {
    match number {
        0 => Ok(Role::Worker),
        1 => Ok(Role::Manager),
        _ => Err(CodecError::Range { field: "role" }),
    }
}

pub(super) fn decode_canary(tasks: u32) -> Result<u8, CodecError> {
    u8::try_from(tasks).map_err(|_| CodecError::Range { field: "canary" })
}

pub(super) fn decode_state(number: i32) -> Result<TaskState, CodecError> {
    TaskState::from_number(number).ok_or(CodecError::Range { field: "task state" })
}

pub(super) fn encode_versions(versions: &[(ObjectId, u32)]) -> stored::Rotated {
    let to_stored =
        |(id, number): &(ObjectId, u32)| stored::RotatedOne { id: id.to_string(), number: *number };
    stored::Rotated { versions: versions.iter().map(to_stored).collect() }
}

pub(super) fn decode_versions(
    rotated: stored::Rotated,
) -> Result<Vec<(ObjectId, u32)>, CodecError> {
    decode_all(rotated.versions, |version| Ok((ObjectId::parse(&version.id)?, version.number)))
}
