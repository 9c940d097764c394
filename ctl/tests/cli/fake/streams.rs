//! Fake event and audit streams that replay the test's data.

use std::pin::Pin;

use coffer_proto::v1;
use coffer_proto::v1::audit_server::Audit;
use coffer_proto::v1::events_server::Events;
use futures_util::{Stream, StreamExt, stream};
use tonic::{Request, Response, Status};

use super::{FakeService, RpcResult, respond};

type MessageStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Streams `messages`, and then either closes or stays open forever.
fn message_stream<T: Send + 'static>(messages: Vec<T>, closes: bool) -> MessageStream<T> {
    let messages = stream::iter(messages.into_iter().map(Ok));
    if closes { Box::pin(messages) } else { Box::pin(messages.chain(stream::pending())) }
}

impl Events for FakeService {
    type WatchStream = MessageStream<v1::Event>;

    async fn watch(
        &self,
        request: Request<v1::WatchEventsRequest>,
    ) -> RpcResult<Self::WatchStream> {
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
    type QueryStream = MessageStream<v1::AuditResponse>;

    async fn query(&self, _: Request<v1::AuditQuery>) -> RpcResult<Self::QueryStream> {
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
