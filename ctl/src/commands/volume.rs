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

/// Creates a volume, and waits until its nodes have the files.
async fn create(host: &Host, args: CreateVolumeArgs) -> Result<(), Failure> {
    let CreateVolumeArgs { name, secrets, configs, certificates, ca, wait, .. } = args;

    // Check what needs no daemon first. Volume names follow the rules for service names.
    ServiceName::parse(&name)?;
    service::refuse_duplicates(&secrets, &configs)?;
    // In a volume, secrets and configs share one directory, so their file names must not collide.
    // Check both lists together, as if they were all of one class.
    grant::refuse_duplicates(Class::Config, &[secrets.as_slice(), configs.as_slice()].concat())?;

    let client = Client::connect(host).await?;
    let mut contents = TaskSpec { certificates, has_roots: ca, ..TaskSpec::default() };
    service::grant_files(&client, &mut contents, [secrets, configs]).await?;
    contents.environment.has_variables = args.env;
    following::follow(&client, &mut contents, &args.follow).await?;

    let spec =
        VolumeSpec { placement: placement(args.placement), ..encode_volume(&name, &contents) };
    let find = async || compare(&client, &spec).await;
    let create = async || Ok(client.create_volume(spec.clone()).await?);
    args.if_missing.ensure(format!("volume {name}"), find, create).await?;

    out::line(&name)?;
    let volume = wait_for_nodes(&client, wait, &name).await?;
    if !wait.quiet && volume.total_nodes > 0 {
        out::line(show::usage(&volume))?;
        show::print_driver_hint(&[volume]);
    }
    Ok(())
}

/// Compares `spec` with the existing volume of that name, for `--if-missing`. Returns `None` if
/// there is no such volume.
async fn compare(client: &Client, spec: &VolumeSpec) -> Result<Option<Existing<()>>, Failure> {
    // A name can also be the start of another volume's ID.
    let volume = found(client.inspect_volume(&spec.name).await)?;
    let Some(volume) = volume.filter(|volume| show::name_of(volume) == spec.name) else {
        return Ok(None);
    };

    let stored = volume.spec.unwrap_or_default();
    let stored_ids = stored.placement.clone().unwrap_or_default().nodes;
    let existing = ServiceSpec::from(decode_volume(stored)?);
    let requested = ServiceSpec::from(decode_volume(spec.clone())?);
    let mut settings = compare_specs(&existing, &requested);

    // Without a placement, a volume goes to the cluster's only node.
    let only_self = vec!["self".to_owned()];
    let references = spec.placement.as_ref().map_or(&only_self, |placement| &placement.nodes);

    // The volume stores IDs, but the user may have typed a hostname or the start of an ID.
    let mut requested_ids = Vec::new();
    for reference in references {
        let reference = client.resolve_self(reference).await?;
        let by_name = volume.nodes.iter().find(|node| node.hostname == reference);
        let by_prefix = stored_ids.iter().find(|id| id.starts_with(&reference));
        let id = by_name.map(|node| &node.id).or(by_prefix).unwrap_or(&reference);
        requested_ids.push(id.clone());
    }

    settings.push(("nodes", is_same_set(&requested_ids, &stored_ids)));
    Ok(Some(Existing { result: (), settings }))
}

/// Changes a volume, and waits until its nodes have the new files.
async fn update(host: &Host, args: UpdateVolumeArgs) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let volume = client.inspect_volume(&args.reference).await?;
    let stored = volume.spec.clone().unwrap_or_default();
    let name = stored.name.clone();
    if volume.is_hidden {
        return Err(Failure::new(format_args!(
            "you may not read or change volume {name}: ask for the role deployer on that name and \
             on its secrets and configs"
        )));
    }

    // A new placement replaces the stored one. `--node-add` and `--node-rm` then edit its nodes.
    let mut placement = placement(args.placement).or_else(|| stored.placement.clone());
    if !args.node_add.is_empty() || !args.node_rm.is_empty() {
        let ids = &mut placement.get_or_insert_default().nodes;
        change_nodes(&client, &volume, ids, args.node_add, &args.node_rm).await?;
    }

    let mut contents = TaskSpec::clone(&ServiceSpec::from(decode_volume(stored)?).task);
    require_granted(&name, &contents, Class::Secret, &args.secret_rm)?;
    require_granted(&name, &contents, Class::Config, &args.config_rm)?;
    let added = [args.secret_add, args.config_add];
    service::change_files(&client, &mut contents, [&args.secret_rm, &args.config_rm], added)
        .await?;
    args.certificates.apply(&mut contents.certificates, None)?;
    contents.has_roots = args.ca.unwrap_or(contents.has_roots);

    following::unfollow(&mut contents.environment, &args.unfollow)?;
    // `follow` depends on `has_variables`, so set that first.
    contents.environment.has_variables = args.env.unwrap_or(contents.environment.has_variables);
    following::follow(&client, &mut contents, &args.follow).await?;
    // Turning variables off also applies to the grants that name a variable of their own.
    if args.env == Some(false) {
        contents.grants.iter_mut().for_each(|grant| grant.variable = None);
    }

    let spec = VolumeSpec { placement, ..encode_volume(&name, &contents) };
    client.update_volume(spec, volume.version_index, args.force).await?;
    pass_over_holders(&client, &name, args.skip_failing, args.leave_stopped).await?;

    out::line(&args.reference)?;
    let updated = wait_for_nodes(&client, args.wait, &name).await?;
    if args.env == Some(true) && !args.wait.quiet {
        out::line(show::usage(&updated))?;
    }
    Ok(())
}

/// Fails if the user wants to remove a secret or config that the volume does not have.
fn require_granted(
    name: &str,
    contents: &TaskSpec,
    class: Class,
    removed: &[String],
) -> Result<(), Failure> {
    for text in removed {
        let (source, _field) = grant::split_field(text);
        if !contents.files_of(class).any(|grant| grant.name.folded() == Folded::of(source)) {
            return Err(Failure::new(format_args!(
                "volume {name} has no {class} {text}: see 'coffer volume inspect --pretty {name}'"
            )));
        }
    }
    Ok(())
}

/// Sends `--skip-failing` and `--leave-stopped`, in requests that leave the volume's contents alone.
async fn pass_over_holders(
    client: &Client,
    name: &str,
    skip_failing: bool,
    leave_stopped: Option<String>,
) -> Result<(), CallError> {
    let spec = Some(VolumeSpec { name: name.to_owned(), ..VolumeSpec::default() });
    let unchanged = UpdateVolumeRequest { spec, ..Default::default() };
    if skip_failing {
        let request = UpdateVolumeRequest { skip_failing, ..unchanged.clone() };
        client.call(api::volumes::UPDATE_VOLUME, request).await?;
    }
    if let Some(leave_stopped) = leave_stopped {
        let request = UpdateVolumeRequest { leave_stopped, ..unchanged };
        client.call(api::volumes::UPDATE_VOLUME, request).await?;
    }
    Ok(())
}

/// Changes the IDs in a volume's list of nodes. It never empties the list, since that means all
/// nodes.
async fn change_nodes(
    client: &Client,
    volume: &Volume,
    ids: &mut Vec<String>,
    added: Vec<String>,
    removed: &[String],
) -> Result<(), Failure> {
    let name = show::name_of(volume);
    if ids.is_empty() {
        return Err(Failure::new(format_args!(
            "volume {name} has no list of nodes: it is on all of them, or on all that match its \
             constraints. To name its nodes instead, use --node"
        )));
    }

    for typed in removed {
        // An ID takes precedence over a hostname, which counts only if exactly one node has it.
        let reference = client.resolve_self(typed).await?;
        let mut by_hostname = volume.nodes.iter().filter(|node| node.hostname == reference);
        let id = match (by_hostname.next(), by_hostname.next()) {
            (Some(node), None) if !ids.contains(&reference) => &node.id,
            _ => &reference,
        };
        let Some(index) = ids.iter().position(|listed| listed == id) else {
            return Err(Failure::new(format_args!(
                "volume {name} is not on {typed}, or is on several nodes of that name: see \
                 'coffer volume inspect {name}'"
            )));
        };
        ids.remove(index);
    }

    ids.extend(added);
    if ids.is_empty() {
        return Err(Failure::new(format_args!(
            "volume {name} would have no node left: to remove it, run 'coffer volume rm {name}'"
        )));
    }
    Ok(())
}

/// Waits until every node that is up has the new files, prints any warnings, and returns the
/// volume. Fails if a node cannot build the files, or if the nodes make no progress for
/// `STALL_TIMEOUT`. With `--detach`, it neither waits for the nodes nor fails because of them.
pub(super) async fn wait_for_nodes(
    client: &Client,
    wait: VolumeWaitArgs,
    name: &str,
) -> Result<Volume, Failure> {
    let volume = watch_nodes(client, wait, name).await?;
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
            out::progress(readiness(name, &volume))?;
        }
        show::warn_about_nodes(&volume);
        if volume.state() == VolumeState::Failed || has_pending_node(&volume) {
            return Err(Failure::new(format_args!(
                "volume {name} is not up to date on every node. The change was saved, and the \
                 nodes keep trying: see 'coffer volume inspect --pretty {name}'"
            )));
        }
    }
    Ok(volume)
}

/// Returns the volume once no node is pending, or once none has become ready for `STALL_TIMEOUT`.
async fn watch_nodes(client: &Client, wait: VolumeWaitArgs, name: &str) -> Result<Volume, Failure> {
    let mut changes = client.watch_volume(name).await?;
    let mut volume = changes.changed().await?;
    let mut deadline = Instant::now() + STALL_TIMEOUT;
    let mut max_ready = 0;
    let mut progress = ProgressLine::on_stdout();

    while !wait.detach && has_pending_node(&volume) {
        if !wait.quiet && progress.is_on_terminal() {
            progress.show(&readiness(name, &volume))?;
        }

        let Ok(next) = timeout_at(deadline, changes.changed()).await else { break };
        volume = next?;
        // Only a new maximum counts as progress, so that a flapping node cannot extend the wait.
        if volume.ready_nodes > max_ready {
            max_ready = volume.ready_nodes;
            deadline = Instant::now() + STALL_TIMEOUT;
        }
    }
    Ok(volume)
}

fn has_pending_node(volume: &Volume) -> bool {
    let mut states = volume.nodes.iter().map(VolumeNode::state);
    states.any(|state| matches!(state, VolumeState::Updating | VolumeState::Removing))
}

fn readiness(name: &str, volume: &Volume) -> String {
    format!("Volume {name} is ready on {} of {} nodes.", volume.ready_nodes, volume.total_nodes)
}

/// Waits until a volume's containers and units have its newest files and variables, as far as
/// `goal` requires. Fails at `deadline`, or as soon as the change is known to have failed.
pub(super) async fn wait_for_holders(
    client: &Client,
    id: &str,
    goal: WaitFor,
    deadline: Instant,
) -> Result<(), Failure> {
    let mut progress = ProgressLine::on_stderr();
    loop {
        let awaited = match client.inspect_volume(id).await {
            Ok(volume) if let Some(awaited) = first_awaited(&volume, goal)? => awaited,
            Ok(volume) => {
                // Nothing is left to wait for. Dropping the progress line erases it.
                drop(progress);
                return show::print_outcome(&volume);
            }
            // The change has been saved, so keep waiting through an outage.
            Err(CallError::Refused { refusal: RejectionKind::Unavailable, .. }) => {
                "the managers".to_owned()
            }
            Err(error) => return Err(error.into()),
        };

        let text = format!("waiting for {}", out::printable(&awaited));
        if Instant::now() >= deadline {
            return Err(Failure::new(format_args!("the change was saved, but is still {text}")));
        }

        // The progress line is only informational, so keep waiting if it cannot be written.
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
