//! The `/swarm` endpoints: init, join, leave and cluster-wide settings.

use coffer_proto::{ErrorReason, v1};
use coffer_service_spec::request_json::JsonObject;
use hyper::StatusCode;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Code;

use crate::calls::{self, long_rpc, rpc};
use crate::http_error::HttpError;
use crate::query::Query;
use crate::response::{HttpResult, empty_response, ok};
use crate::root_change::RootChange;
use crate::swarm_settings::{self, refuse};
use crate::{Backend, nodes, root_certificate, time};

const STILL_JOINING: &str = "Timeout was reached before node joined. The attempt to join the swarm will continue in the background. Use the \"docker info\" command to see the current swarm status of your node.";
const ALREADY_IN_SWARM: &str = "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.";

fn unavailable(message: &str) -> HttpError {
    HttpError::new(StatusCode::SERVICE_UNAVAILABLE, message)
}

/// Returns this node's status, or `None` if it is not in a cluster.
pub(crate) async fn status(backend: &Backend) -> Option<v1::StatusResponse> {
    rpc(calls::cluster(&backend.calls).status(v1::StatusRequest {})).await.ok()
}

async fn require_no_swarm(backend: &Backend) -> Result<(), HttpError> {
    match status(backend).await {
        Some(_) => Err(unavailable(ALREADY_IN_SWARM)),
        None => Ok(()),
    }
}

/// Creates a swarm, and responds with this node's ID.
pub(crate) async fn init(backend: &Backend, body: &Value) -> HttpResult {
    let fields = JsonObject::from_value(body)?;
    // Forcing a new cluster recovers an existing one, so the node may already be a member.
    if !fields.flag("ForceNewCluster")? {
        require_no_swarm(backend).await?;
    }

    fields.reject_unknown_fields(&[
        "ListenAddr",
        "AdvertiseAddr",
        "ForceNewCluster",
        "Spec",
        "AutoLockManagers",
        "Availability",
        "DefaultAddrPool",
        "SubnetSize",
        "DataPathAddr",
        "DataPathPort",
    ])?;
    swarm_settings::refuse_overlay(fields)?;

    if nodes::parse_availability(&fields.text("Availability")?)? != v1::Availability::Active {
        let hint =
            "the first node always starts as active; change it afterward with 'docker node update'";
        return Err(refuse(Some("--availability"), "Availability", hint));
    }

    let spec = fields.object("Spec")?;
    let settings = swarm_settings::parse(spec)?;
    // Only an update can use the other fields of `CAConfig`, which choose the root CA.
    if spec.object("CAConfig")?.reject_unknown_fields(&["NodeCertExpiry", "ForceRotate"]).is_err() {
        let hint = "a new swarm generates its own root CA; replace it afterward with \
                    'docker swarm ca --rotate'";
        return Err(refuse(Some("--external-ca"), "ExternalCAs, SigningCACert", hint));
    }

    let encryption = spec.object("EncryptionConfig")?;
    let request = v1::InitRequest {
        advertise_addr: fields.text("AdvertiseAddr")?,
        force_new_cluster: fields.flag("ForceNewCluster")?,
        autolock: fields.flag("AutoLockManagers")? || encryption.flag("AutoLockManagers")?,
        listen_addr: fields.text("ListenAddr")?,
        settings: Some(swarm_settings::changed_settings(settings, &swarm_settings::defaults())),
        ..Default::default()
    };

    let mut swarm = calls::cluster(&backend.calls);
    let response = long_rpc(async move { swarm.init(request).await }).await?;
    ok(&response.node_id.into())
}

/// Joins a swarm, trying each remote address in turn.
pub(crate) async fn join(backend: &Backend, body: &Value) -> HttpResult {
    require_no_swarm(backend).await?;
    let fields = JsonObject::from_value(body)?;
    swarm_settings::refuse_overlay(fields)?;
    fields.reject_unknown_fields(&[
        "ListenAddr",
        "AdvertiseAddr",
        "RemoteAddrs",
        "JoinToken",
        "Availability",
    ])?;

    // This error remains only if there is no address to try.
    let mut last_error = HttpError::bad_request("at least 1 RemoteAddr is required to join");
    for remote in fields.texts("RemoteAddrs")? {
        let request = v1::JoinRequest {
            remote,
            token: fields.text("JoinToken")?,
            advertise_addr: fields.text("AdvertiseAddr")?,
            availability: Some(nodes::parse_availability(&fields.text("Availability")?)?.into()),
            listen_addr: fields.text("ListenAddr")?,
            ..Default::default()
        };

        let mut swarm = calls::cluster(&backend.calls);
        match timeout(calls::LONG_DEADLINE, swarm.join(request)).await {
            Ok(Ok(response)) if response.get_ref().done => return empty_response(StatusCode::OK),
            // The join has not finished in time, and continues in the background.
            Ok(Ok(_)) | Err(_) => return Err(unavailable(STILL_JOINING)),
            // The operator canceled the join by leaving, which the next attempt would undo.
            Ok(Err(status)) if status.code() == Code::Aborted => return Err(status.into()),
            Ok(Err(status)) => last_error = join_error(status.into()),
        }
    }
    Err(last_error)
}

/// Strips the gRPC prefix from join errors that this node detected locally, as Docker does.
fn join_error(error: HttpError) -> HttpError {
    let is_from_manager = error.reason == Some(ErrorReason::InvalidJoinToken);
    if error.status == StatusCode::BAD_REQUEST && !is_from_manager {
        HttpError { status: StatusCode::INTERNAL_SERVER_ERROR, ..error.without_rpc_prefix() }
    } else {
        error
    }
}

pub(crate) async fn leave(backend: &Backend, query: &Query) -> HttpResult {
    let request = v1::LeaveRequest { force: query.flag("force"), unless_in_use: false };
    let mut swarm = calls::cluster(&backend.calls);
    let result = long_rpc(async move { swarm.leave(request).await }).await;
    result.map_err(|error| unavailable(&error.without_rpc_prefix().message))?;
    empty_response(StatusCode::OK)
}

/// Marks a response as containing the pending unlock key with this version number.
#[derive(Clone, Copy)]
pub(crate) struct PendingKey(u32);

impl PendingKey {
    /// Activates the key once the whole response has been sent. Docker's client cannot confirm that
    /// it has shown the key to the user, so a sent response is the best evidence available.
    pub(crate) async fn activate_after(self, sent: oneshot::Receiver<()>, backend: Backend) {
        if sent.await.is_err() {
            return;
        }
        let request = v1::ActivateUnlockKeyRequest { version: self.0 };
        if let Err(error) = rpc(calls::cluster(&backend.calls).activate_unlock_key(request)).await {
            tracing::warn!(
                error = error.message,
                "cannot activate the unlock key that a Docker client fetched; \
                 run 'coffer cluster unlock-key'"
            );
        }
    }
}

/// Returns the pending key if there is one, and otherwise the active key.
pub(crate) async fn unlock_key(backend: &Backend) -> HttpResult {
    let request = v1::UnlockKeyRequest::default();
    let keys = rpc(calls::cluster(&backend.calls).unlock_key(request)).await?;
    let Some(pending) = keys.pending_key else {
        return ok(&json!({ "UnlockKey": keys.unlock_key }));
    };
    let mut response = ok(&json!({ "UnlockKey": pending.key }))?;
    response.extensions_mut().insert(PendingKey(pending.version));
    Ok(response)
}

pub(crate) async fn unlock(backend: &Backend, body: &Value) -> HttpResult {
    let request =
        v1::UnlockRequest { unlock_key: JsonObject::from_value(body)?.text("UnlockKey")? };
    let mut swarm = calls::cluster(&backend.calls);
    let result = long_rpc(async move { swarm.unlock(request).await }).await.map(drop);
    result.map_err(HttpError::without_rpc_prefix).map_err(|error| match error.reason {
        Some(ErrorReason::NotLocked) => HttpError { status: StatusCode::CONFLICT, ..error },
        Some(ErrorReason::NothingToUnlock) => unavailable(&error.message),
        _ => error,
    })?;
    empty_response(StatusCode::OK)
}

async fn inspect_swarm(backend: &Backend) -> Result<v1::InspectClusterResponse, HttpError> {
    rpc(calls::cluster(&backend.calls).inspect(v1::InspectClusterRequest {})).await
}

/// Returns whether autolock is on. It counts as on while the unlock key is still pending, because
/// clients read the setting back before they fetch the key.
async fn has_autolock(backend: &Backend) -> bool {
    status(backend).await.is_some_and(|status| status.autolock || status.unlock_key_pending)
}

/// Returns the cluster's JSON, without the join tokens.
pub(crate) async fn cluster_json(backend: &Backend) -> Result<Value, HttpError> {
    let swarm = inspect_swarm(backend).await?;
    let root = root_certificate::status(backend).await?;

    let mut spec = swarm_settings::to_json(&swarm.settings.unwrap_or_default());
    spec["EncryptionConfig"] = json!({ "AutoLockManagers": has_autolock(backend).await });
    if !root.external.is_empty() {
        let cas = root.external.iter().map(|url| json!({ "Protocol": "cfssl", "URL": url }));
        spec["CAConfig"]["ExternalCAs"] = cas.collect();
    }

    // The manager does not report when the cluster was last updated.
    let created_at = time::rfc3339(swarm.created_at);
    Ok(json!({
        "ID": swarm.cluster_id,
        "Version": { "Index": swarm.version_index },
        "CreatedAt": created_at,
        "UpdatedAt": created_at,
        "Spec": spec,
        "TLSInfo": root_certificate::to_json(&root),
        "RootRotationInProgress": root.rotation.is_some(),
        "DefaultAddrPool": [swarm_settings::ADDRESS_POOL],
        "SubnetSize": swarm_settings::SUBNET_SIZE,
        "DataPathPort": swarm_settings::DATA_PATH_PORT,
    }))
}

pub(crate) async fn inspect(backend: &Backend) -> HttpResult {
    let mut cluster = cluster_json(backend).await?;
    // If access is denied, return the reason in place of the token, so that clients print it.
    let tokens =
        match rpc(calls::cluster(&backend.calls).join_tokens(v1::JoinTokensRequest {})).await {
            Err(error) if error.status == StatusCode::FORBIDDEN => {
                let reason = error.without_rpc_prefix().message;
                v1::JoinTokensResponse {
                    worker: reason.clone(),
                    manager_withheld: reason,
                    ..Default::default()
                }
            }
            tokens => tokens?,
        };
    let manager = if tokens.manager.is_empty() { tokens.manager_withheld } else { tokens.manager };
    cluster["JoinTokens"] = json!({ "Worker": tokens.worker, "Manager": manager });
    ok(&cluster)
}

/// Updates the swarm. Clients send back the entire spec, including the unchanged parts.
pub(crate) async fn update(backend: &Backend, query: &Query, body: &Value) -> HttpResult {
    let expected = query.version("swarm")?;
    let swarm = inspect_swarm(backend).await?;
    if swarm.version_index != expected {
        return Err(HttpError::out_of_sequence());
    }

    let fields = JsonObject::from_value(body)?;
    let requested = swarm_settings::parse(fields)?;
    let mut settings =
        swarm_settings::changed_settings(requested, &swarm.settings.unwrap_or_default());

    let root = root_certificate::status(backend).await?;
    let root_change = RootChange::of(fields.object("CAConfig")?, &settings, &root)?;

    // The counter is stored separately, once the rotation has begun.
    let force_rotate = settings.force_rotate.take();
    if matches!(root_change, Some(RootChange::Rotate(_))) {
        // The rotation request already carries the new certificate lifetime.
        settings.cert_expiry_secs = None;
    }

    let mut changes = parse_changes(fields, has_autolock(backend).await, query)?;
    if settings != v1::ClusterSettings::default() {
        changes.push(Change::Set(settings.into()));
    }

    // Try the changes first, so that a rejection cannot leave the update half applied. The one that
    // is applied first needs no dry run. That is the root CA change, if there is one.
    let skipped = usize::from(root_change.is_none());
    for change in changes.iter().skip(skipped) {
        change.apply(backend, Mode::DryRun).await?;
    }

    if let Some(root_change) = root_change {
        root_change.apply(backend).await?;
    }
    if force_rotate.is_some() {
        // Store the new `ForceRotate` counter. The rotation has already begun, so a failure here
        // must not fail the call. Losing the value is harmless, because a client requests the next
        // rotation by incrementing whatever value is stored.
        let counter_update = v1::ClusterSettings { force_rotate, ..v1::ClusterSettings::default() };
        Change::Set(counter_update.into()).apply(backend, Mode::Commit).await.ok();
    }

    for change in &changes {
        change.apply(backend, Mode::Commit).await?;
    }
    empty_response(StatusCode::OK)
}

/// A change to something other than the root CA. Changes are applied in this order.
#[derive(Debug, PartialEq)]
enum Change {
    Autolock(bool),
    Token(v1::NodeRole),
    UnlockKey,
    Set(Box<v1::ClusterSettings>),
}

enum Mode {
    /// Only checks whether the change would be accepted.
    DryRun,
    Commit,
}

impl Change {
    /// Sends the change to the manager.
    async fn apply(&self, backend: &Backend, mode: Mode) -> Result<(), HttpError> {
        let dry_run = matches!(mode, Mode::DryRun);
        let mut client = calls::cluster(&backend.calls);
        match self {
            Self::Autolock(is_on) => {
                let request =
                    v1::UpdateClusterRequest { autolock: Some(*is_on), settings: None, dry_run };
                rpc(client.update(request)).await.map(drop)
            }
            Self::Set(settings) => {
                let settings = Some(v1::ClusterSettings::clone(settings));
                let request = v1::UpdateClusterRequest { autolock: None, settings, dry_run };
                rpc(client.update(request)).await.map(drop)
            }
            Self::Token(role) => {
                let request = v1::RotateTokenRequest { role: (*role).into(), dry_run };
                rpc(client.rotate_token(request)).await.map(drop)
            }
            Self::UnlockKey => {
                let request = v1::UnlockKeyRequest { rotate: true, dry_run };
                rpc(client.unlock_key(request)).await.map(drop)
            }
        }
    }
}

fn parse_changes(
    fields: JsonObject<'_>,
    has_autolock: bool,
    query: &Query,
) -> Result<Vec<Change>, HttpError> {
    const LOCKS: &str = "AutoLockManagers";
    let encryption = fields.object("EncryptionConfig")?;
    // Some clients send only the fields that change, so turn autolock off only when explicitly
    // asked to.
    let autolock = if encryption.has(LOCKS) { encryption.flag(LOCKS)? } else { has_autolock };
    let rotates_key = query.flag("rotateManagerUnlockKey");
    if rotates_key && !autolock {
        return Err(HttpError::bad_request("cannot rotate because autolock is not turned on"));
    }
    let candidates = [
        (autolock != has_autolock, Change::Autolock(autolock)),
        (query.flag("rotateWorkerToken"), Change::Token(v1::NodeRole::Worker)),
        (query.flag("rotateManagerToken"), Change::Token(v1::NodeRole::Manager)),
        (rotates_key, Change::UnlockKey),
    ];
    let requested = candidates.into_iter().filter(|(is_requested, _)| *is_requested);
    Ok(requested.map(|(_, change)| change).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_lists_requested_changes_and_rejects_contradictions() {
        let spec = |body: Value| json!({ "EncryptionConfig": body });
        let on = json!({ "AutoLockManagers": true });
        let off = json!({ "AutoLockManagers": false });
        let key = "rotateManagerUnlockKey=true";
        let tokens = "rotateWorkerToken=true&rotateManagerToken=1";
        for (requested, current, query, expected) in [
            (&off, &on, "", Some(vec![Change::Autolock(false)])),
            (&on, &on, key, Some(vec![Change::UnlockKey])),
            (&on, &off, key, Some(vec![Change::Autolock(true), Change::UnlockKey])),
            // Rotating the unlock key with autolock off is contradictory, so nothing is changed.
            (&off, &on, key, None),
            (&off, &off, key, None),
            (&Value::Null, &on, key, Some(vec![Change::UnlockKey])),
            (&Value::Null, &on, "", Some(vec![])),
            (
                &off,
                &off,
                tokens,
                Some(vec![
                    Change::Token(v1::NodeRole::Worker),
                    Change::Token(v1::NodeRole::Manager),
                ]),
            ),
        ] {
            let requested = spec(requested.clone());
            let query = Query::parse(query).unwrap();
            let actual =
                parse_changes(JsonObject::from_value(&requested).unwrap(), *current == on, &query);
            assert_eq!(actual.ok(), expected, "{requested} {current}");
        }
    }
}
