//! Shares the webhook among the sources of events, and finds messages that can never be delivered.

use std::collections::{BTreeMap, VecDeque};

use super::tracker::MESSAGE_RATE;
use super::{Message, QUEUE_EVENTS_MAX, QueuedEvent, SOURCE_BYTES_COMPARED};
use crate::token_bucket::TokenBucket;

/// A message is dropped after this many failed retries that each follow another message's delivery.
const OVERTAKEN_MAX: usize = 3;
const ATTEMPTS_KEPT: usize = 1_024;

/// The leader's recent attempts.
#[derive(Default)]
pub(super) struct FairQueue {
    /// The attempted events, newest first.
    events: VecDeque<QueuedEvent>,
    /// The IDs of all attempted messages and whether they were delivered, oldest first.
    attempts: VecDeque<(String, bool)>,
    /// The rate limits by source. Full buckets are removed.
    buckets: BTreeMap<String, TokenBucket>,
}

impl FairQueue {
    /// Returns the oldest of the events whose sources are least like those attempted last. A team
    /// owns all names with some prefix, so using many names does not give it extra turns.
    pub(super) fn next_event<'a>(
        &self,
        events: impl Iterator<Item = &'a QueuedEvent>,
        secs: u64,
    ) -> Option<&'a QueuedEvent> {
        let rank =
            |event: &'a QueuedEvent| self.events.iter().map(move |old| similarity(old, event));
        events
            .filter(|event| {
                self.buckets.get(&event.source).is_none_or(|bucket| bucket.available(secs) > 0)
            })
            .min_by(|left, right| rank(left).cmp(rank(right)))
    }

    /// Records that an event is about to be sent.
    pub(super) fn start(&mut self, event: &QueuedEvent) {
        self.events.push_front(event.clone());
        self.events.truncate(QUEUE_EVENTS_MAX);
    }

    /// Counts the event that was started last toward the rate limit of its source.
    pub(super) fn finish(&mut self, secs: u64) {
        self.buckets.retain(|_, bucket| !bucket.is_full(secs));
        if let Some(event) = self.events.front() {
            let entry = self.buckets.entry(event.source.clone());
            entry.or_insert_with(|| TokenBucket::new(MESSAGE_RATE, secs)).take(1);
        }
    }

    pub(super) fn record_attempt(&mut self, message: &Message, is_delivered: bool) {
        if self.attempts.len() >= ATTEMPTS_KEPT {
            self.attempts.pop_front();
        }
        self.attempts.push_back((message.id().to_owned(), is_delivered));
    }

    /// Returns whether a message keeps failing although others are delivered in between.
    pub(super) fn is_undeliverable(&mut self, message: &Message) -> bool {
        let gaps = self.attempts.make_contiguous().split(|(id, _)| id == message.id()).skip(1);
        gaps.filter(|gap| gap.iter().any(|(_, is_delivered)| *is_delivered)).count()
            >= OVERTAKEN_MAX
    }
}

/// Returns the length of the sources' common prefix, and whether the events are the same.
fn similarity(left: &QueuedEvent, right: &QueuedEvent) -> (usize, bool) {
    let pairs = left.source.bytes().zip(right.source.bytes()).take(SOURCE_BYTES_COMPARED);
    let shared = pairs.take_while(|(left, right)| left.eq_ignore_ascii_case(right));
    (shared.count(), left.message.id() == right.message.id())
}
