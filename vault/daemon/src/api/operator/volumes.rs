//! The `Volumes` service.

use std::collections::BTreeSet;

use coffer_core::access::{Kind, Permissions, RequiredPermission, Verb};
use coffer_core::id::NodeId;
use coffer_core::limits::{HOLDER_TEXT_BYTES_MAX, NODES_MAX};
use coffer_core::number::saturate;
use coffer_core::service::volume::{CopyState, VolumeSpec};
use coffer_core::service::{Service, TaskSpec};
use coffer_core::state::{State, VolumeCopy};
use coffer_manager::Manager;
use coffer_proto::v1::volumes_server::Volumes;
use coffer_proto::v1::{self, ChangeResponse, VolumeState};
use coffer_service_spec::message;
use tonic::{Request, Response, Status};

use super::holders::{self, HELD_SHOWN_MAX};
use crate::api::Reply;
use crate::api::admission::{Reader, ResponseStream};
use crate::api::convert::{self, change_response, nanos};
use crate::api::enums::ToWire as _;
use crate::api::errors::{OrStatus as _, invalid};
use crate::api::request_error::RequestError;
use crate::node::Daemon;

/// The number of nodes whose errors are included in one response.
const ERRORS_SHOWN_MAX: usize = 100;

impl Volumes for Daemon {
    type WatchVolumeStream = ResponseStream<v1::Volume>;

    async fn create_volume(
        &self,
        request: Request<v1::CreateVolumeRequest>,
    ) -> Reply<ChangeResponse> {
        let context = convert::idempotent_context(&request, &request.get_ref().request_id)?;
        let (manager, view, permissions) = self.view_for(&request).await?;
        let spec = request.into_inner().spec.unwrap_or_default();
        let spec =
            prepare_spec(&manager, &view.state, &permissions, spec, &BTreeSet::new()).await?;
        Ok(change_response(manager.create_volume(context, spec).await?))
    }

    async fn update_volume(
        &self,
        request: Request<v1::UpdateVolumeRequest>,
    ) -> Reply<ChangeResponse> {
        let context = convert::request_context(&request);
        let (manager, view, permissions) = self.view_for(&request).await?;
        let v1::UpdateVolumeRequest { spec, expected, force, skip_failing, leave_stopped } =
            request.into_inner();
        let spec = spec.unwrap_or_default();
        let volume = permissions.find_volume(&view.state, &spec.name).or_status()?;
        if !leave_stopped.is_empty() {
            let name = leave_stopped.chars().take(HOLDER_TEXT_BYTES_MAX).collect();
            return Ok(change_response(manager.leave_stopped(context, volume.id, name).await?));
        }
        if skip_failing {
            return Ok(change_response(manager.skip_failing(context, volume.id).await?));
        }
        let spec =
            prepare_spec(&manager, &view.state, &permissions, spec, &volume.spec.placement.nodes)
                .await?;
        let context = context.forced_if(force);
        Ok(change_response(manager.update_volume(context, volume.id, expected, spec).await?))
    }

    async fn list_volumes(
        &self,
        request: Request<v1::ListVolumesRequest>,
    ) -> Reply<v1::ListVolumesResponse> {
        let (_, view, permissions) = self.view_for(&request).await?;
        let (after, limit) = convert::page(request.get_ref().limit, &request.get_ref().after);
        let mut page = convert::Page::new(limit);
        let visible = permissions.list(Kind::Service, view.state.services(), after.as_ref());
        for volume in visible.filter(|volume| volume.spec.is_volume()) {
            let message = summary(&view.state, &permissions, volume);
            if !page.push_sized(volume.spec.name.as_str(), message, volume.memory_bytes()) {
                break;
            }
        }
        let (volumes, next) = page.finish();
        Ok(Response::new(v1::ListVolumesResponse { volumes, next }))
    }

    async fn inspect_volume(
        &self,
        request: Request<v1::InspectVolumeRequest>,
    ) -> Reply<v1::Volume> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        let volume =
            permissions.find_volume(&view.state, &request.get_ref().reference).or_status()?;
        let message = details(&manager, &view.state, &permissions, volume);
        Ok(convert::response_for_service(message, volume))
    }

    async fn watch_volume(
        &self,
        request: Request<v1::InspectVolumeRequest>,
    ) -> Reply<Self::WatchVolumeStream> {
        let (_, view, permissions) = self.view_for(&request).await?;
        let volume =
            permissions.find_volume(&view.state, &request.get_ref().reference).or_status()?;
        let name = volume.spec.name.to_string();
        let changes = Reader::from_request(self, &request)?.watch(
            Kind::Service,
            move |manager, view, permissions| {
                let volume = permissions.find_volume(&view.state, &name).or_status()?;
                Ok(details(manager, &view.state, permissions, volume))
            },
        );
        Ok(convert::response_for_service(changes, volume))
    }

    async fn evict_volume(
        &self,
        request: Request<v1::EvictVolumeRequest>,
    ) -> Reply<ChangeResponse> {
        let context = convert::request_context(&request);
        let (manager, view, permissions) = self.view_for(&request).await?;
        let volume =
            permissions.find_volume(&view.state, &request.get_ref().reference).or_status()?;
        let node = find_node(&manager, &view.state, &request.get_ref().node)?;
        Ok(change_response(manager.evict_volume(context, volume.id, node).await?))
    }

    async fn remove_volume(
        &self,
        request: Request<v1::RemoveVolumeRequest>,
    ) -> Reply<ChangeResponse> {
        let context = convert::request_context(&request).forced_if(request.get_ref().force);
        let (manager, view, permissions) = self.view_for(&request).await?;
        let volume =
            permissions.find_volume(&view.state, &request.get_ref().reference).or_status()?;
        Ok(change_response(manager.remove_volume(context, volume).await?))
    }
}

fn find_node(manager: &Manager, state: &State, reference: &str) -> Result<NodeId, Status> {
    if reference == "self" {
        Ok(manager.node_id())
    } else {
        Ok(state.find_node(reference).or_status()?.id)
    }
}

/// Decodes a spec, resolves its nodes, and creates the workload CA if it is needed. The nodes in
/// `listed` are accepted even if they have been removed.
async fn prepare_spec(
    manager: &Manager,
    state: &State,
    permissions: &Permissions,
    mut message: v1::VolumeSpec,
    listed: &BTreeSet<NodeId>,
) -> Result<VolumeSpec, Status> {
    let references = take_node_references(state, &mut message)?;
    let mut spec = message::decode_volume(message).map_err(RequestError::from)?;
    let required = RequiredPermission::new(Verb::Write, Kind::Service, spec.name.as_str());
    permissions.require(&RequiredPermission { is_volume: true, ..required }).or_status()?;

    for reference in BTreeSet::from_iter(references) {
        let id = match NodeId::parse(&reference) {
            Ok(id) if listed.contains(&id) => id,
            _ => find_node(manager, state, &reference)?,
        };

        // A worker chooses its own hostname, so an unconfirmed one must not get it a volume.
        if let Some(node) = state.node(id)
            && node.hostname == reference
            && !node.has_confirmed_hostname()
        {
            return Err(Status::failed_precondition(format!(
                "node {id} calls itself {reference}, which any worker could. If that is right, use \
                 its ID, or run: coffer node confirm {id}"
            )));
        }
        spec.placement.nodes.insert(id);
    }

    if spec.has_roots {
        // This creates the workload CA if there is none yet.
        Box::pin(manager.workload_view()).await?;
    }
    Ok(spec)
}

/// Takes the references to nodes out of a spec. Only a single-node cluster has a default placement.
fn take_node_references(
    state: &State,
    message: &mut v1::VolumeSpec,
) -> Result<Vec<String>, Status> {
    match &mut message.placement {
        Some(placement) if placement.nodes.len() > NODES_MAX => {
            Err(invalid(format_args!("too many nodes: the limit is {NODES_MAX}")))
        }
        Some(placement) => Ok(std::mem::take(&mut placement.nodes)),
        None if state.nodes().count() == 1 => Ok(vec!["self".to_owned()]),
        None => Err(Status::invalid_argument(
            "choose the volume's nodes with --node, --constraint or --all-nodes. Root on those nodes can read it",
        )),
    }
}

/// Describes a volume, without its copies and holders. Its contents are left empty if the caller
/// may not see them.
fn summary(state: &State, permissions: &Permissions, volume: &Service) -> v1::Volume {
    let name = volume.spec.name.as_str();
    let is_hidden = !permissions.may_see_contents(volume);
    let contents = if is_hidden { &TaskSpec::default() } else { volume.spec.task.as_ref() };
    let placement = Some(v1::VolumePlacement {
        nodes: volume.spec.placement.nodes.iter().map(ToString::to_string).collect(),
        constraints: volume.spec.placement.constraints.iter().map(ToString::to_string).collect(),
    });

    let copies = state.copies(volume);
    let ready_count = copies.iter().filter(|copy| copy.state == CopyState::Ready).count();
    // The copies are sorted with the worst state first.
    let worst_state = match copies.first() {
        Some(copy) => copy.state.to_wire(),
        None => VolumeState::Unplaced.into(),
    };

    v1::Volume {
        id: volume.id.to_string(),
        version_index: volume.meta.version_index,
        created_at: nanos(volume.meta.created_at),
        updated_at: nanos(volume.meta.updated_at),
        spec: Some(v1::VolumeSpec { placement, ..message::encode_volume(name, contents) }),
        is_hidden,
        state: worst_state,
        ready_nodes: saturate(ready_count),
        total_nodes: saturate(copies.len()),
        ..v1::Volume::default()
    }
}

fn details(
    manager: &Manager,
    state: &State,
    permissions: &Permissions,
    volume: &Service,
) -> v1::Volume {
    let mut message = summary(state, permissions, volume);
    let copies = state.copies(volume);
    let includes_held = copies.len() * volume.spec.task.grants.len() <= HELD_SHOWN_MAX / 2;
    for VolumeCopy { state: copy_state, node, task: copy } in copies {
        let shows_error = !message.is_hidden && message.nodes.len() < ERRORS_SHOWN_MAX;
        let held = copy.filter(|_| includes_held).map_or(&[][..], |copy| &copy.held);
        message.nodes.push(v1::VolumeNode {
            id: node.to_string(),
            hostname: state.node_name(node),
            state: copy_state.to_wire(),
            error: copy.filter(|_| shows_error).map_or_default(|copy| copy.status.error.clone()),
            serves_docker: state.volume_report(node).is_some_and(|report| report.serves_docker),
            held: holders::held_versions(state, permissions, held),
        });
    }
    message.warnings = permissions.folder_warnings(state, volume);
    message.warnings.extend(manager.field_warnings(state, permissions, volume));
    holders::add_volume_holders(state, permissions, volume, &mut message);
    message
}
