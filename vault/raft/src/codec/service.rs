//! Encoding of services in commands and snapshots. Specs use the same messages as the API.

use std::sync::Arc;

use coffer_core::access::{Names, SubjectName};
use coffer_core::id::{NodeId, ServiceId, TaskId};
use coffer_core::service::{Service, ServiceSpec};
use coffer_core::state::command::{
    Action, NewTask, ServiceAction, TaskChange, UpdateService, UpdateTransition,
};
use coffer_proto::stored;
use coffer_proto::stored::command::Action as Stored;
use coffer_service_spec::message::{
    spec_from, spec_to, status_from, status_to, task_from, task_to,
};

use super::common::{meta_from, meta_to};
use super::{CodecError, required};

pub(super) fn service_to(service: &Service) -> stored::Service {
    let previous_tasks = service.earlier_specs.iter();
    let previous_tasks = previous_tasks
        .map(|(index, task)| stored::EarlierTaskSpec { index: *index, spec: Some(task_to(task)) });
    stored::Service {
        id: service.id.to_string(),
        meta: Some(meta_to(service.meta)),
        spec: Some(spec_to(&service.spec)),
        spec_index: service.spec_index,
        earlier_specs: previous_tasks.collect(),
        previous: service.previous.as_ref().map(|spec| spec_to(spec)),
        update: service.update.as_ref().map(status_to),
        team: service.team.as_ref().map(|names| names.as_str().to_owned()),
        changed_by: service.changed_by.as_ref().map(ToString::to_string),
    }
}

pub(super) fn service_from(service: stored::Service) -> Result<Service, CodecError> {
    let previous_tasks = service.earlier_specs.into_iter().map(|previous| {
        let task = task_from(required("former task", previous.spec)?)?;
        Ok::<_, CodecError>((previous.index, Arc::new(task)))
    });
    Ok(Service {
        id: ServiceId::parse(&service.id)?,
        meta: meta_from(service.meta)?,
        spec: spec_from(required("spec", service.spec)?)?,
        spec_index: service.spec_index,
        earlier_specs: previous_tasks.collect::<Result<_, _>>()?,
        previous: service.previous.map(spec_from).transpose()?.map(Arc::new),
        update: service.update.map(status_from).transpose()?,
        team: service
            .team
            .as_deref()
            .map(Names::parse)
            .transpose()
            .map_err(|_| CodecError::Range { field: "team" })?,
        changed_by: service
            .changed_by
            .as_deref()
            .map(SubjectName::parse)
            .transpose()
            .map_err(|_| CodecError::Range { field: "author" })?,
    })
}

pub(super) fn create_to(id: ServiceId, spec: &ServiceSpec) -> stored::CreateService {
    stored::CreateService { id: id.to_string(), spec: Some(spec_to(spec)) }
}

pub(super) fn create_from(creation: stored::CreateService) -> Result<Action, CodecError> {
    let spec = spec_from(required("spec", creation.spec)?)?;
    Ok(Action::Service(ServiceAction::Create(ServiceId::parse(&creation.id)?, Box::new(spec))))
}

pub(super) fn rollback_to(id: ServiceId, expected: Option<u64>) -> Stored {
    Stored::RollbackService(stored::RollbackService { id: id.to_string(), expected })
}

pub(super) fn rollback_from(rollback: stored::RollbackService) -> Result<Action, CodecError> {
    Ok(Action::Service(ServiceAction::Rollback(ServiceId::parse(&rollback.id)?, rollback.expected)))
}

pub(super) fn update_to(update: &UpdateService) -> stored::UpdateService {
    let UpdateService { id, expected, spec } = update;
    let spec = Some(spec_to(spec));
    stored::UpdateService { id: id.to_string(), expected: *expected, spec }
}

pub(super) fn update_from(update: stored::UpdateService) -> Result<UpdateService, CodecError> {
    let spec = Box::new(spec_from(required("spec", update.spec)?)?);
    Ok(UpdateService { id: ServiceId::parse(&update.id)?, expected: update.expected, spec })
}

pub(super) fn new_task_to(task: &NewTask) -> stored::CreateTask {
    let NewTask { id, service, slot, node, attempt, beside } = task;
    stored::CreateTask {
        id: id.to_string(),
        service: service.to_string(),
        slot: *slot,
        node: node.to_string(),
        attempt: *attempt,
        beside: beside.iter().map(TaskId::to_string).collect(),
    }
}

pub(super) fn new_task_from(task: stored::CreateTask) -> Result<NewTask, CodecError> {
    let beside = task.beside.iter().map(|id| TaskId::parse(id));
    Ok(NewTask {
        id: TaskId::parse(&task.id)?,
        service: ServiceId::parse(&task.service)?,
        slot: task.slot,
        node: NodeId::parse(&task.node)?,
        attempt: task.attempt,
        beside: beside.collect::<Result<_, _>>()?,
    })
}

pub(super) fn transition_to(
    service: ServiceId,
    since: u64,
    transition: UpdateTransition,
) -> stored::UpdateTransition {
    let (number, task) = match transition {
        UpdateTransition::Begin => (0, None),
        UpdateTransition::Finish => (1, None),
        UpdateTransition::Pause(task) => (2, Some(task)),
        UpdateTransition::RollBack(task) => (3, Some(task)),
    };
    let task = task.map_or_else(String::new, |task| task.to_string());
    stored::UpdateTransition { service: service.to_string(), since, turn: number, task }
}

pub(super) fn transition_from(stored: stored::UpdateTransition) -> Result<TaskChange, CodecError> {
    let service = ServiceId::parse(&stored.service)?;
    let transition = match stored.turn {
        0 => UpdateTransition::Begin,
        1 => UpdateTransition::Finish,
        2 => UpdateTransition::Pause(TaskId::parse(&stored.task)?),
        3 => UpdateTransition::RollBack(TaskId::parse(&stored.task)?),
        _ => return Err(CodecError::Range { field: "turn" }),
    };
    Ok(TaskChange::UpdateTransition(service, stored.since, transition))
}
