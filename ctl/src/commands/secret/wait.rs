//! Waits for a canary rollout to finish, or for every task, container and systemd unit to receive
//! the new version.

use std::time::Duration;

use coffer_core::secret::Class;
use coffer_core::words::quoted;
use coffer_proto::v1::{self, CanaryState, ChangeState};
use tokio::time::{Instant, sleep};

use super::holders;
use super::rotate::UNCHANGED;
use crate::args::WaitFor;
use crate::client::{CallError, Client, RejectionKind};
use crate::commands::verdict;
use crate::progress::ProgressLine;
use crate::{out, signals};

/// The first and the longest delay between two checks.
const CHECK_FIRST: Duration = Duration::from_millis(20);
const CHECK_MAX: Duration = Duration::from_millis(500);
/// How long to wait before showing progress, so that quick rollouts print nothing.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// How long a signaled program gets to open the new version before it is reported as stale, and how
/// long a holder that was failing must stay up.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// How long an open by a program that watches its files may take to be reported.
const REPORT_TIME: Duration = Duration::from_secs(1);

/// The delay between checks while a finished rotation settles.
const CHECK_SETTLING: Duration = Duration::from_millis(100);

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
    Done { stale_holders: Vec<String> },
    Waiting { text: String, on_timeout: WaitError },
}

/// The pace of a wait for one object, and its progress line.
pub(super) struct Poller {
    start: Instant,
    timeout: Duration,
    delay: Duration,
    display: ProgressLine,
}

impl Poller {
    pub(super) fn new(start: Instant, timeout: Duration) -> Self {
        Self { start, timeout, delay: CHECK_FIRST, display: ProgressLine::on_stderr() }
    }

    /// Shows what the wait is for, and sleeps a little longer than last time. Returns `false`
    /// instead if the time is up.
    pub(super) async fn pause(&mut self, name: &str, text: &str) -> bool {
        if self.start.elapsed() >= self.timeout {
            return false;
        }
        if self.start.elapsed() >= PROGRESS_DELAY {
            self.display.show(&format!("{name}: {text}")).ok();
        }
        sleep(self.delay).await;
        self.delay = CHECK_MAX.min(self.delay * 5 / 4);
        true
    }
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
    for &(name, version) in rotated {
        // An unchanged value starts no canary.
        let goal = Goal { canary: goal.canary && version != 0, ..goal };
        if goal.canary || goal.holders.is_some() {
            signals::explain_interrupt(format!("coffer {class} versions {}", quoted(name)));
            watch(client, class, name, version, goal, Poller::new(start, timeout)).await?;
        }
    }
    Ok(())
}

/// Waits until one version has reached `goal` and settled there, and prints the result.
async fn watch(
    client: &Client,
    class: Class,
    name: &str,
    version: u32,
    goal: Goal,
    mut poller: Poller,
) -> Result<(), WaitError> {
    let mut was_failing = false;
    let mut done_since = None;
    loop {
        let secret = match client.inspect_secret(class, name).await {
            // A rotation survives a leader change, so keep waiting.
            Err(error @ CallError::Refused { refusal: RejectionKind::Unavailable, .. }) => {
                done_since = None;
                poller.pause(name, "waiting for the managers").await.ok_or(error)?;
                continue;
            }
            result => result?,
        };
        // A holder that has failed at any point must stay up for longer. See `settle_time`.
        was_failing |= secret.holder_states.contains_key("failing");

        match check_progress(class, &secret, version, goal)? {
            Progress::Waiting { text, on_timeout } => {
                done_since = None;
                poller.pause(name, &text).await.ok_or(on_timeout)?;
            }
            Progress::Done { stale_holders } => {
                // Holders can still fail or open the file, so keep watching for a moment.
                let done_for = done_since.get_or_insert_with(Instant::now).elapsed();
                if goal.holders.is_none() || done_for >= settle_time(&secret, was_failing) {
                    // The rotation has succeeded, even if this cannot be printed.
                    stale_holders.iter().try_for_each(out::progress).ok();
                    out::progress(format_args!("{name}: {}", done_text(&secret, goal))).ok();
                    return Ok(());
                }
                sleep(CHECK_SETTLING).await;
            }
        }
    }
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

/// Says how the canary ended, and what the holders have done with the new version.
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
    let opened = count("opened");
    let stale = count("stale");
    // A holder that has opened the version, or is stale, has received it too.
    let mut parts = vec![match opened + stale + count("delivered") {
        0 => format!("{canary}v{version} is current, and no running program has it"),
        delivered => format!("{canary}v{version} delivered to {delivered}, opened by {opened}"),
    }];

    if count("unobserved") > 0 {
        parts.push(format!("{} cannot be observed", count("unobserved")));
    }
    if count("pinned") > 0 {
        parts.push(format!("{} pinned to a version or label", count("pinned")));
    }
    if stale > 0 {
        let verb = if stale == 1 { "uses" } else { "use" };
        parts.push(format!("{stale} still {verb} {}", old_version_text(secret)));
    }
    parts.join("; ")
}

/// Names the version that the lagging holders use, if it is known and the same for all of them.
fn old_version_text(secret: &v1::Secret) -> String {
    let old = secret.lagging.first().map_or(0, |holder| holder.version);
    let is_shared = secret.lagging.iter().all(|holder| holder.version == old);
    if old != 0 && old != secret.current && is_shared {
        format!("v{old}")
    } else {
        "an old version".to_owned()
    }
}

/// Returns how far a version is from `goal`, or an error if it can no longer get there.
/// [`UNCHANGED`] stands for the current version.
fn check_progress(
    class: Class,
    secret: &v1::Secret,
    version: u32,
    goal: Goal,
) -> Result<Progress, WaitError> {
    if version != UNCHANGED && version != secret.current {
        return check_canary(class, secret, version);
    }
    let Some(wait_for) = goal.holders else {
        return Ok(Progress::Done { stale_holders: Vec::new() });
    };

    let verdict = secret.verdict.clone().unwrap_or_default();
    let mut lagging = holders::lagging_lines(&secret.lagging);
    if verdict::satisfies(&verdict, wait_for) {
        return Ok(Progress::Done { stale_holders: lagging });
    }

    let name = secret.spec().name.clone();
    let version = secret.current;
    if verdict.state() == ChangeState::Failed {
        let mut advice = verdict::advice(&verdict);
        if verdict.rollbacks.is_empty() {
            advice += "\nAn earlier change may be the cause. To see when each secret last changed, \
                       run: coffer secret ls";
        }
        return Err(WaitError::Failing { name, version, lagging, advice });
    }

    let blocker = match &verdict.holder {
        Some(holder) => holders::lagging_text(holder),
        None => secret.blind_spots.first().map_or_default(|text| out::printable(text)),
    };
    let text = format!("waiting {INTERRUPT_NOTE}: {blocker}");
    lagging.extend(secret.blind_spots.iter().map(|text| out::printable(text)));
    Ok(Progress::Waiting { text, on_timeout: WaitError::Lagging { name, version, lagging } })
}

/// Checks a version that is not current, which is worth waiting for only while its canary runs.
fn check_canary(class: Class, secret: &v1::Secret, version: u32) -> Result<Progress, WaitError> {
    let name = secret.spec().name.clone();
    let current = secret.current;
    let Some(canary) = secret.canary.as_ref().filter(|canary| canary.version == version) else {
        return Err(WaitError::Replaced { name, version, current });
    };

    match canary.state() {
        CanaryState::Running => {
            let testers = secret.holders.iter().filter(|holder| holder.version == version);
            let count: u64 = testers.map(holders::total).sum();
            let text = format!(
                "watching the canary of v{version} (in use by {count} so far); Ctrl-C does not \
                 stop the canary"
            );
            let on_timeout = WaitError::CanaryRuns { class, name, version };
            Ok(Progress::Waiting { text, on_timeout })
        }
        CanaryState::Untested => Err(WaitError::Untested { class, name, version }),
        // Passing made the version current, so another one must have replaced it since.
        CanaryState::Passed => Err(WaitError::Replaced { name, version, current }),
        _ => Err(WaitError::Canary { name, outcome: holders::canary_text(canary), current }),
    }
}
