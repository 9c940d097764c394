//! Encoding of deleted secrets, and of the commands that undelete, purge, rename and copy secrets.

use coffer_core::id::ObjectId;
use coffer_core::name::SecretName;
use coffer_core::secret::Class;
use coffer_core::secret::trash::{DeletedSecret, TrashChange, TrashStep};
use coffer_core::state::command::{NewObject, SecretAction};
use coffer_proto::stored;
use coffer_proto::stored::change_trash::Step;
use coffer_proto::stored::command::Action as Stored;

use super::access::decode_identity_name;
use super::new_value::{decode_new_object, encode_new_object};
use super::object::{decode_versioned, encode_versioned};
use super::{CodecError, required};

pub(super) fn encode_deleted(deleted: &DeletedSecret) -> stored::DeletedSecret {
    stored::DeletedSecret {
        secret: Some(encode_versioned(Class::Secret, &deleted.secret)),
        driver: None,
    }
}

pub(super) fn decode_deleted(deleted: stored::DeletedSecret) -> Result<DeletedSecret, CodecError> {
    Ok(DeletedSecret { secret: decode_versioned(required("secret", deleted.secret)?)? })
}

pub(super) fn encode_change(change: &TrashChange) -> Stored {
    let step = match &change.step {
        TrashStep::Undelete => Step::Undelete(stored::Blank {}),
        TrashStep::Purge => Step::Purge(stored::Blank {}),
        TrashStep::Expire => Step::Expire(stored::Blank {}),
        TrashStep::MakeRoom(writer) => {
            Step::MakeRoom(writer.as_ref().map_or_default(ToString::to_string))
        }
    };
    let ids = change.ids.iter().map(ToString::to_string).collect();
    Stored::ChangeTrash(stored::ChangeTrash { ids, seen: change.seen, step: Some(step) })
}

pub(super) fn decode_change(change: stored::ChangeTrash) -> Result<SecretAction, CodecError> {
    let step = match change.step.ok_or(CodecError::UnknownAction)? {
        Step::Undelete(_) => TrashStep::Undelete,
        Step::Purge(_) => TrashStep::Purge,
        Step::Expire(_) => TrashStep::Expire,
        Step::MakeRoom(writer) if writer.is_empty() => TrashStep::MakeRoom(None),
        Step::MakeRoom(writer) => TrashStep::MakeRoom(Some(decode_identity_name(&writer)?)),
    };
    let ids = change.ids.iter().map(|id| ObjectId::parse(id)).collect::<Result<_, _>>()?;
    Ok(SecretAction::Trash(TrashChange { ids, seen: change.seen, step }))
}

pub(super) fn encode_rename(id: ObjectId, name: &SecretName) -> Stored {
    Stored::RenameSecret(stored::RenameSecret { id: id.to_string(), name: name.to_string() })
}

pub(super) fn decode_rename(rename: &stored::RenameSecret) -> Result<SecretAction, CodecError> {
    Ok(SecretAction::Rename(ObjectId::parse(&rename.id)?, SecretName::parse(&rename.name)?))
}

pub(super) fn encode_copy((source, number): (ObjectId, u32), copy: &NewObject) -> Stored {
    let source = source.to_string();
    let copy = Some(encode_new_object(copy));
    Stored::CopySecret(stored::CopySecret { source, number, copy })
}

pub(super) fn decode_copy(stored: stored::CopySecret) -> Result<SecretAction, CodecError> {
    let copy = decode_new_object(required("copy", stored.copy)?)?;
    Ok(SecretAction::Copy((ObjectId::parse(&stored.source)?, stored.number), Box::new(copy)))
}
