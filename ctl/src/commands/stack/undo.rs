//! What a deploy has changed so far, and how that is taken back when a later change is refused.
//!
//! Only what the cluster confirmed is noted, and only what is still as the deploy left it is taken back: somebody else may
//! have been at work meanwhile.

use coffer_core::secret::Class;
use coffer_proto::v1;
use coffer_service_spec::Service;

use crate::client::{CallError, Change, Client, Labels, Refusal};
use crate::exit::Failure;

/// One change that the cluster confirmed.
pub(super) enum Done {
    CreatedValue {
        class: Class,
        name: String,
        id: String,
    },
    Labelled {
        class: Class,
        before: Box<v1::Value>,
        labels: Labels,
    },
    /// Those of one request: they go back together, as they came.
    Rotated(Class, Vec<Rotated>),
    CreatedService {
        name: String,
        id: String,
    },
    UpdatedService(Box<Service>),
}

/// A secret or config with a new version.
pub(super) struct Rotated {
    pub(super) name: String,
    pub(super) id: String,
    pub(super) before: u32,
    pub(super) added: u32,
}

/// Why a change stays.
#[derive(Debug, thiserror::Error)]
enum UndoError {
    #[error("it was changed again meanwhile")]
    ChangedAgain,
    #[error("it is a job, and a rollback would run its former version again")]
    Job,
    #[error(transparent)]
    Call(#[from] CallError),
}

/// The number of the version that tasks read.
pub(super) fn current(value: &v1::Value) -> Option<u32> {
    let mut versions = value.versions.iter();
    versions.find(|one| one.labels.iter().any(|label| label == "current")).map(|one| one.number)
}

/// Takes back, the last change first, and adds to the failure what came of each.
pub(super) async fn take_back(client: &Client, done: Vec<Done>, mut failure: Failure) -> Failure {
    let mut is_answering = true;
    let mut is_whole = true;
    for change in done.iter().rev() {
        // Each further call would wait as long in vain.
        let undone = if is_answering { Some(change.undo(client).await) } else { None };
        is_whole &= matches!(undone, Some(Ok(())));
        let what = change.text();
        failure = failure.with_note(match undone {
            Some(Ok(())) => format!("Taken back: {what}"),
            Some(Err(error)) => {
                is_answering = !is_silence(&error);
                format!("Not taken back: {what}: {error}")
            }
            None => format!("Not taken back: {what}"),
        });
    }
    if is_whole {
        return failure;
    }
    failure.with_note("The stack is partly deployed: remove the cause, and deploy again.")
}

fn is_silence(error: &UndoError) -> bool {
    match error {
        UndoError::Call(CallError::Refused { refusal, .. }) => *refusal == Refusal::Unavailable,
        UndoError::Call(_) => true,
        UndoError::ChangedAgain | UndoError::Job => false,
    }
}

impl Done {
    fn text(&self) -> String {
        match self {
            Self::CreatedValue { class, name, .. } => format!("the new {class} {name}"),
            Self::Labelled { class, before, .. } => {
                format!("the new labels of {class} {}", before.spec().name)
            }
            Self::Rotated(class, all) => {
                let one = |Rotated { name, before, added, .. }: &Rotated| {
                    format!("{class} {name} from version {before} to {added}")
                };
                format!("the rotation of {}", all.iter().map(one).collect::<Vec<_>>().join(", "))
            }
            Self::CreatedService { name, .. } => format!("the new service {name}"),
            Self::UpdatedService(before) => format!("the update of service {}", before.spec.name),
        }
    }

    async fn undo(&self, client: &Client) -> Result<(), UndoError> {
        match self {
            Self::CreatedValue { class, id, .. } => Ok(client.remove_secret(*class, id).await?),
            Self::Labelled { class, before, labels } => {
                let now = client.inspect_secret(*class, &before.id).await?;
                if now.spec().labels != *labels {
                    return Err(UndoError::ChangedAgain);
                }
                let labels = Some((before.spec().labels.clone(), now.version_index));
                let change = Change { labels, version_limit: None };
                Ok(client.update_secret(*class, &now.id, change).await?)
            }
            Self::Rotated(class, all) => rotate_back(client, *class, all).await,
            Self::CreatedService { id, .. } => Ok(client.remove_service(id).await?),
            Self::UpdatedService(before) if before.spec.is_job() => Err(UndoError::Job),
            Self::UpdatedService(before) => roll_back(client, before).await,
        }
    }
}

/// The versions that were added stay: a task may have used them for something that lasts.
async fn rotate_back(client: &Client, class: Class, all: &[Rotated]) -> Result<(), UndoError> {
    let mut versions = Vec::new();
    for Rotated { id, before, added, .. } in all {
        if current(&client.inspect_secret(class, id).await?) != Some(*added) {
            return Err(UndoError::ChangedAgain);
        }
        versions.push((id.clone(), before.to_string()));
    }
    Ok(client.activate_versions(class, versions).await?)
}

async fn roll_back(client: &Client, before: &Service) -> Result<(), UndoError> {
    let now = client.inspect_service(&before.id).await?;
    // It may have gone back by itself.
    if now.spec == before.spec {
        return Ok(());
    }
    if now.previous.as_deref() != Some(&before.spec) {
        return Err(UndoError::ChangedAgain);
    }
    Ok(client.rollback_service(&now).await?)
}
