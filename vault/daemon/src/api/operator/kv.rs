//! The `Kv` service, which presents secrets as a key-value store.

use std::collections::BTreeSet;

use coffer_core::access::{Kind, Permissions, RefusalKind, RequiredPermission, Verb};
use coffer_core::keys::seal::Plaintext;
use coffer_core::kv::{self, Folder, KEYS_MAX, Key, KvAction, Mark, Origin, RulesChange};
use coffer_core::labels::Labels;
use coffer_core::name::{PATH_BYTES_MAX, SecretName};
use coffer_core::secret::lifecycle::{VersionStatus, WriteRules};
use coffer_core::secret::{Class, Secret, VersionLimit, fields};
use coffer_core::state::State;
use coffer_core::state::command::Refusal;
use coffer_core::time::Timestamp;
use coffer_manager::{CallError, Changed, KvChange, KvWrite, Manager, RequestContext};
use coffer_proto::v1;
use coffer_raft::Freshness;
use tonic::{Request, Response};

use crate::api::Reply;
use crate::api::convert::{self, nanos, non_zero, request_context, timestamp};
use crate::api::errors::{OrStatus as _, refusal_status};
use crate::api::request_error::RequestError;
use crate::node::Daemon;

/// The maximum number of read attempts if the secret keeps changing.
const READ_ATTEMPTS: usize = 10;

impl v1::kv_server::Kv for Daemon {
    async fn get(&self, request: Request<v1::KvGetRequest>) -> Reply<v1::KvValue> {
        let context = request_context(&request);
        let name = kv::parse_path(&request.get_ref().path).map_err(kv::as_missing).or_status()?;
        let (manager, view, permissions) = self.view_for(&request).await?;
        let state = &view.state;

        // Record the secret first, so that the audit finds a denied read by its name.
        if let Some(audited) = &context.audited
            && let Some(secret) = state.secrets().by_name(&name.folded())
        {
            *audited.objects.lock() = vec![secret.id];
        }

        let number = request.get_ref().version;
        let mut result = read(&manager, &context, state, &permissions, &name, number).await;

        // A version may be deleted or pruned before its read is logged. The secret itself may still
        // exist, so look again instead of reporting that nothing is there.
        let mut attempts = 1;
        while let Err(CallError::Refused(
            Refusal::NoVersion { .. } | Refusal::VersionNeeded { .. },
        )) = result
        {
            if attempts == READ_ATTEMPTS {
                // The versions keep changing, so report a conflict with concurrent writes.
                return Err(refusal_status(&Refusal::NumberTaken));
            }
            attempts += 1;

            let latest = Box::pin(manager.read()).await?.state;
            result = Box::pin(read(&manager, &context, &latest, &permissions, &name, number)).await;
        }
        Ok(Response::new(result?))
    }

    async fn put(&self, request: Request<v1::KvPutRequest>) -> Reply<v1::KvValue> {
        let context = request_context(&request);
        let v1::KvPutRequest { path, data, cas, merge, origin } = request.into_inner();
        let object =
            fields::parse_object(Plaintext::new(data).expose()).map_err(RequestError::from)?;
        let name = kv::parse_path(&path).or_status()?;

        let manager = self.manager()?;
        let write =
            KvWrite { object, cas, is_patch: merge, imported: origin.map(parse_imported_version) };
        let prepare = |state: &State, key| manager.prepare_put(state, key, &write);
        let stored = match manager.change_key(context, Verb::Write, &name, prepare).await? {
            KvChange::Applied(changed) => describe_written(&manager, changed).await,
            KvChange::Skipped(state) => {
                let secret = state.secrets().by_name(&name.folded());
                let current =
                    secret.and_then(|secret| describe(&manager, &state, secret, secret.current()));
                current.ok_or_else(|| not_found_error(&name)).or_status()?
            }
        };
        Ok(Response::new(stored))
    }

    async fn mark(&self, request: Request<v1::KvMarkRequest>) -> Reply<v1::ChangeResponse> {
        let context = request_context(&request);
        let request = request.into_inner();
        let mark = match request.mark() {
            v1::KvMark::Delete => Mark::Delete,
            v1::KvMark::Undelete => Mark::Undelete,
            v1::KvMark::Destroy => Mark::Destroy,
            v1::KvMark::Unspecified => return Err(RequestError::Missing { field: "mark" }.into()),
        };
        let name = kv::parse_path(&request.path).or_status()?;
        let requested = BTreeSet::from_iter(request.versions);

        // A secret or version that does not exist is skipped, and is not an error.
        let prepare = |state: &State, key: Key| {
            let Some(secret) = state.secrets().get(key.id) else { return Ok(None) };
            let mut numbers: Vec<_> =
                secret.versions.iter().map(|version| version.number).collect();
            // A request without version numbers means the current version.
            if requested.is_empty() {
                numbers.retain(|number| *number == secret.current());
            } else {
                numbers.retain(|number| requested.contains(number));
            }
            Ok((!numbers.is_empty()).then_some(KvAction::Mark(key, mark, numbers)))
        };
        let change = self.manager()?.change_key(context, Verb::Remove, &name, prepare).await?;
        Ok(change_response(&change))
    }

    async fn inspect(&self, request: Request<v1::KvPath>) -> Reply<v1::KvMetadata> {
        let name = kv::parse_path(&request.get_ref().path).map_err(kv::as_missing).or_status()?;
        let (manager, view, permissions) = self.view_for(&request).await?;
        let secret = find(&view.state, &permissions, Verb::See, &name).or_status()?;
        let statuses = view.state.version_statuses(secret);
        let now = manager.now().max(view.state.clock());
        let metadata = v1::KvMetadata {
            oldest: statuses
                .first()
                .map(|status| status.number)
                .filter(|number| *number > 1)
                .unwrap_or(0),
            versions: statuses.into_iter().map(|status| version(status, now)).collect(),
            current: secret.current(),
            created_at: nanos(secret.meta.created_at),
            updated_at: nanos(secret.meta.updated_at),
            settings: Some(settings(secret.limit, secret.lifecycle().rules)),
            labels: secret.labels.as_map().clone(),
        };
        Ok(convert::response_for_named_object(metadata, secret.id, secret.name.as_str()))
    }

    async fn configure(
        &self,
        request: Request<v1::KvConfigureRequest>,
    ) -> Reply<v1::ChangeResponse> {
        let context = request_context(&request);
        let v1::KvConfigureRequest { path, settings, labels, merge, label_rm } =
            request.into_inner();
        let label_rm = BTreeSet::from_iter(label_rm);
        let name = kv::parse_path(&path).or_status()?;
        let rules = rules_change(settings)?;
        let labels = convert::parse_labels(labels)?;

        // Merge the labels inside the closure, so that a retry starts from the latest ones.
        let prepare = |state: &State, key: Key| {
            let labels = if merge {
                let stored = state.secrets().get(key.id);
                let secret = stored.ok_or_else(|| CallError::from(not_found_error(&name)))?;
                merge_labels(&secret.labels, labels.as_ref(), &label_rm)?
            } else {
                labels.clone()
            };
            Ok(Some(KvAction::Configure(key, rules, labels)))
        };
        let change = self.manager()?.change_key(context, Verb::Write, &name, prepare).await?;
        Ok(change_response(&change))
    }

    async fn remove(&self, request: Request<v1::KvPath>) -> Reply<v1::ChangeResponse> {
        let context = request_context(&request);
        let name = kv::parse_path(&request.get_ref().path).or_status()?;
        let prepare = |_: &State, key: Key| Ok(key.seen.is_some().then_some(KvAction::Remove(key)));
        let change = self.manager()?.change_key(context, Verb::Remove, &name, prepare).await?;
        Ok(change_response(&change))
    }

    async fn list(&self, request: Request<v1::KvListRequest>) -> Reply<v1::KvListResponse> {
        let v1::KvListRequest { folder, after, limit } = request.get_ref();
        let folder = Folder::parse(folder).map_err(kv::as_missing).or_status()?;
        let (_, view, permissions) = self.view_for(&request).await?;
        permissions.require_within(&folder).or_status()?;
        let limit = usize::try_from(*limit).ok().filter(|limit| (1..KEYS_MAX).contains(limit));
        let limit = limit.unwrap_or(KEYS_MAX);
        // No key is this long, so the rest of the cursor makes no difference.
        let (after, _) = after.split_at(after.floor_char_boundary(PATH_BYTES_MAX));
        let mut keys = view.state.keys(&permissions, &folder, after, limit + 1);
        let has_more = keys.len() > limit;
        keys.truncate(limit);
        Ok(Response::new(v1::KvListResponse { keys, has_more }))
    }
}

/// Returns the labels after adding and removing some, or `None` if that changes nothing.
fn merge_labels(
    current: &Labels,
    added: Option<&Labels>,
    removed: &BTreeSet<String>,
) -> Result<Option<Labels>, CallError> {
    let mut merged = current.as_map().clone();
    merged.extend(added.into_iter().flat_map(|added| added.as_map().clone()));
    merged.retain(|key, _| !removed.contains(key));
    let merged = Labels::parse(merged)?;
    Ok((merged != *current).then_some(merged))
}

/// Reads a version, or the current one if `number` is 0.
async fn read(
    manager: &Manager,
    context: &RequestContext,
    state: &State,
    permissions: &Permissions,
    name: &SecretName,
    number: u32,
) -> Result<v1::KvValue, CallError> {
    let secret = find(state, permissions, Verb::Read, name)?;
    let number = if number == 0 { secret.current() } else { number };
    let mut response =
        describe(manager, state, secret, number).ok_or_else(|| not_found_error(name))?;

    let is_readable = response.version.is_some_and(|version| version.is_readable);
    if let Some(version) = secret.version(number).filter(|_| is_readable) {
        let value = match manager.read_version(context.clone(), state, secret, number).await {
            // The caller has since lost its permission, which must not be reported as "not found".
            Err(CallError::Refused(Refusal::Access(refusal)))
                if refusal.kind == RefusalKind::NotFound =>
            {
                return Err(RefusalKind::Denied.with_message(refusal.text).into());
            }
            other => other?,
        };
        response.data = kv::as_object(version, value).expose().to_vec();
    }
    Ok(response)
}

/// Checks the caller's permission on a name, and then looks up the secret.
fn find<'a>(
    state: &'a State,
    permissions: &Permissions,
    verb: Verb,
    name: &SecretName,
) -> Result<&'a Secret, Refusal> {
    permissions.require(&RequiredPermission::new(verb, Kind::Secret, name.shared()))?;
    state.secrets().by_name(&name.folded()).map(AsRef::as_ref).ok_or_else(|| not_found_error(name))
}

fn not_found_error(name: &SecretName) -> Refusal {
    Refusal::NotFound { kind: Class::Secret.into(), reference: name.to_string() }
}

fn change_response(change: &KvChange) -> Response<v1::ChangeResponse> {
    let index = match change {
        KvChange::Applied(changed) => changed.index,
        KvChange::Skipped(state) => state.index(),
    };
    Response::new(v1::ChangeResponse { index })
}

/// Describes a version without its value.
fn describe(manager: &Manager, state: &State, secret: &Secret, number: u32) -> Option<v1::KvValue> {
    let now = manager.now().max(state.clock());
    Some(v1::KvValue {
        version: Some(version(state.version_status(secret, number)?, now)),
        data: Vec::new(),
        labels: secret.labels.as_map().clone(),
        refresh_secs: state.refresh_secs(secret),
    })
}

/// Describes the version that a write has created. The write has succeeded even if its version can
/// no longer be looked up, so this never fails.
async fn describe_written(manager: &Manager, changed: Changed) -> v1::KvValue {
    let id = changed.objects[0];
    let number = changed.numbers[0];
    let view =
        manager.consensus().read_with_freshness(Freshness::AtLeast(changed.index)).await.ok();
    let described =
        view.and_then(|view| describe(manager, &view.state, view.state.secrets().get(id)?, number));

    let mut value = described.unwrap_or_default();
    let version = value.version.get_or_insert_with(|| v1::KvVersion {
        number,
        created_at: nanos(manager.now()),
        ..Default::default()
    });
    version.is_readable = true;
    value
}

fn parse_imported_version(version: v1::KvVersion) -> (u32, Origin) {
    let v1::KvVersion { number, created_at, deleted_at, is_destroyed, .. } = version;
    let deleted_at = non_zero(deleted_at).map(timestamp);
    (number, Origin { created_at: timestamp(created_at), deleted_at, is_destroyed })
}

fn version(status: VersionStatus, now: Timestamp) -> v1::KvVersion {
    v1::KvVersion {
        number: status.number,
        created_at: nanos(status.created_at),
        deleted_at: status.deleted_at.map_or(0, nanos),
        is_destroyed: status.is_destroyed,
        is_readable: status.is_readable(now),
    }
}

pub(super) fn settings(limit: VersionLimit, rules: WriteRules) -> v1::KvSettings {
    v1::KvSettings {
        max_versions: Some(limit.setting()),
        cas_required: Some(rules.cas_required),
        delete_after_secs: Some(rules.delete_after_secs),
    }
}

pub(super) fn rules_change(settings: Option<v1::KvSettings>) -> Result<RulesChange, RequestError> {
    let v1::KvSettings { max_versions, cas_required, delete_after_secs } =
        settings.unwrap_or_default();
    let limit = max_versions.map(VersionLimit::from_setting).transpose()?;
    Ok(RulesChange { limit, cas_required, delete_after_secs })
}
