//! Fake event and audit streams that replay the test's data.

use coffer_proto::v1;
use futures_util::{StreamExt, stream};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::defaults::{Audit, Events};
use super::{FakeService, RpcResult, respond};

/// Streams `messages`, and then either closes or stays open forever.
fn message_stream<T: Send + 'static>(messages: Vec<T>, closes: bool) -> BoxStream<T> {
    let messages = stream::iter(messages.into_iter().map(Ok));
    if closes { Box::pin(messages) } else { Box::pin(messages.chain(stream::pending())) }
}

impl Events for FakeService {
    async fn watch(
        &self,
        request: Request<v1::WatchEventsRequest>,
    ) -> RpcResult<BoxStream<v1::Event>> {
        let state = self.state();
        let Some(after) = request.into_inner().after else {
            return respond(message_stream(Vec::new(), state.closes_event_stream));
        };
        let first_index = state.events.first().map_or(0, |event| event.index);
        if after != 0 && after + 1 < first_index {
            return Err(Status::out_of_range(format!("index {after} is no longer remembered")));
        }
        let is_newer = |event: &&v1::Event| event.index > after;
        let events = state.events.iter().filter(is_newer).cloned().collect();
        let mut response = Response::new(message_stream(events, state.closes_event_stream));
        response.metadata_mut().insert("coffer-forgotten-until", state.forgotten_until.into());
        Ok(response)
    }
}

impl Audit for FakeService {
    async fn query(&self, _: Request<v1::AuditQuery>) -> RpcResult<BoxStream<v1::AuditResponse>> {
        let records =
            self.state().records.clone().into_iter().map(v1::audit_response::Part::Record);
        respond(message_stream(
            records.map(|record| v1::AuditResponse { part: Some(record) }).collect(),
            true,
        ))
    }

    async fn verify(
        &self,
        _: Request<v1::VerifyAuditRequest>,
    ) -> RpcResult<v1::VerifyAuditResponse> {
        respond(v1::VerifyAuditResponse::default())
    }

    async fn checkpoint(
        &self,
        _: Request<v1::CheckpointRequest>,
    ) -> RpcResult<v1::CheckpointResponse> {
        respond(v1::CheckpointResponse::default())
    }
}
