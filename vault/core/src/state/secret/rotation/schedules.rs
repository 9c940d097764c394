//! Sets and removes schedules, starts and cancels rounds, and checks the permissions for these.

use crate::access::{Approver, Kind, RequiredPermission, Verb};
use crate::audit::ClusterAction;
use crate::secret::fields::FieldName;
use crate::secret::rotation::{
    PASSWORD_FIELD, Rotation, RotationAction, RotationChange, RoundStep, SCHEDULES_PER_AUTHOR_MAX,
    Schedule, TEAM_INTERVAL_SECS_MIN, USERNAME_FIELD,
};
use crate::secret::{Class, Secret, version_bytes};
use crate::service::holder::HolderState;
use crate::service::{Follow, Grant, Mode, Service};
use crate::state::command::{Action, Refusal, SecretAction};
use crate::state::{Stamp, State, invalid};
use crate::time::Timestamp;
use crate::words::quoted;

impl State {
    /// Sets or removes a secret's schedule, or starts or cancels a round, and audits the change.
    pub(super) fn change_schedule(
        &mut self,
        stamp: &mut Stamp,
        mut secret: Secret,
        change: RotationChange,
    ) -> Result<(), Refusal> {
        let name = secret.name.clone();
        let detail = match (change, secret.rotation().cloned()) {
            (RotationChange::Set(schedule), _) => {
                let detail = format!("scheduled {schedule}");
                secret.set_rotation(Some(self.with_schedule(stamp, &secret, schedule)?));
                detail
            }
            (_, None) => {
                return Err(invalid(format!(
                    "secret '{name}' has no rotation schedule. Set one with --rotate-every"
                )));
            }
            (RotationChange::Start, Some(rotation)) => {
                secret.set_rotation(Some(start_round(rotation, stamp.at)?));
                "requested".to_owned()
            }
            (RotationChange::Force, Some(rotation)) => {
                // The states from `Stale` on are those of a holder that may use an older version.
                let holders = self.holders(&secret).into_values().flat_map(|group| group.holders);
                let at_risk = holders.filter(|holder| holder.state >= HolderState::Stale).count();
                let rotation = Rotation { is_forced: true, ..start_round(rotation, stamp.at)? };
                secret.set_rotation(Some(rotation));
                format!("forced; holders that may break: {at_risk}")
            }
            (RotationChange::Remove, Some(mut rotation)) => {
                self.cancel_round(stamp, &mut secret, &mut rotation)?;
                secret.set_rotation(None);
                "schedule removed".to_owned()
            }
            (RotationChange::Cancel, Some(mut rotation)) => {
                if rotation.step == RoundStep::Idle {
                    return Err(invalid(format!("secret '{name}' has no rotation in progress")));
                }
                self.cancel_round(stamp, &mut secret, &mut rotation)?;
                rotation.end_round(stamp.at);
                secret.set_rotation(Some(rotation));
                "canceled".to_owned()
            }
        };

        stamp.audit_kind = Some(ClusterAction::Rotation);
        stamp.audit(format!("rotation {detail}"));
        self.store_objects(stamp, Class::Secret, vec![secret]);
        Ok(())
    }

    /// Returns a secret's rotation with a new schedule, whose author is the caller. An existing
    /// rotation keeps its history, and resumes if it was paused.
    fn with_schedule(
        &self,
        stamp: &Stamp,
        secret: &Secret,
        schedule: Schedule,
    ) -> Result<Rotation, Refusal> {
        let schedule = self.check_schedule(stamp, secret, schedule).map_err(|reason| {
            invalid(format!("cannot schedule secret '{}': {reason}", secret.name))
        })?;
        let author = stamp.author.clone();
        let set_by = stamp.caller.iter().flat_map(|caller| caller.names()).cloned().collect();

        let Some(existing) = secret.rotation() else {
            return Ok(Rotation {
                next_at: stamp.at.plus_secs(schedule.every_secs),
                schedule,
                author,
                set_by,
                paused_index: None,
                trusted_version: secret.current(),
                // No round has replaced a version yet.
                kept_version: 0,
                first_version: secret.current(),
                canceled_run: None,
                is_forced: false,
                rounds: 0,
                last_at: None,
                step: RoundStep::Idle,
                step_at: stamp.at,
                failures: 0,
                retry_at: None,
                failure: None,
            });
        };

        let mut rotation =
            Rotation { schedule, author, set_by, ..resume_schedule(existing.clone()) };
        // A different job, or one for different users, cannot disable the earlier versions.
        if rotation.schedule.users != existing.schedule.users
            || rotation.schedule.job != existing.schedule.job
        {
            secret.refuse_during_round()?;
            rotation.first_version = secret.current();
        }

        // Count the new interval from when the schedule became idle, and not from now.
        if rotation.step == RoundStep::Idle {
            rotation.next_at = rotation.step_at.plus_secs(rotation.schedule.every_secs);
        }
        Ok(rotation)
    }

    /// Returns the schedule if the caller can set it for this secret, or else the reason.
    fn check_schedule(
        &self,
        stamp: &Stamp,
        secret: &Secret,
        schedule: Schedule,
    ) -> Result<Schedule, String> {
        let schedule = schedule.checked().map_err(|error| error.to_string())?;

        // A missing job is not an error. It needs a grant of the secret, so a new secret is
        // scheduled before its job can be created.
        let job = schedule.job.as_ref().and_then(|name| self.service_named(name.as_str()));
        let problem = self.value_problem(secret, &schedule, stamp.at);
        if let Some(reason) = problem.or_else(|| job.and_then(|job| job_problem(job, secret))) {
            return Err(reason);
        }

        let others = self.scheduled_secrets().filter(|other| other.id != secret.id);
        let authors = others.filter_map(|other| other.rotation()?.author.as_ref());
        if let Some(author) = &stamp.author
            && authors.filter(|other| other.name == author.name).count() >= SCHEDULES_PER_AUTHOR_MAX
        {
            return Err(format!(
                "{author} already has {SCHEDULES_PER_AUTHOR_MAX} schedules. \
                 Remove one with --rotate-off"
            ));
        }

        // If a service could act as this secret's job, the caller probably forgot to name it.
        let is_new_without_job = secret.rotation().is_none() && schedule.job.is_none();
        let mut granted = self.services_granted(secret.id);
        if is_new_without_job && granted.any(|service| job_problem(service, secret).is_none()) {
            let reason = "a job is granted its standby version, and without that job the server \
                          would never learn a new password. Pass --rotate-job, and --rotate-users \
                          if it alternates users";
            return Err(reason.to_owned());
        }
        Ok(schedule)
    }

    /// Withdraws a round's version. An untested one is destroyed, so that no one can activate it.
    fn cancel_round(
        &mut self,
        stamp: &mut Stamp,
        secret: &mut Secret,
        rotation: &mut Rotation,
    ) -> Result<(), Refusal> {
        let before = secret.clone();
        match rotation.step {
            RoundStep::Testing { version, .. } => secret.destroy(version),
            RoundStep::Canary { .. } => self.make_current(secret, before.current()),
            RoundStep::Idle | RoundStep::Waiting | RoundStep::Halted { .. } => {}
        }
        self.protect_grants(Class::Secret, &before, secret)?;
        // A caller who may not change the job can stop only a run that tests this round's version.
        if let RoundStep::Testing { since_index, .. } = rotation.step
            && let Some(name) = &rotation.schedule.job
            && let Some(job) = self.service_named(name.as_str())
            && job.spec_index > since_index
            && job_problem(job, secret).is_none()
        {
            rotation.canceled_run = Some(job.spec_index);
            self.stop_job(stamp, job.id);
        }
        Ok(())
    }

    /// Returns the reason that a round could not generate the secret's next value.
    pub(super) fn value_problem(
        &self,
        secret: &Secret,
        schedule: &Schedule,
        now: Timestamp,
    ) -> Option<String> {
        let is_readable = self.refuse_deleted(secret, secret.current(), now).is_ok();
        let Some(current) = secret.current_version().filter(|_| is_readable) else {
            return Some("it has no readable version. Undelete one, or write a new one".to_owned());
        };
        let has_field =
            |name| FieldName::parse(name).is_ok_and(|name| current.form.has(secret.id, &name));
        let reason = if secret.is_template {
            "a template cannot be generated"
        } else if schedule.users.is_some()
            && !(has_field(USERNAME_FIELD) && has_field(PASSWORD_FIELD))
        {
            "with --rotate-users, its value must have the fields \"username\" and \"password\""
        } else if current.form.is_object() && !has_field(PASSWORD_FIELD) {
            "its value has fields, but no field \"password\" to replace"
        } else {
            return None;
        };
        Some(reason.to_owned())
    }

    /// If an action adds a round's version, returns the secret and the schedule's author, whose
    /// limits apply. The author is `None` for root.
    pub fn round_of(&self, action: &Action) -> Option<(&Secret, Option<&Approver>)> {
        let Action::Secret(SecretAction::Rotation(action)) = action else { return None };
        let RotationAction::Create(version, _) = action.as_ref() else { return None };
        let secret = self.secrets().get(version.id)?;
        Some((secret, secret.rotation()?.author.as_ref()))
    }

    /// Returns the memory that a round adds, or a new schedule with the second version that it
    /// keeps.
    pub(in crate::state) fn growth_of_rotation(&self, action: &RotationAction) -> u64 {
        if let RotationAction::Create(new, _) = action
            && let Some(secret) = self.secrets().get(new.id)
        {
            let destroyed =
                secret.versions.iter().filter(|version| version.number != secret.current());
            return destroyed
                .map(|version| version_bytes(&version.sealed, &version.form))
                .fold(version_bytes(&new.sealed, &new.form), u64::saturating_sub);
        }
        let RotationAction::Change(id, RotationChange::Set(_)) = action else { return 0 };
        let secret = self.secrets().get(*id).filter(|secret| secret.rotation().is_none());
        let current = secret.and_then(|secret| secret.current_version());
        current.map_or(0, |version| {
            version_bytes(&version.sealed, &version.form).saturating_add(Rotation::MEMORY_BYTES)
        })
    }

    pub(in crate::state) fn needs_of_rotation(
        &self,
        action: &RotationAction,
    ) -> Vec<RequiredPermission> {
        let RotationAction::Change(id, change) = action else {
            return vec![RequiredPermission::on_all(Verb::Write, Kind::Cluster)];
        };
        let Some(secret) = self.secrets().get(*id) else { return Vec::new() };
        match change {
            RotationChange::Set(schedule) => {
                self.required_permissions_for_schedule(secret, schedule)
            }
            // The schedule's author has already allowed everything that a running round does.
            RotationChange::Force if self.round_waits_for(secret).is_some() => {
                self.needs_to_update(Class::Secret, secret.id)
            }
            RotationChange::Start | RotationChange::Force => self.required_permissions_for_round(
                secret,
                secret.rotation().map(|rotation| &rotation.schedule),
            ),
            RotationChange::Remove | RotationChange::Cancel => {
                self.required_permissions_for_round(secret, None)
            }
        }
    }

    /// Returns the permissions needed to perform a round manually: write and destroy versions, and
    /// run the schedule's job.
    fn required_permissions_for_round(
        &self,
        secret: &Secret,
        schedule: Option<&Schedule>,
    ) -> Vec<RequiredPermission> {
        let mut needs = self.needs_to_update(Class::Secret, secret.id);
        needs.extend(self.need_on_value(Verb::Remove, Class::Secret, secret.id));
        let job = schedule.and_then(|schedule| schedule.job.as_ref());
        needs.extend(
            job.map(|job| RequiredPermission::new(Verb::Write, Kind::Service, job.as_str())),
        );
        needs
    }

    fn required_permissions_for_schedule(
        &self,
        secret: &Secret,
        schedule: &Schedule,
    ) -> Vec<RequiredPermission> {
        let mut needs = self.required_permissions_for_round(secret, Some(schedule));
        if schedule.every_secs < TEAM_INTERVAL_SECS_MIN {
            let purpose = "rotate more often than once an hour: that needs an admin over '*'";
            needs.push(RequiredPermission::on_all(Verb::Write, Kind::Cluster).with_action(purpose));
        }
        needs
    }

    pub(super) fn may_schedule(
        &self,
        author: &Approver,
        secret: &Secret,
        schedule: &Schedule,
        now: Timestamp,
    ) -> bool {
        let permissions = self.policy.permissions_of_approver(Some(author), now);
        self.required_permissions_for_schedule(secret, schedule)
            .iter()
            .all(|need| permissions.binding_for(need).is_some())
    }
}

/// Returns the reason that a service cannot be the secret's rotation job.
pub(super) fn job_problem(job: &Service, secret: &Secret) -> Option<String> {
    let name = &job.spec.name;
    let spec = &job.spec;
    if spec.mode != Mode::ReplicatedJob || spec.replicas == 0 {
        return Some(format!(
            "service {name} must have --mode replicated-job and at least one replica"
        ));
    }
    if spec.task.follow == Follow::Pinned {
        return Some(format!(
            "job {name} is pinned to versions. Create it without --secret-update"
        ));
    }
    let is_standby = |grant: &Grant| grant.object == secret.id && grant.is_standby();
    (!spec.task.grants.iter().any(is_standby)).then(|| {
        let source = quoted(&secret.name);
        format!(
            "job {name} would not receive the new value. Run: coffer service update --secret-add source={source}@standby,target=standby {name}"
        )
    })
}

/// Resumes the schedule, and clears the reason why it was stuck. The leader reports the reason
/// again if it still applies.
fn resume_schedule(rotation: Rotation) -> Rotation {
    let has_failed = rotation.failures > 0 || matches!(rotation.step, RoundStep::Halted { .. });
    Rotation { paused_index: None, failure: rotation.failure.filter(|_| has_failed), ..rotation }
}

fn start_round(rotation: Rotation, now: Timestamp) -> Result<Rotation, Refusal> {
    let mut rotation = resume_schedule(rotation);
    match rotation.step {
        RoundStep::Idle | RoundStep::Halted { .. } => {
            rotation.enter(RoundStep::Waiting, now);
            rotation.next_at = now;
            rotation.is_forced = false;
        }
        RoundStep::Waiting | RoundStep::Testing { .. } => {
            rotation.retry_at = rotation.retry_at.map(|_| now);
        }
        RoundStep::Canary { version } => {
            return Err(invalid(format!(
                "the canary of version {version} is still running. Wait for it, or use --cancel"
            )));
        }
    }
    Ok(rotation)
}
