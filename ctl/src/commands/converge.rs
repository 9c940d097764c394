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
use tokio::time::{Instant, timeout};

use crate::client::{Client, TaskExt as _};
use crate::commands::service::ServiceError;
use crate::exit::Failure;
use crate::out;
use crate::progress::ProgressLine;
use crate::signals::Signals;

/// Waits until the service converges or the user presses Ctrl-C.
pub(crate) async fn wait(client: &Client, service_id: &str, quiet: bool) -> Result<(), Failure> {
    let signals = Signals::listen().map_err(Failure::startup)?;
    let hint = format!("Use `coffer service ps {service_id}` to check progress.");
    let notice = format!("Operation continuing in background.\n{hint}");
    signals.wait_or_detach(Box::pin(watch(client, service_id, quiet)), &notice).await
}

/// Prints the service's progress until its job has finished, or until all of its tasks have been up
/// for the monitor period. Fails if the update is paused or the job fails.
async fn watch(client: &Client, service_id: &str, quiet: bool) -> Result<(), Failure> {
    let mut progress = Progress::default();
    let mut display = ProgressLine::on_stdout();
    let mut changes = client.watch_service(service_id).await?;
    let (mut service, mut tasks) = changes.changed().await?;

    let conclusion = loop {
        let news = progress.observe(&service, &tasks);
        if !quiet {
            // On a terminal, progress lines overwrite each other, but problems stay on the screen.
            news.problems.iter().try_for_each(out::line)?;
            news.counts.iter().try_for_each(|line| display.show(line))?;
        }

        if let Some(error) = paused_error(&service) {
            return Err(error.into());
        }
        if let Some(outcome) = job_outcome(&service) {
            outcome?;
            break "job complete".to_owned();
        }

        // Wait for the next change. Once all tasks are up, wait only until the monitor period ends.
        (service, tasks) = match progress.time_until_stable(&service) {
            None => changes.changed().await?,
            Some(Duration::ZERO) => break format!("verify: Service {service_id} converged"),
            Some(remaining) => match timeout(remaining, changes.changed()).await {
                Ok(changed) => changed?,
                // No changes arrived during the monitor period. That could also mean that this
                // manager is partitioned from the others, so fetch the state again to be sure.
                Err(_) => {
                    changes = client.watch_service(service_id).await?;
                    changes.changed().await?
                }
            },
        };
    };

    if quiet { Ok(()) } else { Ok(out::line(conclusion)?) }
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
    count: String,
    errors: BTreeMap<String, String>,
    rollback: String,
    blocker: String,
    /// Since when all of the service's tasks have been up, if they are.
    converged_at: Option<Instant>,
}

/// The lines to print after a change.
struct News {
    problems: Vec<String>,
    counts: Vec<String>,
}

impl Progress {
    /// Records the service's current state, and returns the lines that have not been printed yet.
    fn observe(&mut self, service: &Service, tasks: &[Task]) -> News {
        let ready = count_ready(service, tasks);
        if ready == service.desired_tasks && service.job.is_none() {
            self.converged_at.get_or_insert_with(Instant::now);
        } else {
            self.converged_at = None;
        }
        News {
            problems: self.new_problems(service, tasks),
            counts: self.new_counts(service, ready),
        }
    }

    /// Returns how much longer the tasks must stay up, or `None` if they are not all up.
    fn time_until_stable(&self, service: &Service) -> Option<Duration> {
        Some(monitor_period(service).saturating_sub(self.converged_at?.elapsed()))
    }

    /// Returns the lines about a rollback, failed tasks and scheduling that are new since the last
    /// call.
    fn new_problems(&mut self, service: &Service, tasks: &[Task]) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(update) = &service.update
            && (update.cause, update.progress) == (Cause::Rollback, Stage::Running)
            && update.message != self.rollback
        {
            self.rollback.clone_from(&update.message);
            lines.push(format!("rollback: {}", update.message));
        }

        // Each line starts with the task's slot and the number of tasks, as in "1/2".
        for (slot, error) in latest_errors(tasks) {
            if self.errors.get(&slot) != Some(&error) {
                lines.push(format!("{slot}/{}: {error}", service.desired_tasks));
                self.errors.insert(slot, error);
            }
        }

        // Tell the user if tasks are waiting for a suitable node. An empty blocker is stored too,
        // so that the same one is reported again if it comes back.
        let blocker = if self.converged_at.is_some() { "" } else { &service.blocker };
        if !blocker.is_empty() && blocker != self.blocker {
            lines.push(blocker.to_owned());
        }
        blocker.clone_into(&mut self.blocker);
        lines
    }

    fn new_counts(&mut self, service: &Service, ready: u64) -> Vec<String> {
        let desired = service.desired_tasks;
        let suffix = if service.job.is_some() { " completed" } else { "" };
        let count = format!("overall progress: {ready} out of {desired} tasks{suffix}");
        if count == self.count {
            return Vec::new();
        }
        self.count.clone_from(&count);

        if self.converged_at.is_none() {
            return vec![count];
        }
        let secs = monitor_period(service).as_millis().div_ceil(1_000);
        vec![count, format!("verify: Waiting {secs} seconds to verify that tasks are stable...")]
    }
}

/// Returns how many of a job's tasks have completed, or how many of a service's slots are up.
fn count_ready(service: &Service, tasks: &[Task]) -> u64 {
    if let Some(job) = service.job {
        return job.completed;
    }
    let up = tasks.iter().filter(|task| is_up(service, task));
    let slots: BTreeSet<_> = up.map(Task::slot_or_node).collect();
    saturate::<u64>(slots.len()).min(service.desired_tasks)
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

    impl News {
        fn concat(self) -> Vec<String> {
            [self.problems, self.counts].concat()
        }
    }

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
        assert!(progress.converged_at.is_some());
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
        assert!(progress.converged_at.is_some());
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
