//! `coffer stack deploy`. It reads and validates everything first, then updates the secrets and
//! configs, and finally the services. If the cluster rejects a change, the earlier changes are
//! rolled back.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStringExt as _;
use std::sync::Arc;

use coffer_core::id::ObjectId;
use coffer_core::secret::Class;
use coffer_core::service::{ACROSS_NODES, TaskSpec};
use coffer_proto::v1;
use coffer_service_spec::Service;
use zeroize::Zeroizing;

use super::undo::{self, AppliedChange, RotatedValue};
use super::{StackError, base_dir, read_files, stack_filter, stack_services, variable};
use crate::args::{DeployArgs, Prune, Registry};
use crate::client::{Client, CreateOptions, MetadataChange, Rotation};
use crate::commands::if_missing::found;
use crate::commands::{converge, service};
use crate::compose::{self, STACK_LABEL, Source, Stack, StackContext, StackService, StackValue};
use crate::exit::Failure;
use crate::host::Host;
use crate::limits::REQUEST_BYTES_MAX;
use crate::out;
use crate::plaintext::Plaintext;

/// The note added to errors that occur after all changes were applied.
const STILL_DEPLOYED: &str = "The stack remains deployed. To revert it, deploy the previous files, or use 'coffer service rollback' and 'coffer secret rollback'.";

/// The names of the objects that the Compose files define.
struct Defined {
    services: BTreeSet<String>,
    secrets: BTreeSet<String>,
    configs: BTreeSet<String>,
}

/// Updates the cluster to match the Compose files.
pub(super) async fn deploy(host: &Host, args: DeployArgs) -> Result<(), Failure> {
    let Stack { services, secrets, configs, .. } = read_stack(&args)?;
    for service in &services {
        service::refuse_duplicates(&service.secrets, &service.configs)?;
        validate_service(service)?;
    }

    // Do not let an empty or wrong file remove the whole stack.
    if services.is_empty() && !args.prune.is_empty() {
        return Err(StackError::PruneAll(args.stack).into());
    }

    // Note the names now, because the steps below consume the definitions.
    let defined = Defined {
        services: services.iter().map(|service| service.spec.name.to_string()).collect(),
        secrets: secrets.iter().map(|secret| secret.name.clone()).collect(),
        configs: configs.iter().map(|config| config.name.clone()).collect(),
    };
    let secrets = read_values(Class::Secret, secrets)?;
    let configs = read_values(Class::Config, configs)?;

    // Look everything up before the first change, so that most errors leave nothing to undo.
    let client = Client::connect(host).await?;
    warn_about_shared_networks(&client, &services).await;
    let secrets = look_up(&client, Class::Secret, &args.stack, secrets).await?;
    let configs = look_up(&client, Class::Config, &args.stack, configs).await?;

    let mut planned = Vec::new();
    for service in services {
        look_up_registry(&client, &service, &defined.secrets).await?;
        let existing = look_up_service(&client, &args.stack, service.spec.name.as_str()).await?;
        planned.push((service, existing));
    }

    let mut applied = Vec::new();
    let result = Box::pin(apply_changes(&client, [secrets, configs], planned, &mut applied)).await;
    let ids = match result {
        Ok(ids) => ids,
        Err(failure) => return Err(Box::pin(undo::roll_back_all(&client, applied, failure)).await),
    };

    // Prune last, because removals cannot be undone. If a service fails to converge, the deployment
    // is not rolled back, so that the result is the same with and without `--detach`.
    let still_deployed = |failure: Failure| failure.with_note_unless_silent(STILL_DEPLOYED);
    Box::pin(prune(&client, &args, &defined)).await.map_err(still_deployed)?;
    if !args.detach {
        for id in &ids {
            Box::pin(converge::wait(&client, id, args.quiet)).await.map_err(still_deployed)?;
        }
    }
    Ok(())
}

/// Parses the Compose files, and prints their warnings.
fn read_stack(args: &DeployArgs) -> Result<Stack, Failure> {
    let files = read_files(&args.compose)?;
    let (document, unset) =
        compose::merge_files(&files, &base_dir(&args.compose), &variable, false)?;
    let stack =
        compose::read(&document, &StackContext { stack: &args.stack, variables: &variable })?;

    unset.iter().chain(&stack.warnings).for_each(out::error_line);
    Ok(stack)
}

/// Validates a service's spec locally, using placeholder IDs for its secrets and configs.
fn validate_service(service: &StackService) -> Result<(), Failure> {
    let mut spec = service.spec.clone();
    let placeholder_id = ObjectId::from_entropy([0; 17]);
    for (class, requests) in [(Class::Secret, &service.secrets), (Class::Config, &service.configs)]
    {
        let files = requests
            .iter()
            .map(|request| request.grant(class, (placeholder_id.as_str(), &request.source)));
        Arc::make_mut(&mut spec.task).set_files(class, files.collect::<Result<_, _>>()?);
    }
    let checked = spec.checked().map(drop);
    checked.map_err(|error| Failure::new(format_args!("service {}: {error}", service.spec.name)))
}

/// Checks that the registry secret exists, if the Compose files do not define it.
async fn look_up_registry(
    client: &Client,
    service: &StackService,
    secrets: &BTreeSet<String>,
) -> Result<(), Failure> {
    let external = service.registry.clone().filter(|request| !secrets.contains(&request.source));
    service::grant_registry(client, &mut TaskSpec::default(), Some(Registry(external))).await
}

/// Applies all changes, records them in `applied`, and returns the service IDs.
async fn apply_changes(
    client: &Client,
    [secrets, configs]: [Vec<PlannedValue>; 2],
    mut services: Vec<(StackService, Option<Service>)>,
    applied: &mut Vec<AppliedChange>,
) -> Result<Vec<String>, Failure> {
    Box::pin(apply_values(client, Class::Secret, secrets, applied)).await?;
    Box::pin(apply_values(client, Class::Config, configs, applied)).await?;
    let mut ids = Vec::new();
    // A job's effects cannot be undone, so start jobs only after all other services are accepted.
    services.sort_by_key(|(service, _)| service.spec.is_job());
    for (service, existing) in services {
        ids.push(Box::pin(upsert_service(client, service, existing, applied)).await?);
    }
    Ok(ids)
}

/// Removes what `--prune` selects. Services go first, because they may use the secrets and configs.
async fn prune(client: &Client, args: &DeployArgs, defined: &Defined) -> Result<(), Failure> {
    if args.prune.contains(&Prune::Services) {
        prune_services(client, &args.stack, &defined.services).await?;
    }
    if args.prune.contains(&Prune::Secrets) {
        prune_values(client, Class::Secret, &args.stack, &defined.secrets).await?;
    }
    if args.prune.contains(&Prune::Configs) {
        prune_values(client, Class::Config, &args.stack, &defined.configs).await?;
    }
    Ok(())
}

/// Warns that services on a shared network can reach each other only on the same node.
async fn warn_about_shared_networks(client: &Client, services: &[StackService]) {
    let mut networks = services.iter().flat_map(|service| service.spec.task.networks());
    let mut seen = BTreeSet::new();
    let Some(shared) = networks.find(|attachment| !seen.insert(&attachment.network)) else {
        return;
    };
    // Also warn if the caller cannot list nodes, since there may be several.
    if !client.nodes().await.is_ok_and(|list| list.nodes.len() == 1) {
        out::error_line(format_args!(
            "network {} does not span nodes: its services can reach each other only on the same node. If they need to communicate, {ACROSS_NODES}",
            shared.network
        ));
    }
}

/// A secret or config being deployed. External objects have no plaintext.
struct PlannedValue {
    value: StackValue,
    plaintext: Option<Plaintext>,
    existing: Option<v1::Secret>,
}

/// Reads the value of each secret or config. This is done before the cluster is changed.
fn read_values(class: Class, values: Vec<StackValue>) -> Result<Vec<PlannedValue>, Failure> {
    let mut planned = Vec::new();
    for mut value in values {
        let plaintext = read_value(class, &value.key, &mut value.source)?;
        planned.push(PlannedValue { value, plaintext, existing: None });
    }
    Ok(planned)
}

fn read_value(class: Class, key: &str, source: &mut Source) -> Result<Option<Plaintext>, Failure> {
    Ok(Some(match source {
        Source::File(path) => Plaintext::read_or_prompt(class, key, Some(path))?,
        Source::Environment(variable) => {
            let Some(contents) = std::env::var_os(&*variable) else {
                let variable = variable.clone();
                return Err(StackError::NotSet { class, key: key.to_owned(), variable }.into());
            };
            Plaintext::from_bytes(class, variable, Zeroizing::new(contents.into_vec()))?
        }
        Source::Content(text) => {
            let bytes = Zeroizing::new(std::mem::take(&mut **text).into_bytes());
            Plaintext::from_bytes(class, key, bytes)?
        }
        Source::External => return Ok(None),
    }))
}

/// Looks up existing objects, and rejects any that conflict with the Compose files.
async fn look_up(
    client: &Client,
    class: Class,
    stack: &str,
    mut values: Vec<PlannedValue>,
) -> Result<Vec<PlannedValue>, Failure> {
    for planned in &mut values {
        let name = &planned.value.name;
        // The name may also match the start of another object's ID.
        let object = found(client.inspect_secret(class, name).await)?;
        planned.existing = object.filter(|object| object.spec().name.eq_ignore_ascii_case(name));

        match (&planned.existing, &planned.value.source) {
            (None, Source::External) => {
                return Err(Failure::new(format_args!("{class} not found: {name}")));
            }
            (None, _) | (_, Source::External) => {}
            (Some(existing), _) => check_replaceable(class, stack, existing, &planned.value)?,
        }
    }
    Ok(values)
}

/// Checks that an existing object belongs to the stack and has the same template driver.
fn check_replaceable(
    class: Class,
    stack: &str,
    existing: &v1::Secret,
    value: &StackValue,
) -> Result<(), StackError> {
    if existing.spec().labels.get(STACK_LABEL).is_none_or(|owner| owner != stack) {
        let hint = "mark it as external or rename it in the Compose file";
        return Err(StackError::Foreign(class.to_string(), value.name.clone(), hint));
    }
    if existing.spec().template_driver != value.template_driver {
        return Err(StackError::OtherKind { class, name: value.name.clone() });
    }
    Ok(())
}

/// Creates the secrets or configs that do not exist yet, and then rotates the ones whose values
/// have changed.
async fn apply_values(
    client: &Client,
    class: Class,
    values: Vec<PlannedValue>,
    applied: &mut Vec<AppliedChange>,
) -> Result<(), Failure> {
    let mut rotations = Vec::new();
    let mut undo_records = Vec::new();
    for PlannedValue { value, plaintext, existing } in values {
        let StackValue { name, labels, template_driver, source, .. } = value;
        if matches!(source, Source::External) {
            continue;
        }

        let Some(existing) = existing else {
            out::progress(format_args!("Creating {class} {name}"))?;
            let options = CreateOptions { labels, template_driver, ..CreateOptions::default() };
            let batch = vec![(name.clone(), plaintext.unwrap_or_else(Plaintext::none))];
            // The batch has one object, so there is exactly one ID.
            let id = client.create_secrets(class, batch, &options).await?.concat();
            applied.push(AppliedChange::CreatedValue { class, name, id });
            continue;
        };

        // The rotations are sent together below. `added` is a placeholder until `rotate` learns
        // the new version's number from the response.
        if let Some(plaintext) = plaintext {
            let name = existing.spec().name.clone();
            let id = existing.id.clone();
            let before = undo::current_version(&existing).unwrap_or_default();
            rotations.push((name.clone(), plaintext));
            undo_records.push(RotatedValue { name, id, before, added: 0 });
        }

        if existing.spec().labels != labels {
            // The version index makes the update fail if the object has changed since the lookup.
            let versioned = Some((labels.clone(), existing.version_index));
            let change = MetadataChange { labels: versioned, version_limit: None, expiry: None };
            client.update_secret(class, &existing.id, change).await?;
            applied.push(AppliedChange::Labeled { class, before: Box::new(existing), labels });
        }
    }

    rotate(client, class, rotations, undo_records, applied).await
}

/// Rotates the values that have changed. `before` holds their previous versions, in the same order.
async fn rotate(
    client: &Client,
    class: Class,
    values: Vec<(String, Plaintext)>,
    before: Vec<RotatedValue>,
    applied: &mut Vec<AppliedChange>,
) -> Result<(), Failure> {
    let mut before = before.into_iter();
    for batch in batches(values) {
        let rotation = Rotation { is_active: true, only_changed: true, ..Rotation::default() };
        let numbers = client.rotate_secrets(class, batch, rotation).await?;
        let rotated = numbers.into_iter().zip(&mut before).filter(|(added, _)| *added != 0);
        let rotated: Vec<_> =
            rotated.map(|(added, value)| RotatedValue { added, ..value }).collect();
        let line = |RotatedValue { name, added, .. }: &RotatedValue| {
            format!("Rotating {class} {name} to version {added}")
        };
        let lines: Vec<_> = rotated.iter().map(line).collect();

        // Record the rotation before printing, which can fail.
        if !rotated.is_empty() {
            applied.push(AppliedChange::RotatedValue(class, rotated));
        }
        lines.into_iter().try_for_each(out::progress)?;
    }
    Ok(())
}

/// Splits values into batches that each fit in one request.
fn batches(values: Vec<(String, Plaintext)>) -> Vec<Vec<(String, Plaintext)>> {
    let mut batches = Vec::<Vec<_>>::new();
    let mut capacity = 0;
    for (name, value) in values {
        // Estimate the encoded size: the value, the name, and a margin for protobuf overhead.
        let bytes = value.size_bytes() + name.len() + 64;
        match batches.last_mut() {
            Some(batch) if bytes <= capacity => batch.push((name, value)),
            _ => {
                batches.push(vec![(name, value)]);
                capacity = REQUEST_BYTES_MAX;
            }
        }
        capacity = capacity.saturating_sub(bytes);
    }
    batches
}

/// Looks up a service by name. Fails if it exists outside this stack.
async fn look_up_service(
    client: &Client,
    stack: &str,
    name: &str,
) -> Result<Option<Service>, Failure> {
    // The name may also match the start of another service's ID.
    let service = found(client.inspect_service(name).await)?;
    let Some(existing) = service.filter(|service| service.spec.name.as_str() == name) else {
        return Ok(None);
    };

    if existing.spec.labels.as_map().get(STACK_LABEL).is_none_or(|owner| owner != stack) {
        let hint = "rename it in the Compose file";
        return Err(StackError::Foreign("service".to_owned(), name.to_owned(), hint).into());
    }
    Ok(Some(existing))
}

/// Creates or updates a service and returns its ID.
async fn upsert_service(
    client: &Client,
    service: StackService,
    existing: Option<Service>,
    applied: &mut Vec<AppliedChange>,
) -> Result<String, Failure> {
    let StackService { mut spec, secrets, configs, registry } = service;
    let task = Arc::make_mut(&mut spec.task);
    service::grant_registry(client, task, Some(Registry(registry))).await?;
    service::grant_files(client, task, [secrets, configs]).await?;

    let Some(existing) = existing else {
        out::progress(format_args!("Creating service {}", spec.name))?;
        let id = client.create_service(&spec).await?;
        applied.push(AppliedChange::CreatedService { name: spec.name.to_string(), id: id.clone() });
        return Ok(id);
    };

    out::progress(format_args!("Updating service {} (id: {})", spec.name, existing.id))?;
    task.forced = existing.spec.task.forced;
    client.update_service(&existing, &spec).await?;

    let id = existing.id.clone();
    if existing.spec != spec || spec.is_job() {
        applied.push(AppliedChange::UpdatedService(Box::new(existing)));
    }
    Ok(id)
}

async fn prune_services(
    client: &Client,
    stack: &str,
    kept: &BTreeSet<String>,
) -> Result<(), Failure> {
    let services = stack_services(client, stack).await?;
    for service in services.iter().filter(|service| !kept.contains(service.spec.name.as_str())) {
        out::progress(format_args!("Removing service {}", service.spec.name))?;
        client.remove_service(&service.id).await?;
    }
    Ok(())
}

/// Removes the stack's secrets or configs that are neither in the Compose files nor used by a
/// service.
async fn prune_values(
    client: &Client,
    class: Class,
    stack: &str,
    kept: &BTreeSet<String>,
) -> Result<(), Failure> {
    let services = client.list_services().await?;
    for value in client.list_secrets(class, stack_filter(stack)).await? {
        let name = &value.spec().name;
        if kept.contains(name) {
            continue;
        }

        if let Some(service) = services.iter().find(|service| may_use(service, &value.id)) {
            out::error_line(format_args!(
                "keeping {class} {name}: service {} uses it, or would after a rollback",
                service.spec.name
            ));
            continue;
        }

        out::progress(format_args!("Removing {class} {name}"))?;
        client.remove_secret(class, &value.id).await?;
    }
    Ok(())
}

/// Returns whether a service uses the secret or config with this ID, or would after a rollback.
fn may_use(service: &Service, id: &str) -> bool {
    let specs = std::iter::once(&service.spec).chain(service.previous.as_deref());
    specs.flat_map(|spec| &spec.task.grants).any(|grant| grant.object.as_str() == id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::value_bytes_max;

    #[test]
    fn values_are_batched_by_request_size() {
        let value = |bytes: usize| {
            let plaintext =
                Plaintext::from_bytes(Class::Config, "x", Zeroizing::new(vec![1; bytes]));
            ("x".to_owned(), plaintext.unwrap())
        };
        let max = value_bytes_max(Class::Config);
        for (sizes, expected) in [
            (&[][..], &[][..]),
            (&[1, 2, 3], &[3]),
            (&[max; 4], &[4]),
            (&[max, max, max, max, max, 1], &[4, 2]),
        ] {
            let batches = batches(sizes.iter().map(|size| value(*size)).collect());
            let counts: Vec<_> = batches.iter().map(Vec::len).collect();
            assert_eq!(counts, expected, "{sizes:?}");
        }
    }
}
