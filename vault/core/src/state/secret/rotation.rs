//! Applies changes to rotation schedules, and the steps of their rounds.
//!
//! The leader only asks for a round to advance. The step itself is chosen when that request is
//! applied, so it never relies on an outdated view of who holds which version.

mod due;
mod schedules;

pub use due::DueStep;

use crate::access::{Kind, Permissions, Verb};
use crate::audit::ClusterAction;
use crate::id::ServiceId;
use crate::secret::canary::Failure;
use crate::secret::canary_timers::has_canary_services;
use crate::secret::rotation::{Rotation, RotationAction, RoundStep};
use crate::secret::{Class, Secret, VersionLabel};
use crate::service::Service;
use crate::service::task::TaskState;
use crate::state::command::{NewVersion, Outcome, Refusal, TaskChange};
use crate::state::{ActionResult, Stamp, State, invalid};
use crate::time::Timestamp;
use crate::words::quoted;

/// The longest delay before a failed step is tried again. The delay starts at a second and doubles.
const RETRY_SECS_MAX: u64 = 3_600;

impl State {
    /// Changes a schedule, or takes the step that is due. A step that fails is recorded in the
    /// schedule and tried again later, so it does not refuse the command.
    pub(in crate::state) fn act_on_rotation(
        &mut self,
        stamp: &mut Stamp,
        action: RotationAction,
    ) -> ActionResult {
        let secret = Secret::clone(self.secrets.get(action.secret())?);
        if let RotationAction::Change(_, change) = action {
            return self.change_schedule(stamp, secret, change).map(|()| Outcome::Done);
        }
        let due = self.due_step(&secret, stamp.at);
        let Some((due, mut rotation)) = due.zip(secret.rotation().cloned()) else {
            return Ok(Outcome::Done);
        };

        let id = secret.id;
        let result = match (due, action) {
            (DueStep::Create, RotationAction::Create(version, has_other_user))
                if version.number == secret.next =>
            {
                self.refuse_old_keys([&version.sealed])?;
                // The user and the other fields were chosen from the version that was current.
                if version.expected != Some(secret.meta.version_index) {
                    return Ok(Outcome::Done);
                }
                if has_other_user {
                    rotation.first_version = version.number;
                } else if secret.current() > rotation.trusted_version {
                    // A manual write may have changed more than the password.
                    rotation.first_version = secret.current();
                }
                self.create_pending(stamp, secret, &mut rotation, version)
            }
            (DueStep::Create, RotationAction::FailToCreate(_, reason)) => Err(invalid(reason)),
            // The leader must generate a version first.
            (DueStep::Create, _) => return Ok(Outcome::Done),
            (due, _) => self.take_step(stamp, secret, &mut rotation, due),
        };

        let detail = result.unwrap_or_else(|refusal| {
            // Anyone who may see the secret reads this, so hide the names of all services.
            let reason = Permissions::default().redact(refusal).to_string();
            self.fail(stamp, &mut rotation, Failure { service: String::new(), reason })
        });
        let author = rotation.author.as_ref().map(ToString::to_string);
        stamp.audit_kind = Some(ClusterAction::Rotation);
        stamp.audited = Some((author.unwrap_or_default(), format!("rotation {detail}")));

        // Keep the version index, so that a round's progress does not fail a conditional update.
        let mut secret = Secret::clone(self.secrets.get(id)?);
        self.notify_rotation_failure(&secret, &rotation);
        secret.set_rotation(Some(rotation));
        self.secrets.insert(secret);
        Ok(Outcome::Done)
    }

    /// Rejects a manual change after which any run of the job would disable a version in use.
    pub(in crate::state) fn protect_standby(
        &self,
        before: &Secret,
        after: &Secret,
    ) -> Result<(), Refusal> {
        if before.rotation().is_none_or(|rotation| rotation.schedule.job.is_none())
            || [after.current(), after.standby()].contains(&before.standby())
            || self.dependent_on_older(before).is_none()
        {
            return Ok(());
        }
        let name = quoted(&before.name);
        Err(invalid(format!(
            "an older version of secret {name} is still in use, and its rotation job would disable it after this change. Update its holders (coffer secret versions {name}), or remove the schedule with --rotate-off"
        )))
    }

    /// Returns whether a job's current run dates from before the restore of a secret that the job
    /// rotates. It must wait for the schedule, or a restore drill would change a live password.
    pub(crate) fn is_run_paused(&self, job: &Service) -> bool {
        let standbys = job.spec.task.grants.iter().filter(|grant| grant.is_standby());
        standbys
            .filter_map(|grant| self.secrets().get(grant.object)?.rotation()?.paused_index)
            .any(|paused_index| job.spec_index <= paused_index)
    }

    /// Takes a step, and describes it for the audit log, where the text follows the word
    /// "rotation". The caller stores the changes to `rotation`.
    fn take_step(
        &mut self,
        stamp: &mut Stamp,
        secret: Secret,
        rotation: &mut Rotation,
        due: DueStep,
    ) -> Result<String, Refusal> {
        Ok(match due {
            // `Create` never gets here: `act_on_rotation` handles it, since it needs a new version.
            DueStep::Begin | DueStep::Create => {
                rotation.enter(RoundStep::Waiting, stamp.at);
                "started".to_owned()
            }
            DueStep::RunJob(job) => {
                self.rerun_job(stamp, job)?;
                rotation.step_at = stamp.at;
                rotation.retry_at = None;
                format!("runs job {}", self.holder_name(job))
            }
            DueStep::StopJob(job) => {
                self.stop_job(stamp, job);
                format!("stops an earlier run of job {}", self.holder_name(job))
            }
            DueStep::Fail(failure) => self.fail(stamp, rotation, failure),
            DueStep::RollOut(version) => self.roll_out(stamp, &secret, rotation, version)?,
            DueStep::Complete(version) => {
                // The round records 0 if the replaced version is unknown.
                let previous = secret.tags.get(&VersionLabel::previous()).unwrap_or_default();
                rotation.complete(version, previous, stamp.at)
            }
            DueStep::Abandon => {
                rotation.end_round(stamp.at);
                "abandoned, because an operator changed the secret".to_owned()
            }
            DueStep::Halt(version) => {
                rotation.enter(RoundStep::Halted { version }, stamp.at);
                rotation.failure = Some(due::canary_failure(&secret, version));
                format!("halted: the canary of v{version} failed")
            }
            DueStep::Report(problem) => {
                rotation.set_problem(problem);
                match self.audited_problem(rotation) {
                    Some(reason) => format!("stuck: {reason}"),
                    None => "is no longer stuck".to_owned(),
                }
            }
        })
    }

    fn stop_job(&mut self, stamp: &mut Stamp, job: ServiceId) {
        let running = self.tasks.live(job);
        let stops = running.map(|task| TaskChange::Desire(task.id, TaskState::Shutdown)).collect();
        self.change_tasks(stamp, stops);
    }

    /// Adds the pending version. The older ones are destroyed at the same time, because the job is
    /// about to disable them and a rollback must not deliver a disabled password.
    fn create_pending(
        &mut self,
        stamp: &mut Stamp,
        mut secret: Secret,
        rotation: &mut Rotation,
        new: NewVersion,
    ) -> Result<String, Refusal> {
        let numbers = secret.versions.iter().map(|version| version.number);
        let older: Vec<_> = numbers.filter(|number| *number != secret.current()).collect();
        for number in &older {
            secret.destroy(*number);
        }
        let version = new.number;
        let new = NewVersion { activate: false, canary: 0, ..new };
        let secret = self.with_version(stamp, Class::Secret, &secret, new)?;
        self.store_objects(stamp, Class::Secret, vec![secret]);
        rotation.enter(RoundStep::Testing { version, since_index: stamp.index }, stamp.at);
        Ok(match older.as_slice() {
            [] => format!("created v{version}"),
            [only] => format!("created v{version} and destroyed v{only}"),
            _ => format!("created v{version} and destroyed {} older versions", older.len()),
        })
    }

    /// Activates the tested version, or starts its canary.
    fn roll_out(
        &mut self,
        stamp: &mut Stamp,
        before: &Secret,
        rotation: &mut Rotation,
        version: u32,
    ) -> Result<String, Refusal> {
        self.refuse_deleted(before, version, stamp.at)?;
        let mut secret = before.clone();
        let requested = rotation.schedule.canary;
        // A canary that no task takes part in must not be reported as passed.
        let tasks = if has_canary_services(self, before.id) { requested } else { 0 };
        if tasks == 0 {
            self.make_current(&mut secret, version);
        } else {
            secret.start_canary(tasks, stamp.at);
        }
        self.protect_grants(Class::Secret, before, &secret)?;
        self.store_objects(stamp, Class::Secret, vec![secret]);
        if tasks == 0 {
            let note = if requested == 0 { "" } else { "; no service could take part in a canary" };
            return Ok(rotation.complete(version, before.current(), stamp.at) + note);
        }
        self.canary_authors.extend(rotation.author.clone().map(|author| (before.id, author)));
        rotation.enter(RoundStep::Canary { version }, stamp.at);
        Ok(format!("started the canary of v{version}"))
    }

    /// Records a failed attempt and schedules the next one.
    fn fail(&self, stamp: &Stamp, rotation: &mut Rotation, failure: Failure) -> String {
        let delay_secs = 2_u64.saturating_pow(rotation.failures).min(RETRY_SECS_MAX);
        rotation.retry_at = Some(stamp.at.plus_secs(delay_secs));
        rotation.failures = rotation.failures.saturating_add(1);
        rotation.failure = Some(failure);
        format!("failed: {}", self.audited_problem(rotation).unwrap_or_default())
    }

    /// Returns why a schedule is stuck or has failed, unless the reason reveals another team's
    /// service.
    fn audited_problem<'a>(&self, rotation: &'a Rotation) -> Option<&'a str> {
        let Failure { service, reason } = rotation.failure.as_ref()?;
        let permissions = self.policy.permissions_of_approver(rotation.author.as_ref(), self.clock);
        let is_visible = service.is_empty() || permissions.may(Verb::See, Kind::Service, service);
        Some(if is_visible { reason } else { "it is waiting for another team's service" })
    }
}

impl Rotation {
    fn enter(&mut self, step: RoundStep, now: Timestamp) {
        self.step = step;
        self.step_at = now;
        self.set_problem(None);
    }

    /// Records why the schedule is stuck, if it is, and forgets any failed attempts.
    fn set_problem(&mut self, problem: Option<Failure>) {
        self.failure = problem;
        self.failures = 0;
        self.retry_at = None;
    }

    /// Ends the round. The interval counts from now, so missed rounds are skipped.
    fn end_round(&mut self, now: Timestamp) {
        self.enter(RoundStep::Idle, now);
        self.is_forced = false;
        self.next_at = now.plus_secs(self.schedule.every_secs);
    }

    fn complete(&mut self, version: u32, previous: u32, now: Timestamp) -> String {
        self.end_round(now);
        self.trusted_version = version;
        self.kept_version = previous;
        (self.rounds, self.last_at) = (self.rounds.saturating_add(1), Some(now));
        format!("completed: v{version} is current")
    }
}

impl Secret {
    /// Rejects a write, activation or rollback while a round tests its version. The job's result
    /// would no longer say anything about the versions that tasks get.
    pub(in crate::state) fn refuse_during_round(&self) -> Result<(), Refusal> {
        let Some(RoundStep::Testing { .. }) = self.rotation().map(|rotation| rotation.step) else {
            return Ok(());
        };
        Err(invalid(format!(
            "secret '{}' has a scheduled rotation in progress. Wait for it, or cancel it: coffer secret rotate --cancel {}",
            self.name,
            quoted(&self.name)
        )))
    }

    /// Pauses the schedule of a secret that comes back from a backup or the trash at log index
    /// `index`. The server may have newer passwords, and a restore drill must not change its
    /// passwords.
    pub(in crate::state) fn pause_rotation(&mut self, index: u64) {
        let Some(mut rotation) = self.rotation().cloned() else { return };
        if let RoundStep::Testing { since_index, .. } = &mut rotation.step {
            *since_index = index;
        }
        self.set_rotation(Some(Rotation {
            paused_index: Some(index),
            is_forced: false,
            ..rotation
        }));
    }
}
