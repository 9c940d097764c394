//! The `Swarm` service, which creates, joins, inspects and configures a cluster.

use std::sync::Arc;

use coffer_agent::volumes::Volumes;
use coffer_core::access::{Kind, RequiredPermission, Verb};
use coffer_core::cluster::api_port::ApiChange;
use coffer_core::cluster::settings::SettingsChange;
use coffer_core::limits::JOIN_COPY_TIMEOUT;
use coffer_core::node::Role;
use coffer_core::number::saturate;
use coffer_core::state::command::{Action, ClusterAction};
use coffer_manager::{LockProgress, Manager, OpenedUnlockKey, UnlockKeys};
use coffer_proto::v1::cluster_server::Cluster;
use coffer_proto::v1::{
    ActivateUnlockKeyRequest, ActivateUnlockKeyResponse, ApiPortRequest, ApiPortResponse,
    ApiPortSecrets, AwaitLockRequest, AwaitLockResponse, ClusterSettings, InitRequest,
    InitResponse, InspectClusterRequest, InspectClusterResponse, JoinRequest, JoinResponse,
    JoinTokensRequest, JoinTokensResponse, KeyStatus, KeyStatusRequest, KeyStatusResponse,
    LeaveRequest, LeaveResponse, PendingUnlockKey, RecoverableState, RotateKeysRequest,
    RotateKeysResponse, RotateTokenRequest, StatusRequest, StatusResponse, TimeRequest,
    TimeResponse, UnlockKeyRequest, UnlockKeyResponse, UnlockRequest, UnlockResponse,
    UpdateClusterRequest, UpdateClusterResponse,
};
use coffer_raft::{Freshness, View};
use tokio::time::timeout;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use super::{api_port, nodes, status, time};
use crate::api::admission::{Reader, ResponseStream};
use crate::api::enums::ToWire as _;
use crate::api::errors::{self, OrStatus as _, invalid};
use crate::api::{Reply, convert, read_consistency};
use crate::node::existing::NodeSettings;
use crate::node::port::Addresses;
use crate::node::{CallError, Daemon, ForcePreview, JOIN_TIMEOUT, ProbedManager};

/// The message returned instead of the manager join token to callers other than root.
const MANAGER_WITHHELD: &str =
    "only root may see the managers' join token: run 'coffer cluster join-token manager' as root";
const JOIN_CANCELED: &str =
    "the join was canceled, because this node left the cluster or was demoted";
const KEEPS_SETTINGS: &str = "--force-new-cluster keeps the cluster's settings: omit --api-addr, --autolock, --cert-expiry, --keep-deleted and --task-history-limit, and change them afterward with 'cluster update'";

impl Daemon {
    /// Validates a request to enable the volume driver, before any change is made.
    pub(super) fn volumes_to_enable(
        &self,
        is_requested: bool,
        is_owner: bool,
    ) -> Result<Option<&Arc<Volumes>>, Status> {
        match self.volumes() {
            _ if !is_requested => Ok(None),
            None => Err(Status::failed_precondition(
                "--volumes requires cofferd to run as root, and not as a dedicated manager",
            )),
            Some(_) if !is_owner => {
                Err(Status::permission_denied("only root may use --volumes. Retry as root"))
            }
            volumes => Ok(volumes),
        }
    }

    /// Handles `--force-new-cluster`, which makes this node the only manager of its cluster.
    async fn init_by_force(&self, listen_addr: &str) -> Reply<InitResponse> {
        self.require_listener(listen_addr).map_err(errors::init_status)?;
        let recovered = Box::pin(self.force_new_cluster()).await.map_err(errors::force_status)?;

        let manager = self.manager()?;
        let tokens = self.join_tokens().await?;
        Ok(Response::new(InitResponse {
            node_id: manager.node_id().to_string(),
            worker_token: tokens.worker.to_string(),
            advertise_addr: tokens.addr,
            index: tokens.index,
            recoverable: Some(RecoverableState {
                term: recovered.term,
                last_index: recovered.last_index,
                at: convert::nanos(recovered.at),
                members: recovered.members,
                probed: Vec::new(),
            }),
            ..Default::default()
        }))
    }
}

/// Enables the volume driver. The node has already joined, so a failure is logged rather than
/// returned. `coffer volume ls` lists the nodes without the driver.
pub(super) fn enable(volumes: Option<&Arc<Volumes>>) {
    if let Some(Err(error)) = volumes.map(Volumes::enable) {
        tracing::error!(%error, "cannot serve volumes to Docker");
    }
}

impl Cluster for Daemon {
    type WatchKeysStream = ResponseStream<KeyStatusResponse>;

    async fn init(&self, request: Request<InitRequest>) -> Reply<InitResponse> {
        let is_owner = convert::is_owner(&request);
        let mut request = request.into_inner();
        let volumes = self.volumes_to_enable(request.volumes, is_owner)?;
        let settings = parse_first_settings(request.settings.take(), is_owner)?;
        validate_init(&request, &settings, is_owner)?;

        // A dry run shows what forcing a new cluster would recover.
        if request.dry_run {
            let preview = self.preview_force().await.map_err(errors::force_status)?;
            let recoverable = Some(recoverable_state(preview));
            return Ok(Response::new(InitResponse { recoverable, ..Default::default() }));
        }
        if request.force_new_cluster {
            return self.init_by_force(&request.listen_addr).await;
        }

        if request.if_missing {
            let availability = nodes::availability(request.availability());
            let node = NodeSettings {
                advertise_addr: &request.advertise_addr,
                volumes: volumes.is_some(),
                // Compare the availability only if the request sets it.
                availability: request.availability.and(Some(availability)),
            };
            // This fails if the node is in a cluster whose settings differ from the request.
            let exists = self.has_cluster(node, request.autolock, settings.clone()).await;
            if exists.map_err(errors::init_status)? {
                let response = InitResponse { is_unchanged: true, ..Default::default() };
                return Ok(Response::new(response));
            }
        }

        let addresses =
            Addresses { listen: &request.listen_addr, advertise: &request.advertise_addr };
        let created =
            self.init(addresses, request.autolock, settings).await.map_err(errors::init_status)?;
        enable(volumes);

        Ok(Response::new(InitResponse {
            node_id: created.node_id.to_string(),
            worker_token: created.tokens.worker.to_string(),
            advertise_addr: created.tokens.addr,
            index: created.tokens.index,
            pending_key: created.unlock_key.as_ref().map(pending_key),
            ..Default::default()
        }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Reply<JoinResponse> {
        let is_owner = convert::is_owner(&request);
        let request = request.into_inner();
        let volumes = self.volumes_to_enable(request.volumes, is_owner)?;

        let availability = nodes::availability(request.availability());
        let JoinRequest { remote, token, advertise_addr, listen_addr, if_missing, .. } = request;
        let listen_addr = self.listen_addr_for_join(&remote, listen_addr, &advertise_addr);
        let addresses = Addresses { listen: &listen_addr, advertise: &advertise_addr };
        let token = Zeroizing::new(token);

        // With `if_missing`, repeating a join succeeds and changes nothing.
        let existing = if if_missing {
            let node = NodeSettings {
                advertise_addr: &advertise_addr,
                volumes: volumes.is_some(),
                // Compare the availability only if the request sets it.
                availability: request.availability.and(Some(availability)),
            };
            Box::pin(self.has_joined(node, &remote, &token)).await.map_err(errors::init_status)?
        } else {
            None
        };
        let is_unchanged = existing.is_some();

        let outcome = match existing {
            Some(existing) => existing,
            None => {
                let joined = self.join(remote, token, availability, addresses).await;
                let outcome = joined.map_err(errors::init_status)?;
                enable(volumes);
                outcome
            }
        };

        // A new manager has finished joining only once it can vote.
        let done = outcome.is_complete || wait_while_copying(self).await;
        let node_id = match (self.manager(), self.worker()) {
            (Ok(manager), _) => manager.node_id().to_string(),
            (Err(_), Some(worker)) => worker.node_id().to_string(),
            // The node has left or shut down during the wait.
            (Err(_), None) => return Err(Status::aborted(JOIN_CANCELED)),
        };
        let role = outcome.role.to_wire();
        Ok(Response::new(JoinResponse { node_id, role, done, is_unchanged }))
    }

    async fn leave(&self, request: Request<LeaveRequest>) -> Reply<LeaveResponse> {
        let is_owner = convert::is_owner(&request);
        let LeaveRequest { force: is_forced, unless_in_use } = request.into_inner();
        let can_leave = self.worker().is_some() || (is_forced && is_owner);
        let volumes = self.volumes().filter(|_| unless_in_use && can_leave);
        let holders = volumes.map_or_default(|volumes| volumes.holder_names());
        if !holders.is_empty() {
            return Ok(Response::new(LeaveResponse { is_still_listed: true, holders }));
        }
        let result = self.leave(is_forced, is_owner).await;
        let is_removed = result.map_err(errors::leave_status)?;
        Ok(Response::new(LeaveResponse { is_still_listed: !is_removed, holders }))
    }

    async fn rotate_token(
        &self,
        request: Request<RotateTokenRequest>,
    ) -> Reply<JoinTokensResponse> {
        let role = nodes::role(request.get_ref().role());
        let context = convert::request_context(&request);
        let manager = self.manager()?;
        if request.get_ref().dry_run {
            let root_action = (role == Role::Manager).then_some("change the managers' join token");
            return would_change(&manager, &context, root_action).await;
        }
        let rotated = manager.rotate_token(context, role).await;
        rotated.map_err(crate::api::cluster::ca::admit_status)?;
        Cluster::join_tokens(self, request.map(|_| JoinTokensRequest {})).await
    }

    async fn status(&self, request: Request<StatusRequest>) -> Reply<StatusResponse> {
        match self.manager() {
            Ok(_) => Ok(Response::new(
                status::manager_status(&Reader::from_request(self, &request)?).await,
            )),
            Err(CallError::Locked) => {
                Ok(Response::new(status::locked(self.unlock_failure().as_deref())))
            }
            Err(CallError::Worker) => {
                let changing = || Status::unavailable("this node is changing its role: try again");
                let worker = self.worker().ok_or_else(changing)?;
                let needs_driver = self.volumes().is_some_and(|volumes| volumes.needs_driver());
                Ok(Response::new(
                    status::worker_status(&worker, &self.expired_certificates(), needs_driver)
                        .await,
                ))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn inspect(
        &self,
        _request: Request<InspectClusterRequest>,
    ) -> Reply<InspectClusterResponse> {
        let (cluster, local) = self.cluster().await?;
        let manager = self.manager()?;
        Ok(Response::new(InspectClusterResponse {
            disk_stalled_ms: status::disk_stalled_ms(&manager),
            cluster_id: cluster.id.to_string(),
            node_id: local.node_id.to_string(),
            created_at: saturate(cluster.meta.created_at.nanos()),
            advertise_addr: local.addr,
            index: local.index,
            version_index: cluster.meta.version_index,
            root_certificate: cluster.root_certificate.clone(),
            settings: Some(status::settings(&cluster)),
        }))
    }

    async fn join_tokens(&self, request: Request<JoinTokensRequest>) -> Reply<JoinTokensResponse> {
        let context = convert::request_context(&request);
        let (manager, view) = self.view().await?;
        let permissions = manager.permissions(&view.state, &context);
        RequiredPermission::to_add_workers()
            .iter()
            .try_for_each(|required| permissions.require(required))
            .or_status()?;
        let tokens = self.join_tokens().await?;
        // Restrict the manager token, because it lets any machine become a manager and obtain every
        // secret.
        let is_visible = permissions.may(Verb::Write, Kind::Cluster, "");
        Ok(Response::new(JoinTokensResponse {
            worker: tokens.worker.to_string(),
            manager: if is_visible { tokens.manager.to_string() } else { String::new() },
            manager_withheld: if is_visible { String::new() } else { MANAGER_WITHHELD.to_owned() },
            serves_docker: view.state.volume_reports().any(|(_, report)| report.serves_docker),
            advertise_addr: tokens.addr,
            index: tokens.index,
        }))
    }

    async fn update(&self, request: Request<UpdateClusterRequest>) -> Reply<UpdateClusterResponse> {
        let manager = self.manager()?;
        let context = convert::request_context(&request);
        let UpdateClusterRequest { autolock, settings, dry_run } = request.into_inner();
        let (mut settings, secrets) = parse_settings(settings)?;
        if let Some(secrets) = secrets {
            settings.api.certificate =
                Some(api_port::parse_certificate(&manager, &context, &secrets).await?);
        }

        if autolock.is_none() && settings.is_empty() {
            return Err(Status::invalid_argument("no changes were specified"));
        }
        if dry_run {
            let root_action = if settings.is_empty() {
                "change autolock"
            } else {
                "change the settings of the cluster"
            };
            return would_change(&manager, &context, Some(root_action)).await;
        }

        // Both changes require the same permission, so a denial cannot leave the update half
        // applied.
        if !settings.is_empty() {
            let action = Action::Cluster(ClusterAction::Configure(settings));
            manager.act_for(context.clone(), action).await?;
        }

        let new_key = match autolock {
            Some(is_on) => {
                manager.set_autolock(context, is_on).await.map_err(errors::locking_status)?
            }
            None => None,
        };

        let index = manager.consensus().view().state.index();
        let pending_key = new_key.as_ref().map(pending_key);
        Ok(Response::new(UpdateClusterResponse { pending_key, index }))
    }

    async fn api_port(&self, request: Request<ApiPortRequest>) -> Reply<ApiPortResponse> {
        let manager = self.manager()?;
        let context = convert::request_context(&request);
        Ok(Response::new(Box::pin(api_port::describe(&manager, &context)).await?))
    }

    async fn unlock_key(&self, request: Request<UnlockKeyRequest>) -> Reply<UnlockKeyResponse> {
        let manager = self.manager()?;
        let context = convert::request_context(&request);
        let UnlockKeyRequest { rotate, dry_run } = *request.get_ref();
        if dry_run {
            return would_change(&manager, &context, Some("change the unlock key")).await;
        }

        let freshness = if rotate {
            manager.rotate_unlock_key(context).await.map_err(errors::locking_status)?;
            // A stale read could miss the new key.
            Freshness::Newest
        } else {
            read_consistency::requested_freshness(&request)
        };

        let UnlockKeys { active, pending } =
            manager.unlock_keys(freshness).await.map_err(errors::locking_status)?;
        Ok(Response::new(UnlockKeyResponse {
            unlock_key: active.map_or_default(|active| active.key.to_text().to_string()),
            pending_key: pending.as_ref().map(pending_key),
        }))
    }

    async fn activate_unlock_key(
        &self,
        request: Request<ActivateUnlockKeyRequest>,
    ) -> Reply<ActivateUnlockKeyResponse> {
        let manager = self.manager()?;
        let context = convert::request_context(&request);
        let activated = manager.activate_unlock_key(context, request.get_ref().version).await;
        activated.map_err(errors::locking_status)?;
        Ok(Response::new(ActivateUnlockKeyResponse {}))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Reply<UnlockResponse> {
        let user = convert::user_unless_owner(&request);
        let text = Zeroizing::new(request.into_inner().unlock_key);
        self.unlock(text, user).await.map_err(errors::unlock_status)?;
        Ok(Response::new(UnlockResponse {}))
    }

    async fn time(&self, request: Request<TimeRequest>) -> Reply<TimeResponse> {
        let context = convert::request_context(&request);
        let manager = self.manager()?;
        time::change(&manager, context, request.into_inner().change).await?;
        time::describe(&manager).await.map(Response::new)
    }

    async fn await_lock(&self, _request: Request<AwaitLockRequest>) -> Reply<AwaitLockResponse> {
        let manager = self.manager()?;
        let progress = Box::pin(manager.wait_for_disks()).await;
        let LockProgress { unconfirmed, unenrolled } = progress.map_err(errors::locking_status)?;
        let old_audit = manager.disk_lock().has_older_keys();
        Ok(Response::new(AwaitLockResponse { old_audit, unconfirmed, unenrolled }))
    }

    async fn rotate_keys(&self, request: Request<RotateKeysRequest>) -> Reply<RotateKeysResponse> {
        let manager = self.manager()?;
        manager.rotate_keys(convert::request_context(&request)).await?;
        let view = manager.read().await?;
        let status = Some(key_status(&manager, &view));
        let index = view.state.index();
        Ok(Response::new(RotateKeysResponse { status, index }))
    }

    async fn key_status(&self, _request: Request<KeyStatusRequest>) -> Reply<KeyStatusResponse> {
        let (manager, view) = self.view().await?;
        let status = Some(key_status(&manager, &view));
        let index = view.state.index();
        Ok(Response::new(KeyStatusResponse { status, index }))
    }

    async fn watch_keys(&self, request: Request<KeyStatusRequest>) -> Reply<Self::WatchKeysStream> {
        Ok(Response::new(Reader::from_request(self, &request)?.watch(
            Kind::Cluster,
            |manager, view, _| {
                Ok(KeyStatusResponse { status: Some(key_status(manager, view)), index: 0 })
            },
        )))
    }
}

/// Handles a dry run by checking that the change would be allowed. If the change requires root,
/// `root_action` describes it for the error message.
pub(in crate::api) async fn would_change<T: Default>(
    manager: &Manager,
    context: &coffer_manager::RequestContext,
    root_action: Option<&str>,
) -> Reply<T> {
    manager.require_writable().await?;
    let permissions = manager.permissions_now(context.actor.as_ref());
    let is_root = permissions.may(Verb::Write, Kind::Cluster, "");
    match root_action.filter(|_| !is_root) {
        Some(action) => {
            Err(Status::permission_denied(format!("only root may {action}. Retry as root")))
        }
        None => Ok(Response::new(T::default())),
    }
}

/// Converts a new unlock key to its message.
pub(super) fn pending_key(pending: &OpenedUnlockKey) -> PendingUnlockKey {
    PendingUnlockKey { key: pending.key.to_text().to_string(), version: pending.version }
}

/// Parses the settings. The API port's secrets are returned separately, to be looked up.
fn parse_settings(
    settings: Option<ClusterSettings>,
) -> Result<(SettingsChange, Option<ApiPortSecrets>), Status> {
    let ClusterSettings {
        task_history_limit,
        cert_expiry_secs,
        labels,
        force_rotate,
        keep_deleted_secs,
        api,
    } = settings.unwrap_or_default();
    let labels = labels.map(|labels| labels.labels);
    let api = api.unwrap_or_default();
    let change = SettingsChange::parse(task_history_limit, cert_expiry_secs, labels, force_rotate)
        .and_then(|change| change.with_deleted_retention(keep_deleted_secs))
        .map_err(invalid)?;
    Ok((SettingsChange { api: api_port::parse_change(&api)?, ..change }, api.secrets))
}

/// Parses the settings of a new cluster.
fn parse_first_settings(
    settings: Option<ClusterSettings>,
    is_owner: bool,
) -> Result<SettingsChange, Status> {
    match parse_settings(settings)? {
        (_, Some(_)) => Err(Status::invalid_argument(
            "a new cluster has no secrets: set --api-cert afterward with 'cluster update'",
        )),
        (change, None) if change.api != ApiChange::default() && !is_owner => {
            Err(Status::permission_denied("only root may set up the API port. Retry as root"))
        }
        (change, None) => Ok(change),
    }
}

/// Rejects options of `cluster init` that the caller may not use, or that contradict each other.
fn validate_init(
    request: &InitRequest,
    settings: &SettingsChange,
    is_owner: bool,
) -> Result<(), Status> {
    let InitRequest { force_new_cluster, dry_run, autolock, .. } = *request;
    let needs_root =
        force_new_cluster || dry_run || autolock || settings.cert_expiry_secs.is_some();
    if needs_root && !is_owner {
        return Err(Status::permission_denied(
            "only root may force a new cluster, turn autolock on or set --cert-expiry. Retry as root",
        ));
    }
    if force_new_cluster && (autolock || !settings.is_empty()) {
        return Err(Status::invalid_argument(KEEPS_SETTINGS));
    }
    Ok(())
}

fn recoverable_state(preview: ForcePreview) -> RecoverableState {
    let ForcePreview { term, last_index, at: timestamp, others } = preview;
    let probed = others.into_iter().map(|manager| {
        let ProbedManager { node_id, hostname, addr, is_reachable, has_unknown_key } = manager;
        coffer_proto::v1::ProbedManager { node_id, hostname, addr, is_reachable, has_unknown_key }
    });
    RecoverableState {
        term,
        last_index,
        at: saturate(timestamp.nanos()),
        members: Vec::new(),
        probed: probed.collect(),
    }
}

fn key_status(manager: &Manager, view: &View) -> KeyStatus {
    let state = &view.state;
    let newest = state.requested_epoch().max(state.epoch());
    let kept_epochs = state.epochs_to_keep(manager.keys().ring().epochs());
    KeyStatus {
        epoch: newest.0,
        values_left: state.count_sealed_before(newest),
        epochs_kept: kept_epochs.into_iter().map(|epoch| epoch.0).collect(),
    }
}

/// Keeps waiting for a new manager's vote while it is receiving the cluster's data, which takes a
/// long time for a large store or over a slow link. The node can leave or shut down in the
/// meantime.
async fn wait_while_copying(daemon: &Daemon) -> bool {
    let promotion =
        daemon.manager().map(|manager| manager.consensus().wait_until_voter(JOIN_TIMEOUT));
    let Ok(promotion) = promotion else { return false };
    timeout(JOIN_COPY_TIMEOUT, promotion).await == Ok(true)
}
