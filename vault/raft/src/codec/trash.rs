//! Encoding of deleted secrets, and of the commands that undelete, purge, rename and copy secrets.

use std::sync::Arc;

use coffer_core::id::ObjectId;
use coffer_core::name::SecretName;
use coffer_core::secret::Class;
use coffer_core::secret::trash::{DeletedSecret, TrashChange, TrashStep};
use coffer_core::state::command::{NewObject, SecretAction};
use coffer_proto::stored;
use coffer_proto::stored::change_trash::Step;
use coffer_proto::stored::command::Action as Stored;

use super::access::subject_from;
use super::common::{driver_from, driver_to};
use super::new_value::{new_object_from, new_object_to};
use super::object::{versioned_from, versioned_to};
use super::{CodecError, required};

pub(super) fn deleted_to(deleted: &DeletedSecret) -> stored::DeletedSecret {
    stored::DeletedSecret {
        secret: Some(versioned_to(Class::Secret, &deleted.secret)),
        driver: deleted.driver.as_ref().map(|driver| driver_to(None, driver)),
    }
}

pub(super) fn deleted_from(deleted: stored::DeletedSecret) -> Result<DeletedSecret, CodecError> {
    Ok(DeletedSecret {
        secret: versioned_from(required("secret", deleted.secret)?)?,
        driver: deleted.driver.as_ref().map(driver_from).transpose()?.map(Arc::new),
    })
}

pub(super) fn change_to(change: &TrashChange) -> Stored {
    let step = match &change.step {
        TrashStep::Undelete => Step::Undelete(stored::Blank {}),
        TrashStep::Purge => Step::Purge(stored::Blank {}),
        TrashStep::Expire => Step::Expire(stored::Blank {}),
        TrashStep::MakeRoom(writer) => {
            Step::MakeRoom(writer.as_ref().map(ToString::to_string).unwrap_or_default())
        }
    };
    let ids = change.ids.iter().map(ToString::to_string).collect();
    Stored::ChangeTrash(stored::ChangeTrash { ids, seen: change.seen, step: Some(step) })
}

pub(super) fn change_from(change: stored::ChangeTrash) -> Result<SecretAction, CodecError> {
    let step = match change.step.ok_or(CodecError::UnknownAction)? {
        Step::Undelete(_) => TrashStep::Undelete,
        Step::Purge(_) => TrashStep::Purge,
        Step::Expire(_) => TrashStep::Expire,
        Step::MakeRoom(writer) if writer.is_empty() => TrashStep::MakeRoom(None),
        Step::MakeRoom(writer) => TrashStep::MakeRoom(Some(subject_from(&writer)?)),
    };
    let ids = change.ids.iter().map(|id| ObjectId::parse(id)).collect::<Result<_, _>>()?;
    Ok(SecretAction::Trash(TrashChange { ids, seen: change.seen, step }))
}

pub(super) fn rename_to(id: ObjectId, name: &SecretName) -> Stored {
    Stored::RenameSecret(stored::RenameSecret { id: id.to_string(), name: name.to_string() })
}

pub(super) fn rename_from(rename: &stored::RenameSecret) -> Result<SecretAction, CodecError> {
    Ok(SecretAction::Rename(ObjectId::parse(&rename.id)?, SecretName::parse(&rename.name)?))
}

pub(super) fn copy_to((source, number): (ObjectId, u32), copy: &NewObject) -> Stored {
    let source = source.to_string();
    let copy = Some(new_object_to(copy));
    Stored::CopySecret(stored::CopySecret { source, number, copy })
}

pub(super) fn copy_from(stored: stored::CopySecret) -> Result<SecretAction, CodecError> {
    let copy = new_object_from(required("copy", stored.copy)?)?;
    Ok(SecretAction::Copy((ObjectId::parse(&stored.source)?, stored.number), Box::new(copy)))
}
