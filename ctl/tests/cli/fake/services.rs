//! The fake daemon's `Services` API. Tasks are reported as running immediately, and their logs
//! contain the values of the stored secrets.

use coffer_proto::v1;
use futures_util::{StreamExt as _, stream};
use tonic::codegen::BoxStream;
use tonic::{Request, Status};

use super::defaults::Services;
use super::{CREATED_AT, FakeService, NODE, RpcResult, TASK, respond};

impl Services for FakeService {
    async fn create_service(
        &self,
        request: Request<v1::CreateServiceRequest>,
    ) -> RpcResult<v1::CreateServiceResponse> {
        let spec = request.into_inner().spec.unwrap_or_default();
        let id = "sssssssssssssssssssssssss".to_owned();
        let service = v1::Service {
            id: id.clone(),
            version_index: 13,
            created_at: CREATED_AT,
            updated_at: CREATED_AT,
            running_tasks: spec.replicas,
            desired_tasks: if spec.is_global { 1 } else { spec.replicas },
            spec: Some(spec.clone()),
            ..v1::Service::default()
        };
        self.state().services.insert(spec.name, service);
        respond(v1::CreateServiceResponse { id, index: 13 })
    }

    async fn list_services(
        &self,
        _: Request<v1::ListServicesRequest>,
    ) -> RpcResult<v1::ListServicesResponse> {
        let services = self.state().services.values().cloned().collect();
        respond(v1::ListServicesResponse { services, next: String::new(), index: 13 })
    }

    async fn inspect_service(
        &self,
        request: Request<v1::InspectServiceRequest>,
    ) -> RpcResult<v1::InspectServiceResponse> {
        let service = self.service(&request.into_inner().reference)?;
        respond(v1::InspectServiceResponse { service: Some(service), index: 13 })
    }

    async fn tasks(
        &self,
        request: Request<v1::ListTasksRequest>,
    ) -> RpcResult<v1::ListTasksResponse> {
        let v1::ListTasksRequest { reference, node } = request.into_inner();
        let reference = if node.is_empty() { reference } else { "web".to_owned() };
        let service = self.service(&reference)?;
        let spec = service.spec.unwrap_or_default();
        let task = |slot| v1::Task {
            held: Vec::new(),
            id: TASK.to_owned(),
            service_id: service.id.clone(),
            slot,
            node_id: NODE.to_owned(),
            node_hostname: "host".to_owned(),
            state: v1::TaskState::Running.into(),
            desired_state: v1::TaskState::Running.into(),
            status_at: CREATED_AT,
            command: spec.command.join(" "),
            service_name: spec.name.clone(),
            ..v1::Task::default()
        };
        let tasks = (1..=spec.replicas).map(task).collect();
        respond(v1::ListTasksResponse { tasks, service_name: spec.name, index: 13 })
    }

    async fn watch(
        &self,
        request: Request<v1::InspectServiceRequest>,
    ) -> RpcResult<BoxStream<v1::ServiceAndTasks>> {
        let reference = request.into_inner().reference;
        let service = Some(self.service(&reference)?);
        let request = Request::new(v1::ListTasksRequest { reference, node: String::new() });
        let tasks = self.tasks(request).await?.into_inner().tasks;
        let first = stream::iter([Ok(v1::ServiceAndTasks { service, tasks })]);
        respond(Box::pin(first.chain(stream::pending())))
    }

    async fn update_service(
        &self,
        request: Request<v1::UpdateServiceRequest>,
    ) -> RpcResult<v1::ChangeResponse> {
        let v1::UpdateServiceRequest { reference, spec, expected } = request.into_inner();
        let before = self.service(&reference)?;
        assert_eq!(expected, before.version_index);
        let spec = spec.unwrap_or_default();
        let replicas = spec.replicas;
        let running_tasks = replicas;
        let desired_tasks = replicas;
        let name = spec.name.clone();
        let previous = before.spec.clone();
        let spec = Some(spec);
        let after = v1::Service { spec, previous, running_tasks, desired_tasks, ..before };
        self.state().services.insert(name, after);
        respond(v1::ChangeResponse { index: 14 })
    }

    async fn rollback(
        &self,
        request: Request<v1::RollbackServiceRequest>,
    ) -> RpcResult<v1::ChangeResponse> {
        let before = self.service(&request.into_inner().reference)?;
        let Some(spec) = before.previous.clone() else {
            return Err(Status::failed_precondition("service web does not have a previous spec"));
        };
        let name = spec.name.clone();
        let previous = before.spec.clone();
        self.state().services.insert(name, v1::Service { spec: Some(spec), previous, ..before });
        respond(v1::ChangeResponse { index: 15 })
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveServiceRequest>,
    ) -> RpcResult<v1::RemoveServiceResponse> {
        let reference = request.into_inner().reference;
        match self.state().services.remove(&reference) {
            Some(_) => respond(v1::RemoveServiceResponse { index: 14 }),
            None => Err(Status::not_found(format!("service {reference} not found"))),
        }
    }

    async fn kill(
        &self,
        _request: Request<v1::KillTasksRequest>,
    ) -> RpcResult<v1::KillTasksResponse> {
        respond(v1::KillTasksResponse::default())
    }

    /// Returns one line of standard error, followed by the values of the secrets.
    async fn logs(&self, _: Request<v1::LogsRequest>) -> RpcResult<BoxStream<v1::LogsChunk>> {
        let chunk = |stream: v1::LogStream, line: &[u8]| v1::LogsChunk {
            task_id: TASK.to_owned(),
            slot: 1,
            node_hostname: "host".to_owned(),
            stream: stream.into(),
            at: CREATED_AT,
            line: line.trim_ascii_end().to_vec(),
        };
        let state = self.state();
        let lines = state.secrets.values().flat_map(|secret| secret.values.values());
        let chunks = lines.map(|line| chunk(v1::LogStream::Stdout, line));
        let chunks: Vec<_> =
            std::iter::once(chunk(v1::LogStream::Stderr, b"a complaint")).chain(chunks).collect();
        respond(Box::pin(stream::iter(chunks.into_iter().map(Ok))))
    }
}

impl FakeService {
    fn service(&self, reference: &str) -> Result<v1::Service, Status> {
        let state = self.state();
        let is_match = |service: &&v1::Service| {
            let name = service.spec.as_ref().map(|spec| spec.name.as_str());
            service.id == reference || name == Some(reference)
        };
        let not_found = || Status::not_found(format!("service {reference} not found"));
        state.services.values().find(is_match).cloned().ok_or_else(not_found)
    }
}
