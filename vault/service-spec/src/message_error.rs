//! Why a message is no specification.

use coffer_core::id::IdError;
use coffer_core::labels::LabelsError;
use coffer_core::name::{NameError, TargetError, VariableNameError};
use coffer_core::secret::VersionLabelError;
use coffer_core::service::{ImageError, PlacementError, TaskSpecError, Word};
use coffer_proto::bound::BoundError;

/// What is wrong with it.
#[derive(Debug, thiserror::Error)]
pub enum MessageError {
    #[error("a specification that does not read")]
    Bound(#[from] BoundError),
    #[error("{field} of a service is not known here")]
    Range { field: &'static str },
    #[error("malformed secret reference: {0}")]
    Id(#[from] IdError),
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
    Image(#[from] ImageError),
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error(transparent)]
    Version(#[from] VersionLabelError),
    #[error(transparent)]
    Variable(#[from] VariableNameError),
}

pub(crate) fn word<T: Word>(field: &'static str, number: u32) -> Result<T, MessageError> {
    T::of_number(number).ok_or(MessageError::Range { field })
}
