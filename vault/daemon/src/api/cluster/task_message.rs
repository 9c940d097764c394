//! Encodes the task message that is common to Coffer's nodes and Docker Engines.

use coffer_core::id::TaskId;
use coffer_core::service::assignment::{Assignment, TaskMetadata, ValueKey};
use coffer_proto::swarmkit;
use coffer_service_spec::message::encode_task_bytes;

pub(in crate::api) fn wire_id(key: ValueKey) -> String {
    let field = key.field.map_or_default(|field| format!(".f{}", field.0));
    format!("{}.v{}{field}", key.object, key.version)
}

pub(in crate::api) fn task_to(id: TaskId, task: &Assignment) -> swarmkit::Task {
    let status = swarmkit::TaskStatus { state: task.reached.number(), ..Default::default() };
    let to_annotations = |facts: &TaskMetadata| swarmkit::Annotations {
        name: facts.service_name.clone(),
        labels: facts.labels.as_map().clone(),
    };
    let facts = task.facts.as_deref();
    swarmkit::Task {
        id: id.to_string(),
        service_id: facts.map_or_default(|facts| facts.service.to_string()),
        slot: facts.map_or(0, |facts| facts.slot),
        service_annotations: facts.map(to_annotations),
        status: Some(status),
        desired_state: task.desired.number(),
        coffer_spec: task.spec.as_deref().map_or_default(encode_task_bytes),
        coffer_versions: task.versions.iter().map(|version| version.unwrap_or(0)).collect(),
        coffer_seen: task.seen,
        coffer_changed_at: task.changed_at.nanos(),
        coffer_certificates_revision: task.certificates_revision,
        coffer_volume: task.volume.clone().map(|volume| swarmkit::CofferVolume {
            roots: volume.roots,
            restore_epoch: volume.restore_epoch,
            restore_index: volume.restore_index,
            keeps_newer: volume.keeps_newer,
            is_from_backup: volume.is_from_backup,
            from_backup: volume.from_backup,
            removed_paths: volume.removed_paths,
        }),
        coffer_team: facts.map_or_default(|facts| facts.team.clone()),
        ..Default::default()
    }
}
