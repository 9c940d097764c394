//! The manager's side of task assignment: streams changes to a worker, and validates the worker's
//! status reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coffer_agent::{Value, ValueReader, Values, image_credentials};
use coffer_core::id::{NodeId, ObjectId, TaskId};
use coffer_core::limits::{
    ASSIGNMENT_BYTES_MAX, HELD_REPORTED_MAX, TASK_CHANGES_MAX, TASK_ERROR_BYTES_MAX,
};
use coffer_core::secret::Class;
use coffer_core::service::assignment::{Assignment, Assignments, ValueKey, values};
use coffer_core::service::task::{ContainerStatus, HeldVersion, TaskState, TaskStatus};
use coffer_core::state::State;
use coffer_core::state::command::{Action, ServiceAction, TaskReport};
use coffer_core::template;
use coffer_manager::Manager;
use coffer_manager::client::wire::{decode_port, nanos_to_period};
use coffer_manager::node_sessions::NodeAssignments;
use coffer_os::clock;
use coffer_proto::swarmkit::assignment::Item;
use coffer_proto::swarmkit::assignment_change::AssignmentAction;
use coffer_proto::swarmkit::assignments_message::Type;
use coffer_proto::swarmkit::{self, AssignedValue, AssignmentChange, AssignmentsMessage};
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tonic::Status;

use super::engines::{self, templates};
use super::task_message::{task_to, wire_id};
use crate::api::errors::invalid;

type MessageSender = mpsc::Sender<Result<AssignmentsMessage, Status>>;

/// Streams assignments to a node until its session ends or it disconnects.
pub(in crate::api) async fn stream_assignments(
    manager: Arc<Manager>,
    node: NodeId,
    mut assigned: watch::Receiver<NodeAssignments>,
    messages: MessageSender,
) {
    let view = manager.consensus().view();
    // Whether a node is a Docker Engine never changes.
    let engine = view.state.node(node).filter(|node| node.engine.is_some()).map(|node| node.id);
    drop(view);

    let mut outgoing = AssignmentStream {
        messages,
        engine,
        count: 0,
        has_started: false,
        has_more: false,
        part: Vec::new(),
        bytes: 0,
        rendered: BTreeMap::new(),
    };

    let mut before = Arc::new(Assignments::new());
    loop {
        let current = Arc::clone(&assigned.borrow_and_update().assignments);
        if engine.is_some() && !outgoing.has_started {
            // An engine stops any task missing from the first message, so that message cannot be
            // split, yet old engines have a low message size limit. Send the tasks that the engine
            // may already know first, and the rest in later messages.
            let known_tasks = possibly_known_tasks(&manager, &current);
            if outgoing.send_diff(&manager, &before, &known_tasks).await.is_err() {
                return;
            }
            before = Arc::new(known_tasks);
        }
        if outgoing.send_diff(&manager, &before, &current).await.is_err() {
            return;
        }
        before = current;

        tokio::select! {
            changed = assigned.changed() => if changed.is_err() { return },
            () = outgoing.messages.closed() => return,
        }
    }
}

/// Returns the tasks that an engine may already know: those that it has reported on, plus as many
/// others as fit in one message.
fn possibly_known_tasks(manager: &Manager, current: &Assignments) -> Assignments {
    let view = manager.consensus().view();
    let value_size = |key: ValueKey| {
        let object = view.state.of_class(key.class).get(key.object)?;
        object.version(key.version).map(|version| version.sealed.text.len())
    };

    let mut budget = ENGINE_BYTES;
    let mut known_tasks = Assignments::new();
    for (id, task) in current {
        if task.reached <= TaskState::Assigned {
            let size = task.values().filter_map(value_size).fold(0, usize::saturating_add);
            let Some(rest) = budget.checked_sub(size) else { continue };
            budget = rest;
        }
        known_tasks.insert(*id, task.clone());
    }
    known_tasks
}

/// An error indicating that the node is no longer listening.
struct Disconnected;

/// The state of one assignment stream, including the changes not yet sent.
struct AssignmentStream {
    messages: MessageSender,
    /// Set for a stock Docker Engine, which needs tasks in SwarmKit's format.
    engine: Option<NodeId>,
    /// The sequence number of the last message.
    count: u64,
    has_started: bool,
    /// Whether the last message was marked as incomplete, meaning that more changes follow.
    has_more: bool,
    part: Vec<AssignmentChange>,
    bytes: usize,
    /// The rendered templates sent to an engine for each task that is starting.
    rendered: BTreeMap<TaskId, Vec<(Class, String)>>,
}

/// The size at which a message to an engine is sent. The message can exceed this size by at most
/// one value. Old engines accept at most 4 MiB.
const ENGINE_BYTES: usize = 2 << 20;

impl AssignmentStream {
    /// Returns the values that the node needs for its tasks. An engine copies values into the
    /// container, so it needs none for a running task.
    fn values(&self, tasks: &Assignments) -> BTreeSet<ValueKey> {
        if self.engine.is_none() {
            return values(tasks);
        }
        let starting = tasks.values().filter(|task| task.reached < TaskState::Running);
        starting.flat_map(Assignment::files).collect()
    }

    /// Sends the differences between `previous` and `current`.
    async fn send_diff(
        &mut self,
        manager: &Arc<Manager>,
        previous: &Assignments,
        current: &Assignments,
    ) -> Result<(), Disconnected> {
        let previous_keys = self.values(previous);
        let current_keys = self.values(current);
        // Values go ahead of the tasks that use them, and are withdrawn after them.
        self.add_values(manager, &current_keys - &previous_keys).await?;

        for (id, assignment) in current {
            if previous.get(id).is_some_and(|sent| assignment.is_unchanged_from(sent)) {
                continue;
            }
            let task = match self.engine {
                Some(node) => self.prepare_engine_task(manager, *id, node, assignment).await?,
                None => Some(task_to(*id, assignment)),
            };
            // A task that was rejected because of its templates is not sent.
            let Some(task) = task else { continue };
            let bytes = task.encoded_len();
            self.add(AssignmentAction::Update, Item::Task(task), bytes).await?;
        }

        for id in previous.keys().filter(|id| !current.contains_key(id)) {
            let task = swarmkit::Task { id: id.to_string(), ..Default::default() };
            self.add(AssignmentAction::Remove, Item::Task(task), 0).await?;
        }

        self.withdraw_values(&previous_keys - &current_keys, current).await?;

        // Even an empty message is needed to start the stream, or to end a series of parts. This is
        // the last part of the diff, so it announces no more.
        if !self.part.is_empty() || self.has_more || !self.has_started {
            self.send(false).await?;
        }
        Ok(())
    }

    /// Withdraws unused values, and the rendered templates of tasks that are no longer starting.
    async fn withdraw_values(
        &mut self,
        keys: BTreeSet<ValueKey>,
        tasks: &Assignments,
    ) -> Result<(), Disconnected> {
        let mut unused: Vec<_> = keys.into_iter().map(|key| (key.class, wire_id(key))).collect();
        let started = self.rendered.extract_if(.., |id, _| {
            tasks.get(id).is_none_or(|task| task.reached >= TaskState::Running)
        });
        unused.extend(started.flat_map(|(_, templates)| templates));

        for (class, id) in unused {
            let value = AssignedValue { id, ..Default::default() };
            self.add_value(AssignmentAction::Remove, class, value).await?;
        }
        Ok(())
    }

    async fn add_values(
        &mut self,
        manager: &Arc<Manager>,
        keys: BTreeSet<ValueKey>,
    ) -> Result<(), Disconnected> {
        let sealed = Values::Sealed(Arc::clone(manager));
        let mut reader = sealed.reader();
        for key in keys {
            if self.engine.is_some() && templates::is_template(manager, key) {
                continue;
            }
            // If the value has since been removed, the task reports it as missing.
            if let Some(value) = decrypt_value(&mut reader, key) {
                self.add_value(AssignmentAction::Update, key.class, value).await?;
            }
            if key.field.is_some() {
                // Yield, because extracting small fields from large objects can take a long time
                // without filling a message.
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Sends a task's rendered templates to an engine, and returns the task's description. If
    /// rendering fails for a new task, the task is rejected instead, and the result is `None`.
    async fn prepare_engine_task(
        &mut self,
        manager: &Arc<Manager>,
        id: TaskId,
        node: NodeId,
        task: &Assignment,
    ) -> Result<Option<swarmkit::Task>, Disconnected> {
        let mut outgoing = engines::task(id, node, task, registry_credentials(manager, task));
        let Some(container) = outgoing.spec.as_mut().and_then(|spec| spec.container.as_mut())
        else {
            return Ok(Some(outgoing));
        };

        let rendered = match templates::render_templates(manager, id, node, task, container).await {
            Ok(rendered) => rendered,
            // Past `Assigned`, the engine has already created the container and only needs its
            // desired state, so the error does not matter.
            Err(_) if task.reached > TaskState::Assigned => return Ok(Some(outgoing)),
            Err(error) => {
                reject_task(manager, node, id, error).await?;
                return Ok(None);
            }
        };

        // Remember the templates, to withdraw them once the task is no longer starting.
        self.rendered.insert(id, rendered.keys().cloned().collect());
        for ((class, value_id), value) in rendered {
            let assigned = assigned_value(value_id, &value, None);
            self.add_value(AssignmentAction::Update, class, assigned).await?;
        }
        Ok(Some(outgoing))
    }

    async fn add_value(
        &mut self,
        action: AssignmentAction,
        class: Class,
        value: AssignedValue,
    ) -> Result<(), Disconnected> {
        let bytes = value.spec.as_ref().map_or(0, |spec| spec.data.len());
        let item = match class {
            Class::Secret => Item::Secret(value),
            Class::Config => Item::Config(value),
        };
        self.add(action, item, bytes).await
    }

    /// Adds a change of about `bytes` bytes to the next message, and sends that if it is full.
    async fn add(
        &mut self,
        action: AssignmentAction,
        assignment: Item,
        bytes: usize,
    ) -> Result<(), Disconnected> {
        // A task that is granted many long paths can be more than half of the limit by itself.
        if self.engine.is_none() && self.bytes > 0 && bytes > ASSIGNMENT_BYTES_MAX / 4 {
            self.send(true).await?;
        }

        let assignment = Some(swarmkit::Assignment { item: Some(assignment) });
        self.part.push(AssignmentChange { assignment, action: action.into() });
        // Allow for the overhead of IDs and numbers.
        self.bytes = self.bytes.saturating_add(bytes).saturating_add(256);

        // An engine stops any task missing from the first message, so never split that one.
        let can_split = self.engine.is_none() || self.has_started;
        let max_bytes = if self.engine.is_some() { ENGINE_BYTES } else { ASSIGNMENT_BYTES_MAX / 2 };
        let is_full = self.bytes >= max_bytes;
        if is_full && can_split { self.send(true).await } else { Ok(()) }
    }

    async fn send(&mut self, has_more: bool) -> Result<(), Disconnected> {
        let kind = if self.has_started { Type::Incremental } else { Type::Complete };
        let applies_to = if self.has_started { self.count.to_string() } else { String::new() };
        self.count = self.count.saturating_add(1);
        self.has_started = true;
        self.has_more = has_more;
        self.bytes = 0;

        let message = AssignmentsMessage {
            r#type: kind.into(),
            applies_to,
            results_in: self.count.to_string(),
            changes: std::mem::take(&mut self.part),
            coffer_goes_on: has_more,
        };
        self.messages.send(Ok(message)).await.map_err(|_| Disconnected)
    }
}

/// Reports a task as rejected on its node's behalf.
async fn reject_task(
    manager: &Manager,
    node: NodeId,
    task: TaskId,
    error: String,
) -> Result<(), Disconnected> {
    let state = TaskState::Rejected;
    let status = TaskStatus { state, at: clock::now(), error, exit_code: None, container: None };
    let report = TaskReport { task, status, held: None, seen: 0 };
    let action = Action::Service(ServiceAction::ReportTasks(node, vec![report]));
    manager.act(action).await.map(drop).map_err(|_| Disconnected)
}

/// Decrypts a version or field for the node that needs it. A failure is logged.
fn decrypt_value(reader: &mut ValueReader<'_>, key: ValueKey) -> Option<AssignedValue> {
    let value = match reader.get(key) {
        Ok(value) => value?,
        Err(error) => {
            tracing::error!(
                object = %key.object,
                version = key.version,
                %error,
                "cannot decrypt a secret or config for a node's task"
            );
            return None;
        }
    };

    let driver = swarmkit::Driver { name: template::DRIVER.to_owned(), ..Default::default() };
    Some(assigned_value(wire_id(key), &value, value.is_template.then_some(driver)))
}

fn assigned_value(
    id: String,
    value: &Value,
    templating: Option<swarmkit::Driver>,
) -> AssignedValue {
    // This buffer, and the transport's, are wiped when they are freed.
    let data = value.content.expose().to_vec();
    AssignedValue {
        id,
        meta: Some(swarmkit::Meta { created_at: Some(nanos_to_period(value.created_at.nanos())) }),
        spec: Some(swarmkit::SecretSpec { data, templating }),
    }
}

/// Returns the registry credentials for an engine's task. If they are unavailable, the engine
/// reports why the pull failed.
fn registry_credentials(manager: &Arc<Manager>, task: &Assignment) -> Option<String> {
    let key = task.registry()?;
    let image = task.spec.as_ref().and_then(|spec| spec.image.as_ref())?;
    let opened = Values::Sealed(Arc::clone(manager)).get(key).transpose()?;
    let opened = opened.map_err(|error| coffer_os::error_chain::chain(&error));
    let header = opened.and_then(|value| {
        image_credentials::header(&image.reference, value.content.expose())
            .map_err(|error| error.to_string())
    });
    if let Err(error) = &header {
        tracing::error!(object = %key.object, error, "pulling an image without credentials");
    }
    header.ok()
}

/// Validates a node's task status updates. Updates for other nodes' tasks and for finished tasks
/// are ignored.
pub(in crate::api) fn reports(
    state: &State,
    node: NodeId,
    updates: Vec<swarmkit::TaskStatusUpdate>,
) -> Result<Vec<TaskReport>, Status> {
    let held_count = updates.iter().map(|update| update.coffer_held.len()).sum::<usize>();
    if updates.len() > TASK_CHANGES_MAX || held_count > 2 * HELD_REPORTED_MAX {
        return Err(Status::invalid_argument("too many task updates in one call"));
    }
    // Keep only the last update for each task.
    let mut newest = BTreeMap::new();
    for update in updates {
        let id = TaskId::parse(&update.task_id);
        let id = id.map_err(|_| Status::invalid_argument("invalid task ID"))?;
        let task = state.tasks().get(id).filter(|task| task.node == node);
        let Some(task) = task.filter(|task| !task.status.state.has_ended()) else { continue };
        // Skip updates that change nothing, so that repeated reports cause no writes.
        if let Some(report) = state.filter_report(task, parse_task_report(id, update)?) {
            newest.insert(id, report);
        }
    }
    Ok(newest.into_values().collect())
}

/// Validates and sanitizes a node's report on one task. It is dated by this manager's clock.
fn parse_task_report(
    task: TaskId,
    update: swarmkit::TaskStatusUpdate,
) -> Result<TaskReport, Status> {
    let status = update.status.unwrap_or_default();
    // The states after `Rejected` are for the managers to assign.
    let state = TaskState::from_number(status.state)
        .filter(|state| *state <= TaskState::Rejected)
        .ok_or_else(|| invalid("invalid task state"))?;

    let mut held = BTreeSet::new();
    for reported in update.coffer_held {
        let object = ObjectId::parse(&reported.object)
            .map_err(|_| invalid("invalid secret or config ID"))?;
        let version = reported.version;
        held.insert(HeldVersion { object, version, is_standby: reported.is_standby });
    }
    // Only a task that is starting or running holds any versions.
    let is_active = (TaskState::Starting..=TaskState::Running).contains(&state);

    let exit_code = match &status.container {
        Some(container) if state.has_ended() => Some(container.exit_code),
        _ => None,
    };
    let ports = status.port_status.iter().flat_map(|status| &status.ports).filter_map(decode_port);
    let container = status.container.map(|container| {
        Arc::new(ContainerStatus { id: container.container_id, ports: ports.collect() })
    });

    // Limit the error's size, and replace control characters, because it is printed to terminals.
    let (truncated, _) = status.err.split_at(status.err.floor_char_boundary(TASK_ERROR_BYTES_MAX));
    let error = truncated.replace(char::is_control, " ");

    Ok(TaskReport {
        task,
        status: TaskStatus { state, at: clock::now(), error, exit_code, container },
        held: is_active.then(|| held.into_iter().collect()),
        seen: update.coffer_seen,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_error_is_limited_in_bytes() {
        let status = swarmkit::TaskStatus {
            err: "\u{20ac}".repeat(TASK_ERROR_BYTES_MAX),
            ..Default::default()
        };
        let update = swarmkit::TaskStatusUpdate { status: Some(status), ..Default::default() };
        let report = parse_task_report(TaskId::from_entropy([1; 17]), update).unwrap();
        assert_eq!(report.status.error, "\u{20ac}".repeat(TASK_ERROR_BYTES_MAX / 3));
    }
}
