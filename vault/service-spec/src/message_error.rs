//! Errors from decoding a service spec message.

use coffer_core::id::IdError;
use coffer_core::labels::LabelsError;
use coffer_core::name::{NameError, TargetError, VariableNameError};
use coffer_core::secret::VersionLabelError;
use coffer_core::secret::fields::FieldsError;
use coffer_core::service::{
    CertificateGrantError, ImageError, Keyword, PlacementError, TaskSpecError,
};
use coffer_proto::bound::BoundError;

/// An error from decoding a service spec message.
#[derive(Debug, thiserror::Error)]
pub enum MessageError {
    #[error("cannot decode the service spec")]
    Bound(#[from] BoundError),
    #[error("invalid service: {field} is missing or not supported")]
    Range { field: &'static str },
    #[error("malformed secret reference: {0}")]
    Id(#[from] IdError),
    #[error(transparent)]
    Field(#[from] FieldsError),
    #[error(transparent)]
    Network(#[from] coffer_core::service::NetworkError),
    #[error(transparent)]
    Name(#[from] NameError),
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Labels(#[from] LabelsError),
    #[error(transparent)]
    Task(#[from] TaskSpecError),
    #[error(transparent)]
    Certificate(#[from] CertificateGrantError),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error(transparent)]
    Version(#[from] VersionLabelError),
    #[error(transparent)]
    Variable(#[from] VariableNameError),
    #[error(transparent)]
    Folder(#[from] coffer_core::environment::FolderError),
}

pub(crate) fn decode_keyword<T: Keyword>(
    field: &'static str,
    number: u32,
) -> Result<T, MessageError> {
    T::from_number(number).ok_or(MessageError::Range { field })
}
