//! Waits for a canary rollout to finish, or for every task, container and systemd unit to receive
//! the new version.

use std::time::Duration;

use coffer_core::secret::Class;
use coffer_core::words::quoted;
use coffer_proto::v1;
use tokio::time::{Instant, sleep};

use super::holders;
use crate::client::{CallError, Client, RejectionKind};
use crate::out;
use crate::progress::ProgressLine;

pub(super) const CHECK_FIRST: Duration = Duration::from_millis(20);
pub(super) const CHECK_MAX: Duration = Duration::from_millis(500);
/// How long to wait before showing progress, so that quick rollouts print nothing.
pub(super) const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// The conditions to wait for.
#[derive(Clone, Copy)]
pub(super) struct Goal {
    pub canary: bool,
    pub holders: bool,
}

/// An error from waiting for a rotation.
#[derive(Debug, thiserror::Error)]
pub(super) enum WaitError {
    #[error("the new version is stored, but its progress is unknown")]
    Call(#[from] CallError),
    #[error("{name}: canary {outcome}. The current version is still v{current}")]
    Canary { name: String, outcome: String, current: u32 },
    #[error("{name}: v{version} was replaced while this command waited; v{current} is current")]
    Replaced { name: String, version: u32, current: u32 },
    #[error("{name}: v{version} is current, but not every holder has it:\n  {}", .lagging.join("\n  "))]
    Lagging { name: String, version: u32, lagging: Vec<String> },
    #[error(
        "{name}: the canary of v{version} is still running and will continue; to abort it, run: coffer {class} rollback {}", quoted(.name)
    )]
    CanaryRuns { class: Class, name: String, version: u32 },
}

/// The state of one rotation.
enum Progress {
    /// The rotation has finished. Holds the message to print.
    Done(String),
    /// The rotation is still in progress. Holds the progress message, and the error to return if
    /// the wait times out.
    Waiting(String, WaitError),
}

/// Waits for each object to reach `goal`. `rotated` pairs each name with its new version, or 0 if
/// the value was unchanged.
pub(super) async fn until(
    client: &Client,
    class: Class,
    rotated: &[(&str, u32)],
    goal: Goal,
    timeout: Duration,
) -> Result<(), WaitError> {
    let start = Instant::now();
    for (name, version) in rotated {
        let goal = Goal { canary: goal.canary && *version != 0, ..goal };
        let mut display = ProgressLine::on_stderr();
        let mut delay = CHECK_FIRST;
        if !goal.canary && !goal.holders {
            continue;
        }
        loop {
            let progress = match client.inspect_secret(class, name).await {
                Ok(secret) => check_progress(class, &secret, *version, goal)?,
                // Keep waiting while the managers are unavailable, because a rotation survives a
                // leader change.
                Err(error @ CallError::Refused { refusal: RejectionKind::Unavailable, .. }) => {
                    Progress::Waiting("waiting for the managers".to_owned(), error.into())
                }
                Err(error) => return Err(error.into()),
            };
            let (text, error) = match progress {
                Progress::Waiting(text, error) => (text, error),
                Progress::Done(text) => {
                    out::progress(format_args!("{name}: {text}")).ok();
                    break;
                }
            };
            if start.elapsed() >= timeout {
                return Err(error);
            }
            if start.elapsed() >= PROGRESS_DELAY {
                display.show(&format!("{name}: {text}")).ok();
            }
            sleep(delay).await;
            delay = CHECK_MAX.min(delay * 5 / 4);
        }
    }
    Ok(())
}

fn done_text(secret: &v1::Secret, goal: Goal) -> String {
    let version = secret.current;
    let others = secret.holders.iter().filter(|holder| holder.version != version);
    let has_standby =
        secret.versions.iter().flat_map(|version| &version.labels).any(|label| label == "standby");
    let holders = match others.map(holders::total).sum::<u64>() {
        _ if !goal.holders => format!("v{version} is current"),
        0 => format!("every holder has v{version}"),
        others if has_standby => format!(
            "v{version} is rolled out; other versions are held only as standby or pinned ({others})"
        ),
        pinned => format!(
            "v{version} is rolled out, except to holders pinned to another version ({pinned})"
        ),
    };
    match goal.canary {
        true if secret.holders.is_empty() => {
            format!("the canary tested nothing, because no task uses this value; {holders}")
        }
        true => format!("the canary passed; {holders}"),
        false => holders,
    }
}

fn check_progress(
    class: Class,
    secret: &v1::Secret,
    version: u32,
    goal: Goal,
) -> Result<Progress, WaitError> {
    let name = secret.spec().name.clone();
    let current = secret.current;
    let version = if version == 0 { current } else { version };
    if current != version {
        return match secret.canary.as_ref().filter(|canary| canary.version == version) {
            Some(canary) if canary.state == "running" => {
                let canary_holders =
                    secret.holders.iter().filter(|holder| holder.version == version);
                let count: u64 = canary_holders.map(holders::total).sum();
                let text = format!(
                    "watching the canary of v{version} (in use by {count} so far); Ctrl-C does not stop the canary"
                );
                Ok(Progress::Waiting(text, WaitError::CanaryRuns { class, name, version }))
            }
            Some(canary) if canary.state != "passed" => {
                Err(WaitError::Canary { name, outcome: holders::canary_text(canary), current })
            }
            Some(_) | None => Err(WaitError::Replaced { name, version, current }),
        };
    }
    let blind_spots = secret.blind_spots.iter().map(|text| out::printable(text));
    let lagging: Vec<_> =
        holders::lagging_lines(&secret.lagging).into_iter().chain(blind_spots).collect();
    let Some(first) = lagging.first().filter(|_| goal.holders) else {
        return Ok(Progress::Done(done_text(secret, goal)));
    };
    let text = match secret.lagging.len() {
        0 | 1 => format!("waiting: {first}"),
        count => format!("waiting for {count} holders, including {first}"),
    };
    let error = WaitError::Lagging { name, version, lagging };
    if secret.lagging.iter().any(|holder| holder.has_failed) {
        Err(error)
    } else {
        Ok(Progress::Waiting(text, error))
    }
}
