//! Waits for a canary rollout to finish, or for every task, container and systemd unit to receive
//! the new version.

use std::time::Duration;

use coffer_core::secret::Class;
use coffer_core::words::quoted;
use coffer_proto::v1::{self, CanaryState, ChangeState};
use tokio::time::{Instant, sleep};

use super::holders;
use crate::args::WaitFor;
use crate::client::{CallError, Client, RejectionKind};
use crate::commands::verdict;
use crate::progress::ProgressLine;
use crate::{out, signals};

pub(super) const CHECK_FIRST: Duration = Duration::from_millis(20);
pub(super) const CHECK_MAX: Duration = Duration::from_millis(500);
/// How long to wait before showing progress, so that quick rollouts print nothing.
pub(super) const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// How long a signaled program gets to open the new version before it is reported as stale, and how
/// long a holder that was failing must stay up.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// How long an open by a program that watches its files may take to be reported.
const REPORT_TIME: Duration = Duration::from_secs(1);

const INTERRUPT_NOTE: &str = "(Ctrl-C only stops waiting)";

/// The conditions to wait for.
#[derive(Clone, Copy)]
pub(super) struct Goal {
    pub canary: bool,
    pub holders: Option<WaitFor>,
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
        "{name}: v{version} is current, but a holder is failing:\n  {}{advice}", .lagging.join("\n  ")
    )]
    Failing { name: String, version: u32, lagging: Vec<String>, advice: String },
    #[error(
        "{name}: the canary tested nothing, because no program was seen to open v{version}. Have the programs restarted or signaled on a rotation, or skip the test: coffer {class} activate {}@{version}", quoted(.name)
    )]
    Untested { class: Class, name: String, version: u32 },
    #[error(
        "{name}: the canary of v{version} is still running and will continue; to abort it, run: coffer {class} rollback {}", quoted(.name)
    )]
    CanaryRuns { class: Class, name: String, version: u32 },
}

/// The state of one rotation.
enum Progress {
    /// The rotation has finished. Holds the message to print, and the stale holders.
    Done(String, Vec<String>),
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
        if !goal.canary && goal.holders.is_none() {
            continue;
        }
        signals::explain_interrupt(format!("coffer {class} versions {}", quoted(name)));

        let mut was_failing = false;
        let mut finished_at = None;
        loop {
            let mut patience = Duration::ZERO;
            let progress = match client.inspect_secret(class, name).await {
                Ok(secret) => {
                    was_failing |= secret.holder_states.contains_key("failing");
                    patience = settle_time(&secret, was_failing);
                    check_progress(class, &secret, *version, goal)?
                }
                // Keep waiting while the managers are unavailable, because a rotation survives a
                // leader change.
                Err(error @ CallError::Refused { refusal: RejectionKind::Unavailable, .. }) => {
                    Progress::Waiting("waiting for the managers".to_owned(), error.into())
                }
                Err(error) => return Err(error.into()),
            };
            let (text, error) = match progress {
                Progress::Waiting(text, error) => (text, error),
                Progress::Done(..)
                    if goal.holders.is_some()
                        && finished_at.get_or_insert_with(Instant::now).elapsed() < patience =>
                {
                    sleep(CHECK_MAX / 5).await;
                    continue;
                }
                Progress::Done(text, stale) => {
                    stale.iter().try_for_each(|line| out::progress(format_args!("{line}"))).ok();
                    out::progress(format_args!("{name}: {text}")).ok();
                    break;
                }
            };
            finished_at = None;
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

/// Returns how long a finished rotation is watched before its result is printed.
fn settle_time(secret: &v1::Secret, was_failing: bool) -> Duration {
    if was_failing || secret.lagging.iter().any(|holder| holder.is_signaled) {
        SETTLE_TIME
    } else if secret.lagging.is_empty() {
        Duration::ZERO
    } else {
        REPORT_TIME
    }
}

fn done_text(secret: &v1::Secret, goal: Goal) -> String {
    let version = secret.current;
    let canary = match secret.canary.as_ref().filter(|canary| canary.version == version) {
        Some(canary) if canary.state() == CanaryState::Untested && secret.rotation.is_some() => {
            "the canary tested nothing; "
        }
        _ if goal.canary => "the canary passed; ",
        _ => "",
    };
    if goal.holders.is_none() {
        return format!("{canary}v{version} is current");
    }

    let count = |state: &str| secret.holder_states.get(state).copied().unwrap_or(0);
    let [opened, stale] = ["opened", "stale"].map(count);
    let mut parts = vec![match opened + stale + count("delivered") {
        0 => format!("{canary}v{version} is current, and no running program has it"),
        delivered => format!("{canary}v{version} delivered to {delivered}, opened by {opened}"),
    }];

    for (state, remark) in
        [("unobserved", "cannot be observed"), ("pinned", "pinned to a version or label")]
    {
        parts.extend((count(state) > 0).then(|| format!("{} {remark}", count(state))));
    }

    if stale > 0 {
        let old = match secret.lagging.first().map(|holder| holder.version) {
            Some(old @ 1..)
                if old != version && secret.lagging.iter().all(|holder| holder.version == old) =>
            {
                format!("v{old}")
            }
            _ => "an old version".to_owned(),
        };
        parts.push(format!("{stale} still {} {old}", if stale == 1 { "uses" } else { "use" }));
    }

    parts.join("; ")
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
            Some(canary) if canary.state() == CanaryState::Running => {
                let canary_holders =
                    secret.holders.iter().filter(|holder| holder.version == version);
                let count: u64 = canary_holders.map(holders::total).sum();
                let text = format!(
                    "watching the canary of v{version} (in use by {count} so far); Ctrl-C does not stop the canary"
                );
                Ok(Progress::Waiting(text, WaitError::CanaryRuns { class, name, version }))
            }
            Some(canary) if canary.state() == CanaryState::Untested => {
                Err(WaitError::Untested { class, name, version })
            }
            Some(canary) if canary.state() != CanaryState::Passed => {
                Err(WaitError::Canary { name, outcome: holders::canary_text(canary), current })
            }
            Some(_) | None => Err(WaitError::Replaced { name, version, current }),
        };
    }
    let Some(wait_for) = goal.holders else {
        return Ok(Progress::Done(done_text(secret, goal), Vec::new()));
    };

    let verdict = secret.verdict.clone().unwrap_or_default();
    let mut lagging = holders::lagging_lines(&secret.lagging);
    if verdict::satisfies(&verdict, wait_for) {
        return Ok(Progress::Done(done_text(secret, goal), lagging));
    }
    if verdict.state() == ChangeState::Failed {
        let mut advice = verdict::advice(&verdict);
        if verdict.rollbacks.is_empty() {
            advice += "\nAn earlier change may be the cause. To see when each secret last changed, run: coffer secret ls";
        }
        return Err(WaitError::Failing { name, version, lagging, advice });
    }

    let blind_spots = secret.blind_spots.iter().map(|text| out::printable(text));
    let first =
        verdict.holder.as_ref().map(holders::lagging_text).or_else(|| blind_spots.clone().next());
    let text = format!("waiting {INTERRUPT_NOTE}: {}", first.unwrap_or_default());
    lagging.extend(blind_spots);
    Ok(Progress::Waiting(text, WaitError::Lagging { name, version, lagging }))
}
