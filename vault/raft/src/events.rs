//! A bounded ring buffer of recent events for watchers, ordered by log index.

use std::collections::VecDeque;
use std::sync::Arc;

use coffer_core::limits::{EVENT_TEXT_BYTES_KEPT, EVENTS_KEPT};
use coffer_core::state::event::Event;
use coffer_core::time::Timestamp;
use parking_lot::Mutex;
use tokio::sync::watch;

/// An error returned when the requested events have been evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "events up to index {evicted_index} are no longer available: list the objects again, and resume from the list's index"
)]
pub struct EventsGone {
    pub evicted_index: u64,
}

/// A watcher's position in the event stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventCursor {
    /// All events up to this index have been delivered.
    pub index: u64,
    /// The number of events at the next index that have already been delivered. A single index can
    /// have thousands of events.
    delivered: usize,
}

impl EventCursor {
    /// Returns the position just after all events at `index`.
    pub fn after(index: u64) -> Self {
        Self { index, delivered: 0 }
    }
}

struct Ring {
    events: VecDeque<Event>,
    /// The total size of the events' text.
    text_bytes: usize,
    /// The index up to which events may be missing from the buffer.
    evicted_index: u64,
    /// The time of the newest event that may be missing from the buffer.
    evicted_at: Timestamp,
}

impl Ring {
    fn starting_after(index: u64, timestamp: Timestamp) -> Self {
        Self { events: VecDeque::new(), text_bytes: 0, evicted_index: index, evicted_at: timestamp }
    }
}

/// A handle to the recent events. Clones share the same buffer.
#[derive(Clone)]
pub struct Events {
    ring: Arc<Mutex<Ring>>,
    /// The last index that was applied.
    applied: Arc<watch::Sender<u64>>,
}

impl Events {
    /// Creates an empty buffer that starts after `index`, which was applied at time `timestamp`.
    pub fn starting_after(index: u64, timestamp: Timestamp) -> Self {
        let ring = Arc::new(Mutex::new(Ring::starting_after(index, timestamp)));
        Self { ring, applied: Arc::new(watch::Sender::new(index)) }
    }

    /// Adds events and records that everything up to `index` has been applied. Events with the same
    /// index must be pushed together.
    pub fn push(&self, index: u64, events: Vec<Event>) {
        let mut ring = self.ring.lock();
        ring.text_bytes += events.iter().map(Event::text_bytes).sum::<usize>();
        ring.events.extend(events);
        while ring.events.len() > EVENTS_KEPT || ring.text_bytes > EVENT_TEXT_BYTES_KEPT {
            // Events that share an index are evicted together.
            let oldest = ring.events.front().map(|event| (event.index, event.at));
            let Some((oldest, timestamp)) = oldest else { break };
            (ring.evicted_index, ring.evicted_at) = (oldest, timestamp);
            while let Some(event) = ring.events.pop_front_if(|event| event.index == oldest) {
                ring.text_bytes -= event.text_bytes();
            }
        }
        drop(ring);
        self.applied.send_replace(index);
    }

    /// Clears the buffer and restarts it after `index`. Used when a snapshot is installed.
    pub fn restart(&self, index: u64, timestamp: Timestamp) {
        *self.ring.lock() = Ring::starting_after(index, timestamp);
        self.applied.send_replace(index);
    }

    /// Returns the buffer's memory use. The size of a shared name is split among its owners.
    pub fn memory_bytes(&self) -> usize {
        let ring = self.ring.lock();
        let heap_bytes = |event: &Event| {
            let changes = event.changes.as_deref().map_or(0, size_of_val);
            let name_bytes = event.name.len() + size_of::<[usize; 2]>();
            changes + name_bytes / Arc::strong_count(&event.name)
        };
        let slots = ring.events.capacity() * size_of::<Event>();
        slots + ring.text_bytes + ring.events.iter().map(heap_bytes).sum::<usize>()
    }

    /// Returns a receiver that tracks the last applied index.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Returns the oldest index that a watcher can resume from.
    pub fn oldest(&self) -> u64 {
        self.ring.lock().evicted_index
    }

    /// Returns the time of the newest event that may be missing from the buffer.
    pub fn evicted_until(&self) -> Timestamp {
        self.ring.lock().evicted_at
    }

    /// Returns up to `limit` events after `cursor`, in order, and the position to resume from.
    /// Fails if events after `cursor` may have been evicted.
    pub fn since(
        &self,
        cursor: EventCursor,
        limit: usize,
    ) -> Result<(Vec<Event>, EventCursor), EventsGone> {
        let ring = self.ring.lock();
        if cursor.index < ring.evicted_index {
            return Err(EventsGone { evicted_index: ring.evicted_index });
        }

        // Skip the events up to the cursor's index, and those of the next index that were already
        // delivered.
        let position_after = |index| ring.events.partition_point(|event| event.index <= index);
        let start =
            position_after(cursor.index).saturating_add(cursor.delivered).min(ring.events.len());
        let events: Vec<_> = ring.events.range(start..).take(limit).cloned().collect();
        let end = start.saturating_add(events.len());
        let Some(last_index) = events.last().map(|event| event.index) else {
            return Ok((events, cursor));
        };

        // If the limit cut off some events of the last index, resume in the middle of that index:
        // the cursor names the index before it, and counts the events delivered since.
        let is_split = ring.events.get(end).is_some_and(|event| event.index == last_index);
        let next_cursor = if is_split {
            let index = last_index.saturating_sub(1);
            EventCursor { index, delivered: end.saturating_sub(position_after(index)) }
        } else {
            EventCursor::after(last_index)
        };
        Ok((events, next_cursor))
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::id::ObjectId;
    use coffer_core::state::command::ObjectKind;
    use coffer_core::state::event::EventAction;

    use super::*;

    fn event(index: u64) -> Event {
        Event {
            index,
            at: Timestamp::default(),
            kind: ObjectKind::Secret,
            action: EventAction::Create,
            id: ObjectId::from_entropy([1; 17]),
            name: "a".into(),
            changes: None,
            is_by_root: false,
        }
    }

    fn indexes(events: &Events, since: u64, limit: usize) -> Vec<u64> {
        let (events, _) = events.since(EventCursor::after(since), limit).unwrap();
        events.iter().map(|event| event.index).collect()
    }

    #[test]
    fn watcher_resumes_from_its_position() {
        let events = Events::starting_after(10, Timestamp::default());
        events.push(11, vec![event(11)]);
        events.push(13, vec![event(13), event(13)]);
        assert_eq!(indexes(&events, 10, 100), [11, 13, 13]);
        assert_eq!(indexes(&events, 11, 100), [13, 13]);
        assert_eq!(indexes(&events, 13, 100), [0_u64; 0]);
        assert_eq!(events.since(EventCursor::after(9), 100), Err(EventsGone { evicted_index: 10 }));
    }

    // Covers case 50 in docs/attacks.md.
    #[test]
    fn page_limit_can_split_events_with_one_index() {
        let events = Events::starting_after(10, Timestamp::default());
        events.push(11, vec![event(11)]);
        events.push(
            13,
            (0..5).map(|n| Event { at: Timestamp::from_nanos(n), ..event(13) }).collect(),
        );
        events.push(14, vec![event(14)]);
        for limit in 1..=8 {
            let mut cursor = EventCursor::after(10);
            let mut delivered = Vec::new();
            for _ in 0..8 {
                let (page, next) = events.since(cursor, limit).unwrap();
                assert!(page.len() <= limit, "{limit}");
                delivered.extend(page.iter().map(|event| (event.index, event.at.nanos())));
                cursor = next;
            }
            let expected = [(11, 0), (13, 0), (13, 1), (13, 2), (13, 3), (13, 4), (14, 0)];
            assert_eq!(
                (delivered.as_slice(), cursor),
                (&expected[..], EventCursor::after(14)),
                "{limit}"
            );
        }
    }

    #[test]
    fn oldest_events_are_evicted_when_full() {
        let events = Events::starting_after(0, Timestamp::default());
        let count = u64::try_from(EVENTS_KEPT).unwrap() + 5;
        for index in 1..=count {
            events.push(index, vec![Event { at: Timestamp::from_nanos(index), ..event(index) }]);
        }
        assert_eq!(events.since(EventCursor::after(0), 1), Err(EventsGone { evicted_index: 5 }));
        assert_eq!(indexes(&events, 5, 1), [6]);
        assert_eq!(events.evicted_until(), Timestamp::from_nanos(5));
        events.restart(count, Timestamp::from_nanos(count));
        assert_eq!(events.evicted_until(), Timestamp::from_nanos(count));
    }
}
