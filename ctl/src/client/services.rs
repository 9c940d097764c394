//! Calls for services, tasks and task logs.

use coffer_core::service::ServiceSpec;
use coffer_core::service::task::TaskState;
use coffer_proto::api;
use coffer_proto::v1::services_client::ServicesClient;
use coffer_proto::v1::{self, LogsChunk, Task};
use coffer_service_spec::Service;
use coffer_service_spec::message::encode_spec;

use super::{CallError, Client, ResponseStream, all_pages, invalid_response, non_empty, require};
use crate::random::request_id;

/// A stream of task log lines.
pub(crate) type LogLines = ResponseStream<LogsChunk, LogsChunk>;

fn decode_service(wire: v1::Service) -> Result<Service, CallError> {
    Service::try_from(wire).map_err(|error| invalid_response(error.to_string()))
}

/// Convenience methods for a `Task` message: its states as comparable `TaskState` values, and its
/// slot.
pub(crate) trait TaskExt {
    fn current(&self) -> TaskState;
    fn desired(&self) -> TaskState;
    /// Returns the task's slot number, or its node ID if the task belongs to a global service.
    fn slot_or_node(&self) -> String;
}

/// Tasks with unknown states are rejected on receipt, so the fallbacks here are never used.
impl TaskExt for Task {
    fn current(&self) -> TaskState {
        TaskState::from_number(self.state).unwrap_or(TaskState::New)
    }

    fn desired(&self) -> TaskState {
        TaskState::from_number(self.desired_state).unwrap_or(TaskState::New)
    }

    fn slot_or_node(&self) -> String {
        if self.slot == 0 { self.node_id.clone() } else { self.slot.to_string() }
    }
}

fn validate_task(task: Task) -> Result<Task, CallError> {
    require(&task.id, "a task's ID")?;
    let is_unknown = |number: &i32| TaskState::from_number(*number).is_none();
    match [task.state, task.desired_state].into_iter().find(is_unknown) {
        Some(number) => Err(invalid_response(format!("unknown task state {number}"))),
        None => Ok(task),
    }
}

fn validate_log_line(line: LogsChunk) -> Result<LogsChunk, CallError> {
    let has_stream = line.stream() != v1::LogStream::Unknown;
    has_stream.then_some(line).ok_or_else(|| invalid_response("a log line has no stream"))
}

impl Client {
    pub(crate) async fn create_service(&self, spec: &ServiceSpec) -> Result<String, CallError> {
        let request =
            v1::CreateServiceRequest { spec: Some(encode_spec(spec)), request_id: request_id() };
        let response = Box::pin(self.call(api::services::CREATE_SERVICE, request)).await?;
        non_empty(response.id, "the service's ID")
    }

    pub(crate) async fn list_services(&self) -> Result<Vec<Service>, CallError> {
        let fetch_page = async |after| {
            let request = v1::ListServicesRequest { limit: 0, after };
            let page = self.call(api::services::LIST_SERVICES, request).await?;
            Ok((page.services, page.next))
        };
        all_pages("services", fetch_page).await?.into_iter().map(decode_service).collect()
    }

    pub(crate) async fn inspect_service(&self, reference: &str) -> Result<Service, CallError> {
        let request = v1::InspectServiceRequest { reference: reference.to_owned() };
        let response = self.call(api::services::INSPECT_SERVICE, request).await?;
        decode_service(response.service.ok_or_else(|| invalid_response("the service is missing"))?)
    }

    /// Streams a service and its tasks, starting with their current state.
    pub(crate) async fn watch_service(
        &self,
        id: &str,
    ) -> Result<ResponseStream<v1::ServiceAndTasks, (Service, Vec<Task>)>, CallError> {
        let request = v1::InspectServiceRequest { reference: id.to_owned() };
        self.watch(api::services::WATCH, request, |message: v1::ServiceAndTasks| {
            let tasks = message.tasks.into_iter().map(validate_task).collect::<Result<_, _>>()?;
            let wire = message.service.ok_or_else(|| invalid_response("the service is missing"))?;
            Ok((decode_service(wire)?, tasks))
        })
        .await
    }

    /// Connects to a task's streams. The first message of `input` must name the task.
    pub(crate) async fn attach(
        &self,
        input: impl tonic::IntoStreamingRequest<Message = v1::AttachInput>,
    ) -> Result<ResponseStream<v1::AttachOutput, v1::AttachOutput>, CallError> {
        let stream = self.request(ServicesClient::new(self.channel.clone()).attach(input)).await?;
        Ok(ResponseStream::new(&self.host, stream, true, Ok))
    }

    /// Lists a service's tasks, including finished ones that are still retained.
    pub(crate) async fn tasks(&self, service: &str) -> Result<Vec<Task>, CallError> {
        self.fetch_tasks(service.to_owned(), String::new()).await
    }

    /// Lists the tasks on a node. `self` means the node that the client is connected to.
    pub(crate) async fn tasks_on_node(&self, node: &str) -> Result<Vec<Task>, CallError> {
        self.fetch_tasks(String::new(), node.to_owned()).await
    }

    async fn fetch_tasks(&self, reference: String, node: String) -> Result<Vec<Task>, CallError> {
        let request = v1::ListTasksRequest { reference, node };
        let response = self.call(api::services::TASKS, request).await?;
        response.tasks.into_iter().map(validate_task).collect()
    }

    /// Updates a service's spec. Fails if the service has changed since `service` was fetched.
    pub(crate) async fn update_service(
        &self,
        service: &Service,
        spec: &ServiceSpec,
    ) -> Result<(), CallError> {
        let reference = service.id.clone();
        let expected = service.version_index;
        let spec = Some(encode_spec(spec));
        let request = v1::UpdateServiceRequest { reference, spec, expected };
        Box::pin(self.call(api::services::UPDATE_SERVICE, request)).await.map(|_| ())
    }

    /// Restores a service's previous spec. Fails if the service has changed since the caller
    /// fetched `service`.
    pub(crate) async fn rollback_service(&self, service: &Service) -> Result<(), CallError> {
        let reference = service.id.clone();
        let expected = service.version_index;
        let request = v1::RollbackServiceRequest { reference, expected };
        self.call(api::services::ROLLBACK, request).await.map(|_| ())
    }

    pub(crate) async fn remove_service(&self, reference: &str) -> Result<(), CallError> {
        let request = v1::RemoveServiceRequest { reference: reference.to_owned() };
        self.call(api::services::REMOVE, request).await.map(|_| ())
    }

    pub(crate) async fn logs(
        &self,
        reference: &str,
        follow: bool,
        tail: Option<u32>,
        since: i64,
    ) -> Result<LogLines, CallError> {
        let request = v1::LogsRequest { reference: reference.to_owned(), follow, tail, since };
        let stream = self.request(self.stream(api::services::LOGS, request)).await?;
        Ok(ResponseStream::new(&self.host, stream, follow, validate_log_line))
    }
}
