//! The cluster's webhook: its replicated record, and the queue of events that it has yet to report.
//!
//! Events, such as access requests, are queued by the log entry that causes them, so they survive
//! any change of leader. Warnings are not queued here, because they must also be sent when nothing
//! can be written, for example when the disk is full. See `tracker`.

mod endpoint;
mod fair_queue;
mod message;
mod outbox;
mod tracker;

use std::collections::{BTreeMap, BTreeSet};

use crate::keys::seal::Sealed;
use crate::time::Timestamp;

pub use endpoint::{CA_BYTES_MAX, Endpoint, EndpointError, encode_key};
pub use message::Message;
pub use outbox::{Attempt, Outbox};

/// The maximum number of queued events. At one message a second, the last one waits a few minutes.
pub const QUEUE_EVENTS_MAX: usize = 256;
/// How much of an event's source is compared, which bounds the work of applying an entry.
const SOURCE_BYTES_COMPARED: usize = 128;

/// The webhook and its delivery status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Webhook {
    /// The sealed [`Endpoint`].
    pub endpoint: Sealed,
    /// The index of the log entry that set the endpoint.
    pub version: u64,
    /// The undelivered events, oldest first.
    pub queue: Vec<QueuedEvent>,
    /// The warnings that the receiver knows to be active, by ID.
    pub reported: BTreeMap<String, ReportedWarning>,
    pub status: DeliveryStatus,
}

/// An undelivered event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedEvent {
    /// The kind and name of the object that caused the event, such as `secret shop-db`.
    pub source: String,
    pub message: Message,
}

/// The record that lets a new leader report the end of a warning without announcing the warning
/// again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportedWarning {
    pub text: String,
    /// A digest of the warning's urgency and names. There can be too many names to replicate.
    pub digest: String,
}

/// The results of deliveries since the endpoint was set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeliveryStatus {
    pub delivered: u64,
    pub dropped: u64,
    pub dropped_at: Option<Timestamp>,
    /// The reason that deliveries keep failing. It contains no part of the URL.
    pub failure: Option<String>,
}

/// A change to the webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebhookChange {
    /// Sets the endpoint. Queued events are kept, and all active warnings are reported again.
    Set(Sealed),
    Remove,
    Record(Box<Progress>),
}

/// The leader's deliveries since it last recorded them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The version of the webhook that the messages were sent to.
    pub version: u64,
    /// The message IDs of the events that leave the queue.
    pub finished: BTreeSet<String>,
    pub reported: BTreeMap<String, ReportedWarning>,
    pub delivered: u64,
    pub dropped: u64,
    pub failure: Option<String>,
}

impl Webhook {
    pub(crate) fn new(endpoint: Sealed, version: u64, queue: Vec<QueuedEvent>) -> Self {
        let (reported, status) = Default::default();
        Self { endpoint, version, queue, reported, status }
    }

    /// Queues an event. If the queue is full, the busiest source loses its newest event.
    pub(crate) fn enqueue(&mut self, event: QueuedEvent, now: Timestamp) {
        self.queue.push(event);
        if self.queue.len() > QUEUE_EVENTS_MAX {
            self.queue.remove(self.eviction_index());
            self.count_dropped(1, now);
        }
    }

    /// Queues an event in place of any that its source has queued.
    pub(crate) fn supersede(&mut self, event: QueuedEvent, now: Timestamp) {
        self.queue.retain(|old| old.source != event.source);
        self.enqueue(event, now);
    }

    /// Returns the position of the event to drop. A team owns all names with some prefix, so this
    /// follows the most common prefix byte by byte. Using many names gains a team nothing.
    fn eviction_index(&self) -> usize {
        let mut busiest: Vec<_> = self.queue.iter().enumerate().collect();
        for depth in 0..SOURCE_BYTES_COMPARED {
            let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for (position, event) in busiest {
                let byte = event.source.as_bytes().get(depth).map(u8::to_ascii_lowercase);
                groups.entry(byte).or_default().push((position, event));
            }
            busiest = groups.into_values().max_by_key(Vec::len).unwrap_or_default();
        }
        busiest.last().map_or(0, |(position, _)| *position)
    }

    /// Records the leader's progress, unless the endpoint has been replaced in the meantime.
    pub(crate) fn record(&mut self, progress: Progress, now: Timestamp) {
        let Progress { version, finished, reported, delivered, dropped, failure } = progress;
        if version == self.version {
            self.queue.retain(|event| !finished.contains(event.message.id()));
            (self.reported, self.status.failure) = (reported, failure);
            self.status.delivered = self.status.delivered.saturating_add(delivered);
            self.count_dropped(dropped, now);
        }
    }

    fn count_dropped(&mut self, count: u64, now: Timestamp) {
        if count > 0 {
            self.status.dropped = self.status.dropped.saturating_add(count);
            self.status.dropped_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests;
