//! The `Events` service, which streams changes to objects.

use std::collections::BTreeMap;
use std::time::Duration;

use coffer_core::access::{Kind, Verb};
use coffer_core::number::saturate;
use coffer_core::state::event::{Change, Event};
use coffer_manager::client::wire::encode_object_kind;
use coffer_os::clock;
use coffer_proto::v1;
use coffer_proto::v1::events_server::Events as EventsService;
use coffer_raft::events::{EventCursor, Events, EventsGone};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::api::Reply;
use crate::api::admission::{Reader, ResponseStream};
use crate::api::convert::{payer, timestamp};
use crate::api::enums::ToWire as _;
use crate::node::Daemon;

/// The maximum number of events in a batch, and in the queue to a slow watcher. Other events stay
/// in the ring buffer. At up to 4 KiB per event, the batch and the queue together fit in a call's
/// memory reservation.
const WAITING_MAX: usize = 8;

/// The response metadata key for the time of the last event that may be missing, in nanoseconds
/// since the Unix epoch.
const FORGOTTEN_UNTIL: &str = "coffer-forgotten-until";

/// When a stream of events ends.
#[derive(Clone, Copy)]
enum End {
    AtIndex(u64),
    After(Duration),
    Never,
}

impl EventsService for Daemon {
    type WatchStream = ResponseStream<v1::Event>;

    async fn watch(&self, request: Request<v1::WatchEventsRequest>) -> Reply<Self::WatchStream> {
        let (manager, view, _) = self.view_for(&request).await?;
        let reader = Reader::from_request(self, &request)?;
        let events = manager.consensus().events().clone();
        let payer = payer(&request);
        let v1::WatchEventsRequest { after, only_past, until } = request.into_inner();

        // If `until` has already passed, there are only past events to send.
        let remaining = until.map(|until| clock::between(clock::now(), timestamp(until)));
        let end = if only_past || remaining == Some(Duration::ZERO) {
            End::AtIndex(view.state.index())
        } else {
            remaining.map_or(End::Never, End::After)
        };

        let after_index = match after {
            // Index 0 asks for all events that are still in the buffer.
            Some(0) => events.oldest(),
            Some(index) => index,
            None => view.state.index(),
        };
        // Read the first batch here, so that the call itself fails if its events are gone.
        let cursor = EventCursor::after(after_index);
        let first_batch = events.since(cursor, WAITING_MAX).map_err(events_gone_status)?;
        let forgotten_until = events.evicted_until();

        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        let sending = send_events(events, reader.clone(), first_batch, end, sender);
        self.spawn_for(payer, async move {
            match end {
                // End the stream at the requested time, even if events are pending.
                End::After(remaining) => drop(timeout(remaining, sending).await),
                End::AtIndex(_) | End::Never => sending.await,
            }
        });

        // Every role can see secrets, so a caller without that permission can see no events at all.
        let stream = reader.while_allowed(ReceiverStream::new(receiver), |permissions| {
            permissions.require_some(Verb::See, Kind::Secret)
        });
        let mut response = Response::new(stream);
        response.metadata_mut().insert(FORGOTTEN_UNTIL, forgotten_until.nanos().into());
        Ok(response)
    }
}

fn events_gone_status(error: EventsGone) -> Status {
    Status::out_of_range(error.to_string())
}

/// Sends events, starting with `batch`, until the last index is reached, the watcher disconnects,
/// or it falls so far behind that events are evicted.
async fn send_events(
    events: Events,
    reader: Reader,
    (mut batch, mut cursor): (Vec<Event>, EventCursor),
    end: End,
    watcher: mpsc::Sender<Result<v1::Event, Status>>,
) {
    let mut applied = events.applied();
    loop {
        for event in batch {
            // Wait for room in the queue before checking permissions, because they may change
            // during the wait.
            let Ok(permit) = watcher.reserve().await else { return };
            if reader.permissions().may_see_event(&event) {
                permit.send(Ok(message(event)));
            }
        }

        if matches!(end, End::AtIndex(last) if cursor.index >= last) {
            return;
        }

        let advanced = tokio::select! {
            result = applied.wait_for(|index| *index > cursor.index) => result.map(|index| *index),
            () = watcher.closed() => return,
        };
        let Ok(applied_index) = advanced else { return };

        (batch, cursor) = match events.since(cursor, WAITING_MAX) {
            Ok(next) => next,
            Err(error) => {
                // Report the error before closing the stream, unless the watcher has already
                // disconnected.
                watcher.send(Err(events_gone_status(error))).await.ok();
                return;
            }
        };
        // Move past log entries that had no events, so as not to wake for them again.
        if batch.is_empty() {
            cursor = EventCursor::after(applied_index);
        }
    }
}

fn message(event: Event) -> v1::Event {
    let mut changes = BTreeMap::new();
    for Change { attribute, old, new } in event.changes.iter().flat_map(|changes| changes.iter()) {
        changes.insert(format!("{attribute}.old"), old.clone());
        changes.insert(format!("{attribute}.new"), new.clone());
    }

    v1::Event {
        index: event.index,
        at: saturate(event.at.nanos()),
        kind: encode_object_kind(event.kind).into(),
        action: event.action.to_wire(),
        id: event.id.to_string(),
        name: event.name.to_string(),
        changes,
        is_by_root: event.is_by_root,
    }
}
