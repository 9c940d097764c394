//! Encoding of changes to Consul's keys.

use coffer_core::consul_kv::{KeyAction, KeyPrefix, KeyPut};
use coffer_core::id::ObjectId;
use coffer_core::name::SecretName;
use coffer_core::state::command::SecretAction;
use coffer_proto::stored;
use coffer_proto::stored::consul_key_action::Action as Stored;

use super::CodecError;
use super::common::{decode_sealed, encode_sealed};

pub(super) fn encode_action(action: &KeyAction) -> stored::ConsulKeyAction {
    let (cas, action) = match action {
        KeyAction::Put(put) => {
            let stored = stored::ConsulKeyPut {
                name: put.name.to_string(),
                id: put.id.to_string(),
                number: put.number,
                sealed: Some(encode_sealed(&put.sealed)),
                flags: put.flags,
                same_as: put.same_as,
            };
            (put.cas, Stored::Put(stored))
        }
        KeyAction::Delete(name, cas) => (*cas, Stored::Delete(name.to_string())),
        KeyAction::DeleteTree(prefix) => (None, Stored::DeleteTree(prefix.as_str().to_owned())),
    };
    stored::ConsulKeyAction { cas, action: Some(action) }
}

pub(super) fn decode_action(action: stored::ConsulKeyAction) -> Result<SecretAction, CodecError> {
    let stored::ConsulKeyAction { cas, action } = action;
    Ok(SecretAction::Consul(match action.ok_or(CodecError::UnknownAction)? {
        Stored::Put(put) => KeyAction::Put(Box::new(KeyPut {
            name: SecretName::parse_stored(&put.name)?,
            id: ObjectId::parse(&put.id)?,
            number: put.number,
            sealed: decode_sealed(put.sealed)?,
            flags: put.flags,
            cas,
            same_as: put.same_as,
        })),
        Stored::Delete(name) => KeyAction::Delete(SecretName::parse_stored(&name)?, cas),
        Stored::DeleteTree(prefix) => KeyAction::DeleteTree(
            KeyPrefix::parse(&prefix).map_err(|_| CodecError::Range { field: "prefix" })?,
        ),
    }))
}
