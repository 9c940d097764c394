//! `secret rotate` for a secret that has a schedule: starts a round, waits for it, or cancels it.

use std::time::Duration;

use coffer_core::secret::Class;
use coffer_core::secret::rotation::Schedule;
use coffer_core::words::quoted;
use coffer_proto::api;
use coffer_proto::v1::{self, RotationStatus, RoundStep};
use tokio::time::Instant;

use super::wait::{self, Goal, Poller};
use super::{SecretError, holders, rotate};
use crate::args::RotateArgs;
use crate::client::{CallError, Client, RejectionKind};
use crate::commands::for_each;
use crate::exit::Failure;
use crate::host::Host;
use crate::{out, signals};

/// An error from starting a round or waiting for it. Each variant starts with the secret's name.
#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error(
        "{0} has a rotation schedule, so --generate starts a round and cannot be combined with {1}; to change the schedule, see 'coffer secret update --help'"
    )]
    Conflict(String, &'static str),
    #[error("{0}: the round was canceled while this command waited")]
    Canceled(String),
    #[error("{0}: the round failed: {1}")]
    Failed(String, String),
    #[error(
        "{0}: timed out, but the round continues ({1}); to abandon it, run: coffer secret rotate --cancel {name}", name = quoted(.0)
    )]
    Timeout(String, String),
}

pub(super) async fn cancel(host: &Host, class: Class, names: &[String]) -> Result<(), Failure> {
    if !class.is_secret() {
        return Err(SecretError::ScheduledConfig.into());
    }
    let client = Client::connect(host).await?;
    for_each::run_and_print(names, async |name| {
        let request = v1::ScheduledSecretRequest { reference: name.to_owned(), force: false };
        client.call(api::secrets::CANCEL_ROUND, request).await
    })
    .await
}

/// Handles `--generate` if a named secret has a schedule, and returns whether one does. Storing a
/// password directly would give programs one that their server has never seen.
pub(super) async fn start_if_scheduled(
    client: &Client,
    args: &RotateArgs,
) -> Result<bool, Failure> {
    for name in &args.typed {
        let secret = client.inspect_secret(Class::Secret, name).await?;
        let Some(before) = &secret.rotation else { continue };
        // Naming other secrets is a conflict too, so this starts at most one round.
        if let Some(flag) = conflict(args, before) {
            return Err(RoundError::Conflict(name.clone(), flag).into());
        }

        let request =
            v1::ScheduledSecretRequest { reference: secret.id.clone(), force: args.force };
        client.call(api::secrets::START_ROUND, request).await?;
        if args.force && !secret.lagging.is_empty() {
            let warning = "warning: the round does not wait for these holders, which may break:";
            let at_risk = holders::lagging_lines(&secret.lagging).join("\n  ");
            out::error_line(format_args!("{warning}\n  {at_risk}"));
        }

        follow(client, name, before, args).await?;
        return Ok(true);
    }
    Ok(false)
}

/// Waits for a round and then for the holders, or says how to follow it if `--wait` is not set.
async fn follow(
    client: &Client,
    name: &str,
    before: &RotationStatus,
    args: &RotateArgs,
) -> Result<(), Failure> {
    if args.wait.is_none() {
        let command = format!("coffer secret inspect --pretty {}", quoted(name));
        let text = format!("{name}: a round is in progress; follow it with: {command}");
        return Ok(out::line(text)?);
    }

    let start = Instant::now();
    let timeout = Duration::from_nanos(args.timeout);
    let version = wait_for_round(client, name, before, timeout).await?;
    out::text(rotate::format_result(name, version))?;

    let goal = Goal { canary: false, holders: args.wait };
    let remaining = timeout.saturating_sub(start.elapsed());
    Ok(wait::until(client, Class::Secret, &[(name, 0)], goal, remaining).await?)
}

/// Returns the first argument that a round would have to ignore.
fn conflict(args: &RotateArgs, status: &RotationStatus) -> Option<&'static str> {
    // A bare `--generate` has the default length.
    let lengths = [Some(Schedule::every(0).length), usize::try_from(status.length).ok()];
    let conflicts = [
        (args.typed.len() > 1, "other secrets"),
        (!lengths.contains(&args.content.generate), "a length"),
        (args.content.field.is_some(), "--field"),
        (!args.activate, "--activate=false"),
        (args.canary.is_some(), "--canary"),
        (!args.label.is_empty(), "--label"),
        (args.expires.is_some(), "--expires"),
        (args.if_version.is_some(), "--if-version"),
    ];
    conflicts.into_iter().find_map(|(is_passed, flag)| is_passed.then_some(flag))
}

/// Waits until more rounds have succeeded than in the status `before`, and returns the version that
/// is then current. Fails if the round fails or is canceled, or if `timeout` expires.
async fn wait_for_round(
    client: &Client,
    name: &str,
    before: &RotationStatus,
    timeout: Duration,
) -> Result<u32, Failure> {
    signals::explain_interrupt(format!("coffer secret inspect --pretty {}", quoted(name)));

    let mut poller = Poller::new(Instant::now(), timeout);
    loop {
        let progress_text = match client.inspect_secret(Class::Secret, name).await {
            Ok(secret) => match &secret.rotation {
                Some(status) if status.rounds > before.rounds => return Ok(secret.current),
                Some(status) => progress(name, before, status)?,
                None => return Err(RoundError::Canceled(name.to_owned()).into()),
            },
            // A round survives a leader change.
            Err(CallError::Refused { refusal: RejectionKind::Unavailable, .. }) => {
                "waiting for the managers".to_owned()
            }
            Err(error) => {
                return Err(Failure::from(error).with_note("The round's progress is unknown."));
            }
        };
        if !poller.pause(name, &progress_text).await {
            return Err(RoundError::Timeout(name.to_owned(), progress_text).into());
        }
    }
}

/// Describes a round that has not succeeded yet.
fn progress(
    name: &str,
    before: &RotationStatus,
    status: &RotationStatus,
) -> Result<String, RoundError> {
    let problem = out::printable(&status.problem);
    // A retry keeps the earlier failure until it succeeds.
    let earlier_failures = if status.step() == before.step() { before.failures } else { 0 };
    match status.step() {
        RoundStep::Idle => Err(RoundError::Canceled(name.to_owned())),
        step if step == RoundStep::Halted || status.failures > earlier_failures => {
            Err(RoundError::Failed(name.to_owned(), problem))
        }
        _ if !problem.is_empty() && status.failures == 0 => Ok(problem),
        _ if !status.waits_for.is_empty() => Ok(out::printable(&status.waits_for)),
        RoundStep::Waiting => Ok("waiting until nothing uses an older version".to_owned()),
        RoundStep::Canary => Ok("watching the canary".to_owned()),
        _ if status.job.is_empty() => Ok("delivering the new version as 'standby'".to_owned()),
        _ => Ok(format!("job {} is setting and testing the new version", status.job)),
    }
}
