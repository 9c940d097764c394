//! The `Services` service, which manages services and reports their tasks and logs.

use std::cmp::Reverse;
use std::sync::Arc;

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::number::saturate;
use coffer_core::service::task::Task;
use coffer_core::state::State;
use coffer_manager::Changed;
use coffer_proto::v1::services_server::Services;
use coffer_proto::v1::{
    AttachInput, AttachOutput, ChangeResponse, CreateServiceRequest, CreateServiceResponse,
    InspectServiceRequest, InspectServiceResponse, KillTasksRequest, KillTasksResponse,
    ListServicesRequest, ListServicesResponse, ListTasksRequest, ListTasksResponse, LogsChunk,
    LogsRequest, RemoveServiceRequest, RemoveServiceResponse, RollbackServiceRequest,
    ServiceAndTasks, UpdateServiceRequest,
};
use tonic::{Request, Response, Streaming};

use super::{holders, logs, specs};
use crate::api::admission::{Reader, ResponseStream, permission_to_read};
use crate::api::convert::{change_response, non_zero};
use crate::api::errors::OrStatus as _;
use crate::api::{Reply, attach, convert};
use crate::node::Daemon;

/// Converts tasks to messages, sorted by slot and then newest first.
fn task_messages<'a>(
    state: &State,
    permissions: &Permissions,
    tasks: impl Iterator<Item = &'a Arc<Task>>,
) -> Vec<coffer_proto::v1::Task> {
    let mut tasks: Vec<_> = tasks.collect();
    tasks.sort_by_key(|task| (task.service, task.slot, Reverse((task.created_index, task.id))));
    let includes_held =
        tasks.iter().map(|task| task.held.len()).sum::<usize>() <= holders::HELD_SHOWN_MAX;
    let describe = |task: &Arc<Task>| {
        let held = if includes_held { &task.held[..] } else { &[] };
        let held = holders::held_versions(state, permissions, held);
        coffer_proto::v1::Task { held, ..convert::task(state, permissions, task) }
    };
    tasks.into_iter().map(describe).collect()
}

impl Services for Daemon {
    type WatchStream = ResponseStream<ServiceAndTasks>;
    type LogsStream = ResponseStream<LogsChunk>;
    type AttachStream = ResponseStream<AttachOutput>;

    async fn create_service(
        &self,
        request: Request<CreateServiceRequest>,
    ) -> Reply<CreateServiceResponse> {
        let context = convert::idempotent_context(&request, &request.get_ref().request_id)?;
        let spec = specs::decode_spec(request.into_inner().spec)?;
        let manager = self.manager()?;
        let Changed { index, objects, .. } = manager.create_service(context, spec).await?;
        let id = objects.first().map_or_default(ToString::to_string);
        Ok(convert::response_for_objects(CreateServiceResponse { id, index }, objects))
    }

    async fn list_services(
        &self,
        request: Request<ListServicesRequest>,
    ) -> Reply<ListServicesResponse> {
        let (_, view, permissions) = self.view_for(&request).await?;
        let request = request.into_inner();
        let (after, limit) = convert::page(request.limit, &request.after);
        let mut page = convert::Page::new(limit);
        let services = permissions.list(Kind::Service, view.state.services(), after.as_ref());
        for service in services.filter(|service| !service.spec.is_volume()) {
            let message = specs::summary(&view.state, &permissions, service);
            if !page.push_sized(service.spec.name.as_str(), message, service.memory_bytes()) {
                break;
            }
        }
        let (services, next) = page.finish();
        Ok(Response::new(ListServicesResponse { services, next, index: view.state.index() }))
    }

    async fn inspect_service(
        &self,
        request: Request<InspectServiceRequest>,
    ) -> Reply<InspectServiceResponse> {
        let (_, view, permissions) = self.view_for(&request).await?;
        let service =
            permissions.find_service(&view.state, &request.get_ref().reference).or_status()?;
        let details = Some(specs::details(&view.state, &permissions, service));
        let response = InspectServiceResponse { service: details, index: view.state.index() };
        Ok(convert::response_for_service(response, service))
    }

    async fn tasks(&self, request: Request<ListTasksRequest>) -> Reply<ListTasksResponse> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        let ListTasksRequest { reference, node } = request.into_inner();

        let node = match node.as_str() {
            "" => None,
            "self" => Some(manager.node_id()),
            node => Some(view.state.find_node(node).or_status()?.id),
        };
        let service = match reference.as_str() {
            "" => None,
            reference => Some(permissions.find_service(&view.state, reference).or_status()?),
        };

        // Start from an index if possible. With both a service and a node, the filter below checks
        // the node.
        let tasks: Box<dyn Iterator<Item = &Arc<Task>>> = match (service, node) {
            (Some(service), _) => Box::new(view.state.tasks().of_service(service.id)),
            (None, Some(node)) => Box::new(view.state.tasks().on_node(node)),
            (None, None) => Box::new(view.state.tasks().iter()),
        };
        // A volume's copies are stored as tasks, but are not shown as such.
        let visible = tasks.filter(|task| {
            node.is_none_or(|node| task.node == node)
                && permissions.may(Verb::See, Kind::Service, &view.state.holder_name(task.service))
                && view.state.volume_of(task).is_none()
        });

        Ok(Response::new(ListTasksResponse {
            tasks: task_messages(&view.state, &permissions, visible),
            service_name: service.map_or_default(|service| service.spec.name.to_string()),
            index: view.state.index(),
        }))
    }

    async fn watch(&self, request: Request<InspectServiceRequest>) -> Reply<Self::WatchStream> {
        let (_, view, permissions) = self.view_for(&request).await?;
        let service =
            permissions.find_service(&view.state, &request.get_ref().reference).or_status()?;

        // Follow the ID, because another service may later get the same name.
        let id = service.id.to_string();
        let reader = Reader::from_request(self, &request)?;
        let changes = reader.watch(Kind::Service, move |_, view, permissions| {
            let state = &view.state;
            let service = permissions.find_service(state, &id).or_status()?;
            let tasks = task_messages(state, permissions, state.tasks().of_service(service.id));
            let details = specs::details(state, permissions, service);
            Ok(ServiceAndTasks { service: Some(details), tasks })
        });
        Ok(convert::response_for_service(changes, service))
    }

    async fn update_service(
        &self,
        request: Request<UpdateServiceRequest>,
    ) -> Reply<ChangeResponse> {
        let context = convert::request_context(&request);
        let UpdateServiceRequest { reference, spec, expected } = request.into_inner();
        let spec = specs::decode_spec(spec)?;
        let manager = self.manager()?;
        let expected = non_zero(expected);
        Ok(change_response(manager.update_service(context, &reference, expected, spec).await?))
    }

    async fn rollback(&self, request: Request<RollbackServiceRequest>) -> Reply<ChangeResponse> {
        let context = convert::request_context(&request);
        let RollbackServiceRequest { reference, expected } = request.into_inner();
        let manager = self.manager()?;
        let expected = non_zero(expected);
        Ok(change_response(manager.rollback_service(context, &reference, expected).await?))
    }

    async fn remove(&self, request: Request<RemoveServiceRequest>) -> Reply<RemoveServiceResponse> {
        let context = convert::request_context(&request);
        let manager = self.manager()?;
        let RemoveServiceRequest { reference } = request.into_inner();
        let Changed { index, objects, .. } = manager.remove_service(context, &reference).await?;
        Ok(convert::response_for_objects(RemoveServiceResponse { index }, objects))
    }

    async fn kill(&self, request: Request<KillTasksRequest>) -> Reply<KillTasksResponse> {
        let manager = self.manager()?;
        let context = convert::request_context(&request);
        let (killed, engines) = manager.kill_tasks(context, &request.get_ref().reference).await?;
        let killed = saturate::<u64>(killed);
        Ok(Response::new(KillTasksResponse { killed, engines: engines.into_iter().collect() }))
    }

    async fn logs(&self, request: Request<LogsRequest>) -> Reply<Self::LogsStream> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        let reader = Reader::from_request(self, &request)?;
        let query = request.get_ref();
        let service = permissions.find_service(&view.state, &query.reference).or_status()?;
        let required = permission_to_read(service);
        let require = move |permissions: &Permissions| permissions.require(&required);
        require(&permissions).or_status()?;

        let (lines, work) =
            logs::from_all_nodes(self.output(manager), service.id, logs::range_of(query));
        self.spawn_for(convert::payer(&request), work);
        let lines = reader.while_allowed(lines, require);
        Ok(convert::response_for_service(lines, service))
    }

    async fn attach(&self, request: Request<Streaming<AttachInput>>) -> Reply<Self::AttachStream> {
        attach::serve_client(self, request).await
    }
}
