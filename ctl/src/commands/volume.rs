//! `coffer volume`: provides secrets to containers and systemd units that Coffer does not run.

mod podman;
pub(crate) mod setup;
pub(super) mod show;

use std::time::Duration;

use coffer_core::name::{Folded, ServiceName};
use coffer_core::secret::Class;
use coffer_core::service::{ServiceSpec, TaskSpec};
use coffer_proto::api;
use coffer_proto::v1::{
    ChangeState, EvictVolumeRequest, RemoveVolumeRequest, UpdateVolumeRequest, Volume, VolumeNode,
    VolumePlacement, VolumeSpec, VolumeState,
};
use coffer_service_spec::message::{decode_volume, encode_volume};
use tokio::time::{Instant, sleep, timeout_at};

use crate::args::{
    CreateVolumeArgs, UpdateVolumeArgs, VolumeCommand, VolumePlacementArgs, VolumeWaitArgs, WaitFor,
};
use crate::client::{CallError, Client, RejectionKind};
use crate::commands::if_missing::{Existing, compare_specs, found, is_same_set};
use crate::commands::{following, for_each, service, verdict};
use crate::exit::Failure;
use crate::host::Host;
use crate::progress::ProgressLine;
use crate::{grant, out};

/// How long to wait for one more node to get its files. A connected node takes under a second.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);
const HOLDER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs a `coffer volume` subcommand.
pub(crate) async fn run(host: &Host, command: VolumeCommand) -> Result<(), Failure> {
    match command {
        VolumeCommand::Create(args) => Box::pin(create(host, args)).await,
        VolumeCommand::Update(args) => Box::pin(update(host, args)).await,
        VolumeCommand::SetupDocker(args) => Box::pin(setup::run(host, &args)).await,
        VolumeCommand::SetupPodman(args) => podman::run(host, &args).await,
        VolumeCommand::Inspect { pretty, format, references } => {
            show::inspect(host, pretty, format.as_deref(), &references).await
        }
        VolumeCommand::Ls { quiet, format } => show::list(host, quiet, format.as_deref()).await,
        VolumeCommand::Ps { format, references } => {
            show::list_holders(host, format.as_deref(), references).await
        }
        VolumeCommand::Evict { reference, nodes } => {
            let client = Client::connect(host).await?;
            for_each::run_and_print(&nodes, async |node| {
                let request =
                    EvictVolumeRequest { reference: reference.clone(), node: node.to_owned() };
                client.call(api::volumes::EVICT_VOLUME, request).await
            })
            .await
        }
        VolumeCommand::Rm { force, references } => {
            let client = Client::connect(host).await?;
            for_each::run_and_print(&references, async |name| {
                let request = RemoveVolumeRequest { reference: name.to_owned(), force };
                client.call(api::volumes::REMOVE_VOLUME, request).await
            })
            .await
        }
    }
}

pub(super) fn placement(
    VolumePlacementArgs { nodes, constraints, all_nodes }: VolumePlacementArgs,
) -> Option<VolumePlacement> {
    (all_nodes || !nodes.is_empty() || !constraints.is_empty())
        .then_some(VolumePlacement { nodes, constraints })
}

async fn create(host: &Host, args: CreateVolumeArgs) -> Result<(), Failure> {
    let CreateVolumeArgs { name, secrets, configs, certificates, ca, wait, .. } = args;
    ServiceName::parse(&name)?;
    service::refuse_duplicates(&secrets, &configs)?;
    // In a volume, secrets and configs share one directory, so their file names must not collide.
    grant::refuse_duplicates(Class::Config, &[secrets.as_slice(), configs.as_slice()].concat())?;
    let mut contents = TaskSpec { certificates, has_roots: ca, ..TaskSpec::default() };
    let client = Client::connect(host).await?;
    service::grant_files(&client, &mut contents, [secrets, configs]).await?;
    contents.environment.has_variables = args.env;
    following::follow(&client, &mut contents, &args.follow).await?;

    let spec =
        VolumeSpec { placement: placement(args.placement), ..encode_volume(&name, &contents) };
    let create = async || Ok(client.create_volume(spec.clone()).await?);
    args.if_missing
        .ensure(format!("volume {name}"), async || compare(&client, &spec).await, create)
        .await?;

    out::line(&name)?;
    let volume = wait_for_nodes(&client, wait, &name).await?;
    if !wait.quiet && volume.total_nodes > 0 {
        out::line(show::usage(&volume))?;
        show::print_driver_hint(&[volume]);
    }
    Ok(())
}

async fn compare(client: &Client, spec: &VolumeSpec) -> Result<Option<Existing<()>>, Failure> {
    let volume = found(client.inspect_volume(&spec.name).await)?;
    let Some(volume) = volume.filter(|volume| show::name_of(volume) == spec.name) else {
        return Ok(None);
    };

    let stored = volume.spec.unwrap_or_default();
    let listed = stored.placement.clone().unwrap_or_default().nodes;
    let mut settings =
        compare_specs(&decode_volume(stored)?.into(), &decode_volume(spec.clone())?.into());

    // Without a placement, a volume goes to the cluster's only node.
    let mut ids = Vec::new();
    for reference in
        spec.placement.clone().map_or_else(|| vec!["self".to_owned()], |placement| placement.nodes)
    {
        let reference = client.resolve_self(&reference).await?;
        let named =
            volume.nodes.iter().find(|node| node.hostname == reference).map(|node| &node.id);
        let id = named.or_else(|| listed.iter().find(|id| id.starts_with(&reference)));
        ids.push(id.cloned().unwrap_or(reference));
    }

    settings.push(("nodes", is_same_set(&ids, &listed)));
    Ok(Some(Existing { result: (), settings }))
}

async fn update(host: &Host, args: UpdateVolumeArgs) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let Volume { spec, version_index, is_hidden, nodes, .. } =
        client.inspect_volume(&args.reference).await?;
    let spec = spec.unwrap_or_default();
    let name = spec.name.clone();
    if is_hidden {
        return Err(Failure::new(format_args!(
            "you may not read or change volume {name}: ask for the role deployer on that name and on its secrets and configs"
        )));
    }

    let mut placement = placement(args.placement).or_else(|| spec.placement.clone());
    if !args.node_add.is_empty() || !args.node_rm.is_empty() {
        let listed = &mut placement.get_or_insert_default().nodes;
        change_nodes(&client, &name, listed, &nodes, [args.node_add, args.node_rm]).await?;
    }

    let mut contents = TaskSpec::clone(&ServiceSpec::from(decode_volume(spec)?).task);
    for (class, removed) in [(Class::Secret, &args.secret_rm), (Class::Config, &args.config_rm)] {
        let granted: Vec<_> = contents.files_of(class).map(|grant| grant.name.folded()).collect();
        let missing =
            removed.iter().find(|text| !granted.contains(&Folded::of(grant::split_field(text).0)));
        if let Some(missing) = missing {
            return Err(Failure::new(format_args!(
                "volume {name} has no {class} {missing}: see 'coffer volume inspect --pretty {name}'"
            )));
        }
    }

    let added = [args.secret_add, args.config_add];
    service::change_files(&client, &mut contents, [&args.secret_rm, &args.config_rm], added)
        .await?;
    args.certificates.apply(&mut contents.certificates, None)?;

    following::unfollow(&mut contents.environment, &args.unfollow)?;
    contents.environment.has_variables = args.env.unwrap_or(contents.environment.has_variables);
    following::follow(&client, &mut contents, &args.follow).await?;
    if args.env == Some(false) {
        contents.grants.iter_mut().for_each(|grant| grant.variable = None);
    }
    contents.has_roots = args.ca.unwrap_or(contents.has_roots);

    let spec = VolumeSpec { placement, ..encode_volume(&name, &contents) };
    client.update_volume(spec, version_index, args.force).await?;

    // These requests only name the volume, and leave its contents alone.
    let spec = Some(VolumeSpec { name: name.clone(), ..VolumeSpec::default() });
    let unchanged = UpdateVolumeRequest { spec, ..Default::default() };
    if args.skip_failing {
        let request = UpdateVolumeRequest { skip_failing: true, ..unchanged.clone() };
        client.call(api::volumes::UPDATE_VOLUME, request).await?;
    }
    if let Some(holder) = args.leave_stopped {
        let request = UpdateVolumeRequest { leave_stopped: holder, ..unchanged };
        client.call(api::volumes::UPDATE_VOLUME, request).await?;
    }

    out::line(&args.reference)?;
    let volume = wait_for_nodes(&client, args.wait, &name).await?;
    if args.env == Some(true) && !args.wait.quiet {
        out::line(show::usage(&volume))?;
    }
    Ok(())
}

/// Changes the IDs in a volume's list of nodes. It never empties the list, since that means all
/// nodes.
async fn change_nodes(
    client: &Client,
    name: &str,
    listed: &mut Vec<String>,
    nodes: &[VolumeNode],
    [added, removed]: [Vec<String>; 2],
) -> Result<(), Failure> {
    if listed.is_empty() {
        return Err(Failure::new(format_args!(
            "volume {name} has no list of nodes: it is on all of them, or on all that match its constraints. To name its nodes instead, use --node"
        )));
    }

    for typed in removed {
        let reference = client.resolve_self(&typed).await?;
        let matching = nodes.iter().filter(|node| node.hostname == reference);
        let id = match matching.collect::<Vec<_>>()[..] {
            [node] if !listed.contains(&reference) => &node.id,
            _ => &reference,
        };
        let Some(index) = listed.iter().position(|listed| listed == id) else {
            return Err(Failure::new(format_args!(
                "volume {name} is not on {typed}, or on two nodes of that name: see 'coffer volume inspect {name}'"
            )));
        };
        listed.remove(index);
    }

    listed.extend(added);
    if listed.is_empty() {
        return Err(Failure::new(format_args!(
            "volume {name} would have no node left: to remove it, run 'coffer volume rm {name}'"
        )));
    }
    Ok(())
}

/// Waits until every node that is up has the new files, and fails if one cannot build them.
pub(super) async fn wait_for_nodes(
    client: &Client,
    wait: VolumeWaitArgs,
    name: &str,
) -> Result<Volume, Failure> {
    let is_pending = |volume: &Volume| {
        volume
            .nodes
            .iter()
            .any(|node| matches!(node.state(), VolumeState::Updating | VolumeState::Removing))
    };
    let summary = |volume: &Volume| {
        format!("Volume {name} is ready on {} of {} nodes.", volume.ready_nodes, volume.total_nodes)
    };

    let mut changes = client.watch_volume(name).await?;
    let mut volume = changes.changed().await?;
    let mut deadline = Instant::now() + STALL_TIMEOUT;
    let mut max_ready = 0;
    let mut progress = ProgressLine::on_stdout();

    while !wait.detach && is_pending(&volume) {
        if !wait.quiet && progress.is_on_terminal() {
            progress.show(&summary(&volume))?;
        }

        let Ok(next) = timeout_at(deadline, changes.changed()).await else { break };
        volume = next?;
        if volume.ready_nodes > max_ready {
            max_ready = volume.ready_nodes;
            deadline = Instant::now() + STALL_TIMEOUT;
        }
    }
    drop(progress);

    for warning in &volume.warnings {
        out::notice("warning: ", warning);
    }
    if volume.total_nodes == 0 {
        out::error_line(format_args!(
            "warning: no node matches the constraints, so volume {name} is not available yet. To \
             see a node's labels, run 'coffer node inspect --pretty NODE'."
        ));
    } else if !wait.detach {
        if !wait.quiet {
            out::progress(summary(&volume))?;
        }
        show::warn_about_nodes(&volume);
        if volume.state() == VolumeState::Failed || is_pending(&volume) {
            return Err(Failure::new(format_args!(
                "the change was saved, and the nodes keep trying: see 'coffer volume inspect --pretty {name}'"
            )));
        }
    }
    Ok(volume)
}

/// Waits until a volume's containers and units have its newest files and variables.
pub(super) async fn wait_for_holders(
    client: &Client,
    id: &str,
    goal: WaitFor,
    deadline: Instant,
) -> Result<(), Failure> {
    let mut progress = ProgressLine::on_stderr();
    loop {
        let awaited = match client.inspect_volume(id).await {
            Ok(volume) => {
                let Some(text) = first_awaited(&volume, goal)? else {
                    drop(progress);
                    return show::print_outcome(&volume);
                };
                text
            }
            Err(CallError::Refused { refusal: RejectionKind::Unavailable, .. }) => {
                "the managers".to_owned()
            }
            Err(error) => return Err(error.into()),
        };

        let text = format!("waiting for {}", out::printable(&awaited));
        if Instant::now() >= deadline {
            return Err(Failure::new(format_args!("the change was saved, but is still {text}")));
        }

        progress.show(&text).ok();
        sleep(HOLDER_CHECK_INTERVAL).await;
    }
}

/// Describes what a change has yet to reach. Fails if it never will.
fn first_awaited(volume: &Volume, goal: WaitFor) -> Result<Option<String>, Failure> {
    let verdict = volume.verdict.clone().unwrap_or_default();
    if verdict::satisfies(&verdict, goal) {
        return Ok(None);
    }

    let holder =
        verdict.holder.as_ref().map(|holder| format!("{}: {}", holder.holder, holder.reason));
    let text = holder.or_else(|| volume.blind_spots.first().cloned()).unwrap_or_default();
    if verdict.state() == ChangeState::Failed {
        return Err(Failure::new(format_args!(
            "the change was saved, but volume {} has a failure:\n  {}{}",
            show::name_of(volume),
            out::printable(&text),
            verdict::advice(&verdict)
        )));
    }
    Ok(Some(text))
}
