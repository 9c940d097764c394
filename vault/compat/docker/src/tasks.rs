//! The `/tasks` endpoints.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::number::saturate;
use coffer_core::service::ServiceSpec;
use coffer_core::service::task::TaskState;
use coffer_core::state::filter::KeyValueFilters;
use coffer_proto::v1;
use coffer_service_spec::{Service, docker, message};
use futures_util::{TryStreamExt as _, stream};
use serde_json::{Value, json};

use crate::calls::{self, rpc};
use crate::http_error::HttpError;
use crate::networks::STACK;
use crate::query::Query;
use crate::response::{self, HttpResult, ok};
use crate::{Backend, nodes, reachability, services, time};

const FILTERS: &[&str] =
    &["id", "name", "label", "service", "node", "desired-state", "runtime", "_up-to-date"];

/// Swarm's names for task states.
const STATES: &[&str] = &[
    "new",
    "pending",
    "assigned",
    "accepted",
    "preparing",
    "ready",
    "starting",
    "running",
    "complete",
    "shutdown",
    "failed",
    "rejected",
    "remove",
    "orphaned",
];

/// The maximum total size of the task templates that a list request caches. Any other template is
/// fetched again when its tasks are sent.
const TEMPLATE_BYTES_KEPT: u64 = 4 << 20;

/// Returns all tasks, including unschedulable ones, and a summary of each service. The tasks are
/// not filtered: `filters` only determines `matches_labels` in each summary.
async fn fetch_all(
    backend: &Backend,
    filters: &KeyValueFilters,
) -> Result<(Vec<v1::Task>, ServiceSummaries), HttpError> {
    let request = v1::ListTasksRequest::default();
    let mut tasks = rpc(calls::services(&backend.calls).tasks(request)).await?.tasks;

    let mut services = services::stream_all(backend).await?;
    let mut summaries = ServiceSummaries::new();
    let mut networks = BTreeMap::new();
    let mut spec_bytes = 0_u64;
    while let Some(service) = services.try_next().await? {
        tasks.extend(placeholder_tasks(&service, &tasks));

        let Service { id, spec, job, .. } = service;
        let network_names: Vec<_> =
            spec.task.networks().iter().map(|attachment| attachment.network.clone()).collect();
        if !network_names.is_empty() {
            networks.insert(id.clone(), network_names);
        }

        // Only the first specs are cached, which bounds the memory of a request.
        spec_bytes = spec_bytes.saturating_add(spec.memory_bytes());
        let summary = ServiceSummary {
            matches_labels: filters.matches_labels("label", spec.labels.as_map()),
            has_tty: spec.task.has_tty(),
            iteration: job.map(|job| job.iteration),
            spec: (spec_bytes <= TEMPLATE_BYTES_KEPT).then_some(spec),
        };
        summaries.insert(id, summary);
    }

    if !networks.is_empty() {
        let nodes = nodes::fetch_all(backend).await?.nodes.into_iter();
        let engines = nodes.filter(|node| node.is_engine).map(|node| node.id).collect();
        reachability::add_warnings(&mut tasks, &networks, &engines);
    }
    Ok((tasks, summaries))
}

/// The number of digits used for the slot in a placeholder task's ID.
const SLOT_DIGITS: usize = 7;

/// Returns placeholder tasks for the replicas that no node can accept. Swarm represents these as
/// tasks without a node, and clients read the reason from them.
fn placeholder_tasks(service: &Service, tasks: &[v1::Task]) -> Vec<v1::Task> {
    let spec = &service.spec;
    // An empty `blocker` means that some node can accept a task. A global service has no replicas.
    if service.blocker.is_empty() || spec.is_global() {
        return Vec::new();
    }

    let mut service_tasks: Vec<_> =
        tasks.iter().filter(|task| task.service_id == service.id).collect();
    service_tasks.sort_by_key(|task| task.created_at);

    let mut used_slots = BTreeSet::new();
    let mut latest_by_slot = BTreeMap::new();
    for task in service_tasks {
        latest_by_slot.insert(task.slot, task);

        // An outdated task keeps its slot, unless it belongs to an earlier run of a job.
        let is_current_run = !spec.is_job() || !task.is_outdated;
        // States are ordered, and those after `Complete` mean that the task is meant to stop.
        if is_current_run && task.desired_state() <= v1::TaskState::Complete {
            used_slots.insert(task.slot);
        }
    }

    // A slot needs no new task if its latest task has finished and will not be restarted.
    for (slot, task) in latest_by_slot {
        let Some(state) = TaskState::from_number(task.state) else { continue };
        if !task.is_outdated && spec.restart.condition.is_final_state(state) {
            used_slots.insert(slot);
        }
    }

    let desired = saturate::<usize>(service.desired_tasks);
    let missing = desired.saturating_sub(used_slots.len());
    let free_slots = (1..).filter(|slot| !used_slots.contains(slot));
    free_slots.take(missing).map(|slot| placeholder_task(service, slot)).collect()
}

fn placeholder_task(service: &Service, slot: u64) -> v1::Task {
    let tail: String = service.id.chars().rev().skip(SLOT_DIGITS).collect();
    v1::Task {
        id: format!("{slot:0SLOT_DIGITS$}{tail}"),
        service_id: service.id.clone(),
        service_name: service.spec.name.to_string(),
        slot,
        state: v1::TaskState::Pending.into(),
        desired_state: v1::TaskState::Running.into(),
        status_at: service.updated_at,
        created_at: service.updated_at,
        error: service.blocker.clone(),
        ..v1::Task::default()
    }
}

/// The details of a service that are needed to list its tasks.
struct ServiceSummary {
    /// Whether the service's labels match the request's filters.
    matches_labels: bool,
    has_tty: bool,
    /// The current iteration, if the service is a job.
    iteration: Option<u64>,
    spec: Option<ServiceSpec>,
}

/// Service summaries, by service ID.
type ServiceSummaries = BTreeMap<String, ServiceSummary>;

/// A JSON formatter for tasks, which holds one service's template in memory at a time.
struct TaskFormatter {
    backend: Backend,
    services: ServiceSummaries,
    /// The previous task's service ID, and its template if the service still exists.
    last: (String, Option<Value>),
}

impl TaskFormatter {
    fn new(backend: &Backend, services: ServiceSummaries) -> Self {
        Self { backend: backend.clone(), services, last: (String::new(), None) }
    }

    /// Streams the tasks as a JSON array, because each includes its own copy of a potentially large
    /// template.
    fn into_list(self, mut tasks: Vec<v1::Task>) -> HttpResult {
        // Keep each service's tasks together, so that its template is fetched only once.
        tasks.sort_by(|a, b| a.service_id.cmp(&b.service_id));

        let start = (tasks.into_iter(), self);
        response::list(stream::unfold(start, async |(mut tasks, mut formatter)| {
            let text = formatter.format_task(&tasks.next()?).await.to_string();
            Some((Ok(text.into_bytes()), (tasks, formatter)))
        }))
    }

    async fn format_task(&mut self, task: &v1::Task) -> Value {
        if self.last.0 != task.service_id {
            let template = match self.services.get(&task.service_id) {
                Some(ServiceSummary { spec: Some(spec), .. }) => Some(docker::task(spec)),
                Some(_) => services::find(&self.backend, &task.service_id)
                    .await
                    .ok()
                    .map(|service| docker::task(&service.spec)),
                None => None,
            };
            self.last = (task.service_id.clone(), template);
        }
        self.task(task)
    }

    /// Returns a task's template. For an outdated task, only the image or command is still known.
    fn template(&self, task: &v1::Task) -> Value {
        self.last.1.as_ref().filter(|_| !task.is_outdated).cloned().unwrap_or_else(|| {
            let image = task.command.split(' ').next();
            json!({ "ContainerSpec": { "Image": image }, "ForceUpdate": 0 })
        })
    }

    /// Returns a task in the JSON form of Docker's API.
    fn task(&self, task: &v1::Task) -> Value {
        let mut object = json!({
            "ID": task.id,
            "Version": { "Index": 1 },
            "CreatedAt": time::rfc3339(task.created_at),
            "UpdatedAt": time::rfc3339(task.status_at),
            "Labels": {},
            "Spec": self.template(task),
            "ServiceID": task.service_id,
        });

        // Only a job has an iteration.
        let iteration = self.services.get(&task.service_id).and_then(|service| service.iteration);
        // Swarm numbers a job's slots from 0 rather than 1, and Docker's client waits for each of
        // those slots.
        let slot = if iteration.is_some() { task.slot.saturating_sub(1) } else { task.slot };
        // Swarm omits a slot of 0, which is also what a global service's tasks have.
        if slot != 0 {
            object["Slot"] = slot.into();
        }

        // An outdated task is not part of the current iteration.
        if let Some(iteration) = iteration
            && !task.is_outdated
        {
            object["JobIteration"] = json!({ "Index": iteration });
        }

        object["NodeID"] = task.node_id.as_str().into();
        object["Status"] = status_json(task);
        object["DesiredState"] = task.desired_state().word().into();
        object
    }
}

/// Returns the `Status` section of a task.
fn status_json(task: &v1::Task) -> Value {
    let mut status = json!({
        "Timestamp": time::rfc3339(task.status_at),
        "State": task.state().word(),
        "Message": task.state().word(),
        "ContainerStatus": { "ExitCode": task.exit_code.unwrap_or(0) },
        "PortStatus": {},
    });
    if let Some(Ok(container)) = task.container.clone().map(message::decode_container) {
        status["ContainerStatus"]["ContainerID"] = container.id.into();
        if !container.ports.is_empty() {
            status["PortStatus"]["Ports"] = container.ports.into_iter().map(docker::port).collect();
        }
    }
    if !task.error.is_empty() {
        status["Err"] = task.error.as_str().into();
    }
    status
}

/// Lists the tasks that match the query's filters.
pub(crate) async fn list(backend: &Backend, query: &Query) -> HttpResult {
    let filters = query.parse_filters(FILTERS)?;
    query.require_one_of("desired-state", STATES)?;

    let (mut tasks, services) = fetch_all(backend, &filters).await?;
    let v1::ListNodesResponse { self_id, nodes, .. } = nodes::fetch_all(backend).await?;

    // Labels are deleted with their service, so the tasks of a removed stack cannot be identified.
    // A client that is waiting for such a stack to stop is therefore sent every stopping task that
    // has no service. Waiting for too many tasks is safer than, for example, starting a second copy
    // of a database.
    let is_stack_gone = query.text("filters").contains(STACK)
        && !services.values().any(|service| service.matches_labels);
    let matches_unlabeled = filters.matches_labels("label", &BTreeMap::new());
    tasks.retain(|task| match services.get(&task.service_id) {
        Some(service) => service.matches_labels,
        None => matches_unlabeled || (is_stack_gone && may_be_running(task, &nodes)),
    });

    tasks.retain(|task| matches_filters(&filters, task, &self_id));
    TaskFormatter::new(backend, services).into_list(tasks)
}

fn may_be_running(task: &v1::Task, nodes: &[v1::Node]) -> bool {
    task.state() <= v1::TaskState::Running
        && nodes.iter().any(|node| node.id == task.node_id && node.state() == v1::NodeState::Ready)
}

/// Applies every filter except `label`. `self_id` is the ID of this node.
fn matches_filters(filters: &KeyValueFilters, task: &v1::Task, self_id: &str) -> bool {
    let slot = if task.slot == 0 { task.node_id.clone() } else { task.slot.to_string() };
    let name = format!("{}.{slot}.{}", task.service_name, task.id);
    let desired = task.desired_state().word();
    let is_local = task.node_id == self_id;

    filters.matches("id", |id| task.id.starts_with(id))
        && filters.matches("name", |prefix| name.starts_with(prefix))
        && filters.matches("service", |reference| {
            reference == task.service_id || reference == task.service_name
        })
        && filters.matches("node", |node| {
            node == task.node_id || node == task.node_hostname || (node == "self" && is_local)
        })
        && filters.matches("desired-state", |requested| match requested {
            // Clients expect a finished task to have the desired state `shutdown`.
            "accepted" | "running" => desired == "running",
            requested => requested == desired,
        })
        && filters.matches("runtime", |runtime| runtime == "container")
        && filters.matches("_up-to-date", |flag| (flag == "true") != task.is_outdated)
}

/// Returns a task and whether its reported template has a TTY.
pub(crate) async fn find_with_tty(
    backend: &Backend,
    reference: &str,
) -> Result<(v1::Task, bool), HttpError> {
    let (task, services) = find(backend, reference).await?;
    let has_tty =
        !task.is_outdated && services.get(&task.service_id).is_some_and(|service| service.has_tty);
    Ok((task, has_tty))
}

async fn find(
    backend: &Backend,
    reference: &str,
) -> Result<(v1::Task, ServiceSummaries), HttpError> {
    let (tasks, services) = fetch_all(backend, &Query::default().parse_filters(FILTERS)?).await?;
    let mut matches = tasks.into_iter().filter(|task| task.id.starts_with(reference));
    let not_found =
        || HttpError::new(hyper::StatusCode::NOT_FOUND, format!("task {reference} not found"));
    let first = matches.next().filter(|_| !reference.is_empty()).ok_or_else(not_found)?;
    match matches.count() {
        0 => Ok((first, services)),
        others => Err(HttpError::bad_request(format!(
            "task {reference} is ambiguous ({} matches found)",
            others.saturating_add(1)
        ))),
    }
}

pub(crate) async fn inspect(backend: &Backend, reference: &str) -> HttpResult {
    let (task, services) = find(backend, reference).await?;
    ok(&TaskFormatter::new(backend, services).format_task(&task).await)
}

#[cfg(test)]
mod tests {
    use coffer_core::name::ServiceName;
    use coffer_core::service::{RestartCondition, TaskSpec};

    use super::*;

    #[test]
    fn unschedulable_replicas_appear_as_pending_tasks() {
        let spec = ServiceSpec::of(ServiceName::parse("web").unwrap(), TaskSpec::default());
        let service = Service {
            id: "abcdefghijklmnopqrstuvwxy".to_owned(),
            version_index: 1,
            created_at: 0,
            updated_at: 0,
            spec,
            previous: None,
            update: None,
            running_tasks: 0,
            desired_tasks: 3,
            blocker: "no suitable node (1 node not available for new tasks)".to_owned(),
            warnings: Vec::new(),
            job: None,
        };
        let task = |slot, desired: v1::TaskState| v1::Task {
            service_id: service.id.clone(),
            slot,
            desired_state: desired.into(),
            ..v1::Task::default()
        };
        let tasks = [task(2, v1::TaskState::Running), task(1, v1::TaskState::Shutdown)];
        let placeholders = placeholder_tasks(&service, &tasks);
        let ids: Vec<_> = placeholders.iter().map(|task| (task.slot, task.id.as_str())).collect();
        assert_eq!(ids, [(1, "0000001rqponmlkjihgfedcba"), (3, "0000003rqponmlkjihgfedcba")]);
        assert!(placeholders.iter().all(|task| task.error == service.blocker));
        let mut no_restart = service.clone();
        no_restart.spec.restart.condition = RestartCondition::Never;
        let mut finished_tasks = tasks.clone();
        finished_tasks[1].state = v1::TaskState::Complete.into();
        assert_eq!(
            placeholder_tasks(&no_restart, &finished_tasks)
                .iter()
                .map(|task| task.slot)
                .collect::<Vec<_>>(),
            [3]
        );
        let schedulable = Service { blocker: String::new(), ..service };
        assert!(placeholder_tasks(&schedulable, &tasks).is_empty());
    }
}
