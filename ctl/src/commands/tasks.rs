//! `coffer service ps` and `node ps`. Finished tasks are listed below the tasks that replaced them.
//! Tasks that cannot be scheduled are listed too.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use coffer_core::service::Keyword;
use coffer_core::service::task::{START_FAILED, TaskState};
use coffer_core::state::filter::KeyValueFilters;
use coffer_proto::v1::Task;
use coffer_service_spec::Service;
use coffer_service_spec::message::decode_container;

use crate::args::TaskListArgs;
use crate::client::{CallError, Client, Labels, RejectionKind, TaskExt as _};
use crate::commands::cert::add_certificate_errors;
use crate::commands::service::{SHORT_COMMAND, command_line, quoted, short_id};
use crate::exit::{self, Failure};
use crate::filter::parse_filters;
use crate::host::Host;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::{clock, human, natural_order, table};

const COLUMNS: &[Column] = &[
    shown("ID", "ID"),
    shown("Name", "NAME"),
    shown("Command", "COMMAND"),
    shown("Node", "NODE"),
    shown("DesiredState", "DESIRED STATE"),
    shown("CurrentState", "CURRENT STATE"),
    shown("Error", "ERROR"),
    shown("Ports", "PORTS"),
    hidden("ContainerID", "CONTAINER ID"),
];

/// The display width of a truncated error, excluding quotes.
const SHORT_ERROR: usize = 30;

/// The display width of a startup or certificate error, which needs more room to be useful.
const SHORT_REASON: usize = 80;

/// The text shown when an old task's command is unknown, because the cluster keeps only a service's
/// current and previous specs.
const UNKNOWN_COMMAND: &str = "(no longer known)";

/// The services or nodes whose tasks to list.
pub(crate) enum TaskScope<'a> {
    Services(&'a [String]),
    Nodes(&'a [String]),
}

const FILTERS: &[&str] = &["desired-state", "id", "name", "node"];

/// Lists the tasks of each service or node, reporting any errors at the end.
pub(crate) async fn list(
    host: &Host,
    args: &TaskListArgs,
    scope: TaskScope<'_>,
) -> Result<(), Failure> {
    let format = Format::parse(args.list.format.as_deref(), args.list.quiet)?;
    // Report an unknown filter before connecting. The filters are parsed again below, once the
    // daemon has resolved the nodes in them.
    parse_filters(&args.filter.filters, FILTERS)?;

    let client = Client::connect(host).await?;
    let resolved_filters = resolve_nodes(&client, &args.filter.filters).await?;
    let filters = parse_filters(&resolved_filters, FILTERS)?;

    // Indent replaced tasks only in the default table. Other formats get the plain task name.
    let indent = matches!(format, Format::Table);
    let style = RowStyle { now: clock::now_ns(), no_trunc: args.no_trunc, indent };

    let mut rows = Vec::new();
    let mut errors = Vec::new();
    let (TaskScope::Services(references) | TaskScope::Nodes(references)) = scope;
    for reference in references {
        let tasks = match scope {
            // When listing only IDs, leave out unscheduled tasks, because they have no ID yet.
            TaskScope::Services(_) if matches!(format, Format::Ids) => {
                client.tasks(reference).await
            }
            TaskScope::Services(_) => tasks_with_placeholders(&client, reference).await,
            TaskScope::Nodes(_) => client.tasks_on_node(reference).await,
        };
        match tasks {
            Ok(mut tasks) => {
                tasks.retain(|task| matches_filters(&filters, task));
                rows.extend(task_rows(tasks, &style));
            }
            Err(error) => errors.push(error),
        }
    }

    // Leave out the table's header if there is nothing to show but errors.
    if !rows.is_empty() || errors.is_empty() {
        Listing { columns: COLUMNS, rows }.print(&format)?;
    }
    exit::combine_errors(errors)
}

/// Replaces the value of each `node` filter with the node's ID. Fails if there is no such node.
async fn resolve_nodes(
    client: &Client,
    filters: &[(String, String)],
) -> Result<Vec<(String, String)>, CallError> {
    let mut filters = filters.to_vec();
    for (_, node) in filters.iter_mut().filter(|(key, _)| key == "node") {
        match client.inspect_node(node).await {
            Ok(resolved) => *node = resolved.id,
            // A caller who is not allowed to see nodes can still filter tasks by hostname, so keep
            // the value as it is.
            Err(CallError::Refused { refusal: RejectionKind::Permission, .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filters)
}

async fn tasks_with_placeholders(client: &Client, reference: &str) -> Result<Vec<Task>, CallError> {
    let mut tasks = client.tasks(reference).await?;
    let service = client.inspect_service(reference).await?;
    if !service.spec.task.certificates.is_empty() {
        add_certificate_errors(client, reference, &mut tasks).await?;
    }
    tasks.extend(placeholder_tasks(&service, &tasks));
    Ok(tasks)
}

/// Returns a placeholder task for each slot that cannot be scheduled, with the scheduler's reason,
/// as Docker does. `tasks` must list each slot's newest task first.
fn placeholder_tasks(service: &Service, tasks: &[Task]) -> Vec<Task> {
    let spec = &service.spec;
    // Without a blocker, no slot is waiting for a node. A global service has no slots.
    if service.blocker.is_empty() || spec.is_global() {
        return Vec::new();
    }

    // A slot needs no new task if it has one that should be running, or one that is done for good.
    // A task is done if it has the current spec, and either it is meant to run to completion or it
    // is the slot's newest and has ended in a state that the restart policy does not restart.
    let mut seen_slots = BTreeSet::new();
    let mut occupied = BTreeSet::new();
    for task in tasks {
        let is_newest = seen_slots.insert(task.slot);
        let is_final = is_newest && spec.restart.condition.is_final_state(task.current());
        let is_done = !task.is_outdated && (is_final || task.desired() == TaskState::Complete);
        if is_done || !task.desired().has_ended() {
            occupied.insert(task.slot);
        }
    }

    let placeholder = Task {
        id: "-".to_owned(),
        service_name: spec.name.to_string(),
        state: TaskState::Pending.number(),
        desired_state: TaskState::Running.number(),
        error: service.blocker.clone(),
        command: command_line(spec),
        ..Task::default()
    };
    let vacant = (1..=spec.replicas).filter(|slot| !occupied.contains(slot));
    vacant.map(|slot| Task { slot, ..placeholder.clone() }).collect()
}

fn matches_filters(filters: &KeyValueFilters, task: &Task) -> bool {
    let name = format!("{}.{}", task.service_name, task.slot_or_node());
    filters.matches("id", |id| task.id.starts_with(id))
        && filters.matches("name", |prefix| name.starts_with(prefix))
        && filters.matches("node", |node| node == task.node_hostname || node == task.node_id)
        && filters
            .matches("desired-state", |state| state == task.desired().display_name().to_lowercase())
}

/// Formatting options for task rows.
struct RowStyle {
    now: i64,
    no_trunc: bool,
    indent: bool,
}

impl RowStyle {
    fn truncate(&self, text: &str, max: usize) -> String {
        if self.no_trunc { text.to_owned() } else { table::ellipsis(text, max) }
    }
}

/// Builds rows sorted by service and slot. Within a slot, the current task comes first, followed by
/// the older ones from newest to oldest.
fn task_rows(mut tasks: Vec<Task>, style: &RowStyle) -> Vec<Row> {
    tasks.sort_by(|a, b| {
        natural_order::compare(&a.service_name, &b.service_name)
            .then_with(|| order_in_service(a).cmp(&order_in_service(b)))
    });

    let mut rows = Vec::new();
    let mut previous_name = String::new();
    for task in tasks {
        let name = format!("{}.{}", task.service_name, task.slot_or_node());
        let indent = if style.indent && name == previous_name { " \\_ " } else { "" };
        rows.push(row(&task, format!("{indent}{name}"), style));
        previous_name = name;
    }
    rows
}

fn order_in_service(task: &Task) -> impl Ord {
    let is_retired = task.desired() > TaskState::Complete;
    (task.slot, task.slot_or_node(), is_retired, Reverse(task.status_at))
}

/// Builds a task's row, with its cells in the order of `COLUMNS`.
fn row(task: &Task, name: String, style: &RowStyle) -> Row {
    let state = task.current().display_name();
    let state_and_age = match task.status_at {
        // The time of the last state change is unknown.
        0 => state.to_owned(),
        status_at => format!("{state} {}", human::age(style.now, status_at).to_lowercase()),
    };
    let command = match task.command.as_str() {
        "" => UNKNOWN_COMMAND.to_owned(),
        command => quoted(&style.truncate(command, SHORT_COMMAND)),
    };

    let container = task.container.clone().and_then(|container| decode_container(container).ok());
    let mut ports = Vec::new();
    for port in container.iter().flat_map(|container| &container.ports) {
        ports.push(format!("*:{}->{}/{}", port.published, port.target, port.protocol.word()));
    }

    let cells = vec![
        if style.no_trunc { task.id.clone() } else { short_id(&task.id) },
        name,
        command,
        task.node_hostname.clone(),
        task.desired().display_name().to_owned(),
        state_and_age,
        error_cell(task, style),
        ports.join(","),
        container.map_or_default(|container| container.id),
    ];
    Row { cells, labels: Labels::new(), mark: "" }
}

/// Formats a task's error, giving more room to the errors that tell the user what to fix.
fn error_cell(task: &Task, style: &RowStyle) -> String {
    // The state column already says that the task did not start.
    let error = task.error.strip_prefix(&format!("{START_FAILED}: ")).unwrap_or(&task.error);
    match task.current() {
        _ if error.is_empty() => String::new(),
        TaskState::Pending => quoted(error),
        TaskState::Rejected | TaskState::Running => quoted(&style.truncate(error, SHORT_REASON)),
        _ => quoted(&style.truncate(error, SHORT_ERROR)),
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::name::ServiceName;
    use coffer_core::service::{RestartCondition, ServiceSpec, TaskSpec};

    use super::*;

    const SEC: i64 = 1_000_000_000;

    fn task(id: &str, slot: u64, state: TaskState, desired: TaskState, secs: i64) -> Task {
        Task {
            id: id.repeat(25),
            service_name: "web".to_owned(),
            slot,
            node_id: "n".to_owned(),
            node_hostname: "host".to_owned(),
            state: state.number(),
            desired_state: desired.number(),
            status_at: secs * SEC,
            error: if state == TaskState::Failed { "e".repeat(40) } else { String::new() },
            command: "sleep 1".to_owned(),
            ..Task::default()
        }
    }

    fn tasks() -> Vec<Task> {
        let [failed, running] = [TaskState::Failed, TaskState::Running];
        vec![
            task("b", 2, running, running, 50),
            task("c", 1, failed, TaskState::Shutdown, 10),
            task("a", 1, running, running, 97),
            task("d", 1, failed, TaskState::Shutdown, 40),
        ]
    }

    #[test]
    fn finished_tasks_are_listed_under_their_replacement() {
        let style = RowStyle { now: 100 * SEC, no_trunc: false, indent: true };
        let listing = Listing { columns: COLUMNS, rows: task_rows(tasks(), &style) };
        let error = format!("\"{}\u{2026}\"", "e".repeat(29));
        let blank = " ".repeat(error.chars().count());
        let expected = format!(
            "ID             NAME        COMMAND     NODE      DESIRED STATE   CURRENT STATE               ERROR                              PORTS\n\
             aaaaaaaaaaaa   web.1       \"sleep 1\"   host      Running         Running 3 seconds ago       {blank}   \n\
             dddddddddddd    \\_ web.1   \"sleep 1\"   host      Shutdown        Failed about a minute ago   {error}   \n\
             cccccccccccc    \\_ web.1   \"sleep 1\"   host      Shutdown        Failed about a minute ago   {error}   \n\
             bbbbbbbbbbbb   web.2       \"sleep 1\"   host      Running         Running 50 seconds ago      {blank}   \n"
        );
        assert_eq!(listing.render(&Format::Table), Ok(expected));
    }

    fn service(blocker: &str) -> Service {
        let task = TaskSpec { command: vec!["sleep".to_owned()], ..TaskSpec::default() };
        let spec = ServiceSpec::of(ServiceName::parse("web").unwrap(), task);
        Service {
            id: "s".to_owned(),
            version_index: 1,
            created_at: 0,
            updated_at: 0,
            spec: ServiceSpec { replicas: 4, ..spec },
            previous: None,
            update: None,
            running_tasks: 1,
            desired_tasks: 4,
            blocker: blocker.to_owned(),
            warnings: Vec::new(),
            job: None,
        }
    }

    #[test]
    fn unschedulable_slot_shows_full_reason() {
        let reason = "no suitable node (scheduling constraints not satisfied on 3 nodes)";
        let shutdown = TaskState::Shutdown;
        let running = TaskState::Running;
        let mut tasks = vec![
            task("a", 1, running, running, 90),
            task("b", 2, shutdown, shutdown, 80),
            task("c", 3, TaskState::Complete, shutdown, 70),
        ];
        let slots = |service: &Service, tasks: &[Task]| -> Vec<u64> {
            placeholder_tasks(service, tasks).iter().map(|task| task.slot).collect()
        };
        assert!(slots(&service(""), &tasks).is_empty());
        let mut service = service(reason);
        assert_eq!(slots(&service, &tasks), [2, 3, 4]);
        service.spec.restart.condition = RestartCondition::OnFailure;
        assert_eq!(slots(&service, &tasks), [2, 4], "slot 3 has completed");
        let pending = placeholder_tasks(&service, &tasks);
        tasks.extend(pending);
        let rows = task_rows(tasks, &RowStyle { now: 100 * SEC, no_trunc: false, indent: true });
        let expected =
            ["-", "web.2", "\"sleep\"", "", "Running", "Pending", &format!("\"{reason}\"")];
        assert_eq!(rows[1].cells[..expected.len()], expected);
        assert_eq!(rows[2].cells[1], " \\_ web.2");
    }

    #[test]
    fn startup_errors_get_a_wider_column() {
        let reason = "exec: \"/srv/web\": no such file, or its interpreter is missing";
        let rejected = task("a", 1, TaskState::Rejected, TaskState::Shutdown, 10);
        let long = Task {
            error: "e".repeat(90),
            ..task("b", 2, rejected.current(), rejected.desired(), 10)
        };
        let rejected = Task { error: format!("{START_FAILED}: {reason}"), ..rejected };
        let style = RowStyle { now: SEC, no_trunc: false, indent: true };
        let rows = task_rows(vec![rejected, long], &style);
        assert_eq!(rows[0].cells[6], format!("\"{reason}\""));
        assert_eq!(rows[1].cells[6].chars().count(), SHORT_REASON + 2);
    }

    #[test]
    fn unknown_command_shows_placeholder() {
        let old = task("a", 1, TaskState::Shutdown, TaskState::Shutdown, 10);
        let old = Task { command: String::new(), is_outdated: true, ..old };
        let rows = task_rows(vec![old], &RowStyle { now: SEC, no_trunc: false, indent: true });
        assert_eq!(rows[0].cells[2], "(no longer known)");
    }

    #[test]
    fn no_trunc_shows_full_values() {
        let style = RowStyle { now: 100 * SEC, no_trunc: true, indent: false };
        let rows = task_rows(tasks(), &style);
        let cells: Vec<_> = rows.iter().filter_map(|row| row.cells.get(1)).collect();
        assert_eq!(cells, ["web.1", "web.1", "web.1", "web.2"]);
        assert!(rows.iter().all(|row| row.cells[0].len() == 25));
        assert_eq!(rows[1].cells[6].len(), 42);
    }
}
