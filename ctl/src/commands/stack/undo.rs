//! Tracks a deploy's changes and rolls them back if a later one is rejected.
//!
//! Only changes that the cluster has acknowledged are recorded. An object is not rolled back if
//! another client has modified it in the meantime.

use coffer_core::secret::Class;
use coffer_proto::v1;
use coffer_service_spec::Service;

use crate::client::{CallError, Client, Labels, MetadataChange, RejectionKind};
use crate::exit::Failure;

/// A change that the cluster has acknowledged during a deployment.
pub(super) enum AppliedChange {
    CreatedValue {
        class: Class,
        name: String,
        id: String,
    },
    Labeled {
        class: Class,
        before: Box<v1::Secret>,
        labels: Labels,
    },
    /// The rotations from one request, which are also rolled back together.
    RotatedValue(Class, Vec<RotatedValue>),
    CreatedService {
        name: String,
        id: String,
    },
    UpdatedService(Box<Service>),
}

/// A secret or config that was rotated, with its old and new version numbers.
pub(super) struct RotatedValue {
    pub(super) name: String,
    pub(super) id: String,
    pub(super) before: u32,
    pub(super) added: u32,
}

/// An error from rolling back a change.
#[derive(Debug, thiserror::Error)]
enum UndoError {
    #[error("it has been modified since")]
    ChangedAgain,
    #[error("it is a job, and rolling back would rerun its previous version")]
    Job,
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Returns the current version number.
pub(super) fn current_version(value: &v1::Secret) -> Option<u32> {
    let is_current = |version: &&v1::Version| version.labels.iter().any(|label| label == "current");
    value.versions.iter().find(is_current).map(|version| version.number)
}

/// Rolls back the changes in reverse order, and adds each outcome to `failure`.
pub(super) async fn roll_back_all(
    client: &Client,
    applied: Vec<AppliedChange>,
    mut failure: Failure,
) -> Failure {
    let mut is_responsive = true;
    let mut is_fully_undone = true;

    for change in applied.iter().rev() {
        let description = change.text();
        // Stop calling an unresponsive daemon, since every call would time out.
        if !is_responsive {
            failure = failure.with_note(format!("Not rolled back: {description}"));
            continue;
        }

        let note = match change.undo(client).await {
            Ok(()) => format!("Rolled back: {description}"),
            Err(error) => {
                is_fully_undone = false;
                is_responsive = !is_unresponsive(&error);
                format!("Not rolled back: {description}: {error}")
            }
        };
        failure = failure.with_note(note);
    }

    if is_fully_undone {
        return failure;
    }
    failure.with_note("The stack is partly deployed: fix the error and deploy again.")
}

fn is_unresponsive(error: &UndoError) -> bool {
    match error {
        UndoError::Call(CallError::Refused { refusal, .. }) => {
            *refusal == RejectionKind::Unavailable
        }
        UndoError::Call(_) => true,
        UndoError::ChangedAgain | UndoError::Job => false,
    }
}

impl AppliedChange {
    fn text(&self) -> String {
        match self {
            Self::CreatedValue { class, name, .. } => format!("the new {class} {name}"),
            Self::Labeled { class, before, .. } => {
                format!("the new labels of {class} {}", before.spec().name)
            }
            Self::RotatedValue(class, values) => {
                let describe = |RotatedValue { name, before, added, .. }: &RotatedValue| {
                    format!("{class} {name} from version {before} to {added}")
                };
                let rotations: Vec<_> = values.iter().map(describe).collect();
                format!("the rotation of {}", rotations.join(", "))
            }
            Self::CreatedService { name, .. } => format!("the new service {name}"),
            Self::UpdatedService(before) => format!("the update of service {}", before.spec.name),
        }
    }

    async fn undo(&self, client: &Client) -> Result<(), UndoError> {
        match self {
            Self::CreatedValue { class, id, .. } => Ok(client.remove_secret(*class, id).await?),
            Self::Labeled { class, before, labels } => {
                let latest = client.inspect_secret(*class, &before.id).await?;
                if latest.spec().labels != *labels {
                    return Err(UndoError::ChangedAgain);
                }
                let labels = Some((before.spec().labels.clone(), latest.version_index));
                let change = MetadataChange { labels, version_limit: None, expiry: None };
                Ok(client.update_secret(*class, &latest.id, change).await?)
            }
            Self::RotatedValue(class, values) => rotate_back(client, *class, values).await,
            Self::CreatedService { id, .. } => Ok(client.remove_service(id).await?),
            Self::UpdatedService(before) if before.spec.is_job() => Err(UndoError::Job),
            Self::UpdatedService(before) => roll_back(client, before).await,
        }
    }
}

/// Reactivates the previous versions. The new versions are not destroyed, because a task may
/// already depend on one, for example to decrypt data that it has stored.
async fn rotate_back(
    client: &Client,
    class: Class,
    values: &[RotatedValue],
) -> Result<(), UndoError> {
    let mut versions = Vec::new();
    for RotatedValue { id, before, added, .. } in values {
        if current_version(&client.inspect_secret(class, id).await?) != Some(*added) {
            return Err(UndoError::ChangedAgain);
        }
        versions.push((id.clone(), before.to_string()));
    }
    Ok(client.activate_versions(class, versions, 0, true).await?)
}

async fn roll_back(client: &Client, before: &Service) -> Result<(), UndoError> {
    let latest = client.inspect_service(&before.id).await?;
    // There is nothing to do if the service has already rolled back automatically.
    if latest.spec == before.spec {
        return Ok(());
    }
    if latest.previous.as_deref() != Some(&before.spec) {
        return Err(UndoError::ChangedAgain);
    }
    Ok(client.rollback_service(&latest).await?)
}
