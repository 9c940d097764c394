//! `coffer volume`: secrets for containers that are nobody's tasks, and who reads them. A volume is a service of its name whose
//! tasks do nothing: the node of each serves what the task reads to its Docker Engine.

mod unserved;

use std::sync::Arc;

use service_spec::Service;
use vault_core::labels::Labels;
use vault_core::name::ServiceName;
use vault_core::service::Mode;
use vault_core::service::Placement;
use vault_core::service::ServiceSpec;
use vault_core::service::TaskSpec;
use vault_core::service::UpdateRules;
use vault_core::versioned::Class;
use vault_core::volume::Readers;
use vault_core::volume::VOLUME_LABEL;

use crate::args::CreateVolumeArgs;
use crate::args::UpdateVolumeArgs;
use crate::args::VolumeCommand;
use crate::client::CallError;
use crate::client::Client;
use crate::commands::service;
use crate::exit;
use crate::exit::Failure;
use crate::grant;
use crate::host::Host;
use crate::listing::Column;
use crate::listing::Format;
use crate::listing::Listing;
use crate::listing::Row;
use crate::listing::hidden;
use crate::listing::labels_cell;
use crate::listing::shown;
use crate::natural;
use crate::objects;
use crate::objects::LogLine;
use crate::objects::Task;
use crate::out;

const COLUMNS: &[Column] = &[
    shown("Name", "NAME"),
    shown("Secrets", "SECRETS"),
    shown("Nodes", "NODES"),
    hidden("Configs", "CONFIGS"),
    hidden("Labels", "LABELS"),
];

const READER_COLUMNS: &[Column] = &[
    shown("Volume", "VOLUME"),
    shown("Node", "NODE"),
    shown("Container", "CONTAINER"),
    shown("Secrets", "SECRETS"),
];

/// What its tasks run.
const COMMAND: [&str; 2] = ["sleep", "infinity"];

/// How long a new task of a changed volume is watched. It does nothing that could fail later.
const WATCHED_NS: u64 = 1_000_000_000;

/// Why nothing is done with a volume, or not all is known of it.
#[derive(Debug, thiserror::Error)]
enum VolumeError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{0} is a service, and no volume: use coffer service")]
    Service(String),
    #[error(
        "volume {volume} is in use by {container} on {node}: remove the containers that coffer volume ps {volume} lists, or use --force"
    )]
    InUse { volume: String, container: String, node: String },
    #[error("volume {volume} on {node}: {said}")]
    Unknown { volume: String, node: String, said: String },
}

/// A container that reads a volume.
#[derive(Debug, PartialEq, Eq)]
struct Reader {
    volume: String,
    node: String,
    container: String,
    /// What it reads: `db-password@3`.
    versions: Vec<String>,
}

/// Runs one of the verbs.
pub(crate) async fn run(host: &Host, command: VolumeCommand) -> Result<(), Failure> {
    match command {
        VolumeCommand::Create(args) => Box::pin(create(host, args)).await,
        VolumeCommand::Update(args) => Box::pin(update(host, args)).await,
        VolumeCommand::Ls { quiet, format } => list(host, quiet, format.as_deref()).await,
        VolumeCommand::Ps { format, references } => {
            list_readers(host, format.as_deref(), &references).await
        }
        VolumeCommand::Rm { force, references } => remove(host, force, &references).await,
    }
}

/// Creates the service, and says how containers get the volume.
async fn create(host: &Host, args: CreateVolumeArgs) -> Result<(), Failure> {
    let CreateVolumeArgs { name, secrets, configs, constraints, wait } = args;
    service::refuse_duplicates(&secrets, &configs)?;
    // They are files of one directory here.
    let all = [secrets.as_slice(), configs.as_slice()].concat();
    grant::refuse_duplicates(Class::Config, &all)?;
    let task = TaskSpec { command: COMMAND.map(str::to_owned).into(), ..TaskSpec::default() };
    let update = UpdateRules { parallelism: 0, monitor_ns: WATCHED_NS, ..UpdateRules::default() };
    let mut spec = ServiceSpec {
        labels: Labels::parse([(VOLUME_LABEL.to_owned(), String::new())].into())?,
        replicas: 0,
        mode: Mode::Global,
        placement: Placement::parse(&constraints, &[])?,
        update,
        ..ServiceSpec::of(ServiceName::parse(&name)?, task)
    };
    let client = Client::connect(host).await?;
    service::grant_files(&client, Arc::make_mut(&mut spec.task), [secrets, configs]).await?;
    let id = client.create_service(&spec).await?;
    out::line(&name)?;
    service::wait(&client, wait, &id).await?;
    if wait.quiet {
        return Ok(());
    }
    out::line(format_args!(
        "To use it: docker service create --mount type=volume,volume-driver=coffer,source={name},target=/run/secrets IMAGE"
    ))?;
    unserved::tell(&client, &[&id]).await;
    Ok(())
}

async fn update(host: &Host, args: UpdateVolumeArgs) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let volume = find(&client, &args.reference).await?;
    let mut spec = volume.spec.clone();
    let task = Arc::make_mut(&mut spec.task);
    let added = [args.secret_add, args.config_add];
    service::change_files(&client, task, [&args.secret_rm, &args.config_rm], added).await?;
    client.update_service(&volume, &spec).await?;
    out::line(&args.reference)?;
    service::wait(&client, args.wait, &volume.id).await
}

async fn list(host: &Host, quiet: bool, format: Option<&str>) -> Result<(), Failure> {
    let format = Format::parse(format, quiet)?;
    let client = Client::connect(host).await?;
    let volumes = volumes(&client).await?;
    let rows = volumes.iter().map(row).collect();
    out::text(Listing { columns: COLUMNS, rows }.render(&format)?)?;
    tell_unserved(&client, &format, &volumes).await;
    Ok(())
}

/// Below a table, which people read: scripts need not wait for the nodes.
async fn tell_unserved(client: &Client, format: &Format, volumes: &[Service]) {
    if matches!(format, Format::Table) {
        let ids: Vec<&str> = volumes.iter().map(|volume| volume.id.as_str()).collect();
        unserved::tell(client, &ids).await;
    }
}

fn row(volume: &Service) -> Row {
    let (spec, labels) = (&volume.spec, volume.spec.labels.as_map());
    let names = |class| {
        let names = spec.task.files_of(class).map(|grant| grant.name.to_string());
        names.collect::<Vec<_>>().join(", ")
    };
    let cells = vec![
        spec.name.to_string(),
        names(Class::Secret),
        format!("{}/{}", volume.running_tasks, volume.desired_tasks),
        names(Class::Config),
        labels_cell(labels),
    ];
    Row { cells, labels: labels.clone(), mark: "" }
}

/// Lists who reads volumes, then what was wrong with the nodes that do not say it.
async fn list_readers(
    host: &Host,
    format: Option<&str>,
    references: &[String],
) -> Result<(), Failure> {
    let format = Format::parse(format, false)?;
    let client = Client::connect(host).await?;
    let mut wanted = Vec::new();
    for reference in references {
        wanted.push(find(&client, reference).await?);
    }
    if references.is_empty() {
        wanted = volumes(&client).await?;
    }
    let (mut readers, mut errors) = (Vec::new(), Vec::new());
    for volume in &wanted {
        errors.extend(add_readers(&client, volume, &mut readers).await.err());
    }
    let rows = rows_of(readers);
    out::text(Listing { columns: READER_COLUMNS, rows }.render(&format)?)?;
    tell_unserved(&client, &format, &wanted).await;
    exit::all(errors)
}

fn rows_of(mut readers: Vec<Reader>) -> Vec<Row> {
    readers.sort_by(|a, b| {
        let by_volume = natural::compare(&a.volume, &b.volume);
        let by_node = by_volume.then_with(|| natural::compare(&a.node, &b.node));
        by_node.then_with(|| natural::compare(&a.container, &b.container))
    });
    let row = |Reader { volume, node, container, versions }| Row {
        cells: vec![volume, node, container, versions.join(", ")],
        labels: objects::Labels::new(),
        mark: "",
    };
    readers.into_iter().map(row).collect()
}

/// Asks the nodes of a volume for who reads it there: the logs of its tasks end with that.
async fn add_readers(
    client: &Client,
    volume: &Service,
    readers: &mut Vec<Reader>,
) -> Result<(), VolumeError> {
    let tasks = client.tasks(&volume.id).await?;
    let mut lines = client.logs(&volume.id, false, Some(1), 0).await?;
    let mut known = Ok(());
    while let Some(line) = lines.next().await? {
        match readers_in(volume.spec.name.as_str(), &tasks, &line) {
            Ok(found) => readers.extend(found),
            Err(error) => known = Err(error),
        }
    }
    known
}

/// What the last line of a task says. One that is over says nothing that counts.
fn readers_in(volume: &str, tasks: &[Task], line: &LogLine) -> Result<Vec<Reader>, VolumeError> {
    let is_its = |task: &Task| task.id == line.task_id && !task.state.has_ended();
    if !tasks.iter().any(is_its) || unserved::is_said_by(line) {
        return Ok(Vec::new());
    }
    let said = String::from_utf8_lossy(&line.line);
    let (volume, node) = (volume.to_owned(), line.hostname.clone());
    let Some(Readers { containers, versions }) = Readers::parse(&said) else {
        return Err(VolumeError::Unknown { volume, node, said: said.into_owned() });
    };
    let reader = |container| Reader {
        volume: volume.clone(),
        node: node.clone(),
        container,
        versions: versions.clone(),
    };
    Ok(containers.into_iter().map(reader).collect())
}

/// Removes each volume that nobody reads, and prints what was asked for.
async fn remove(host: &Host, force: bool, references: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let mut errors = Vec::new();
    for reference in references {
        match remove_one(&client, force, reference).await {
            Ok(()) => out::progress(reference)?,
            Err(error) => errors.push(error),
        }
    }
    exit::all(errors)
}

async fn remove_one(client: &Client, force: bool, reference: &str) -> Result<(), VolumeError> {
    let volume = find(client, reference).await?;
    let mut readers = Vec::new();
    if !force {
        add_readers(client, &volume, &mut readers).await?;
    }
    if let Some(Reader { volume, node, container, .. }) = readers.pop() {
        return Err(VolumeError::InUse { volume, container, node });
    }
    Ok(client.remove_service(reference).await?)
}

/// Whether a service is there for a volume alone.
pub(crate) fn is_volume(service: &Service) -> bool {
    service.spec.labels.as_map().contains_key(VOLUME_LABEL)
}

/// All volumes, in the natural order of their names.
async fn volumes(client: &Client) -> Result<Vec<Service>, CallError> {
    let mut volumes = client.list_services().await?;
    volumes.retain(is_volume);
    volumes.sort_by(|a, b| natural::compare(a.spec.name.as_str(), b.spec.name.as_str()));
    Ok(volumes)
}

async fn find(client: &Client, reference: &str) -> Result<Service, VolumeError> {
    let service = client.inspect_service(reference).await?;
    if is_volume(&service) {
        Ok(service)
    } else {
        Err(VolumeError::Service(service.spec.name.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use crate::objects::TaskState;

    use super::*;

    fn task(id: &str, state: TaskState) -> Task {
        Task {
            id: id.to_owned(),
            service_name: "shop".to_owned(),
            slot: 0,
            node_id: "n".to_owned(),
            node_hostname: "host".to_owned(),
            state,
            desired: TaskState::Running,
            status_at: 0,
            error: String::new(),
            exit_code: None,
            command: COMMAND.join(" "),
            is_outdated: false,
            container: None,
        }
    }

    fn line(task_id: &str, hostname: &str, text: &str) -> LogLine {
        LogLine {
            task_id: task_id.to_owned(),
            slot: 0,
            hostname: hostname.to_owned(),
            is_stderr: false,
            at: 0,
            line: text.into(),
        }
    }

    #[test]
    fn containers_are_listed_with_their_nodes_and_what_they_read() {
        let tasks = [
            task("old", TaskState::Shutdown),
            task("a", TaskState::Running),
            task("b", TaskState::Running),
        ];
        let mut readers = Vec::new();
        for (task, host, text) in [
            ("b", "host-10", "containers=web.3.z versions=db@2"),
            ("old", "host-2", "containers=gone versions=db@1"),
            ("a", "host-2", "containers=web.10.y,web.9.x versions=db@2,key@1"),
        ] {
            readers.extend(readers_in("shop", &tasks, &line(task, host, text)).unwrap());
        }
        let listing = Listing { columns: READER_COLUMNS, rows: rows_of(readers) };
        let expected = "VOLUME    NODE      CONTAINER   SECRETS\n\
                        shop      host-2    web.9.x     db@2, key@1\n\
                        shop      host-2    web.10.y    db@2, key@1\n\
                        shop      host-10   web.3.z     db@2\n";
        assert_eq!(listing.render(&Format::Table).unwrap(), expected);
    }

    #[test]
    fn a_node_that_does_not_know_who_reads_says_why() {
        let said = "containers cannot be listed: nobody answers at /run/docker.sock";
        let tasks = [task("a", TaskState::Running)];
        let error = readers_in("shop", &tasks, &line("a", "host-2", said)).unwrap_err();
        assert_eq!(error.to_string(), format!("volume shop on host-2: {said}"));
    }
}
