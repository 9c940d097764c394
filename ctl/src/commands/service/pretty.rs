//! `coffer service inspect --pretty`: a readable summary of a service and its last update.

use coffer_core::number::saturate;
use coffer_core::secret::Class;
use coffer_core::service::{
    Cause, Grant, Keyword, Limits, Placement, Port, Progress, TaskSpec, Update,
};
use coffer_service_spec::Service;

use super::command_line;
use crate::args::cert_grant;
use crate::{human, out};

/// Renders a service with one line per non-empty field.
pub(super) fn text(service: &Service, now_ns: i64) -> String {
    let spec = &service.spec;
    let task = &spec.task;
    let labels = spec.labels.as_map().iter().map(|(key, value)| format!("{key}={value}"));
    let update = service.update.as_ref().map_or_default(|update| update_text(update, now_ns));

    let mut fields = vec![
        ("ID", service.id.clone()),
        ("Name", spec.name.to_string()),
        ("Labels", comma_list(labels)),
        ("Mode", spec.mode.word().to_owned()),
        ("Tasks", task_counts(service)),
        ("Waits", service.blocker.clone()),
        ("Last update", update),
        ("Placement", placement(&spec.placement)),
        ("Command", command_line(spec)),
        ("Networks", comma_list(task.networks().iter().map(|joined| joined.network.as_str()))),
        ("Ports", ports(task)),
        ("Limits", limits(task.launch_settings().options.limits)),
        ("Folders", comma_list(&task.environment.folders)),
        ("Secrets", comma_list(task.files_of(Class::Secret).map(file_text))),
        ("Configs", comma_list(task.files_of(Class::Config).map(file_text))),
    ];
    fields.extend(task.certificates.iter().map(|grant| ("Certificate", cert_grant::text(grant))));
    fields.extend(service.warnings.iter().map(|text| ("Warning", text.clone())));

    fields.retain(|(_, text)| !text.is_empty());
    let lines = fields.iter().map(|(label, text)| format!("{label:<14}{}\n", out::printable(text)));
    lines.collect()
}

fn comma_list(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

fn task_counts(service: &Service) -> String {
    let running = service.running_tasks;
    let desired = service.desired_tasks;
    let Some(job) = service.job else { return format!("{running} of {desired} running") };
    format!("{} of {desired} completed, {} failed, {running} running", job.completed, job.failed)
}

/// Formats a service's secret or config. Includes the version unless it is `current`, and the
/// field and environment variable, if any.
fn file_text(grant: &Grant) -> String {
    let name = match grant.version.to_string().as_str() {
        "current" => grant.name.to_string(),
        version => format!("{}@{version}", grant.name),
    };
    let name = match &grant.field {
        Some(field) => format!("{name} (field {field})"),
        None => name,
    };
    match &grant.variable {
        Some(variable) => format!("{name} (env {variable})"),
        None => name,
    }
}

fn limits(Limits { nano_cpus, memory_bytes, pids }: Limits) -> String {
    let milli = nano_cpus / 1_000_000;
    let cpus = format!("{}.{:03}", milli / 1_000, milli % 1_000);
    let limits = [
        (nano_cpus, format!("{} CPUs", cpus.trim_end_matches('0').trim_end_matches('.'))),
        (memory_bytes, format!("{} MiB", memory_bytes >> 20)),
        (pids, format!("{pids} processes")),
    ];
    comma_list(limits.into_iter().filter(|(limit, _)| *limit > 0).map(|(_, text)| text))
}

fn placement(placement: &Placement) -> String {
    let constraints = placement.constraints.iter().map(ToString::to_string);
    let preferences = placement.preferences.iter().map(ToString::to_string);
    comma_list(constraints.chain(preferences))
}

/// Formats ports as `8080:80/tcp`, or `80/tcp` if the engine picks the published port.
fn ports(task: &TaskSpec) -> String {
    let port = |port: &Port| {
        let target = format!("{}/{}", port.target, port.protocol.word());
        if port.published == 0 { target } else { format!("{}:{target}", port.published) }
    };
    let ports = task.image.iter().flat_map(|image| &image.options.ports);
    comma_list(ports.map(port))
}

/// Describes the last update. A completed rollback is not shown as a failure, since the service
/// works as before.
fn update_text(update: &Update, now_ns: i64) -> String {
    let timestamp = update.ended_at.unwrap_or(update.started_at);
    let timestamp = saturate::<i64>(timestamp.nanos());
    let age = human::age(now_ns, timestamp).to_lowercase();
    let reason = &update.message;
    match (update.cause, update.progress) {
        (Cause::Rollback, Progress::Done) => {
            format!("rolled back {age}; the previous spec is running")
        }
        (Cause::Rollback, Progress::Running) => format!("rolling back, started {age}: {reason}"),
        (Cause::Rollback, Progress::Paused) => format!("rollback paused {age}: {reason}"),
        (Cause::Spec | Cause::Values, Progress::Done) => format!("completed {age}"),
        (Cause::Spec | Cause::Values, Progress::Running) => {
            format!("in progress, started {age}")
        }
        (Cause::Spec | Cause::Values, Progress::Paused) => format!("paused {age}: {reason}"),
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::name::ServiceName;
    use coffer_core::service::{ContainerOptions, LaunchSettings, RawFileOptions, ServiceSpec};
    use coffer_core::time::Timestamp;

    use super::*;
    use crate::args::parse_port;

    fn service(task: TaskSpec) -> Service {
        Service {
            id: "s".to_owned(),
            version_index: 3,
            created_at: 0,
            updated_at: 0,
            spec: ServiceSpec::of(ServiceName::parse("web").unwrap(), task),
            previous: None,
            update: None,
            running_tasks: 1,
            desired_tasks: 1,
            blocker: String::new(),
            warnings: Vec::new(),
            job: None,
        }
    }

    #[test]
    fn output_includes_placement_ports_and_secrets() {
        let grant = |name: &str, version: &str| {
            let file = RawFileOptions { target: name, uid: "", gid: "", mode: 0o444, version };
            Grant::parse(Class::Secret, (&"0".repeat(25), name), file).unwrap()
        };
        let ports = ["8080:80", "53/udp"].map(|port| parse_port(port).unwrap()).into();
        let mut task =
            TaskSpec { grants: vec![grant("a", ""), grant("b", "3")], ..TaskSpec::default() };
        let options = ContainerOptions { ports, ..ContainerOptions::default() };
        task.set_launch_settings(LaunchSettings {
            image: "nginx".to_owned(),
            options,
            ..LaunchSettings::default()
        })
        .unwrap();
        let mut service = service(task);
        let texts = ["node.role!=manager", "spread=node.labels.rack"].map(str::to_owned);
        let [constraint, preference] = texts;
        service.spec.placement = Placement::parse(&[constraint], &[preference]).unwrap();
        let output = text(&service, 0);
        for line in [
            "Placement     node.role!=manager, spread=node.labels.rack\n",
            "Ports         8080:80/tcp, 53/udp\n",
            "Secrets       a, b@3\n",
        ] {
            assert!(output.contains(line), "{line}{output}");
        }
    }

    #[test]
    fn output_includes_last_update_status() {
        let task = TaskSpec { command: vec!["sleep".to_owned()], ..TaskSpec::default() };
        let mut service = service(task);
        let start = "ID            s\nName          web\nMode          replicated\nTasks         1 of 1 running\n";
        let end = "Command       sleep\n";
        assert_eq!(text(&service, 0), format!("{start}{end}"));
        for (cause, progress, expected) in [
            (
                Cause::Rollback,
                Progress::Done,
                "rolled back 3 seconds ago; the previous spec is running",
            ),
            (Cause::Rollback, Progress::Paused, "rollback paused 3 seconds ago: task x failed"),
            (Cause::Spec, Progress::Paused, "paused 3 seconds ago: task x failed"),
            (Cause::Spec, Progress::Done, "completed 3 seconds ago"),
        ] {
            service.update = Some(Update {
                since: 1,
                cause,
                progress,
                started_at: Timestamp::default(),
                ended_at: Some(Timestamp::from_nanos(2_000_000_000)),
                message: "task x failed".to_owned(),
            });
            let output = text(&service, 5_000_000_000);
            assert_eq!(output, format!("{start}Last update   {expected}\n{end}"));
        }
    }
}
