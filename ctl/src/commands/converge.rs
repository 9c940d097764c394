//! Waits for a service to converge and prints its progress.
//!
//! Interrupting the wait does not affect the service.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coffer_core::number::saturate;
use coffer_core::service::task::TaskState;
use coffer_core::service::{Cause, Progress as Stage, RestartCondition};
use coffer_proto::v1::Task;
use coffer_service_spec::Service;
use tokio::time::{Instant, timeout_at};

use crate::client::{Client, TaskExt as _};
use crate::commands::service::ServiceError;
use crate::exit::Failure;
use crate::out;
use crate::progress::ProgressLine;
use crate::signals::Signals;

/// Waits until the service converges or the user presses Ctrl-C.
pub(crate) async fn wait(client: &Client, service_id: &str, quiet: bool) -> Result<(), Failure> {
    let mut signals = Signals::listen().map_err(Failure::startup)?;
    tokio::select! {
        converged = watch(client, service_id, quiet) => converged,
        () = signals.next() => {
            out::error_line(format_args!(
                "Operation continuing in background.\n\
                 Use `coffer service ps {service_id}` to check progress."
            ));
            Ok(())
        }
    }
}

async fn watch(client: &Client, service_id: &str, quiet: bool) -> Result<(), Failure> {
    let mut progress = Progress::default();
    let mut display = ProgressLine::on_stdout();
    let mut converged_at: Option<Instant> = None;
    let mut changes = client.watch_service(service_id).await?;
    let (mut service, mut tasks) = changes.changed().await?;

    loop {
        let [problems, counts] = progress.observe(&service, &tasks);
        if !quiet {
            // On a terminal, progress lines overwrite each other. Errors and scheduling problems
            // stay on the screen.
            problems.into_iter().try_for_each(out::line)?;
            counts.iter().try_for_each(|line| display.show(line))?;
        }

        if let Some(paused) = paused_error(&service) {
            return Err(paused.into());
        }
        if let Some(outcome) = job_outcome(&service) {
            outcome?;
            return if quiet { Ok(()) } else { Ok(out::line("job complete")?) };
        }

        converged_at = progress.is_complete.then(|| converged_at.unwrap_or_else(Instant::now));
        let stable_at = converged_at
            .and_then(|converged_at| converged_at.checked_add(monitor_period(&service)));
        (service, tasks) = match stable_at {
            None => changes.changed().await?,
            Some(deadline) if deadline <= Instant::now() => break,
            Some(deadline) => match timeout_at(deadline, changes.changed()).await {
                Ok(changed) => changed?,
                // No changes arrived during the monitor period. That could also mean that this
                // manager is partitioned from the others, so fetch the state again to be sure.
                Err(_) => {
                    changes = client.watch_service(service_id).await?;
                    changes.changed().await?
                }
            },
        };
    }

    if quiet {
        Ok(())
    } else {
        Ok(out::line(format_args!("verify: Service {service_id} converged"))?)
    }
}

/// Returns a job's outcome, or `None` if the service is not a job or still has tasks to run. A job
/// that cannot be scheduled counts as unfinished.
fn job_outcome(service: &Service) -> Option<Result<(), ServiceError>> {
    let job = service.job?;
    let desired = service.desired_tasks;
    if job.completed + job.failed < desired || desired == 0 && !service.blocker.is_empty() {
        return None;
    }
    let name = service.spec.name.to_string();
    let failed = job.failed;
    Some(if failed == 0 { Ok(()) } else { Err(ServiceError::JobFailed { name, failed, desired }) })
}

/// Returns the monitor period from the service's update or rollback policy.
fn monitor_period(service: &Service) -> Duration {
    let update = service.update.as_ref();
    let is_rollback = update
        .is_some_and(|update| update.cause == Cause::Rollback && update.progress != Stage::Paused);
    let policy = if is_rollback { &service.spec.rollback } else { &service.spec.update };
    Duration::from_nanos(policy.monitor_ns)
}

fn paused_error(service: &Service) -> Option<ServiceError> {
    let update = service.update.as_ref().filter(|update| update.progress == Stage::Paused)?;
    let operation = if update.cause == Cause::Rollback { "rollback" } else { "update" };
    Some(ServiceError::Paused(operation, update.message.clone()))
}

/// The most recently printed progress, which is used to avoid printing the same line twice.
#[derive(Default)]
struct Progress {
    counted: Option<(u64, u64)>,
    errors: BTreeMap<String, String>,
    rollback: String,
    blocker: String,
    is_complete: bool,
}

impl Progress {
    /// Records the current tasks and returns the new lines about problems, and about progress.
    fn observe(&mut self, service: &Service, tasks: &[Task]) -> [Vec<String>; 2] {
        let mut lines = Vec::new();

        if let Some(update) = &service.update
            && (update.cause, update.progress) == (Cause::Rollback, Stage::Running)
            && update.message != self.rollback
        {
            self.rollback.clone_from(&update.message);
            lines.push(format!("rollback: {}", update.message));
        }

        let desired = service.desired_tasks;
        for (slot, error) in latest_errors(tasks) {
            if self.errors.get(&slot) != Some(&error) {
                lines.push(format!("{slot}/{desired}: {error}"));
                self.errors.insert(slot, error);
            }
        }

        let up = tasks.iter().filter(|task| is_up(service, task));
        let ready: BTreeSet<String> = up.map(Task::slot_or_node).collect();
        let ready = saturate::<u64>(ready.len()).min(desired);
        let ready = service.job.map_or(ready, |job| job.completed);
        self.is_complete = ready == desired && service.job.is_none();

        // Tell the user if tasks are waiting for a suitable node.
        let blocker = if self.is_complete { "" } else { &service.blocker };
        if self.blocker != *blocker {
            blocker.clone_into(&mut self.blocker);
            if !blocker.is_empty() {
                lines.push(blocker.to_owned());
            }
        }

        if self.counted.replace((ready, desired)) == Some((ready, desired)) {
            return [lines, Vec::new()];
        }
        let suffix = if service.job.is_some() { " completed" } else { "" };
        let mut counts = vec![format!("overall progress: {ready} out of {desired} tasks{suffix}")];
        if self.is_complete {
            // Round up to whole seconds.
            let secs = monitor_period(service).as_millis().div_ceil(1_000);
            counts
                .push(format!("verify: Waiting {secs} seconds to verify that tasks are stable..."));
        }
        [lines, counts]
    }
}

/// Returns whether a task counts as running. One that completed successfully does, unless the
/// service's policy is to always restart its tasks.
fn is_up(service: &Service, task: &Task) -> bool {
    match task.current() {
        _ if task.is_outdated => false,
        TaskState::Running => task.desired() == TaskState::Running,
        TaskState::Complete => service.spec.restart.condition != RestartCondition::Always,
        _ => false,
    }
}

/// Returns the latest error for each slot that has one.
fn latest_errors(tasks: &[Task]) -> BTreeMap<String, String> {
    let current_tasks = tasks.iter().filter(|task| !task.is_outdated);
    let mut failed: Vec<_> = current_tasks.filter(|task| is_failure(task)).collect();
    failed.sort_by_key(|task| task.status_at);
    failed.into_iter().map(|task| (task.slot_or_node(), describe(task))).collect()
}

/// Returns whether a task failed. The exit code is ignored if the task was asked to stop.
fn is_failure(task: &Task) -> bool {
    let is_done = (task.current(), task.desired()) == (TaskState::Complete, TaskState::Complete);
    let has_exited = task.current() != TaskState::Shutdown && !is_done && task.exit_code.is_some();
    task.current().has_ended() && (!task.error.is_empty() || has_exited)
}

fn describe(task: &Task) -> String {
    match (task.error.as_str(), task.exit_code) {
        ("", Some(code)) => format!("task: the command exited with code {code}"),
        (error, _) => error.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::name::ServiceName;
    use coffer_core::service::{ServiceSpec, TaskSpec, Update};
    use coffer_core::time::Timestamp;

    use super::*;

    fn task(slot: u64, state: TaskState, error: &str) -> Task {
        Task {
            id: "t".to_owned(),
            service_name: "web".to_owned(),
            slot,
            node_id: String::new(),
            node_hostname: String::new(),
            state: state.number(),
            desired_state: TaskState::Running.number(),
            status_at: 0,
            error: error.to_owned(),
            exit_code: None,
            command: String::new(),
            is_outdated: false,
            ..Task::default()
        }
    }

    fn service(desired_tasks: u64, rollback: Option<Stage>) -> Service {
        let update = rollback.map(|progress| Update {
            since: 1,
            cause: Cause::Rollback,
            progress,
            started_at: Timestamp::default(),
            ended_at: None,
            message: "task x".to_owned(),
        });
        Service {
            id: String::new(),
            version_index: 0,
            created_at: 0,
            updated_at: 0,
            spec: ServiceSpec::of(ServiceName::parse("web").unwrap(), TaskSpec::default()),
            previous: None,
            update,
            running_tasks: 0,
            desired_tasks,
            blocker: String::new(),
            warnings: Vec::new(),
            job: None,
        }
    }

    #[test]
    fn progress_is_printed_once_per_change() {
        let mut progress = Progress::default();
        let [starting, running, failed] =
            [TaskState::Starting, TaskState::Running, TaskState::Failed];
        let boom = "1/2: task: non-zero exit (1)";
        let verify = "verify: Waiting 5 seconds to verify that tasks are stable...";
        let old = Task { is_outdated: true, ..task(2, running, "") };
        for (step, (tasks, expected)) in [
            (vec![], vec!["overall progress: 0 out of 2 tasks"]),
            (vec![task(1, starting, ""), old], vec![]),
            (vec![task(1, running, "")], vec!["overall progress: 1 out of 2 tasks"]),
            (
                vec![task(1, failed, "task: non-zero exit (1)")],
                vec![boom, "overall progress: 0 out of 2 tasks"],
            ),
            (vec![task(1, failed, "task: non-zero exit (1)")], vec![]),
            (
                vec![task(1, running, ""), task(2, running, "")],
                vec!["overall progress: 2 out of 2 tasks", verify],
            ),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(
                progress.observe(&service(2, None), &tasks).concat(),
                expected,
                "step {step}"
            );
        }
        assert!(progress.is_complete);
    }

    /// After a rollback, the tasks that the update stopped match the current spec again. They must
    /// not be reported as failures.
    #[test]
    fn stopped_task_is_not_a_failure() {
        for (state, expected) in [(TaskState::Shutdown, 0), (TaskState::Complete, 1)] {
            let ended = Task { exit_code: Some(143), ..task(1, state, "") };
            assert_eq!(latest_errors(&[ended]).len(), expected, "{state:?}");
        }
    }

    #[test]
    fn zero_replica_service_converges_immediately() {
        let mut progress = Progress::default();
        let lines = progress.observe(&service(0, None), &[]).concat();
        assert_eq!(lines.first().map(String::as_str), Some("overall progress: 0 out of 0 tasks"));
        assert!(progress.is_complete);
    }

    #[test]
    fn rollback_is_reported_and_pause_stops_waiting() {
        let rolling_back = service(1, Some(Stage::Running));
        let lines = Progress::default().observe(&rolling_back, &[]).concat();
        assert_eq!(lines, ["rollback: task x", "overall progress: 0 out of 1 tasks"]);
        assert_eq!(paused_error(&rolling_back), None);
        let message = paused_error(&service(1, Some(Stage::Paused))).unwrap().to_string();
        assert_eq!(message, "service rollback paused: task x");
    }
}
