//! Decides which step of a scheduled rotation is due.

use std::sync::Arc;

use super::schedules::job_problem;
use crate::id::ServiceId;
use crate::limits::LAG_WARN_SECS;
use crate::schedule::JobProgress;
use crate::secret::Secret;
use crate::secret::canary::{CanaryResult, Failure};
use crate::secret::rotation::{Rotation, RoundStep};
use crate::service::Service;
use crate::service::task::{Task, TaskState};
use crate::state::State;
use crate::state::secret::standby::{Blocker, new_blocker};
use crate::time::{Timestamp, format_duration};
use crate::words::quoted;

/// The next thing to do for a scheduled secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DueStep {
    Begin,
    /// Add a pending version, which the leader must generate.
    Create,
    RunJob(ServiceId),
    /// Stop an earlier run of the job that was canceled or has exceeded its time limit.
    StopJob(ServiceId),
    /// Record that the job failed, and schedule another run.
    Fail(Failure),
    /// Activate this version, or start its canary.
    RollOut(u32),
    /// Record that a canary or an operator has activated this version.
    Complete(u32),
    /// End a round whose version an operator has rejected or replaced.
    Abandon,
    /// Stop, because the canary of this version failed.
    Halt(u32),
    /// Record why the schedule is stuck, or that it no longer is.
    Report(Option<Failure>),
}

/// A scheduled secret at one moment.
struct Round<'a> {
    state: &'a State,
    secret: &'a Secret,
    rotation: &'a Rotation,
    now: Timestamp,
}

impl State {
    /// Returns the step that is due for a secret, if it has a schedule.
    pub fn due_step(&self, secret: &Secret, now: Timestamp) -> Option<DueStep> {
        let round = Round { state: self, secret, rotation: secret.rotation()?, now };
        let pending = secret.pending().map(|version| version.number);
        let due = match round.rotation.step {
            RoundStep::Canary { version } | RoundStep::Halted { version } => {
                return round.step_after_rollout(version);
            }
            RoundStep::Testing { version, .. } if pending != Some(version) => {
                return Some(DueStep::Abandon);
            }
            RoundStep::Idle if round.is_due() && round.reason_to_stop().is_none() => {
                return Some(DueStep::Begin);
            }
            RoundStep::Idle => round.job().map(|job| round.next_idle_step(job)),
            RoundStep::Waiting => round.job().map(|job| round.next_waiting_step(job)),
            RoundStep::Testing { version, since_index } => {
                round.job().map(|job| round.next_testing_step(job, version, since_index))
            }
        };
        due.unwrap_or_else(|failure| round.report(Some(failure)))
    }
}

impl<'a> Round<'a> {
    /// Returns whether the next round is due. A round destroys versions, so it waits for a hold.
    fn is_due(&self) -> bool {
        self.state.trusted_time(self.now) >= self.rotation.next_at
    }

    /// Returns the schedule's job, or `None` if it names no job. Fails with the reason if the
    /// schedule or its job cannot run.
    fn job(&self) -> Result<Option<&'a Service>, Failure> {
        if let Some(reason) = self.reason_to_stop() {
            // No service is to blame.
            return Err(Failure { service: String::new(), reason });
        }
        let Some(name) = &self.rotation.schedule.job else { return Ok(None) };
        let failure = |reason| Failure { service: name.to_string(), reason };

        let Some(job) = self.state.service_named(name.as_str()) else {
            return Err(failure(format!(
                "job {name} does not exist. Create it, or choose another with --rotate-job"
            )));
        };
        if let Some(reason) = job_problem(job, self.secret) {
            return Err(failure(reason));
        }

        // A frozen job would succeed with the old versions, which proves nothing about the new one.
        if self.state.is_frozen(job.id) {
            return Err(failure(format!(
                "job {name} is frozen until someone adopts it. See: coffer exposure ls"
            )));
        }
        if self.state.matches_only_dedicated(&job.spec) {
            return Err(failure(format!(
                "only dedicated managers match job {name}, and they run no tasks: add a worker"
            )));
        }
        Ok(Some(job))
    }

    /// Returns why the schedule cannot run, whatever the state of its job.
    fn reason_to_stop(&self) -> Option<String> {
        let Self { state, secret, rotation, now } = self;
        let schedule = &rotation.schedule;
        let advice = if rotation.paused_index.is_some() {
            "it is paused because the secret was restored. To resume".to_owned()
        } else if let Some(author) = &rotation.author
            && !state.may_schedule(author, secret, schedule, *now)
        {
            format!(
                "{author} set the schedule, but no longer has the permissions that it needs. To take it over"
            )
        } else {
            return state.value_problem(secret, schedule, *now);
        };

        // Setting the schedule again resumes it, and makes the caller its author.
        let interval = format_duration(schedule.every_secs);
        let name = quoted(&secret.name);
        Some(format!("{advice}: coffer secret update --rotate-every {interval} {name}"))
    }

    fn next_idle_step(&self, job: Option<&Service>) -> Option<DueStep> {
        let has_failed = |job: &&Service| {
            self.failed_task(job).is_some_and(|task| task.created_at >= self.rotation.step_at)
                && JobProgress::of(self.state, job).completed < job.spec.replicas
        };
        self.report(job.filter(has_failed).map(|job| {
            let name = &job.spec.name;
            let reason = format!(
                "the last run of job {name} failed, so the server may not accept the current value. See 'coffer service logs {name}', fix the cause, and start a round"
            );
            Failure { service: name.to_string(), reason }
        }))
    }

    fn next_waiting_step(&self, job: Option<&Service>) -> Option<DueStep> {
        let must_stop = |task: &Arc<Task>| {
            task.desired == TaskState::Running
                && !task.status.state.has_ended()
                && (Some(task.spec_index) == self.rotation.canceled_run
                    || self.now >= task.created_at.plus_secs(self.rotation.schedule.timeout_secs))
        };
        if let Some(job) = job.filter(|job| self.state.tasks.of_service(job.id).any(must_stop)) {
            return Some(DueStep::StopJob(job.id));
        }
        let holder = self.state.dependent_on_older(self.secret);
        let Some(job) = job.filter(|_| holder.is_none()) else {
            return self.step_unless_blocked(holder, DueStep::Create);
        };
        let create = || self.step_unless_blocked(self.earlier_run(job), DueStep::Create);
        // A manually written value may be wrong, so allow a rollback until the job has accepted it.
        if self.secret.current() > self.rotation.trusted_version && self.secret.versions.len() > 1 {
            return self.after_job(job, self.secret.meta.version_index, create);
        }
        create()
    }

    /// Finds a task of the job that may still be running. Such a task does not know about the next
    /// version, and would disable it on the server.
    fn earlier_run(&self, job: &Service) -> Option<Blocker> {
        let state = self.state;
        // The schedule may have had another job before.
        let holders = state.held_counts(self.secret.id).map(|holder| holder.service);
        let others = holders.filter(|id| self.may_be_rotation_job(*id));
        let mut tasks = others.chain([job.id]).flat_map(|id| state.tasks.of_service(id));
        let task = tasks.find(|task| !task.status.state.has_ended() || state.is_lost(task))?;

        let name = state.holder_name(task.service);
        let node = state.node_name(task.node);
        if state.is_unreachable(task.node) {
            let reason = format!(
                "job {name} may still be running on {node}, which is down. Start the node, or remove it"
            );
            // Waiting will not help, so report it at once.
            return Some(new_blocker(&name, reason, 0));
        }
        let reason = format!(
            "an earlier run of job {name} on {node} has not exited. Wait for it, or restart it: coffer service update --force {name}"
        );
        Some(new_blocker(&name, reason, LAG_WARN_SECS))
    }

    /// Returns whether a service is a job that was granted the standby version. One that has been
    /// removed may have been.
    fn may_be_rotation_job(&self, id: ServiceId) -> bool {
        let Some(service) = self.state.services.get(id.object()) else { return true };
        let mut grants = service.task_specs().flat_map(|spec| &spec.grants);
        service.spec.is_job()
            && grants.any(|grant| grant.object == self.secret.id && grant.is_standby())
    }

    fn next_testing_step(
        &self,
        job: Option<&Service>,
        version: u32,
        since: u64,
    ) -> Option<DueStep> {
        let roll_out = || {
            self.step_unless_blocked(
                self.state.lacking_pending(self.secret),
                DueStep::RollOut(version),
            )
        };
        job.map_or_else(roll_out, |job| self.after_job(job, since, roll_out))
    }

    /// Continues with `next` once a run of the job that began after log index `since` has
    /// succeeded. It does not matter who started that run.
    fn after_job(
        &self,
        job: &Service,
        since: u64,
        next: impl FnOnce() -> Option<DueStep>,
    ) -> Option<DueStep> {
        let is_new = job.spec_index > since;
        let progress = JobProgress::of(self.state, job);
        let failure = self.rotation.failure.as_ref().filter(|_| self.rotation.retry_at.is_some());
        if is_new && progress.completed >= job.spec.replicas {
            // If an operator repaired the job, there is no reason to wait for the next attempt.
            let is_repaired =
                failure.is_some_and(|failure| failure.service == job.spec.name.as_str());
            if is_repaired { Some(DueStep::Report(None)) } else { next() }
        } else if is_new && failure.is_none() {
            self.job_failure(job, progress)
                .map(DueStep::Fail)
                .or_else(|| self.clear_resolved_problem())
        } else {
            self.step_if_retry_due(DueStep::RunJob(job.id))
        }
    }

    /// Describes the failure of the job's current run. It leaves out the task's own error, which
    /// can quote the output of a health check.
    fn job_failure(&self, job: &Service, progress: JobProgress) -> Option<Failure> {
        let name = &job.spec.name;
        let timeout_secs = self.rotation.schedule.timeout_secs;
        let failed = self.failed_task(job);
        let reason = if let Some(code) = failed.and_then(|task| task.status.exit_code) {
            format!("job {name} exited with status {code}. See: coffer service logs {name}")
        } else if failed.is_some() || progress.failed > 0 {
            format!("job {name} failed. See: coffer service ps --no-trunc {name}")
        } else if self.now >= self.rotation.step_at.max(job.meta.updated_at).plus_secs(timeout_secs)
        {
            let timeout = format_duration(timeout_secs);
            format!("job {name} did not finish within {timeout}. See: coffer service ps {name}")
        } else {
            return None;
        };
        Some(Failure { service: name.to_string(), reason })
    }

    fn failed_task(&self, job: &Service) -> Option<&Arc<Task>> {
        self.state.tasks.of_service(job.id).find(|task| {
            task.spec_index == job.spec_index
                && [TaskState::Failed, TaskState::Rejected].contains(&task.status.state)
        })
    }

    fn step_after_rollout(&self, version: u32) -> Option<DueStep> {
        let secret = self.secret;
        let outcome =
            self.state.canary_outcome(secret.id).filter(|outcome| outcome.version == version);
        let has_failed =
            outcome.is_some_and(|outcome| matches!(outcome.result, CanaryResult::Failed(_)));
        if secret.current() == version {
            Some(DueStep::Complete(version))
        } else if secret.canary_version() == Some(version) {
            None
        } else if !has_failed
            || secret.version(version).is_none()
            || secret.next != version.saturating_add(1)
        {
            Some(DueStep::Abandon)
        } else {
            (self.rotation.step != RoundStep::Halted { version }).then_some(DueStep::Halt(version))
        }
    }

    /// Returns `step` if there is no obstacle, and otherwise reports one that needs attention.
    fn step_unless_blocked(&self, blocker: Option<Blocker>, step: DueStep) -> Option<DueStep> {
        let Some(Blocker { cause, grace_secs }) = blocker else {
            return self.step_if_retry_due(step);
        };
        let is_late = self.now >= self.rotation.step_at.plus_secs(grace_secs);
        self.report(is_late.then_some(cause))
    }

    fn step_if_retry_due(&self, step: DueStep) -> Option<DueStep> {
        self.rotation.retry_at.is_none_or(|retry_at| self.now >= retry_at).then_some(step)
    }

    /// Clears a problem that has been resolved. A failure is kept until the step succeeds.
    fn clear_resolved_problem(&self) -> Option<DueStep> {
        self.report(None).filter(|_| self.rotation.failures == 0)
    }

    fn report(&self, problem: Option<Failure>) -> Option<DueStep> {
        (problem != self.rotation.failure).then_some(DueStep::Report(problem))
    }
}

pub(super) fn canary_failure(secret: &Secret, version: u32) -> Failure {
    let name = quoted(&secret.name);
    let reason = format!(
        "the canary of version {version} failed and was rolled back. To try a new value: coffer secret rotate --generate {name}. To accept this one: coffer secret activate {name}@{version}"
    );
    Failure { service: String::new(), reason }
}
