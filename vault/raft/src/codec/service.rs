//! Encoding of services in commands and snapshots. Specs use the same messages as the API.

use std::sync::Arc;

use coffer_core::access::{Approver, Names};
use coffer_core::id::{NodeId, ServiceId, TaskId};
use coffer_core::service::{Service, ServiceSpec};
use coffer_core::state::command::{
    Action, NewTask, ServiceAction, TaskChange, UpdateService, UpdateTransition,
};
use coffer_proto::stored;
use coffer_proto::stored::command::Action as Stored;
use coffer_service_spec::message::{
    decode_spec, decode_status, decode_task, encode_spec, encode_status, encode_task,
};

use super::access::decode_approver;
use super::common::{decode_meta, encode_meta, parse_optional};
use super::{CodecError, required};

pub(super) fn encode_service(service: &Service) -> stored::Service {
    let earlier_specs = service.earlier_specs.iter();
    let earlier_specs = earlier_specs.map(|(index, task)| stored::EarlierTaskSpec {
        index: *index,
        spec: Some(encode_task(task)),
    });
    stored::Service {
        id: service.id.to_string(),
        meta: Some(encode_meta(service.meta)),
        spec: Some(encode_spec(&service.spec)),
        spec_index: service.spec_index,
        earlier_specs: earlier_specs.collect(),
        previous: service.previous.as_ref().map(|spec| encode_spec(spec)),
        update: service.update.as_ref().map(encode_status),
        team: service.team.as_ref().map(|names| names.as_str().to_owned()),
        authors: service.authors.iter().map(ToString::to_string).collect(),
        approvers: service.approver.iter().map(Approver::to_stored).collect(),
        is_incomplete: service.is_incomplete,
        changed_by: service.changed_by.as_ref().map(Approver::to_stored),
    }
}

pub(super) fn decode_service(service: stored::Service) -> Result<Service, CodecError> {
    let earlier_specs = service.earlier_specs.into_iter().map(|previous| {
        let task = decode_task(required("former task", previous.spec)?)?;
        Ok::<_, CodecError>((previous.index, Arc::new(task)))
    });
    Ok(Service {
        id: ServiceId::parse(&service.id)?,
        meta: decode_meta(service.meta)?,
        spec: decode_spec(required("spec", service.spec)?)?,
        spec_index: service.spec_index,
        earlier_specs: earlier_specs.collect::<Result<_, _>>()?,
        previous: service.previous.map(decode_spec).transpose()?.map(Arc::new),
        update: service.update.map(decode_status).transpose()?,
        team: parse_optional("team", service.team.as_deref(), Names::parse)?,
        authors: super::access::decode_identity_names(&service.authors)?,
        approver: service.approvers.first().map(|text| decode_approver(text)).transpose()?,
        is_incomplete: service.is_incomplete,
        changed_by: service.changed_by.as_deref().map(decode_approver).transpose()?,
    })
}

pub(super) fn encode_create(id: ServiceId, spec: &ServiceSpec) -> stored::CreateService {
    stored::CreateService { id: id.to_string(), spec: Some(encode_spec(spec)) }
}

pub(super) fn decode_create(creation: stored::CreateService) -> Result<Action, CodecError> {
    let spec = decode_spec(required("spec", creation.spec)?)?;
    Ok(Action::Service(ServiceAction::Create(ServiceId::parse(&creation.id)?, Box::new(spec))))
}

pub(super) fn encode_rollback(id: ServiceId, expected: Option<u64>) -> Stored {
    Stored::RollbackService(stored::RollbackService { id: id.to_string(), expected })
}

pub(super) fn decode_rollback(rollback: stored::RollbackService) -> Result<Action, CodecError> {
    Ok(Action::Service(ServiceAction::Rollback(ServiceId::parse(&rollback.id)?, rollback.expected)))
}

pub(super) fn encode_update(update: &UpdateService) -> stored::UpdateService {
    let UpdateService { id, expected, spec } = update;
    let spec = Some(encode_spec(spec));
    stored::UpdateService { id: id.to_string(), expected: *expected, spec }
}

pub(super) fn decode_update(update: stored::UpdateService) -> Result<UpdateService, CodecError> {
    let spec = Box::new(decode_spec(required("spec", update.spec)?)?);
    Ok(UpdateService { id: ServiceId::parse(&update.id)?, expected: update.expected, spec })
}

pub(super) fn encode_new_task(task: &NewTask) -> stored::CreateTask {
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

pub(super) fn decode_new_task(task: stored::CreateTask) -> Result<NewTask, CodecError> {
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

pub(super) fn encode_transition(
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

pub(super) fn decode_transition(
    stored: stored::UpdateTransition,
) -> Result<TaskChange, CodecError> {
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
