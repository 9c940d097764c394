//! The `Monitor` service, which keeps an open console informed over long-lived calls.

mod overview;

use std::time::Duration;

use coffer_core::access::Permissions;
use coffer_manager::Manager;
use coffer_proto::v1;
use coffer_proto::v1::monitor_server::Monitor;
use coffer_raft::events::{EventCursor, Events};
use futures_util::stream;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response};

use crate::api::Reply;
use crate::api::admission::{Reader, ResponseStream};
use crate::api::errors::OrStatus as _;
use crate::node::Daemon;

/// The sum of these two leaves a client enough time to report a problem within 2 s.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of past log entries that the first heartbeat covers, because a client lists objects
/// before it starts the call.
const PAST_ENTRIES: u64 = 256;
/// The maximum number of events that one heartbeat examines.
const EVENTS_MAX: usize = 1_024;

impl Monitor for Daemon {
    type HeartbeatsStream = ResponseStream<v1::MonitorHeartbeat>;
    type OverviewStream = ResponseStream<v1::ClusterOverview>;

    async fn heartbeats(
        &self,
        request: Request<v1::MonitorRequest>,
    ) -> Reply<Self::HeartbeatsStream> {
        Ok(Response::new(heartbeats(Reader::from_request(self, &request)?)))
    }

    async fn overview(&self, request: Request<v1::MonitorRequest>) -> Reply<Self::OverviewStream> {
        Ok(Response::new(overview::watch(Reader::from_request(self, &request)?)))
    }
}

/// Streams heartbeats that tell a console which kinds of objects have changed, until its login
/// ends.
fn heartbeats(reader: Reader) -> ResponseStream<v1::MonitorHeartbeat> {
    let consensus = reader.manager.consensus();
    // Start with the last few log entries, as far as their events are still in the buffer.
    let recent = consensus.view().state.index().saturating_sub(PAST_ENTRIES);
    let complete_after = recent.max(consensus.events().oldest());
    let heartbeat =
        v1::MonitorHeartbeat { has_majority: true, complete_after, ..Default::default() };
    let changes = ChangeTracker { cursor: EventCursor::after(complete_after), heartbeat };

    // The first heartbeat is sent without a pause.
    let initial = (reader, changes, Duration::ZERO);
    Box::pin(stream::try_unfold(initial, |(reader, mut changes, pause)| async move {
        sleep(pause).await;
        let has_majority = has_majority(&reader.manager).await;

        let permissions = reader.permissions();
        permissions.require_login().or_status()?;
        let events = reader.manager.consensus().events();
        let heartbeat = if has_majority {
            changes.advance(events, &permissions)
        } else {
            // Reveal no changes, because this manager may have missed a revocation.
            v1::MonitorHeartbeat::default()
        };
        Ok(Some((heartbeat, (reader, changes, HEARTBEAT_INTERVAL))))
    }))
}

/// Returns whether this manager is up to date. If it is not, it may have missed a revocation, and
/// must not send more than `coffer status` shows.
async fn has_majority(manager: &Manager) -> bool {
    matches!(timeout(MAJORITY_TIMEOUT, manager.consensus().catch_up()).await, Ok(Ok(_)))
}

/// A summary of the events up to a cursor.
struct ChangeTracker {
    cursor: EventCursor,
    heartbeat: v1::MonitorHeartbeat,
}

impl ChangeTracker {
    fn advance(&mut self, events: &Events, permissions: &Permissions) -> v1::MonitorHeartbeat {
        match events.since(self.cursor, EVENTS_MAX) {
            Ok((batch, cursor)) if batch.len() < EVENTS_MAX => {
                let visible = batch.iter().filter(|event| permissions.may_see_event(event));
                self.heartbeat
                    .changed
                    .extend(visible.map(|event| (event.kind.to_string(), event.index)));
                self.cursor = cursor;
            }
            Ok(_) | Err(_) => {
                self.heartbeat.complete_after = *events.applied().borrow();
                self.cursor = EventCursor::after(self.heartbeat.complete_after);
            }
        }
        let default_name = if permissions.is_root() { "root" } else { "" };
        let identity = permissions
            .identity()
            .map_or(default_name, |identity| identity.name.as_str())
            .to_owned();
        v1::MonitorHeartbeat { identity, ..self.heartbeat.clone() }
    }
}
