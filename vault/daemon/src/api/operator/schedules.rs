//! The calls of the `Secrets` service that change rotation schedules, and a schedule's description.

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::id::ObjectId;
use coffer_core::name::ServiceName;
use coffer_core::number::saturate;
use coffer_core::secret::Class;
use coffer_core::secret::rotation::{Rotation, RotationChange, Schedule, Users};
use coffer_manager::Manager;
use coffer_proto::v1;
use tonic::Request;

use super::secrets::ChangeResult;
use crate::api::convert::{HIDDEN, change_response, nanos, request_context};
use crate::api::enums::ToWire as _;
use crate::api::errors::OrStatus as _;
use crate::api::request_error::RequestError;
use crate::node::Daemon;

pub(super) async fn set(
    daemon: &Daemon,
    request: Request<v1::ScheduleSecretRequest>,
) -> ChangeResult {
    let context = request_context(&request);
    let (manager, view, permissions) = daemon.view_for(&request).await?;
    let request = request.into_inner();
    let secret =
        permissions.find_secret(&view.state, Class::Secret, &request.reference).or_status()?;
    let before = secret.rotation().map(|rotation| rotation.schedule.clone());
    let change = RotationChange::Set(parse_schedule(before, &request)?);
    Ok(change_response(manager.change_rotation(context, &secret.id.to_string(), change).await?))
}

/// Applies the settings in a request to the existing schedule, or to the defaults.
fn parse_schedule(
    before: Option<Schedule>,
    request: &v1::ScheduleSecretRequest,
) -> Result<Schedule, RequestError> {
    let base = before.or_else(|| request.every_secs.map(Schedule::every));
    let mut schedule = base.ok_or(RequestError::NoInterval)?;
    schedule.every_secs = request.every_secs.unwrap_or(schedule.every_secs);
    schedule.timeout_secs = request.timeout_secs.unwrap_or(schedule.timeout_secs);
    if let Some(job) = &request.job {
        schedule.job = (!job.is_empty()).then(|| ServiceName::parse(job)).transpose()?;
    }
    if let Some(users) = &request.users {
        schedule.users = (!users.is_empty()).then(|| Users::parse(users)).transpose()?;
    }
    if let Some(canary) = request.canary {
        schedule.canary = saturate::<u8>(canary);
    }
    if let Some(length) = request.length {
        schedule.length = saturate::<usize>(length);
    }
    Ok(schedule.checked()?)
}

pub(super) async fn change(
    daemon: &Daemon,
    change: RotationChange,
    request: Request<v1::ScheduledSecretRequest>,
) -> ChangeResult {
    let context = request_context(&request);
    let reference = request.into_inner().reference;
    Ok(change_response(daemon.manager()?.change_rotation(context, &reference, change).await?))
}

/// Returns the names of the secrets whose job a manual rotation bypassed.
pub(super) fn untested_secret_names(manager: &Manager, objects: &[ObjectId]) -> Vec<String> {
    manager.consensus().with_state(|state| {
        let secrets = objects.iter().filter_map(|id| state.secrets().get(*id));
        secrets
            .filter(|secret| {
                secret.rotation().is_some_and(|rotation| rotation.schedule.job.is_some())
            })
            .map(|secret| secret.name.to_string())
            .collect()
    })
}

/// Describes a schedule, without revealing services that the caller may not see.
pub(in crate::api) fn describe(
    permissions: &Permissions,
    rotation: &Rotation,
) -> v1::RotationStatus {
    let schedule = &rotation.schedule;
    let job = schedule.job.as_ref().map(ServiceName::as_str);
    let job =
        job.map(|job| if permissions.may(Verb::See, Kind::Service, job) { job } else { HIDDEN });
    let problem = rotation.failure.as_ref().map(|problem| permissions.visible_reason(problem));
    v1::RotationStatus {
        every_secs: schedule.every_secs,
        job: job.unwrap_or_default().to_owned(),
        users: schedule.users.as_ref().map_or_default(Users::to_string),
        canary: schedule.canary.into(),
        length: saturate(schedule.length),
        timeout_secs: schedule.timeout_secs,
        author: rotation.author.as_ref().map_or_else(|| "root".to_owned(), ToString::to_string),
        is_paused: rotation.paused_index.is_some(),
        step: rotation.step.to_wire(),
        rounds: rotation.rounds,
        last_at: rotation.last_at.map_or(0, nanos),
        next_at: nanos(rotation.next_at),
        failures: rotation.failures,
        retry_at: rotation.retry_at.map_or(0, nanos),
        waits_for: String::new(),
        problem: problem.unwrap_or_default().to_owned(),
    }
}
