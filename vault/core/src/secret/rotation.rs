//! Rotation schedules, and the progress of their rounds. `state::secret::rotation` moves a round forward.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::canary::Failure;
use super::fields::{self, FieldName, FieldsError};
use super::{Class, Secret};
use crate::access::{Approver, IdentityName};
use crate::id::ObjectId;
use crate::keys::seal::Plaintext;
use crate::name::ServiceName;
use crate::state::command::NewVersion;
use crate::time::{Timestamp, format_duration};

/// The fields that a round replaces in a JSON object.
pub const USERNAME_FIELD: &str = "username";
pub const PASSWORD_FIELD: &str = "password";

/// The allowed intervals between rounds: up to ten years.
pub const INTERVAL_SECS: RangeInclusive<u64> = 1..=3_650 * 86_400;
/// A shorter interval needs `write` on the cluster, because every round adds to the audit log.
pub const TEAM_INTERVAL_SECS_MIN: u64 = 3_600;
/// The allowed time limits for one run of the job.
pub const TIMEOUT_SECS: RangeInclusive<u64> = 1..=86_400;
/// The allowed lengths of a generated password. Shorter passwords could be guessed, and programs
/// are unlikely to accept longer ones.
pub const PASSWORD_CHARACTERS: RangeInclusive<usize> = 8..=1_024;
/// The maximum number of schedules that one identity may set. It does not apply to root.
pub const SCHEDULES_PER_AUTHOR_MAX: usize = 1_000;
const USER_BYTES_MAX: usize = 63;

/// When and how a secret is rotated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub every_secs: u64,
    /// The job that makes the server accept each new value. A signing key needs none.
    pub job: Option<ServiceName>,
    pub users: Option<Users>,
    /// The number of tasks per service that try a new version first, or 0 for no canary.
    pub canary: u8,
    /// The number of characters in a generated password.
    pub length: usize,
    /// How long one run of the job may take.
    pub timeout_secs: u64,
}

/// Two different users that take turns, for a server that allows one password per user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users([String; 2]);

/// The reason that a schedule is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error("--rotate-every must be between 1 second and 10 years")]
    Interval,
    #[error("--rotate-timeout must be between 1 second and 24 hours")]
    Timeout,
    #[error("--rotate-length must be between 8 and 1024")]
    Length,
    #[error(
        "--rotate-users takes two different names, as in app_a,app_b, each with up to {USER_BYTES_MAX} characters from [a-zA-Z0-9_.@-]"
    )]
    Users,
    #[error("--rotate-users requires --rotate-job, because the job sets the users' passwords")]
    UsersWithoutJob,
}

/// A secret's schedule and the progress of its current round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rotation {
    pub schedule: Schedule,
    /// The caller whose permissions the schedule uses, or `None` for root.
    pub author: Option<Approver>,
    /// The caller who set the schedule. Its sponsors follow. Empty for root.
    pub set_by: Vec<IdentityName>,
    /// The log index at which the secret was restored or undeleted, until an operator resumes the
    /// schedule.
    pub paused_index: Option<u64>,
    /// The version of the last successful round, or else the one that the schedule began with.
    pub trusted_version: u32,
    /// The version that the last successful round replaced, and so left valid, or 0 if unknown.
    pub kept_version: u32,
    /// The oldest version that the job can disable. An earlier one may be for another account.
    pub first_version: u32,
    /// The log index of the job's last run that was canceled. The scheduler may create that
    /// run's task only after the cancellation.
    pub canceled_run: Option<u64>,
    /// The number of successful rounds, and the time of the latest one.
    pub rounds: u64,
    pub last_at: Option<Timestamp>,
    /// When the next round is due. During a round, this is when the current round was due.
    pub next_at: Timestamp,
    pub step: RoundStep,
    /// When the step began or the job was last started.
    pub step_at: Timestamp,
    /// The number of failed attempts in this round, and when the next attempt is due.
    pub failures: u32,
    pub retry_at: Option<Timestamp>,
    /// The reason that the schedule is stuck or has failed. It says what to do next.
    pub failure: Option<Failure>,
    /// Whether an operator has told this round not to wait for its holders.
    pub is_forced: bool,
}

/// The steps of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundStep {
    /// No round is in progress.
    Idle,
    /// The round waits until nothing depends on an older version. It has changed nothing yet.
    Waiting,
    /// The new version is pending. Only a run of the job after `since_index` proves that it works.
    Testing { version: u32, since_index: u64 },
    /// Some tasks are trying the new version.
    Canary { version: u32 },
    /// The canary failed, and an operator must decide how to continue.
    Halted { version: u32 },
}

/// An operator's change to a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RotationChange {
    /// Sets or replaces the schedule, and makes the caller its author.
    Set(Schedule),
    /// Removes the schedule, and cancels its round.
    Remove,
    /// Starts a round, or retries a failed one without further delay.
    Start,
    /// Like `Start`, but the round does not wait for its holders.
    Force,
    /// Abandons the round. The next one is due after a full interval.
    Cancel,
}

/// A change to a scheduled secret, by an operator or by the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RotationAction {
    Change(ObjectId, RotationChange),
    /// Takes the step that is due when the action is applied, if there is one.
    Advance(ObjectId),
    /// Destroys the older versions and adds a generated one, if that step is still due. The flag is
    /// set if the current version belongs to a user that the job does not manage.
    Create(NewVersion, bool),
    /// Records that the leader could not generate a version.
    FailToCreate(ObjectId, String),
}

impl Schedule {
    /// Returns a schedule with this interval and the default settings.
    pub fn every(every_secs: u64) -> Self {
        Self { every_secs, job: None, users: None, canary: 0, length: 32, timeout_secs: 600 }
    }

    /// Returns the JSON object `current` with a new password and, if users alternate, the other
    /// user.
    pub fn next_object(
        &self,
        current: &Plaintext,
        password: &Plaintext,
    ) -> Result<Plaintext, FieldsError> {
        let set = |object: &Plaintext, field, text: &str| {
            fields::merge(
                object,
                &fields::build_patch(Some((&FieldName::parse(field)?, text)), &[]),
            )
        };
        let mut next = set(current, PASSWORD_FIELD, &String::from_utf8_lossy(password.expose()))?;
        if let Some(users) = &self.users {
            let user = fields::select(current, &FieldName::parse(USERNAME_FIELD)?)?;
            next = set(&next, USERNAME_FIELD, users.next_user(user.expose()))?;
        }
        Ok(next.checked(Class::Secret)?)
    }

    /// Returns whether users alternate, and the JSON object `current` names neither of them.
    pub fn has_other_user(&self, current: &Plaintext) -> bool {
        let user = FieldName::parse(USERNAME_FIELD).and_then(|name| fields::select(current, &name));
        self.users.as_ref().zip(user.ok()).is_some_and(|(Users(names), user)| {
            !names.iter().any(|name| name.as_bytes().eq_ignore_ascii_case(user.expose()))
        })
    }

    /// Checks that the schedule is consistent and within limits, and returns it.
    pub fn checked(self) -> Result<Self, ScheduleError> {
        let rules = [
            (INTERVAL_SECS.contains(&self.every_secs), ScheduleError::Interval),
            (TIMEOUT_SECS.contains(&self.timeout_secs), ScheduleError::Timeout),
            (PASSWORD_CHARACTERS.contains(&self.length), ScheduleError::Length),
            (self.users.is_none() || self.job.is_some(), ScheduleError::UsersWithoutJob),
        ];
        rules.into_iter().find(|(is_valid, _)| !is_valid).map_or(Ok(self), |(_, error)| Err(error))
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "every {}", format_duration(self.every_secs))?;
        self.job.iter().try_for_each(|job| write!(f, ", job {job}"))?;
        self.users.iter().try_for_each(|users| write!(f, ", users {users}"))
    }
}

impl Users {
    /// Parses two names that are separated by a comma.
    pub fn parse(text: &str) -> Result<Self, ScheduleError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.@-".contains(&byte);
        let is_name =
            |name: &str| (1..=USER_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed);
        let (first, second) = text.split_once(',').ok_or(ScheduleError::Users)?;
        if !is_name(first) || !is_name(second) || first.eq_ignore_ascii_case(second) {
            return Err(ScheduleError::Users);
        }
        Ok(Self([first.to_owned(), second.to_owned()]))
    }

    /// Returns the user to switch to from `current`, or the first user if `current` is neither one.
    pub fn next_user(&self, current: &[u8]) -> &str {
        let [first, second] = &self.0;
        if first.as_bytes().eq_ignore_ascii_case(current) { second } else { first }
    }
}

impl fmt::Display for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(","))
    }
}

impl Rotation {
    /// An estimate of the memory usage, with room for a failure message.
    pub(crate) const MEMORY_BYTES: u64 = 1_000;

    /// Returns whether the job has run without this version, and so removed it from the server.
    pub(crate) fn has_disabled(&self, version: u32) -> bool {
        self.schedule.job.is_some()
            && ![0, version].contains(&self.kept_version)
            && (self.first_version..self.trusted_version).contains(&version)
    }
}

impl RotationAction {
    /// Returns the ID of the scheduled secret.
    pub fn secret(&self) -> ObjectId {
        match self {
            Self::Change(id, _) | Self::Advance(id) | Self::FailToCreate(id, _) => *id,
            Self::Create(version, _) => version.id,
        }
    }
}

impl Secret {
    /// Returns the secret's rotation schedule and its progress.
    pub fn rotation(&self) -> Option<&Rotation> {
        self.lifecycle().rotation.as_deref()
    }

    pub(crate) fn set_rotation(&mut self, rotation: Option<Rotation>) {
        self.change_lifecycle(|lifecycle| lifecycle.rotation = rotation.map(Arc::new));
    }
}
