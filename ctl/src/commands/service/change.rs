//! Creates and updates services by turning command-line arguments into specs.

use std::sync::Arc;

use coffer_core::labels::Labels;
use coffer_core::name::{Folded, ServiceName};
use coffer_core::secret::Class;
use coffer_core::secret::fields::FieldName;
use coffer_core::service::{
    Follow, Grant, LaunchSettings, Placement, ServiceSpec, TaskSpec, random_service_name,
};
use coffer_proto::v1;
use coffer_shared::variables::variable_name;

use crate::args::{CreateServiceArgs, Registry, SettingArgs, UpdateServiceArgs, WaitArgs, Words};
use crate::client::Client;
use crate::commands::if_missing::{Existing, compare_specs, found};
use crate::commands::service::error::ServiceError;
use crate::commands::{converge, following};
use crate::exit::Failure;
use crate::grant::{self, GrantRequest};
use crate::host::Host;
use crate::{environment, out, random};

/// Creates a service and prints its ID. Waits for the service to converge unless `--detach` was
/// passed.
pub(crate) async fn create(host: &Host, mut args: CreateServiceArgs) -> Result<(), Failure> {
    refuse_duplicates(&args.secrets, &args.configs)?;
    let mode = args.mode.unwrap_or_default();
    reject_global_replicas(mode.is_global(), &args.settings)?;
    let name = choose_name(&args)?;

    let registry = args.container.shared.registry_secret.take();
    let mut task = take_task(&mut args)?;
    task.certificates = args.certificates.grants();

    // As in Docker, `--replicas` defaults to `--max-concurrent` if that is set, and to 1 otherwise.
    let default_replicas = args.settings.max_concurrent.unwrap_or(1).max(1);
    let mut spec = ServiceSpec {
        labels: Labels::parse(args.labels.into_iter().collect())?,
        replicas: if mode.is_global() { 0 } else { default_replicas },
        mode,
        placement: Placement::parse(&args.constraints, &args.preferences)?,
        ..ServiceSpec::of(name, task)
    };
    let has_secret_update = args.settings.secret_update.is_some();
    args.settings.apply(&mut spec)?;

    // Everything so far was checked without a daemon. The grants need it, to look up their IDs.
    let client = Client::connect(host).await?;
    let task = Arc::make_mut(&mut spec.task);
    grant_registry(&client, task, registry).await?;
    grant_files(&client, task, [args.secrets, args.configs]).await?;
    following::follow(&client, task, &args.follow).await?;
    task.environment.has_variables = args.folder_env;

    // A running program cannot get new environment variables. Unless `--secret-update` was passed,
    // a task that has secrets in its environment therefore restarts when they are rotated.
    if !has_secret_update {
        task.set_default_follow(Follow::Restart);
    }

    let find_existing = || compare(&client, &spec);
    let create = async || Ok(client.create_service(&spec).await?);
    let id =
        args.if_missing.ensure(format!("service {}", spec.name), find_existing, create).await?;

    out::line(&id)?;
    warn_about_folders(&client, &spec).await?;
    wait(&client, args.wait, &id).await
}

/// Builds a task from the arguments that say what it runs and how, and takes those out of `args`.
fn take_task(args: &mut CreateServiceArgs) -> Result<TaskSpec, Failure> {
    let env = args.env.resolve()?;
    let mut command = std::mem::take(&mut args.words);
    // Clap guarantees at least one word. A plain command has no image.
    let image = if args.is_command { String::new() } else { command.remove(0) };
    let mut task = TaskSpec { command, env, ..TaskSpec::default() };

    let Words(entrypoint) = args.entrypoint.take().unwrap_or_default();
    let options = std::mem::take(&mut args.container).options()?;
    set_launch(&mut task, LaunchSettings { image, entrypoint, user: String::new(), options })?;
    Ok(task)
}

/// Returns the name from `--name`, or a random one.
fn choose_name(args: &CreateServiceArgs) -> Result<ServiceName, Failure> {
    match args.name.as_str() {
        // No existing service would ever have a random name.
        "" if args.if_missing.is_set => Err(Failure::new("--if-missing needs --name")),
        "" => Ok(ServiceName::parse(&random_service_name(random::bytes()))?),
        name => Ok(ServiceName::parse(name)?),
    }
}

/// Sets how a task starts, and warns about any stream options that are dropped.
fn set_launch(task: &mut TaskSpec, mut settings: LaunchSettings) -> Result<(), Failure> {
    settings.drop_stream_options().into_iter().for_each(out::error_line);
    Ok(task.set_launch_settings(settings)?)
}

async fn compare(client: &Client, spec: &ServiceSpec) -> Result<Option<Existing<String>>, Failure> {
    // A name can also be the start of another service's ID.
    let service = found(client.inspect_service(spec.name.as_str()).await)?;
    let service = service.filter(|service| service.spec.name == spec.name);

    Ok(service.map(|service| Existing {
        settings: compare_specs(&service.spec, spec),
        result: service.id,
    }))
}

/// Rejects replica settings for a global service, which runs one task per node.
fn reject_global_replicas(is_global: bool, settings: &SettingArgs) -> Result<(), ServiceError> {
    if is_global && settings.replicas.is_some() {
        return Err(ServiceError::GlobalReplicas);
    }
    if is_global && settings.replicas_max_per_node.is_some_and(|max| max > 0) {
        return Err(ServiceError::GlobalMaxPerNode);
    }
    Ok(())
}

/// Rejects secrets or configs that would be mounted at the same target. This check needs no daemon.
pub(crate) fn refuse_duplicates(
    secrets: &[GrantRequest],
    configs: &[GrantRequest],
) -> Result<(), Failure> {
    grant::refuse_duplicates(Class::Secret, secrets)?;
    Ok(grant::refuse_duplicates(Class::Config, configs)?)
}

/// Looks up secrets and configs and adds them to the task's grants.
pub(crate) async fn grant_files(
    client: &Client,
    task: &mut TaskSpec,
    [secrets, configs]: [Vec<GrantRequest>; 2],
) -> Result<(), Failure> {
    for (class, requests) in [(Class::Secret, secrets), (Class::Config, configs)] {
        let mut files: Vec<_> = task.files_of(class).cloned().collect();
        for request in requests {
            let secret = find(client, class, &request.source).await?;
            files.push(request.grant(class, (&secret.id, &secret.spec().name))?);
        }
        task.set_files(class, files);
    }
    Ok(())
}

/// Waits for a service to converge, unless `--detach` was passed.
pub(crate) async fn wait(client: &Client, wait_args: WaitArgs, id: &str) -> Result<(), Failure> {
    if wait_args.detach { Ok(()) } else { converge::wait(client, id, wait_args.quiet).await }
}

/// Updates a service, prints its name or ID, and waits for its tasks to be replaced.
pub(crate) async fn update(host: &Host, mut args: UpdateServiceArgs) -> Result<(), Failure> {
    if args.rollback {
        return rollback(host, args.wait, &args.reference).await;
    }

    let client = Client::connect(host).await?;
    let service = client.inspect_service(&args.reference).await?;
    let mut spec = service.spec.clone();
    reject_global_replicas(spec.is_global(), &args.settings)?;

    let task = Arc::make_mut(&mut spec.task);
    grant_registry(&client, task, args.container.shared.registry_secret.take()).await?;
    let added = [std::mem::take(&mut args.secret_add), std::mem::take(&mut args.config_add)];
    change_files(&client, task, [&args.secret_rm, &args.config_rm], added).await?;

    following::unfollow(&mut task.environment, &args.unfollow)?;
    following::follow(&client, task, &args.follow).await?;
    task.environment.has_variables = args.folder_env.unwrap_or(task.environment.has_variables);

    // If a secret is passed in an environment variable, default to restarting the task on rotation.
    // An explicit `--secret-update` is applied later and overrides this default.
    task.set_default_follow(Follow::Restart);

    // `edit` consumes the arguments, and these two are needed after it.
    let wait_args = args.wait;
    let reference = args.reference.clone();
    edit(&mut spec, args)?;

    client.update_service(&service, &spec).await?;
    out::line(reference)?;
    warn_about_folders(&client, &spec).await?;
    wait(&client, wait_args, &service.id).await
}

async fn warn_about_folders(client: &Client, spec: &ServiceSpec) -> Result<(), Failure> {
    if !spec.task.environment.folders.is_empty() {
        for warning in client.inspect_service(spec.name.as_str()).await?.warnings {
            out::notice("warning: ", &warning);
        }
    }
    Ok(())
}

/// Removes secrets and configs before adding new ones, so that one command can replace them. Both
/// the removals and the additions list the secrets first, and then the configs.
pub(crate) async fn change_files(
    client: &Client,
    task: &mut TaskSpec,
    [secrets, configs]: [&[String]; 2],
    added: [Vec<GrantRequest>; 2],
) -> Result<(), Failure> {
    let has_additions = added.iter().any(|requests| !requests.is_empty());

    for (class, removals) in [(Class::Secret, secrets), (Class::Config, configs)] {
        let mut remaining = Vec::new();
        for grant in task.files_of(class) {
            let is_removed = removals.iter().any(|removal| matches_removal(grant, removal));
            if is_removed && grant.is_followed() {
                return Err(Failure::new(format_args!(
                    "{} comes from a followed folder: move it out of that folder, or pass \
                     --folder-rm",
                    grant.name
                )));
            }

            // An added grant may replace one from a followed folder. So if anything is added, leave
            // all of those out: the managers add back the ones that were not replaced.
            let may_be_replaced = grant.is_followed() && has_additions;
            if !is_removed && !may_be_replaced {
                remaining.push(grant.clone());
            }
        }
        task.set_files(class, remaining);
    }

    grant_files(client, task, added).await
}

/// Returns whether `NAME` or `NAME,field=FIELD` refers to this grant.
fn matches_removal(grant: &Grant, removal: &str) -> bool {
    let (name, field) = grant::split_field(removal);
    let granted = grant.field.as_ref().map(FieldName::as_str);
    Folded::of(name) == grant.name.folded() && (field.is_none() || field == granted)
}

/// Applies the update flags to `spec`, with removals before additions.
fn edit(spec: &mut ServiceSpec, args: UpdateServiceArgs) -> Result<(), Failure> {
    let mut labels = spec.labels.as_map().clone();
    labels.retain(|key, _| !args.label_rm.contains(key));
    labels.extend(args.label_add);
    spec.labels = Labels::parse(labels)?;

    let old = &spec.placement;
    let constraints = edit_rules(&old.constraints, args.constraint_add, &args.constraint_rm);
    let preferences =
        edit_rules(&old.preferences, args.placement_pref_add, &args.placement_pref_rm);
    let placement = Placement::parse(&constraints, &preferences)?;
    // The Docker CLI derived the platforms from the old image, so a new image clears them.
    let platforms = if args.image.is_some() { Vec::new() } else { old.platforms.clone() };
    spec.placement = Placement { max_per_node: old.max_per_node, platforms, ..placement };

    let task = Arc::make_mut(&mut spec.task);
    edit_env(&mut task.env, &args.env_add, &args.env_rm);
    args.certificates.apply(&mut task.certificates, args.cert_exec.as_deref())?;

    let mut launch = task.launch_settings();
    launch.image = args.image.unwrap_or(launch.image);
    launch.entrypoint = args.entrypoint.map_or(launch.entrypoint, |Words(words)| words);
    args.container.apply(&mut launch.options)?;
    set_launch(task, launch)?;

    // `--args` can be empty, which clears the command. An empty `command` means none was given.
    if let Some(Words(arguments)) = args.args {
        task.command = arguments;
    }
    if !args.command.is_empty() {
        task.command = args.command;
    }

    // A change to this counter replaces the tasks, even if the rest of the spec is the same.
    task.forced += u64::from(args.force);
    Ok(args.settings.apply(spec)?)
}

/// Returns placement rules as text, after the changes. Spaces do not matter in a removal.
fn edit_rules(rules: &[impl ToString], added: Vec<String>, removed: &[String]) -> Vec<String> {
    let removed: Vec<_> = removed.iter().map(|rule| rule.replace(' ', "")).collect();
    let rules = rules.iter().map(ToString::to_string);
    rules.filter(|rule| !removed.contains(&rule.replace(' ', ""))).chain(added).collect()
}

fn edit_env(env: &mut Vec<String>, added: &[String], removed: &[String]) {
    let added = added.iter().map(|text| environment::parse_variable(text));
    let added = environment::resolve(added, environment::lookup_env);

    env.retain(|entry| !removed.iter().any(|name| name == variable_name(entry)));
    env.retain(|entry| !added.iter().any(|new| variable_name(new) == variable_name(entry)));
    env.extend(added);
}

/// Scales the services, and then waits for all of them to converge.
pub(crate) async fn scale(
    host: &Host,
    wait_args: WaitArgs,
    targets: Vec<(String, u64)>,
) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let mut scaled = Vec::new();
    for (reference, replicas) in targets {
        let service = client.inspect_service(&reference).await?;
        if service.spec.is_global() {
            return Err(ServiceError::GlobalScale(reference).into());
        }
        let spec = ServiceSpec { replicas, ..service.spec.clone() };
        client.update_service(&service, &spec).await?;
        out::progress(format_args!("{reference} scaled to {replicas}"))?;
        scaled.push(service.id);
    }
    for id in scaled {
        wait(&client, wait_args, &id).await?;
    }
    Ok(())
}

/// Restores a service's previous spec.
pub(crate) async fn rollback(
    host: &Host,
    wait_args: WaitArgs,
    reference: &str,
) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let service = client.inspect_service(reference).await?;
    client.rollback_service(&service).await?;
    out::line(reference)?;
    wait(&client, wait_args, &service.id).await
}

/// Applies `--registry-secret`, if it was passed.
pub(crate) async fn grant_registry(
    client: &Client,
    task: &mut TaskSpec,
    registry_arg: Option<Registry>,
) -> Result<(), Failure> {
    let registry = match registry_arg {
        None => return Ok(()),
        Some(Registry(None)) => None,
        Some(Registry(Some(request))) => {
            let secret = find(client, Class::Secret, &request.source).await?;
            let grant = Grant::for_registry(&secret.id, &secret.spec().name)?;
            Some(Grant { field: request.field, ..grant })
        }
    };
    task.set_registry(registry);
    Ok(())
}

/// Looks up a secret or config by its full name, ignoring case. The daemon also matches ID
/// prefixes, but such a match is treated as not found.
async fn find(client: &Client, class: Class, name: &str) -> Result<v1::Secret, Failure> {
    found(client.inspect_secret(class, name).await)?
        .filter(|secret| secret.spec().name.eq_ignore_ascii_case(name))
        .ok_or_else(|| Failure::new(format_args!("{class} not found: {name}")))
}
