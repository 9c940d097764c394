//! `coffer service`: manages services, which run commands or containers on the nodes and give them
//! access to secrets.

mod change;
mod error;
mod pretty;

use coffer_core::service::{Keyword, ServiceSpec};
use coffer_proto::{api, v1};
use coffer_service_spec::{Service, docker};

use crate::args::{FilterArgs, ListArgs};
use crate::client::Client;
use crate::commands::for_each;
use crate::exit::{self, Failure};
use crate::filter::parse_filters;
use crate::host::Host;
use crate::inspect::InspectFormat;
use crate::listing::{Column, Format, Listing, Row, hidden, labels_cell, shown};
use crate::{clock, natural_order, out, table};
pub(crate) use change::{
    change_files, create, grant_files, grant_registry, refuse_duplicates, rollback, scale, update,
};
pub(crate) use error::ServiceError;

/// The display width of a truncated ID.
pub(crate) const SHORT_ID: usize = 12;

/// The display width of a truncated command, excluding quotes.
pub(crate) const SHORT_COMMAND: usize = 30;

const COLUMNS: &[Column] = &[
    shown("ID", "ID"),
    shown("Name", "NAME"),
    shown("Mode", "MODE"),
    shown("Replicas", "REPLICAS"),
    shown("Command", "COMMAND"),
    hidden("Labels", "LABELS"),
];

const FILTERS: &[&str] = &["id", "label", "mode", "name"];

/// Lists services by name, in natural sort order.
pub(crate) async fn list(host: &Host, args: &ListArgs, filter: &FilterArgs) -> Result<(), Failure> {
    Format::parse(args.format.as_deref(), args.quiet)?;
    parse_filters(&filter.filters, FILTERS)?;
    let mut services = Client::connect(host).await?.list_services().await?;
    services.sort_by(|a, b| natural_order::compare(a.spec.name.as_str(), b.spec.name.as_str()));
    show(services, args, filter)
}

/// Prints the services that match the filters.
pub(crate) fn show(
    mut services: Vec<Service>,
    args: &ListArgs,
    filter: &FilterArgs,
) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let filters = parse_filters(&filter.filters, FILTERS)?;
    services.retain(|service| {
        filters.matches("id", |id| service.id.starts_with(id))
            && filters.matches("name", |name| service.spec.name.as_str().starts_with(name))
            && filters.matches("mode", |mode| mode == service.spec.mode.word())
            && filters.matches_labels("label", service.spec.labels.as_map())
    });
    let rows = services.iter().map(row).collect();
    Listing { columns: COLUMNS, rows }.print(&format)
}

fn row(service: &Service) -> Row {
    let command_line = command_line(&service.spec);
    let mode = service.spec.mode.word();
    let labels = service.spec.labels.as_map();
    let cells = vec![
        short_id(&service.id),
        service.spec.name.to_string(),
        mode.to_owned(),
        replicas(service),
        quoted(&table::ellipsis(&command_line, SHORT_COMMAND)),
        labels_cell(labels),
    ];
    Row { cells, labels: labels.clone(), mark: "" }
}

/// Formats the replica count as Docker does: `1/2`, or `1/2 (3/10 completed)` for a job.
fn replicas(service: &Service) -> String {
    let running = format!("{}/{}", service.running_tasks, service.concurrent_tasks());
    let Some(job) = service.job else { return running };
    let failed = if job.failed > 0 { format!(", {} failed", job.failed) } else { String::new() };
    format!("{running} ({}/{} completed{failed})", job.completed, service.desired_tasks)
}

/// Returns a service's image and arguments, or its command.
pub(crate) fn command_line(spec: &ServiceSpec) -> String {
    let image = spec.task.image.as_ref().map(|image| image.reference.as_str());
    let words = spec.task.command.iter().map(String::as_str);
    image.into_iter().chain(words).collect::<Vec<_>>().join(" ")
}

pub(crate) fn short_id(id: &str) -> String {
    id.chars().take(SHORT_ID).collect()
}

pub(crate) fn quoted(text: &str) -> String {
    format!("\"{text}\"")
}

/// Prints the services, reporting any errors at the end.
pub(crate) async fn inspect(
    host: &Host,
    is_pretty: bool,
    format: Option<&str>,
    references: &[String],
) -> Result<(), Failure> {
    let format = InspectFormat::parse(format)?;
    let client = Client::connect(host).await?;
    let (services, errors) =
        for_each::find(references, async |reference| client.inspect_service(reference).await).await;
    out::text(if is_pretty {
        let texts = services.iter().map(|service| pretty::text(service, clock::now_ns()));
        texts.collect::<Vec<_>>().join("\n")
    } else {
        format.render(services.iter().map(|service| docker::service(service, true)).collect())?
    })?;
    exit::combine_errors(errors)
}

/// Removes the services, and prints the name or ID of each one that was removed.
pub(crate) async fn remove(host: &Host, references: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    for_each::run_and_print(references, async |reference| client.remove_service(reference).await)
        .await
}

/// Removes services, and kills their tasks.
pub(crate) async fn remove_and_kill(host: &Host, references: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let remove = async |reference: &str| {
        let id = client.inspect_service(reference).await?.id;
        client.remove_service(&id).await?;
        let response =
            client.call(api::services::KILL, v1::KillTasksRequest { reference: id }).await?;
        Ok((reference.to_owned(), response.engines))
    };
    let (removed, errors) = for_each::find(references, remove).await;
    removed.iter().try_for_each(|(reference, _)| out::progress(reference))?;
    exit::combine_errors(errors)?;
    require_no_engines(removed.into_iter().flat_map(|(_, engines)| engines).collect())
}

/// Kills the stopping tasks of a service.
pub(crate) async fn kill(host: &Host, reference: &str) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let request = v1::KillTasksRequest { reference: reference.to_owned() };
    let v1::KillTasksResponse { killed, engines } =
        client.call(api::services::KILL, request).await?;
    if killed > 0 {
        out::progress(format!("{reference}: tasks killed: {killed}"))?;
    } else if engines.is_empty() {
        return Err(ServiceError::NotStopping(reference.to_owned()).into());
    }
    require_no_engines(engines)
}

fn require_no_engines(engines: Vec<String>) -> Result<(), Failure> {
    if engines.is_empty() { Ok(()) } else { Err(ServiceError::OnEngines(engines).into()) }
}

#[cfg(test)]
mod tests {
    use coffer_core::name::ServiceName;
    use coffer_core::service::TaskSpec;

    use super::*;

    fn service() -> Service {
        let command = ["sh", "-c", "cat /run/secrets/db; sleep infinity"].map(str::to_owned);
        let task = TaskSpec { command: command.into(), ..TaskSpec::default() };
        let spec = ServiceSpec::of(ServiceName::parse("web").unwrap(), task);
        Service {
            id: "a".repeat(25),
            version_index: 3,
            created_at: 0,
            updated_at: 1_000_000_000,
            spec: ServiceSpec { replicas: 2, ..spec },
            previous: None,
            update: None,
            running_tasks: 1,
            desired_tasks: 2,
            blocker: String::new(),
            warnings: Vec::new(),
            job: None,
        }
    }

    #[test]
    fn list_shows_replicas_and_truncated_command() {
        let table = Listing { columns: COLUMNS, rows: vec![row(&service())] };
        assert_eq!(
            table.render(&Format::Table).unwrap(),
            "ID             NAME      MODE         REPLICAS   COMMAND\n\
             aaaaaaaaaaaa   web       replicated   1/2        \"sh -c cat /run/secrets/db; sl\u{2026}\"\n"
        );
    }
}
