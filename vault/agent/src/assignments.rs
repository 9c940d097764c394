//! The worker's side of task dispatch: receiving assignments and reporting task status.

use std::sync::Arc;

use coffer_core::id::{ObjectId, ServiceId, TaskId};
use coffer_core::labels::Labels;
use coffer_core::secret::Class;
use coffer_core::secret::fields::FieldDigest;
use coffer_core::service::assignment::{Assignment, TaskMetadata, ValueKey, VolumeAssignment};
use coffer_core::service::holder::{HolderReport, Receipt};
use coffer_core::service::task::TaskState;
use coffer_core::state::command::TaskReport;
use coffer_core::time::Timestamp;
use coffer_manager::client::wire::{encode_port, period_to_nanos};
use coffer_memory::Guarded;
use coffer_proto::swarmkit::assignment::Item;
use coffer_proto::swarmkit::assignment_change::AssignmentAction;
use coffer_proto::swarmkit::assignments_message::Type;
use coffer_proto::swarmkit::dispatcher_client::DispatcherClient;
use coffer_proto::swarmkit::{self, AssignedValue};
use coffer_service_spec::message::decode_task_bytes;
use coffer_service_spec::volume_report::holder_report_to_bytes;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::Value;

/// One assignment message from a manager. A `None` entry means that the task or value was removed.
pub struct AssignmentUpdate {
    /// Whether this update replaces all earlier ones.
    pub is_complete: bool,
    pub tasks: Vec<(TaskId, Option<Assignment>)>,
    pub values: Vec<(ValueKey, Option<Value>)>,
    /// Whether the next message continues this update.
    pub has_more: bool,
}

/// The stream of this node's assignments from a manager.
pub struct AssignmentStream {
    stream: Streaming<swarmkit::AssignmentsMessage>,
    /// The sequence marker of the last message received. The next incremental message must refer to
    /// it.
    last_marker: String,
}

impl AssignmentStream {
    pub fn new(stream: Streaming<swarmkit::AssignmentsMessage>) -> Self {
        Self { stream, last_marker: String::new() }
    }

    /// Waits for the next update. Fails if the session has ended, or if a message was missed.
    pub async fn next(&mut self) -> Result<AssignmentUpdate, Status> {
        let Some(message) = self.stream.message().await? else {
            return Err(Status::unavailable("the manager ended the session"));
        };

        let is_complete = message.r#type() == Type::Complete;
        if !is_complete && message.applies_to != self.last_marker {
            return Err(Status::data_loss("missed an assignment update from the manager"));
        }
        self.last_marker = message.results_in;

        let mut tasks = Vec::new();
        let mut values = Vec::new();
        for change in message.changes {
            // A change either adds or updates an item, or removes it.
            let is_present = change.action() == AssignmentAction::Update;
            match change.assignment.unwrap_or_default().item.ok_or_else(parse_error)? {
                Item::Task(task) => {
                    let id = TaskId::parse(&task.id).map_err(|_| parse_error())?;
                    tasks.push((id, is_present.then(|| decode_assignment(&task)).transpose()?));
                }
                Item::Secret(value) => values.push(decode_value(Class::Secret, value, is_present)?),
                Item::Config(value) => values.push(decode_value(Class::Config, value, is_present)?),
            }
        }

        Ok(AssignmentUpdate { is_complete, tasks, values, has_more: message.coffer_goes_on })
    }
}

fn parse_error() -> Status {
    Status::internal("cannot parse the task assignments from the manager")
}

/// Decodes a task's assignment. Its `spec` is `None` if the manager sent none, or if this version
/// cannot decode it.
fn decode_assignment(task: &swarmkit::Task) -> Result<Assignment, Status> {
    // The spec of a volume without files has no bytes.
    let has_spec = !task.coffer_spec.is_empty() || task.coffer_volume.is_some();
    // A newer manager may send a spec that this version does not support. Only that task is then
    // rejected.
    let spec = if has_spec { decode_task_bytes(&task.coffer_spec).ok() } else { None };

    // Versions start at 1, so 0 stands for a grant that has none.
    let versions = task.coffer_versions.iter().map(|&number| (number > 0).then_some(number));
    let reached_number = task.status.as_ref().map_or(0, |status| status.state);

    Ok(Assignment {
        spec: spec.map(Arc::new),
        facts: decode_metadata(task).map(Arc::new),
        desired: TaskState::from_number(task.desired_state).ok_or_else(parse_error)?,
        reached: TaskState::from_number(reached_number).ok_or_else(parse_error)?,
        versions: versions.collect(),
        volume: task.coffer_volume.clone().map(|volume| VolumeAssignment {
            roots: volume.roots,
            restore_epoch: volume.restore_epoch,
            restore_index: volume.restore_index,
            keeps_newer: volume.keeps_newer,
            is_from_backup: volume.is_from_backup,
            from_backup: volume.from_backup,
            removed_paths: volume.removed_paths,
        }),
        seen: task.coffer_seen,
        changed_at: Timestamp::from_nanos(task.coffer_changed_at),
        certificates_revision: task.coffer_certificates_revision,
    })
}

fn decode_metadata(task: &swarmkit::Task) -> Option<TaskMetadata> {
    let annotations = task.service_annotations.clone().unwrap_or_default();
    Some(TaskMetadata {
        service: ServiceId::parse(&task.service_id).ok()?,
        service_name: annotations.name,
        labels: Labels::parse(annotations.labels).ok()?,
        slot: task.slot,
        team: task.coffer_team.clone(),
    })
}

fn decode_value(
    class: Class,
    value: AssignedValue,
    is_present: bool,
) -> Result<(ValueKey, Option<Value>), Status> {
    let (object, version) = value.id.split_once(".v").ok_or_else(parse_error)?;
    let object = ObjectId::parse(object).map_err(|_| parse_error())?;
    let (version, field) =
        version.split_once(".f").map_or((version, None), |(version, field)| (version, Some(field)));
    let field = field.map(str::parse).transpose().map_err(|_| parse_error())?.map(FieldDigest);
    let version = version.parse().map_err(|_| parse_error())?;
    let key = ValueKey { class, object, version, field };
    if !is_present {
        return Ok((key, None));
    }
    // The message's own buffer is wiped when it is freed.
    let swarmkit::SecretSpec { data, templating } = value.spec.unwrap_or_default();
    let is_template = templating.is_some();
    let content = Guarded::copy_of(&data);
    let content = content.map_err(|error| Status::resource_exhausted(error.to_string()))?;
    let timestamp = value.meta.unwrap_or_default().created_at;
    let created_at = Timestamp::from_nanos(period_to_nanos(timestamp));
    Ok((key, Some(Value { created_at, is_template, content: Arc::new(content) })))
}

/// A client for reporting task status within one session.
#[derive(Clone)]
pub(crate) struct Reporter {
    pub(crate) client: DispatcherClient<Channel>,
    pub(crate) session_id: String,
}

impl Reporter {
    pub(crate) async fn report(&mut self, reports: &[TaskReport]) -> Result<(), Status> {
        let updates = reports.iter().map(encode_update).collect();
        let session_id = self.session_id.clone();
        let request =
            swarmkit::UpdateTaskStatusRequest { session_id, updates, coffer_holders: None };
        self.client.update_task_status(request).await.map(drop)
    }

    pub(crate) async fn report_holders(
        &mut self,
        report: &HolderReport,
    ) -> Result<Receipt, Status> {
        let request = swarmkit::UpdateTaskStatusRequest {
            session_id: self.session_id.clone(),
            updates: Vec::new(),
            coffer_holders: Some(holder_report_to_bytes(report)),
        };
        let response = self.client.update_task_status(request).await?.into_inner();
        Ok(Receipt {
            restart_turns: response.coffer_restart_turns,
            skipped: response.coffer_skipped,
            dismissed: response.coffer_dismissed,
            is_deferred: response.coffer_is_deferred,
        })
    }
}

/// Converts a task's report to Swarm's status update, with the held versions as an extension.
fn encode_update(report: &TaskReport) -> swarmkit::TaskStatusUpdate {
    let status = &report.status;
    let held_versions = report.held.iter().flatten();
    let container = status.container.as_ref();

    // A container status cannot leave out the exit code, and 0 would look like a success. So a task
    // that ended without an exit code gets no container status.
    let has_live_container = container.is_some() && !status.state.has_ended();
    let has_container_status = status.exit_code.is_some() || has_live_container;

    swarmkit::TaskStatusUpdate {
        task_id: report.task.to_string(),
        status: Some(swarmkit::TaskStatus {
            state: status.state.number(),
            err: status.error.clone(),
            container: has_container_status.then(|| swarmkit::ContainerStatus {
                container_id: container.map_or_default(|container| container.id.clone()),
                exit_code: status.exit_code.unwrap_or(0),
            }),
            port_status: container.map(|container| swarmkit::PortStatus {
                ports: container.ports.iter().copied().map(encode_port).collect(),
            }),
        }),
        coffer_held: held_versions
            .map(|held| swarmkit::HeldVersion {
                object: held.object.to_string(),
                version: held.version,
                is_standby: held.is_standby,
            })
            .collect(),
        coffer_seen: report.seen,
    }
}
