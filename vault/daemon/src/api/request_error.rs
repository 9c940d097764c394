//! Errors from validating API requests.

use coffer_core::keys::seal::ValueSizeError;
use coffer_core::labels::LabelsError;
use coffer_core::limits::BATCH_MAX;
use coffer_core::name::NameError;
use coffer_core::secret::fields::FieldsError;
use coffer_core::secret::rotation::ScheduleError;
use coffer_core::secret::{VersionLabelError, VersionLimitError};
use coffer_core::state::filter::FilterError;
use coffer_core::template::DriverError;
use coffer_service_spec::message::MessageError;

/// An error from validating a request.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("invalid argument: {field} is missing")]
    Missing { field: &'static str },
    #[error("invalid argument: a request ID must be 16 bytes")]
    Request,
    #[error("expected one name and one JSON object: change fields in one value at a time")]
    Merge,
    #[error(transparent)]
    Fields(#[from] FieldsError),
    #[error(transparent)]
    Name(#[from] NameError),
    #[error(transparent)]
    Labels(#[from] LabelsError),
    #[error(transparent)]
    Size(#[from] ValueSizeError),
    #[error(transparent)]
    VersionLabel(#[from] VersionLabelError),
    #[error(transparent)]
    VersionLimit(#[from] VersionLimitError),
    #[error(transparent)]
    Filter(#[from] FilterError),
    #[error("the request has {count} objects, but the limit is {BATCH_MAX}")]
    Batch { count: usize },
    #[error(transparent)]
    Schedule(#[from] ScheduleError),
    #[error("the secret has no rotation schedule yet; pass --rotate-every to set one")]
    NoInterval,
    /// Matches Swarm's error message.
    #[error("only updates to Labels are allowed")]
    OnlyLabels,
    #[error("configs cannot expire: omit the expiry settings, or store the value as a secret")]
    ConfigExpiry,
    #[error(transparent)]
    Message(#[from] MessageError),
    #[error(transparent)]
    Driver(#[from] DriverError),
}
