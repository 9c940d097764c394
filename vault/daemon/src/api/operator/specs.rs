//! Converts services to and from API messages.

use std::sync::Arc;

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::number::saturate;
use coffer_core::schedule::{JobProgress, desired_tasks, placement_blocker};
use coffer_core::service::task::TaskState;
use coffer_core::service::{ContainerOptions, Image, ImageUser, Service, ServiceSpec, TaskSpec};
use coffer_core::state::State;
use coffer_proto::{spec, v1};
use coffer_service_spec::message::{self, MessageError};

use crate::api::convert::{HIDDEN, nanos, required_field};
use crate::api::request_error::RequestError;

pub(super) fn decode_spec(spec: Option<spec::ServiceSpec>) -> Result<ServiceSpec, RequestError> {
    let spec = required_field("spec", spec)?;
    if spec.is_volume || spec.has_roots || !spec.node_ids.is_empty() {
        return Err(MessageError::Range { field: "a field for volumes" }.into());
    }
    Ok(message::decode_spec(spec)?)
}

pub(super) fn details(state: &State, permissions: &Permissions, service: &Service) -> v1::Service {
    let warnings = permissions.folder_warnings(state, service);
    v1::Service { warnings, ..summary(state, permissions, service) }
}

/// Describes a service, without the warnings that `details` adds. Its specs are redacted unless the
/// caller may read it.
pub(super) fn summary(state: &State, permissions: &Permissions, service: &Service) -> v1::Service {
    let can_read = permissions.may(Verb::Read, Kind::Service, service.spec.name.as_str());
    let encode = |spec: &ServiceSpec| {
        if can_read { message::encode_spec(spec) } else { message::encode_spec(&redact_spec(spec)) }
    };

    let tasks = state.tasks().of_service(service.id);
    let running = tasks.filter(|task| task.status.state == TaskState::Running).count();
    let job = service.spec.is_job().then(|| JobProgress::of(state, service));

    v1::Service {
        id: service.id.to_string(),
        version_index: service.meta.version_index,
        created_at: nanos(service.meta.created_at),
        updated_at: nanos(service.meta.updated_at),
        spec: Some(encode(&service.spec)),
        running_tasks: saturate(running),
        previous: service.previous.as_deref().map(encode),
        update: service.update.as_ref().map(message::encode_status),
        desired_tasks: job.map_or_else(|| desired_tasks(state, service), |job| job.desired),
        job: job.map(|JobProgress { completed, failed, .. }| v1::JobRun {
            iteration: service.spec_index,
            completed,
            failed,
        }),
        warnings: Vec::new(),
        blocker: placement_blocker(state, service).unwrap_or_default(),
    }
}

/// Redacts a spec for callers who may see a service but not read it. Only the image remains of the
/// task spec.
fn redact_spec(spec: &ServiceSpec) -> ServiceSpec {
    let image = spec.task.image.as_ref().map(|image| Image {
        reference: image.reference.clone(),
        entrypoint: Vec::new(),
        user: ImageUser::default(),
        options: ContainerOptions::default(),
    });
    let task = TaskSpec { image, command: vec![HIDDEN.to_owned()], ..TaskSpec::default() };
    ServiceSpec { task: Arc::new(task), ..spec.clone() }
}
