//! Streaming responses, such as log lines, events and audit records.

use std::time::Duration;

use coffer_proto::api;
use coffer_proto::client::Method;
use coffer_proto::codec::{Decode, Encode};
use coffer_proto::v1::{self, Event};
use tokio::time::timeout;
use tonic::Streaming;
use tonic::metadata::MetadataMap;

use super::{CallError, Client, call_error_from_status};
use crate::host::Host;
use crate::limits::CALL_DEADLINE;

/// The metadata key for the time of the newest event that the daemon has discarded.
const FORGOTTEN_UNTIL: &str = "coffer-forgotten-until";

/// An event stream, along with how far back the daemon's event history goes.
pub(crate) struct Events {
    pub(crate) stream: ResponseStream<Event, Event>,
    /// The time of the newest event that the daemon has discarded, in Unix nanoseconds.
    pub(crate) forgotten_until: i64,
}

/// A stream that converts each wire message `W` to a `T`.
pub(crate) struct ResponseStream<W, T> {
    host: Host,
    stream: Streaming<W>,
    time_limit: Duration,
    convert: fn(W) -> Result<T, CallError>,
}

impl<W, T> ResponseStream<W, T> {
    pub(super) fn new(
        host: &Host,
        stream: Streaming<W>,
        follow: bool,
        convert: fn(W) -> Result<T, CallError>,
    ) -> Self {
        // Disable the timeout when following, because the next message may take arbitrarily long.
        let time_limit = if follow { Duration::MAX } else { CALL_DEADLINE };
        Self { host: host.clone(), stream, time_limit, convert }
    }

    /// Raises the per-message timeout to at least `time_limit`.
    pub(super) fn with_min_timeout(self, time_limit: Duration) -> Self {
        Self { time_limit: self.time_limit.max(time_limit), ..self }
    }

    /// Returns the next message, or `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<T>, CallError> {
        match timeout(self.time_limit, self.stream.message()).await {
            Ok(Ok(message)) => message.map(self.convert).transpose(),
            Ok(Err(status)) => Err(call_error_from_status(&self.host, &status)),
            Err(_) => {
                Err(CallError::TimedOut { host: self.host.clone(), time_limit: self.time_limit })
            }
        }
    }

    /// Returns the next update from a watch. The daemon never closes a watch without an error.
    pub(crate) async fn changed(&mut self) -> Result<T, CallError> {
        self.next().await?.ok_or_else(|| super::invalid_response("the watch closed unexpectedly"))
    }
}

impl Client {
    /// Follows a stream that stays open, and converts each of its messages.
    pub(super) async fn watch<In: Encode, W: Decode, T>(
        &self,
        method: Method<In, Streaming<W>>,
        request: In,
        convert: fn(W) -> Result<T, CallError>,
    ) -> Result<ResponseStream<W, T>, CallError> {
        let stream = self.request(self.stream(method, request)).await?;
        Ok(ResponseStream::new(&self.host, stream, true, convert))
    }

    /// Streams the events after log index `after`, or only new events if it is `None`. The stream
    /// stops at the time `until`, if that is set.
    pub(crate) async fn events(
        &self,
        after: Option<u64>,
        only_past: bool,
        until: Option<i64>,
    ) -> Result<Events, CallError> {
        let call = async {
            let request = v1::WatchEventsRequest { after, only_past, until };
            let result = self.stream(api::events::WATCH, request).await;
            result.map(|response| {
                let forgotten_until = last_discarded_time(response.metadata());
                response.map(|stream| (stream, forgotten_until))
            })
        };
        let (stream, forgotten_until) = self.request(call).await?;
        let stream = ResponseStream::new(&self.host, stream, true, validate_event);
        Ok(Events { stream, forgotten_until })
    }
}

/// Returns the time of the newest discarded event, or 0 if the daemon reports none.
fn last_discarded_time(metadata: &MetadataMap) -> i64 {
    let text = metadata.get(FORGOTTEN_UNTIL).and_then(|value| value.to_str().ok());
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn validate_event(event: Event) -> Result<Event, CallError> {
    super::require(event.kind().word(), "an event's kind")?;
    super::require(event.action().word(), "an event's action")?;
    Ok(event)
}
