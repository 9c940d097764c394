//! `coffer volume`: provides secrets to containers that Coffer does not run. A volume is
//! implemented as a service of the same name whose tasks do nothing. Each node that has one of
//! these tasks makes the task's secrets available to its Docker Engine.

use std::collections::BTreeSet;
use std::sync::Arc;

use coffer_core::labels::Labels;
use coffer_core::name::ServiceName;
use coffer_core::secret::Class;
use coffer_core::service::volume::{VOLUME_COMMAND, VOLUME_LABEL};
use coffer_core::service::{Mode, Placement, ServiceSpec, TaskSpec, UpdateRules};
use coffer_service_spec::Service;

use crate::args::{CreateVolumeArgs, UpdateVolumeArgs, VolumeCommand};
use crate::client::{CallError, Client, VolumeConsumer, VolumeStatus};
use crate::commands::service;
use crate::exit::{self, Failure};
use crate::host::Host;
use crate::listing::{Column, Format, Listing, Row, hidden, labels_cell, shown};
use crate::{grant, natural_order, out};

const COLUMNS: &[Column] = &[
    shown("Name", "NAME"),
    shown("Secrets", "SECRETS"),
    shown("Certificates", "CERTIFICATES"),
    shown("Nodes", "NODES"),
    hidden("Configs", "CONFIGS"),
    hidden("Labels", "LABELS"),
];

const READER_COLUMNS: &[Column] = &[
    shown("Volume", "VOLUME"),
    shown("Node", "NODE"),
    shown("Kind", "KIND"),
    shown("Name", "NAME"),
    shown("Secrets", "SECRETS"),
    shown("OnRotation", "ON ROTATION"),
];

/// How long each new volume task is monitored during an update. The period is short because these
/// tasks do nothing, so they cannot fail once they have started.
const MONITOR_NS: u64 = 1_000_000_000;

/// The maximum number of nodes listed in a hint.
const NODES_NAMED_MAX: usize = 5;

/// An error from a volume command.
#[derive(Debug, thiserror::Error)]
enum VolumeError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{0} is a service, not a volume: use 'coffer service'")]
    Service(String),
}

/// Runs a `coffer volume` subcommand.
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

/// Creates the volume's service and prints how to mount it.
async fn create(host: &Host, args: CreateVolumeArgs) -> Result<(), Failure> {
    let CreateVolumeArgs { name, secrets, configs, certificates, constraints, wait } = args;
    service::refuse_duplicates(&secrets, &configs)?;
    // In a volume, secrets and configs share one directory, so their file names must not collide.
    let requests = [secrets.as_slice(), configs.as_slice()].concat();
    grant::refuse_duplicates(Class::Config, &requests)?;
    let task = TaskSpec {
        command: VOLUME_COMMAND.map(str::to_owned).into(),
        certificates,
        ..TaskSpec::default()
    };
    let update = UpdateRules { parallelism: 0, monitor_ns: MONITOR_NS, ..UpdateRules::default() };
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
    if !constraints.is_empty() && client.inspect_service(&id).await?.desired_tasks == 0 {
        out::error_line(format_args!(
            "warning: no node matches the constraints, so volume {name} is not available yet. To \
             see a node's labels, run 'coffer node inspect --pretty NODE'."
        ));
        return Ok(());
    }
    service::wait(&client, wait, &id).await?;
    if wait.quiet {
        return Ok(());
    }
    out::line(format_args!(
        "To use it: docker service create --mount type=volume,volume-driver=coffer,source={name},target=/run/secrets IMAGE"
    ))?;
    print_driver_hint(&[client.volume_status(&id).await?]);
    Ok(())
}

async fn update(host: &Host, args: UpdateVolumeArgs) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let volume = find(&client, &args.reference).await?;
    let mut spec = volume.spec.clone();
    let task = Arc::make_mut(&mut spec.task);
    let added = [args.secret_add, args.config_add];
    service::change_files(&client, task, [&args.secret_rm, &args.config_rm], added).await?;
    args.certificates.apply(&mut task.certificates, None)?;
    client.update_service(&volume, &spec).await?;
    out::line(&args.reference)?;
    service::wait(&client, args.wait, &volume.id).await
}

async fn list(host: &Host, quiet: bool, format: Option<&str>) -> Result<(), Failure> {
    let format = Format::parse(format, quiet)?;
    let client = Client::connect(host).await?;
    let volumes = volumes(&client).await?;
    let rows = volumes.iter().map(row).collect();
    Listing { columns: COLUMNS, rows }.print(&format)?;
    if matches!(format, Format::Table) {
        print_driver_hint(&statuses(&client, &volumes).await?);
    }
    Ok(())
}

async fn statuses(client: &Client, volumes: &[Service]) -> Result<Vec<VolumeStatus>, CallError> {
    let mut statuses = Vec::new();
    for volume in volumes {
        statuses.push(client.volume_status(&volume.id).await?);
    }
    Ok(statuses)
}

/// Prints a hint that lists the nodes on which Docker's volume driver is disabled. This is not an
/// error, because systemd units can use volumes without the driver.
fn print_driver_hint(statuses: &[VolumeStatus]) {
    let nodes: BTreeSet<&String> =
        statuses.iter().flat_map(|status| &status.unserved_nodes).collect();
    if nodes.is_empty() {
        return;
    }
    let mut names: Vec<String> =
        nodes.iter().take(NODES_NAMED_MAX).map(|node| out::printable(node)).collect();
    names.extend(
        (nodes.len() > NODES_NAMED_MAX).then(|| format!("{} more", nodes.len() - NODES_NAMED_MAX)),
    );
    out::error_line(format_args!(
        "Docker cannot mount volumes on {}. On those nodes, add COFFERD_VOLUMES=1 to /etc/default/coffer and run 'systemctl restart coffer'. This is not needed for systemd units.",
        names.join(", ")
    ));
}

fn row(volume: &Service) -> Row {
    let spec = &volume.spec;
    let labels = volume.spec.labels.as_map();
    let names = |class| {
        let names = spec.task.files_of(class).map(|grant| match &grant.field {
            Some(field) => format!("{} (field {field})", grant.name),
            None => grant.name.to_string(),
        });
        names.collect::<Vec<_>>().join(", ")
    };
    // A task on a node that is down counts as running but not as desired, so `running` can exceed
    // `desired`. Always show the smaller number first.
    let running = volume.running_tasks;
    let desired = volume.desired_tasks;
    let cells = vec![
        spec.name.to_string(),
        names(Class::Secret),
        spec.task
            .certificates
            .iter()
            .map(|grant| grant.target.as_str())
            .collect::<Vec<_>>()
            .join(", "),
        format!("{}/{}", running.min(desired), running.max(desired)),
        names(Class::Config),
        labels_cell(labels),
    ];
    Row { cells, labels: labels.clone(), mark: "" }
}

/// Lists the containers and systemd units that use volumes, and warns if the list may be
/// incomplete.
async fn list_readers(
    host: &Host,
    format: Option<&str>,
    references: &[String],
) -> Result<(), Failure> {
    let format = Format::parse(format, false)?;
    let client = Client::connect(host).await?;
    let mut selected = Vec::new();
    for reference in references {
        selected.push(find(&client, reference).await?);
    }
    if references.is_empty() {
        selected = volumes(&client).await?;
    }
    let statuses = statuses(&client, &selected).await?;
    let named_statuses = || selected.iter().map(|volume| volume.spec.name.as_str()).zip(&statuses);
    let rows = named_statuses().flat_map(|(volume, status)| reader_rows(volume, status)).collect();
    Listing { columns: READER_COLUMNS, rows }.print(&format)?;
    let blind_spots: BTreeSet<&String> =
        statuses.iter().flat_map(|status| &status.blind_spots).collect();
    for text in blind_spots {
        out::error_line(format_args!("warning: {}", out::printable(text)));
    }
    for (volume, status) in
        named_statuses().filter(|(_, status)| !status.restart_failure.is_empty())
    {
        let reason = out::printable(&status.restart_failure);
        out::error_line(format_args!(
            "warning: restarts for volume {volume} have stopped: {reason}"
        ));
    }
    if matches!(format, Format::Table) {
        print_driver_hint(&statuses);
    }
    Ok(())
}

fn reader_rows(volume: &str, status: &VolumeStatus) -> Vec<Row> {
    let mut consumers: Vec<_> = status.consumers.iter().collect();
    consumers.sort_by(|a, b| {
        natural_order::compare(&a.node_hostname, &b.node_hostname)
            .then_with(|| natural_order::compare(&a.name, &b.name))
    });
    let row = |consumer: &VolumeConsumer| {
        let versions = consumer.held.iter().map(|secret| {
            format!(
                "{}@{}",
                if secret.name.is_empty() { &secret.id } else { &secret.name },
                secret.version
            )
        });
        let mut versions: Vec<_> = versions.collect::<BTreeSet<_>>().into_iter().collect();
        if !consumer.certificates.is_empty() {
            versions.push(format!("{} certificate", consumer.certificates));
        }
        let versions = versions.join(", ");
        let cells = [
            volume,
            &consumer.node_hostname,
            &consumer.kind,
            &consumer.name,
            &versions,
            &consumer.on_rotation,
        ];
        Row {
            cells: cells.map(str::to_owned).into(),
            labels: crate::client::Labels::new(),
            mark: "",
        }
    };
    consumers.into_iter().map(row).collect()
}

/// Removes the volumes, and prints the name or ID of each one that was removed. A volume that is in
/// use is removed only if `force` is set.
async fn remove(host: &Host, force: bool, references: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let mut errors = Vec::new();
    for reference in references {
        match remove_one(&client, force, reference).await {
            Ok(()) => out::progress(reference)?,
            Err(error) => errors.push(error),
        }
    }
    exit::combine_errors(errors)
}

async fn remove_one(client: &Client, force: bool, reference: &str) -> Result<(), VolumeError> {
    find(client, reference).await?;
    Ok(client.remove_volume(reference, force).await?)
}

/// Returns all volumes by name, in natural sort order.
async fn volumes(client: &Client) -> Result<Vec<Service>, CallError> {
    let mut volumes = client.list_services().await?;
    volumes.retain(|service| service.spec.is_volume());
    volumes.sort_by(|a, b| natural_order::compare(a.spec.name.as_str(), b.spec.name.as_str()));
    Ok(volumes)
}

async fn find(client: &Client, reference: &str) -> Result<Service, VolumeError> {
    let service = client.inspect_service(reference).await?;
    if service.spec.is_volume() {
        Ok(service)
    } else {
        Err(VolumeError::Service(service.spec.name.to_string()))
    }
}
