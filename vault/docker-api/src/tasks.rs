//! `/tasks`.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1;
use serde_json::{Value, json};
use service_spec::{Service, docker, message};
use vault_core::task::TaskState;

use crate::Backend;
use crate::answer::{self, Answer, ok};
use crate::calls::{self, ask};
use crate::networks::STACK;
use crate::query::Query;
use crate::refused::Refused;
use crate::{nodes, reach, services, time};

const FILTERS: &[&str] =
    &["id", "name", "label", "service", "node", "desired-state", "runtime", "_up-to-date"];

/// Swarm's words for the states of a task.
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

/// All tasks, those that no node takes too, and what there is to show of their services.
async fn all(backend: &Backend) -> Result<(Vec<v1::Task>, Shown), Refused> {
    let request = v1::ListTasksRequest::default();
    let mut tasks = ask(calls::services(&backend.calls).tasks(request)).await?.tasks;
    let services = services::all(backend).await?;
    let waiting: Vec<_> = services.iter().flat_map(|service| waiting(service, &tasks)).collect();
    tasks.extend(waiting);
    if services.iter().any(|service| !service.spec.task.networks().is_empty()) {
        let nodes = nodes::all(backend).await?.nodes.into_iter();
        let engines = nodes.filter(|node| node.is_engine).map(|node| node.id).collect();
        reach::warn(&mut tasks, &services, &engines);
    }
    Ok((tasks, Shown::new(services)))
}

/// Digits of a slot in the ID of a task that is not there yet.
const SLOT_DIGITS: usize = 7;

/// What a service has too few of because no node takes more: Swarm has tasks without a node for it, and clients read there why
/// they wait.
fn waiting(service: &Service, tasks: &[v1::Task]) -> Vec<v1::Task> {
    let spec = &service.spec;
    if service.obstacle.is_empty() || spec.is_global() {
        return Vec::new();
    }
    let is_live = |task: &&v1::Task| {
        let is_of_this_run = !spec.is_job() || !task.is_outdated;
        task.service_id == service.id
            && task.desired_state() <= v1::TaskState::Complete
            && is_of_this_run
    };
    let mut taken: BTreeSet<u64> = tasks.iter().filter(is_live).map(|task| task.slot).collect();
    // The last one in its slot may have done all that there was to do.
    let newest: BTreeMap<u64, &v1::Task> = {
        let mut own: Vec<_> = tasks.iter().filter(|task| task.service_id == service.id).collect();
        own.sort_by_key(|task| task.created_at);
        own.into_iter().map(|task| (task.slot, task)).collect()
    };
    let is_done = |task: &&&v1::Task| {
        let state = TaskState::from_number(task.state);
        !task.is_outdated && state.is_some_and(|state| spec.restart.condition.ends_with(state))
    };
    taken.extend(newest.values().filter(is_done).map(|task| task.slot));
    let wanted = usize::try_from(service.desired_tasks).unwrap_or(usize::MAX);
    let missing =
        (1..).filter(|slot| !taken.contains(slot)).take(wanted.saturating_sub(taken.len()));
    let task = |slot| {
        let tail: String = service.id.chars().rev().skip(SLOT_DIGITS).collect();
        v1::Task {
            id: format!("{slot:0SLOT_DIGITS$}{tail}"),
            service_id: service.id.clone(),
            service_name: spec.name.to_string(),
            slot,
            state: v1::TaskState::Pending.into(),
            desired_state: v1::TaskState::Running.into(),
            status_at: service.updated_at,
            created_at: service.updated_at,
            error: service.obstacle.clone(),
            ..v1::Task::default()
        }
    };
    missing.map(task).collect()
}

/// Swarm's names are the enum's, in small letters.
fn state(state: v1::TaskState) -> String {
    state.as_str_name().trim_start_matches("TASK_STATE_").to_lowercase()
}

pub(crate) struct Shown {
    /// By their IDs, each with the template of its tasks.
    services: BTreeMap<String, (Service, Value)>,
}

impl Shown {
    fn new(services: Vec<Service>) -> Self {
        let of = |service: Service| {
            let template = docker::task(&service.spec);
            (service.id.clone(), (service, template))
        };
        Self { services: services.into_iter().map(of).collect() }
    }

    pub(crate) fn service(&self, task: &v1::Task) -> Option<&Service> {
        self.services.get(&task.service_id).map(|(service, _)| service)
    }

    fn labels(&self, task: &v1::Task) -> BTreeMap<String, String> {
        self.service(task).map(|of| of.spec.labels.as_map().clone()).unwrap_or_default()
    }

    /// Of an earlier specification only the beginning is known by now: the image, or the command.
    fn template(&self, task: &v1::Task) -> Value {
        let template = self.services.get(&task.service_id).map(|(_, template)| template.clone());
        match template.filter(|_| !task.is_outdated) {
            Some(template) => template,
            None => {
                let image = task.command.split(' ').next();
                json!({ "ContainerSpec": { "Image": image }, "ForceUpdate": 0 })
            }
        }
    }

    fn task(&self, task: &v1::Task) -> Value {
        let mut status = json!({
            "Timestamp": time::shown(task.status_at),
            "State": state(task.state()),
            "Message": state(task.state()),
            "ContainerStatus": { "ExitCode": task.exit_code.unwrap_or(0) },
            "PortStatus": {},
        });
        if let Some(Ok(container)) = task.container.clone().map(message::container_from) {
            status["ContainerStatus"]["ContainerID"] = container.id.into();
            if !container.ports.is_empty() {
                status["PortStatus"]["Ports"] =
                    container.ports.into_iter().map(docker::port).collect();
            }
        }
        if !task.error.is_empty() {
            status["Err"] = task.error.as_str().into();
        }
        let mut shown = json!({
            "ID": task.id,
            "Version": { "Index": 1 },
            "CreatedAt": time::shown(task.created_at),
            "UpdatedAt": time::shown(task.status_at),
            "Labels": {},
            "Spec": self.template(task),
            "ServiceID": task.service_id,
        });
        let job = self.service(task).and_then(|service| service.job);
        // Swarm counts the slots of a job from 0, and its client waits for each of them.
        let slot = task.slot.saturating_sub(job.is_some().into());
        if slot != 0 {
            shown["Slot"] = slot.into();
        }
        if let Some(job) = job.filter(|_| !task.is_outdated) {
            shown["JobIteration"] = json!({ "Index": job.iteration });
        }
        shown["NodeID"] = task.node_id.as_str().into();
        shown["Status"] = status;
        shown["DesiredState"] = state(task.desired_state()).into();
        shown
    }
}

pub(crate) async fn list(backend: &Backend, query: &Query) -> Answer {
    let wanted = query.wanted(FILTERS)?;
    query.require_one_of("desired-state", STATES)?;
    let (tasks, shown) = all(backend).await?;
    let v1::ListNodesResponse { self_id: own, nodes, .. } = nodes::all(backend).await?;
    // Labels go with their service. A client that waits for the end of a stack that is gone is shown all tasks that are still
    // ending without a service: it had better wait for too many than start a second database.
    let has_labels = |(service, _): &(Service, Value)| {
        wanted.admits_labels("label", service.spec.labels.as_map())
    };
    let is_stack_gone =
        query.text("filters").contains(STACK) && !shown.services.values().any(has_labels);
    let is_ending = |task: &v1::Task| {
        shown.service(task).is_none()
            && task.state() <= v1::TaskState::Running
            && nodes
                .iter()
                .any(|node| node.id == task.node_id && node.state() == v1::NodeState::Ready)
    };
    let is_wanted = |task: &&v1::Task| {
        let slot = if task.slot == 0 { task.node_id.clone() } else { task.slot.to_string() };
        let name = format!("{}.{slot}.{}", task.service_name, task.id);
        let desired = state(task.desired_state());
        let is_node = |node: &str| {
            node == task.node_id
                || node == task.node_hostname
                || node == "self" && own == task.node_id
        };
        wanted.admits("id", |id| task.id.starts_with(id))
            && wanted.admits("name", |wanted| name.starts_with(wanted))
            && wanted.admits("service", |one| one == task.service_id || one == task.service_name)
            && wanted.admits("node", is_node)
            && wanted.admits("desired-state", |wanted| match wanted {
                // To clients a task that has ended is one that is to be shut down.
                "accepted" | "running" => desired == "running",
                wanted => wanted == desired,
            })
            && wanted.admits("runtime", |runtime| runtime == "container")
            && wanted.admits("_up-to-date", |wanted| (wanted == "true") != task.is_outdated)
            && (wanted.admits_labels("label", &shown.labels(task))
                || is_stack_gone && is_ending(task))
    };
    let tasks: Vec<v1::Task> = tasks.iter().filter(is_wanted).cloned().collect();
    // A template can be long, and each task has its own copy.
    let parts = tasks.into_iter().map(move |task| Ok(shown.task(&task).to_string().into_bytes()));
    answer::list(tokio_stream::iter(parts))
}

pub(crate) async fn find(backend: &Backend, reference: &str) -> Result<(v1::Task, Shown), Refused> {
    let (tasks, shown) = all(backend).await?;
    let mut fitting = tasks.into_iter().filter(|task| task.id.starts_with(reference));
    let missing =
        || Refused::new(hyper::StatusCode::NOT_FOUND, format!("task {reference} not found"));
    let first = fitting.next().filter(|_| !reference.is_empty()).ok_or_else(missing)?;
    match fitting.count() {
        0 => Ok((first, shown)),
        others => Err(Refused::bad(format!(
            "task {reference} is ambiguous ({} matches found)",
            others.saturating_add(1)
        ))),
    }
}

pub(crate) async fn inspect(backend: &Backend, reference: &str) -> Answer {
    let (task, shown) = find(backend, reference).await?;
    ok(&shown.task(&task))
}

#[cfg(test)]
mod tests {
    use vault_core::name::ServiceName;
    use vault_core::service::{RestartCondition, ServiceSpec, TaskSpec};

    use super::*;

    #[test]
    fn what_no_node_takes_is_shown_as_tasks_without_one() {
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
            obstacle: "no suitable node (1 node not available for new tasks)".to_owned(),
            job: None,
        };
        let task = |slot, desired: v1::TaskState| v1::Task {
            service_id: service.id.clone(),
            slot,
            desired_state: desired.into(),
            ..v1::Task::default()
        };
        let tasks = [task(2, v1::TaskState::Running), task(1, v1::TaskState::Shutdown)];
        let shown = waiting(&service, &tasks);
        let ids: Vec<_> = shown.iter().map(|task| (task.slot, task.id.as_str())).collect();
        assert_eq!(ids, [(1, "0000001rqponmlkjihgfedcba"), (3, "0000003rqponmlkjihgfedcba")]);
        assert!(shown.iter().all(|task| task.error == service.obstacle));
        let mut once = service.clone();
        once.spec.restart.condition = RestartCondition::Never;
        let mut done = tasks.clone();
        done[1].state = v1::TaskState::Complete.into();
        assert_eq!(waiting(&once, &done).iter().map(|task| task.slot).collect::<Vec<_>>(), [3]);
        let open = Service { obstacle: String::new(), ..service };
        assert!(waiting(&open, &tasks).is_empty());
    }
}
