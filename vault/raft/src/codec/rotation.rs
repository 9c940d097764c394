//! Encoding of rotation schedules and their actions.

use coffer_core::access::Approver;
use coffer_core::id::ObjectId;
use coffer_core::name::ServiceName;
use coffer_core::number::saturate;
use coffer_core::secret::rotation::{
    Rotation, RotationAction, RotationChange, RoundStep, Schedule, Users,
};
use coffer_core::state::command::SecretAction;
use coffer_core::time::Timestamp;
use coffer_proto::stored;
use coffer_proto::stored::rotation_action::Action as Stored;
use coffer_proto::stored::secret_rotation::Step;

use super::common::decode_canary;
use super::delivery::{decode_failure, encode_failure};
use super::new_value::{decode_new_version, encode_new_version};
use super::{CodecError, required};

pub(super) fn encode_action(action: &RotationAction) -> stored::RotationAction {
    let stored = match action {
        RotationAction::Change(_, RotationChange::Set(schedule)) => {
            Stored::Set(encode_schedule(schedule))
        }
        RotationAction::Change(_, RotationChange::Remove) => Stored::Remove(true),
        RotationAction::Change(_, RotationChange::Start) => Stored::Start(true),
        RotationAction::Change(_, RotationChange::Force) => Stored::Force(true),
        RotationAction::Change(_, RotationChange::Cancel) => Stored::Cancel(true),
        RotationAction::Advance(_) => Stored::Advance(true),
        RotationAction::Create(version, _) => Stored::Create(encode_new_version(version)),
        RotationAction::FailToCreate(_, reason) => Stored::FailToCreate(reason.clone()),
    };
    let has_other_user = matches!(action, RotationAction::Create(_, true));
    stored::RotationAction { id: action.secret().to_string(), action: Some(stored), has_other_user }
}

pub(super) fn decode_action(stored: stored::RotationAction) -> Result<SecretAction, CodecError> {
    let id = ObjectId::parse(&stored.id)?;
    let action = match stored.action.ok_or(CodecError::UnknownAction)? {
        Stored::Set(schedule) => {
            RotationAction::Change(id, RotationChange::Set(decode_schedule(&schedule)?))
        }
        Stored::Remove(_) => RotationAction::Change(id, RotationChange::Remove),
        Stored::Start(_) => RotationAction::Change(id, RotationChange::Start),
        Stored::Force(_) => RotationAction::Change(id, RotationChange::Force),
        Stored::Cancel(_) => RotationAction::Change(id, RotationChange::Cancel),
        Stored::Advance(_) => RotationAction::Advance(id),
        Stored::Create(version) => {
            RotationAction::Create(decode_new_version(version)?, stored.has_other_user)
        }
        Stored::FailToCreate(reason) => RotationAction::FailToCreate(id, reason),
    };
    Ok(SecretAction::Rotation(Box::new(action)))
}

fn encode_schedule(schedule: &Schedule) -> stored::RotationSchedule {
    stored::RotationSchedule {
        every_secs: schedule.every_secs,
        job: schedule.job.as_ref().map(ToString::to_string),
        users: schedule.users.as_ref().map(ToString::to_string),
        canary: schedule.canary.into(),
        length: saturate(schedule.length),
        timeout_secs: schedule.timeout_secs,
    }
}

fn decode_schedule(stored: &stored::RotationSchedule) -> Result<Schedule, CodecError> {
    let users = stored.users.as_deref().map(Users::parse).transpose();
    Ok(Schedule {
        every_secs: stored.every_secs,
        job: stored.job.as_deref().map(ServiceName::parse).transpose()?,
        users: users.map_err(|_| CodecError::Range { field: "users" })?,
        canary: decode_canary(stored.canary)?,
        length: saturate(stored.length),
        timeout_secs: stored.timeout_secs,
    })
}

pub(super) fn encode_rotation(rotation: &Rotation) -> stored::SecretRotation {
    let step = match rotation.step {
        // For a step without data, only the variant matters. Decoding ignores the boolean.
        RoundStep::Idle => Step::Idle(true),
        RoundStep::Waiting => Step::Waiting(true),
        RoundStep::Testing { version, since_index } => {
            Step::Testing(stored::RotationTest { version, since_index })
        }
        RoundStep::Canary { version } => Step::Canary(version),
        RoundStep::Halted { version } => Step::Halted(version),
    };

    stored::SecretRotation {
        schedule: Some(encode_schedule(&rotation.schedule)),
        set_by: rotation.set_by.iter().map(ToString::to_string).collect(),
        author: rotation.author.as_ref().map(Approver::to_stored),
        paused_index: rotation.paused_index,
        trusted_version: rotation.trusted_version,
        kept_version: rotation.kept_version,
        first_version: rotation.first_version,
        canceled_run: rotation.canceled_run,
        rounds: rotation.rounds,
        is_forced: rotation.is_forced,
        last_at: rotation.last_at.map(Timestamp::nanos),
        next_at: rotation.next_at.nanos(),
        step: Some(step),
        step_at: rotation.step_at.nanos(),
        failures: rotation.failures,
        retry_at: rotation.retry_at.map(Timestamp::nanos),
        failure: rotation.failure.as_ref().map(encode_failure),
    }
}

pub(super) fn decode_rotation(stored: stored::SecretRotation) -> Result<Rotation, CodecError> {
    let step = match required("step", stored.step)? {
        Step::Idle(_) => RoundStep::Idle,
        Step::Waiting(_) => RoundStep::Waiting,
        Step::Testing(stored::RotationTest { version, since_index }) => {
            RoundStep::Testing { version, since_index }
        }
        Step::Canary(version) => RoundStep::Canary { version },
        Step::Halted(version) => RoundStep::Halted { version },
    };
    let schedule = decode_schedule(&required("schedule", stored.schedule)?)?;

    Ok(Rotation {
        schedule: schedule.checked().map_err(|_| CodecError::Range { field: "schedule" })?,
        author: stored.author.as_deref().map(super::access::decode_approver).transpose()?,
        set_by: super::access::decode_identity_names(&stored.set_by)?,
        paused_index: stored.paused_index,
        trusted_version: stored.trusted_version,
        kept_version: stored.kept_version,
        first_version: stored.first_version,
        canceled_run: stored.canceled_run,
        rounds: stored.rounds,
        is_forced: stored.is_forced,
        last_at: stored.last_at.map(Timestamp::from_nanos),
        next_at: Timestamp::from_nanos(stored.next_at),
        step,
        step_at: Timestamp::from_nanos(stored.step_at),
        failures: stored.failures,
        retry_at: stored.retry_at.map(Timestamp::from_nanos),
        failure: stored.failure.map(decode_failure),
    })
}
