//! The `Secrets` and `Configs` services, which share an implementation. Functions named after
//! secrets also handle configs, depending on `class`.

use std::sync::Arc;

use coffer_core::access::{Permissions, RequiredPermission, Verb};
use coffer_core::id::ObjectId;
use coffer_core::keys::seal::Plaintext;
use coffer_core::labels::Labels;
use coffer_core::limits::{BATCH_MAX, READ_VALUES_MAX};
use coffer_core::name::SecretName;
use coffer_core::number::saturate;
use coffer_core::secret::rotation::RotationChange;
use coffer_core::secret::{Class, Secret, VersionLabel, VersionLimit, VersionRef, fields};
use coffer_core::state::command::{RolledBack, UpdateObject};
use coffer_core::state::{FolderNotices, State, Transfer};
use coffer_core::template;
use coffer_manager::{
    Changed, Manager, NewSecret, NextVersion, ReadValue, Readers, RequestContext, SecretChanges,
};
use coffer_proto::v1;
use coffer_raft::View;
use tonic::{Request, Response, Status};

use super::{holders, schedules, transfer, trash};
use crate::api::convert::{
    self, change_response, idempotent_context, non_empty, non_zero, request_context, required_field,
};
use crate::api::errors::{OrStatus as _, invalid};
use crate::api::request_error::RequestError;
use crate::api::{Reply, expiry};
use crate::node::Daemon;

/// The result of a call that makes a change and returns no data.
pub(super) type ChangeResult = Reply<v1::ChangeResponse>;

fn check_batch_size<T>(values: Vec<T>) -> Result<Vec<T>, RequestError> {
    match values.len() {
        0 => Err(RequestError::Missing { field: "values" }),
        count if count > BATCH_MAX => Err(RequestError::Batch { count }),
        _ => Ok(values),
    }
}

fn parse_value(
    class: Class,
    name: &str,
    is_object: bool,
    value: Plaintext,
) -> Result<Plaintext, RequestError> {
    // A path may be empty, like a variable. Plain names follow Swarm's rule.
    let may_be_empty = class.is_secret() && name.contains('/');
    let value =
        if may_be_empty && value.expose().is_empty() { value } else { value.checked(class)? };
    Ok(if is_object { fields::parse_object(value.expose())? } else { value })
}

fn parse_draft(class: Class, value: v1::NewValue) -> Result<NewSecret, RequestError> {
    let v1::NewValue { spec, value, version_limit, is_object, expiry } = value;
    // Wrap the value first, so that it is wiped on every path.
    let value = Plaintext::new(value);
    let spec = required_field("spec", spec)?;
    let is_template = template::is_template_driver(&spec.template_driver)?;
    let name = SecretName::parse(&spec.name)?;
    let labels = Labels::parse(spec.labels)?;
    let value = parse_value(class, name.as_str(), is_object, value)?;
    let limit = VersionLimit::from_setting(version_limit)?;
    Ok(NewSecret {
        name,
        labels,
        limit,
        is_template,
        expiry: expiry::parse_change(class, expiry)?,
        value,
        is_object,
    })
}

async fn create_secrets(
    daemon: &Daemon,
    class: Class,
    request: Request<v1::CreateSecretsRequest>,
) -> Reply<v1::CreateSecretsResponse> {
    let context = idempotent_context(&request, &request.get_ref().request_id)?;
    let values = check_batch_size(request.into_inner().values)?;
    let drafts = values.into_iter().map(|value| parse_draft(class, value));
    let drafts = drafts.collect::<Result<Vec<_>, _>>()?;

    let manager = daemon.manager()?;
    let Changed { index, objects, .. } =
        manager.create_secrets(context.clone(), class, drafts).await?;
    let notices = folder_notices(&manager, &context, &objects);
    let ids = objects.iter().map(ToString::to_string).collect();
    Ok(convert::response_for_objects(v1::CreateSecretsResponse { ids, index, notices }, objects))
}

/// Resolves a reference and checks for write permission. Must be called before a value is compared.
fn resolve_writable<'a>(
    state: &'a State,
    permissions: &Permissions,
    class: Class,
    reference: &str,
) -> Result<&'a Secret, Status> {
    let object = permissions.find_secret(state, class, reference).or_status()?;
    permissions
        .require(&RequiredPermission::new(Verb::Write, class, object.name.shared()))
        .or_status()?;
    Ok(object)
}

/// Records which objects a read requests, so that a denial can be found by object name in the
/// audit.
fn audit_requested<'a>(
    daemon: &Daemon,
    context: &RequestContext,
    class: Class,
    references: impl Iterator<Item = &'a str>,
) {
    let (Ok(manager), Some(audited)) = (daemon.manager(), &context.audited) else { return };
    *audited.objects.lock() = manager.consensus().with_state(|state| {
        let objects = references
            .filter_map(|reference| Permissions::root().find_secret(state, class, reference).ok());
        objects.map(|object| object.id).collect()
    });
}

async fn read_secrets(
    daemon: &Daemon,
    request: Request<v1::ReadValuesRequest>,
) -> Reply<v1::ReadValuesResponse> {
    let context = request_context(&request);
    let references = request.get_ref().values.iter().map(|value| value.reference.as_str());
    audit_requested(daemon, &context, Class::Secret, references.take(READ_VALUES_MAX));

    let freshness = crate::api::read_consistency::requested_freshness(&request);
    let mut requested = Vec::new();
    for value in check_batch_size(request.into_inner().values)?.into_iter().take(READ_VALUES_MAX) {
        let version = VersionRef::parse(non_empty(&value.version).unwrap_or("current"));
        requested.push((value.reference, version.map_err(RequestError::from)?));
    }

    let (values, index) = daemon.manager()?.read_values(context, freshness, &requested).await?;
    let values = values.into_iter().map(|ReadValue { secret, number, value }| v1::PlainValue {
        name: secret.name.to_string(),
        number,
        version_index: secret.meta.version_index,
        value: value.expose().to_vec(),
        is_object: secret.version(number).is_some_and(|version| version.form.is_object()),
    });
    Ok(Response::new(v1::ReadValuesResponse { values: values.collect(), index }))
}

/// Describes a secret or config with its versions and holders. Only a config includes its value.
async fn inspect_secret(
    daemon: &Daemon,
    class: Class,
    request: Request<v1::InspectSecretRequest>,
) -> Reply<v1::InspectSecretResponse> {
    let (manager, view, permissions) = daemon.view_for(&request).await?;
    let reference = request.get_ref().reference.as_str();
    // Inspecting a config reads its value.
    if class == Class::Config {
        audit_requested(daemon, &request_context(&request), class, [reference].into_iter());
    }
    let object = permissions.find_secret(&view.state, class, reference).or_status()?;

    let mut value =
        convert::value_with_versions(&view.state, &permissions, class, object, manager.now());
    holders::add_holder_details(&view.state, &permissions, object, &mut value);

    let current = object.current_version();
    value.is_unreadable =
        current.is_none_or(|version| !view.state.is_readable(object, version, manager.now()));
    value.certificate_expires_at = manager.metrics().stored_certificates.expires_at(class, object);

    if class == Class::Config {
        value.data = convert::data(&manager, &permissions, object)?;
    } else {
        value.subscribers = permissions
            .subscribers(&view.state, [object.name.as_str()])
            .map(|(name, _)| name)
            .collect();
    }

    let index = view.state.index();
    let response = v1::InspectSecretResponse { value: Some(value), index };
    Ok(convert::response_for_named_object(response, object.id, object.name.as_str()))
}

async fn remove_secret(
    daemon: &Daemon,
    class: Class,
    request: Request<v1::RemoveSecretRequest>,
) -> ChangeResult {
    let context = request_context(&request);
    let reference = request.into_inner().reference;
    Ok(change_response(daemon.manager()?.remove_secret(context, class, &reference).await?))
}

fn parse_version(class: Class, version: v1::NewVersion) -> Result<NextVersion, RequestError> {
    let v1::NewVersion { reference, value, expected, is_object, expires } = version;
    let value = parse_value(class, &reference, is_object, Plaintext::new(value))?;
    Ok(NextVersion {
        reference,
        value,
        expected: non_zero(expected),
        expires: expiry::parse_date(class, expires)?,
        is_object,
    })
}

/// Stores new versions. With `only_changed`, values that equal the current ones are skipped.
async fn rotate_secrets(
    daemon: &Daemon,
    class: Class,
    request: Request<v1::RotateSecretsRequest>,
) -> Reply<v1::RotateSecretsResponse> {
    let v1::RotateSecretsRequest { force, only_changed, .. } = *request.get_ref();
    let parsed_context = idempotent_context(&request, &request.get_ref().request_id)
        .map(|context| context.forced_if(force));
    if request.get_ref().batch.is_some() {
        let context = parsed_context?;
        return Box::pin(change_secrets(daemon, context, class, request.into_inner())).await;
    }

    // Only a comparison with the current values needs a view of the state.
    let baseline = if only_changed { Some(daemon.view_for(&request).await?) } else { None };

    // Check the size and shape of the request first, and then its ID and its values.
    let v1::RotateSecretsRequest { versions, keep_pending, label, canary, merge, .. } =
        request.into_inner();
    let requested = check_batch_size(versions)?;
    if merge && !matches!(requested.as_slice(), [only] if only.is_object) {
        return Err(RequestError::Merge.into());
    }
    let context = parsed_context?;
    let parsed = requested.into_iter().map(|version| parse_version(class, version));
    let mut versions = parsed.collect::<Result<Vec<_>, _>>()?;
    let label = non_empty(&label).map(VersionLabel::parse_custom).transpose();
    let label = label.map_err(RequestError::from)?;

    // Pending versions are read only by the canary tasks, of which there may be none.
    let readers =
        if keep_pending || canary > 0 { Readers::First(saturate(canary)) } else { Readers::All };

    let manager = daemon.manager()?;
    let mut is_stored = vec![true; versions.len()];
    let mut guess_charge = None;
    if let Some((_, view, permissions)) = baseline {
        // A comparison confirms a guess of the value, so it is charged unless the call succeeds.
        let charge = manager.charge_guess(&context, &permissions)?;
        let Comparison { objects, is_new } =
            retain_changed(&manager, &view.state, &permissions, class, &mut versions, merge)?;

        if versions.is_empty() {
            charge.refund();
            // The number 0 means that no version was stored.
            let numbers = vec![0; objects.len()];
            let index = view.state.index();
            let response = v1::RotateSecretsResponse { numbers, index, ..Default::default() };
            return Ok(convert::response_for_objects(response, objects));
        }
        is_stored = is_new;
        guess_charge = Some(charge);
    }

    // A merge has exactly one version, as checked above.
    let changed = if merge && let Some(patch) = versions.first() {
        Box::pin(manager.patch_secret(context.clone(), class, patch, readers, label)).await?
    } else {
        manager.rotate_secrets(context.clone(), class, versions, readers, label).await?
    };
    if let Some(charge) = guess_charge {
        charge.refund();
    }
    Ok(rotate_response(&manager, &context, changed, is_stored))
}

/// The result of comparing new values with the current ones, in the order of the request.
#[derive(Default)]
struct Comparison {
    objects: Vec<ObjectId>,
    is_new: Vec<bool>,
}

/// Removes the versions that would change nothing. The caller must be allowed to write them all.
fn retain_changed(
    manager: &Manager,
    state: &State,
    permissions: &Permissions,
    class: Class,
    versions: &mut Vec<NextVersion>,
    is_patch: bool,
) -> Result<Comparison, Status> {
    let mut comparison = Comparison::default();
    for version in std::mem::take(versions) {
        let object = resolve_writable(state, permissions, class, &version.reference)?;
        let is_new = is_change(manager, class, object, &version, is_patch)?;
        comparison.objects.push(object.id);
        comparison.is_new.push(is_new);
        if is_new {
            versions.push(version);
        }
    }
    Ok(comparison)
}

/// Builds the response to a rotation. `is_stored` says which of the requested values were stored.
fn rotate_response(
    manager: &Manager,
    context: &RequestContext,
    changed: Changed,
    is_stored: Vec<bool>,
) -> Response<v1::RotateSecretsResponse> {
    let Changed { index, objects, numbers, .. } = changed;
    let replaces_dated =
        manager.consensus().with_state(|state| expiry::replaces_dated(state, &objects, &numbers));
    let mut new_numbers = numbers.into_iter();
    let number = |is_new| if is_new { new_numbers.next().unwrap_or(0) } else { 0 };
    let numbers = is_stored.into_iter().map(number).collect();
    let untested = schedules::untested_secret_names(manager, &objects);
    let notices = folder_notices(manager, context, &objects);
    let response = v1::RotateSecretsResponse { numbers, index, replaces_dated, untested, notices };
    convert::response_for_objects(response, objects)
}

/// Describes the effect of written secrets on those who follow their folders.
fn folder_notices(
    manager: &Manager,
    context: &RequestContext,
    objects: &[ObjectId],
) -> Option<v1::FolderNotices> {
    let state =
        manager.consensus().with_state(|state| state.has_subscribers().then(|| state.clone()))?;
    let names = objects.iter().filter_map(|id| Some(state.secrets().get(*id)?.name.as_str()));
    Some(encode_notices(
        manager.permissions(&state, context).folder_notices(&state, &names.collect()),
    ))
}

fn encode_notices(
    FolderNotices { subscribers, warnings, volumes }: FolderNotices,
) -> v1::FolderNotices {
    let volumes = volumes.iter().map(ToString::to_string).collect();
    v1::FolderNotices { subscribers, warnings, volumes }
}

/// Applies a batch, which creates, rotates, moves and removes secrets in one atomic change.
async fn change_secrets(
    daemon: &Daemon,
    context: RequestContext,
    class: Class,
    request: v1::RotateSecretsRequest,
) -> Reply<v1::RotateSecretsResponse> {
    let v1::RotateSecretsRequest { keep_pending, only_changed, merge, canary, .. } = request;
    let has_options =
        keep_pending || only_changed || merge || canary > 0 || !request.label.is_empty();
    let changes = parse_batch(class, request.batch.unwrap_or_default(), request.versions)?;
    if has_options || !class.is_secret() {
        return Err(invalid("a batch is only for secrets, and takes no option but force"));
    }

    let (index, notices) = daemon.manager()?.change_secrets(context, &changes).await?;
    let notices = Some(encode_notices(notices));
    Ok(Response::new(v1::RotateSecretsResponse { index, notices, ..Default::default() }))
}

/// Validates a batch, together with the request's new versions of existing secrets.
fn parse_batch(
    class: Class,
    batch: v1::SecretBatch,
    rotated: Vec<v1::NewVersion>,
) -> Result<SecretChanges, Status> {
    let v1::SecretBatch { created, removed, restored, moved, copied, dry_run, seen_index } = batch;
    let count =
        rotated.len() + created.len() + removed.len() + restored.len() + moved.len() + copied.len();
    if !(1..=READ_VALUES_MAX).contains(&count) {
        return Err(Status::invalid_argument(format!(
            "one change can have 1 to {READ_VALUES_MAX} secrets, not {count}"
        )));
    }

    let mut changes = SecretChanges {
        removed,
        restored,
        seen_index: non_zero(seen_index),
        is_dry_run: dry_run,
        ..SecretChanges::default()
    };
    for value in created {
        changes.created.push(parse_draft(class, value)?);
    }
    for version in rotated {
        changes.rotated.push(parse_version(class, version)?);
    }
    for (transfer, pairs) in [(Transfer::Move, moved), (Transfer::Copy, copied)] {
        for pair in pairs {
            let target = SecretName::parse(&pair.target).map_err(RequestError::from)?;
            changes.transfers.push((transfer, pair.source, target));
        }
    }
    Ok(changes)
}

/// Returns whether a value or a merge patch would change the current version.
fn is_change(
    manager: &Manager,
    class: Class,
    object: &Secret,
    next: &NextVersion,
    is_patch: bool,
) -> Result<bool, Status> {
    let patched = is_patch.then(|| manager.apply_patch(class, object, &next.value)).transpose()?;
    let is_raw = object.current_version().is_some_and(|current| !current.form.is_object());
    let value = patched.as_ref().unwrap_or(&next.value);
    Ok((is_raw && next.is_object) || !manager.is_current(class, object, value)?)
}

async fn activate_versions(
    daemon: &Daemon,
    class: Class,
    request: Request<v1::ActivateSecretsRequest>,
) -> ChangeResult {
    let context = request_context(&request).forced_if(request.get_ref().force);
    let canary = saturate::<u8>(request.get_ref().canary);

    let mut targets = Vec::new();
    for value in check_batch_size(request.into_inner().values)? {
        let version = match value.version.as_str() {
            "" => VersionRef::Label(VersionLabel::pending()),
            text => VersionRef::parse(text).map_err(RequestError::from)?,
        };
        targets.push((value.reference, version));
    }

    let manager = daemon.manager()?;
    Ok(change_response(manager.activate_versions(context, class, targets, canary).await?))
}

async fn rollback_secrets(
    daemon: &Daemon,
    class: Class,
    request: Request<v1::RollbackSecretsRequest>,
) -> Reply<v1::RollbackSecretsResponse> {
    let context = request_context(&request).forced_if(request.get_ref().force);
    let v1::RollbackSecretsRequest { references, to, .. } = request.into_inner();
    if !to.is_empty() && to.len() != references.len() {
        return Err(Status::invalid_argument(format!(
            "pass --to once for each {class}, in the same order"
        )));
    }
    let references = check_batch_size(references)?;

    let manager = daemon.manager()?;
    let Changed { index, objects, rolled_back, .. } =
        manager.rollback_secrets(context, class, &references, to).await?;
    let to_step =
        |RolledBack { from, to, was_canary, .. }| v1::RollbackStep { from, to, was_canary };
    let steps = rolled_back.into_iter().map(to_step).collect();
    Ok(convert::response_for_objects(v1::RollbackSecretsResponse { index, steps }, objects))
}

async fn destroy_version(
    daemon: &Daemon,
    class: Class,
    request: Request<v1::DestroyVersionRequest>,
) -> ChangeResult {
    let context = request_context(&request);
    let manager = daemon.manager()?;
    let v1::DestroyVersionRequest { reference, number, force } = request.into_inner();
    Ok(change_response(manager.destroy_version(context, class, &reference, number, force).await?))
}

/// Changes an object's labels, version limit or expiry, but never its value.
async fn update_secret(
    daemon: &Daemon,
    class: Class,
    request: Request<v1::UpdateSecretRequest>,
) -> ChangeResult {
    let context = request_context(&request);
    // Only a claim needs a view, but `view_for` reads metadata that `into_inner` discards.
    let view_future = daemon.view_for(&request);
    let v1::UpdateSecretRequest { reference, expected, labels, version_limit, same, expiry } =
        request.into_inner();

    // Docker's clients send back the whole object, but may only change its labels.
    if let Some(claimed) = same {
        require_same_name_and_value(view_future, &context, class, &reference, claimed).await?;
    }

    let labels = convert::parse_labels(labels)?;
    let limit =
        non_zero(version_limit).map(VersionLimit::parse).transpose().map_err(RequestError::from)?;
    let manager = daemon.manager()?;
    let expected = non_zero(expected);
    let expiry = expiry::parse_change(class, expiry)?;
    let change = |id| UpdateObject { id, expected, labels, limit, expiry };
    Ok(change_response(manager.update_secret(context, class, &reference, change).await?))
}

/// Fails unless the object has the name and the value that the caller claims.
async fn require_same_name_and_value(
    view_future: impl Future<Output = Result<(Arc<Manager>, View, Permissions), Status>>,
    context: &RequestContext,
    class: Class,
    reference: &str,
    claimed: v1::SameValue,
) -> Result<(), Status> {
    let value = Plaintext::new(claimed.value);
    let (manager, view, permissions) = view_future.await?;
    let object = resolve_writable(&view.state, &permissions, class, reference)?;

    // The comparison confirms a guess of the value, so it is charged unless the value matches.
    let charge = manager.charge_guess(context, &permissions)?;
    // Inspecting a secret does not return its value, so an empty value counts as unchanged.
    let is_same = object.name.as_str() == claimed.name
        && (value.expose().is_empty() || manager.is_current(class, object, &value)?);
    if !is_same {
        return Err(RequestError::OnlyLabels.into());
    }
    charge.refund();
    Ok(())
}

/// Implements the gRPC service for one class.
macro_rules! serve {
    ($service:path, $class:expr, $($more:tt)*) => {
        impl $service for Daemon {
            $($more)*

            async fn create(
                &self,
                request: Request<v1::CreateSecretsRequest>,
            ) -> Reply<v1::CreateSecretsResponse> {
                create_secrets(self, $class, request).await
            }

            async fn list(
                &self,
                request: Request<v1::ListSecretsRequest>,
            ) -> Reply<v1::ListSecretsResponse> {
                super::listing::list(self, $class, request).await
            }

            async fn inspect(
                &self,
                request: Request<v1::InspectSecretRequest>,
            ) -> Reply<v1::InspectSecretResponse> {
                inspect_secret(self, $class, request).await
            }

            async fn remove(&self, request: Request<v1::RemoveSecretRequest>) -> ChangeResult {
                remove_secret(self, $class, request).await
            }

            async fn rotate(
                &self,
                request: Request<v1::RotateSecretsRequest>,
            ) -> Reply<v1::RotateSecretsResponse> {
                rotate_secrets(self, $class, request).await
            }

            async fn activate(&self, request: Request<v1::ActivateSecretsRequest>) -> ChangeResult {
                activate_versions(self, $class, request).await
            }

            async fn rollback(
                &self,
                request: Request<v1::RollbackSecretsRequest>,
            ) -> Reply<v1::RollbackSecretsResponse> {
                rollback_secrets(self, $class, request).await
            }

            async fn destroy(&self, request: Request<v1::DestroyVersionRequest>) -> ChangeResult {
                destroy_version(self, $class, request).await
            }

            async fn update(&self, request: Request<v1::UpdateSecretRequest>) -> ChangeResult {
                update_secret(self, $class, request).await
            }
        }
    };
}

serve!(v1::configs_server::Configs, Class::Config,);
serve! {
    v1::secrets_server::Secrets,
    Class::Secret,
    async fn read(
        &self,
        request: Request<v1::ReadValuesRequest>,
    ) -> Reply<v1::ReadValuesResponse> {
        read_secrets(self, request).await
    }

    async fn list_deleted(
        &self,
        request: Request<v1::ListSecretsRequest>,
    ) -> Reply<v1::ListDeletedResponse> {
        trash::list(self, request).await
    }

    async fn undelete(&self, request: Request<v1::UndeleteSecretsRequest>) -> ChangeResult {
        trash::undelete(self, request).await
    }

    async fn purge(
        &self,
        request: Request<v1::RemoveSecretRequest>,
    ) -> Reply<v1::PurgeSecretResponse> {
        trash::purge(self, request).await
    }

    async fn schedule(&self, request: Request<v1::ScheduleSecretRequest>) -> ChangeResult {
        schedules::set(self, request).await
    }

    async fn unschedule(&self, request: Request<v1::ScheduledSecretRequest>) -> ChangeResult {
        schedules::change(self, RotationChange::Remove, request).await
    }

    async fn start_round(&self, request: Request<v1::ScheduledSecretRequest>) -> ChangeResult {
        let change = if request.get_ref().force { RotationChange::Force } else { RotationChange::Start };
        schedules::change(self, change, request).await
    }

    async fn cancel_round(&self, request: Request<v1::ScheduledSecretRequest>) -> ChangeResult {
        schedules::change(self, RotationChange::Cancel, request).await
    }

    async fn plan_transfer(
        &self,
        request: Request<v1::PlanTransferRequest>,
    ) -> Reply<v1::TransferPlan> {
        transfer::plan(self, request).await
    }

    async fn rename(&self, request: Request<v1::TransferRequest>) -> ChangeResult {
        transfer::apply(self, Transfer::Move, request).await
    }

    async fn copy(&self, request: Request<v1::TransferRequest>) -> ChangeResult {
        transfer::apply(self, Transfer::Copy, request).await
    }
}
