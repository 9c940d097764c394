//! `coffer run`: runs a single-task service in the foreground, forwarding its output and exit code.

mod name;

use std::sync::Arc;
use std::time::Duration;

use coffer_core::name::ServiceName;
use coffer_core::service::task::TaskState;
use coffer_core::service::{Follow, Placement, RestartCondition, ServiceSpec, TaskSpec};
use coffer_proto::v1::{LogStream, Task};
use tokio::time::timeout;

use crate::args::{RunArgs, SettingArgs};
use crate::client::{Client, LogLines, TaskExt as _};
use crate::commands::service;
use crate::exit::Failure;
use crate::host::Host;
use crate::limits::POLL_EVERY;
use crate::signals::Signals;
use crate::{out, random};

/// How long to wait for remaining output after the command exits.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// An unsuccessful outcome of the command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RunError {
    /// The command exited with this code and has printed its own error.
    Ended(u8),
    NotStarted(String, u8),
    /// The command's service was removed.
    ServiceRemoved,
}

impl From<RunError> for Failure {
    fn from(error: RunError) -> Self {
        match error {
            RunError::Ended(code) => Self::silent(code),
            RunError::NotStarted(reason, code) => {
                Self::new(format_args!("the command was not started: {reason}")).with_code(code)
            }
            RunError::ServiceRemoved => Self::new("the command's service was removed"),
        }
    }
}

/// Runs a command until it exits or the user presses Ctrl-C.
pub(crate) async fn run(host: &Host, args: RunArgs) -> Result<(), Failure> {
    service::refuse_duplicates(&args.secrets, &args.configs)?;
    let env = args.env.resolve()?;
    let client = Client::connect(host).await?;
    if host.context().is_some() {
        out::notice(
            "",
            &format!(
                "This runs on a node of {host}. To run a command on this machine, use 'coffer exec'."
            ),
        );
    }
    let mut constraints = args.constraints;
    if constraints.is_empty() {
        constraints.push(format!("node.id=={}", client.status().await?.node_id));
    }
    let is_named = args.name.is_some();
    let name = args.name.unwrap_or_else(|| format!("run-{}", random::hex::<4>()));
    let settings = SettingArgs {
        workdir: args.workdir,
        user: args.user,
        stop_grace_period: args.stop_grace_period,
        restart_condition: Some(RestartCondition::Never),
        ..SettingArgs::default()
    };
    let certificates = args.certificates.grants();
    let task = TaskSpec { command: args.command, env, certificates, ..TaskSpec::default() };
    let mut spec = ServiceSpec {
        placement: Placement::parse(&constraints, &[])?,
        ..ServiceSpec::of(ServiceName::parse(&name)?, task)
    };
    settings.apply(&mut spec)?;
    let task = Arc::make_mut(&mut spec.task);
    service::grant_files(&client, task, [args.secrets, args.configs]).await?;
    // A secret passed in an environment variable cannot be updated without a restart. Pin its
    // version, so that a rotation never restarts the command.
    task.set_default_follow(Follow::Pinned);
    let mut signals = Signals::listen().map_err(Failure::startup)?;
    let id = if is_named {
        client.create_service(&spec).await?
    } else {
        Box::pin(name::create_service(host, &client, spec)).await?
    };
    let exit_code = Box::pin(supervise(&client, &id, &mut signals)).await;
    // Remove the service regardless of the outcome.
    let removed = client.remove_service(&id).await;
    match exit_code? {
        0 => Ok(removed?),
        code => Err(RunError::Ended(code).into()),
    }
}

/// Forwards the command's output, and stops the command when this process receives a signal.
async fn supervise(client: &Client, id: &str, signals: &mut Signals) -> Result<u8, Failure> {
    let mut lines = client.logs(id, true, None, 0).await?;
    let mut changes = client.watch_service(id).await?;
    let mut printed_lines = 0;
    let mut blocker = String::new();
    let mut is_stopped = false;
    loop {
        tokio::select! {
            // Handle output before status changes, because the daemon may discard the task and its
            // log once the task exits.
            biased;
            line = lines.next() => {
                let line = line?.ok_or(RunError::ServiceRemoved)?;
                out::raw_line(line.stream() == LogStream::Stderr, "", &line.line)?;
                printed_lines += 1;
            }
            () = signals.next() => {
                if is_stopped {
                    return Err(RunError::ServiceRemoved.into());
                }
                is_stopped = true;
                let service = client.inspect_service(id).await?;
                let scaled_down = ServiceSpec { replicas: 0, ..service.spec.clone() };
                client.update_service(&service, &scaled_down).await?;
            }
            changed = changes.changed() => {
                let (service, tasks) = changed?;
                if let Some(code) = command_exit_code(&tasks, is_stopped)? {
                    drain_output(client, id, &mut lines, printed_lines, is_stopped).await?;
                    return Ok(code);
                }
                if tasks.is_empty() {
                    report_blocker(service.blocker, &mut blocker);
                }
            }
        }
    }
}

/// Prints the reason that the task is pending, whenever it changes.
fn report_blocker(reason: String, reported: &mut String) {
    if reason != *reported {
        *reported = reason;
        if !reported.is_empty() {
            out::error_line(format_args!("waiting: {reported}"));
        }
    }
}

/// Returns the exit code of a finished task.
fn task_exit_code(state: TaskState, code: Option<i32>, error: &str) -> Result<u8, RunError> {
    let code = code.map(|code| u8::try_from(code).unwrap_or(u8::MAX));
    match code {
        Some(code) if state != TaskState::Rejected => Ok(code),
        code => Err(RunError::NotStarted(error.to_owned(), code.unwrap_or(125))),
    }
}

/// Returns the command's exit code, or `None` while it is running.
fn command_exit_code(tasks: &[Task], is_stopped: bool) -> Result<Option<u8>, RunError> {
    let Some(task) = tasks.iter().max_by_key(|task| task.status_at) else {
        // The service has no task. If we scaled it to zero after a signal, the daemon has already
        // discarded the task, so return the exit code for SIGINT.
        return Ok(is_stopped.then_some(130));
    };
    if !task.current().has_ended() {
        return Ok(None);
    }
    task_exit_code(task.current(), task.exit_code, &task.error).map(Some)
}

/// Prints the output that has not been forwarded yet. The task has exited and its log is complete,
/// so this fetches the log again to find out how many lines to wait for.
async fn drain_output(
    client: &Client,
    id: &str,
    lines: &mut LogLines,
    mut printed_lines: usize,
    is_stopped: bool,
) -> Result<(), Failure> {
    let mut full_log = client.logs(id, false, None, 0).await?;
    let mut count = 0;
    while full_log.next().await?.is_some() {
        count += 1;
    }
    loop {
        // If we stopped the task, the daemon may have discarded its log, which makes `count` too
        // low. In that case, wait briefly for more lines anyway.
        let time_limit = match printed_lines < count {
            true => DRAIN_TIMEOUT,
            false if is_stopped => POLL_EVERY,
            false => break,
        };
        let Ok(line) = timeout(time_limit, lines.next()).await else { break };
        let Some(line) = line? else { break };
        out::raw_line(line.stream() == LogStream::Stderr, "", &line.line)?;
        printed_lines += 1;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_follows_task_state() {
        let task = |state: TaskState, exit_code, error: &str| Task {
            id: "t".to_owned(),
            service_name: "run".to_owned(),
            slot: 1,
            node_id: String::new(),
            node_hostname: String::new(),
            state: state.number(),
            desired_state: TaskState::Running.number(),
            status_at: 0,
            error: error.to_owned(),
            exit_code,
            command: String::new(),
            is_outdated: false,
            ..Task::default()
        };
        let not_started = |reason: &str, code| Err(RunError::NotStarted(reason.to_owned(), code));
        for (tasks, is_stopped, expected) in [
            (vec![], false, Ok(None)),
            (vec![], true, Ok(Some(130))),
            (vec![task(TaskState::Running, None, "")], false, Ok(None)),
            (vec![task(TaskState::Complete, Some(0), "")], false, Ok(Some(0))),
            (vec![task(TaskState::Failed, Some(3), "non-zero")], false, Ok(Some(3))),
            (vec![task(TaskState::Shutdown, Some(143), "")], true, Ok(Some(143))),
            (
                vec![task(TaskState::Rejected, Some(127), "no file")],
                false,
                not_started("no file", 127),
            ),
            (vec![task(TaskState::Rejected, None, "no key")], false, not_started("no key", 125)),
        ] {
            let states: Vec<_> = tasks.iter().map(|task| task.current().display_name()).collect();
            assert_eq!(command_exit_code(&tasks, is_stopped), expected, "{states:?}");
        }
    }
}
