//! What happened lately, for those who watch: a bounded ring by log index.

use std::collections::VecDeque;
use std::sync::Arc;

use coffer_core::limits::{EVENT_TEXT_BYTES_KEPT, EVENTS_KEPT};
use coffer_core::state::event::Event;
use coffer_core::time::Timestamp;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Events that are no longer remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "events up to index {gone} are no longer remembered: list the objects anew, and go on from the list's index"
)]
pub struct EventsGone {
    pub gone: u64,
}

/// How far a watcher is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// It was told of all events up to this index.
    pub index: u64,
    /// And of so many of the next one: thousands may share an index.
    told: usize,
}

impl Place {
    /// Nothing that came later was told.
    pub fn behind(index: u64) -> Self {
        Self { index, told: 0 }
    }
}

struct Ring {
    events: VecDeque<Event>,
    /// Of what they say themselves.
    text_bytes: usize,
    /// Events up to this index may be missing.
    gone: u64,
    /// The last of them happened then.
    gone_at: Timestamp,
}

impl Ring {
    fn after(index: u64, at: Timestamp) -> Self {
        Self { events: VecDeque::new(), text_bytes: 0, gone: index, gone_at: at }
    }
}

/// The remembered events. Copies are the same ones.
#[derive(Clone)]
pub struct Events {
    ring: Arc<Mutex<Ring>>,
    /// The last index that was applied.
    applied: Arc<watch::Sender<u64>>,
}

impl Events {
    /// Nothing is remembered of what came up to `index`, the last of it at `at`.
    pub fn after(index: u64, at: Timestamp) -> Self {
        let ring = Arc::new(Mutex::new(Ring::after(index, at)));
        Self { ring, applied: Arc::new(watch::Sender::new(index)) }
    }

    /// Remembers events, all of one index together, and that everything up to `index` was applied.
    pub fn push(&self, index: u64, events: Vec<Event>) {
        let mut ring = self.ring.lock();
        ring.text_bytes += events.iter().map(Event::text_bytes).sum::<usize>();
        ring.events.extend(events);
        while ring.events.len() > EVENTS_KEPT || ring.text_bytes > EVENT_TEXT_BYTES_KEPT {
            // What happened together is forgotten together.
            let oldest = ring.events.front().map(|event| (event.index, event.at));
            let Some((oldest, at)) = oldest else { break };
            (ring.gone, ring.gone_at) = (oldest, at);
            while let Some(event) = ring.events.pop_front_if(|event| event.index == oldest) {
                ring.text_bytes -= event.text_bytes();
            }
        }
        drop(ring);
        self.applied.send_replace(index);
    }

    /// Starts anew behind an index, as a snapshot that was installed does.
    pub fn restart(&self, index: u64, at: Timestamp) {
        *self.ring.lock() = Ring::after(index, at);
        self.applied.send_replace(index);
    }

    /// Told of every index that was applied.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// The oldest index from which one can go on.
    pub fn oldest(&self) -> u64 {
        self.ring.lock().gone
    }

    /// When the last event happened that may be missing.
    pub fn forgotten_until(&self) -> Timestamp {
        self.ring.lock().gone_at
    }

    /// Up to `limit` events behind a place, in order, and the place behind them.
    pub fn since(&self, place: Place, limit: usize) -> Result<(Vec<Event>, Place), EventsGone> {
        let ring = self.ring.lock();
        if place.index < ring.gone {
            return Err(EventsGone { gone: ring.gone });
        }
        let behind = |index| ring.events.partition_point(|event| event.index <= index);
        let start = behind(place.index).saturating_add(place.told).min(ring.events.len());
        let events: Vec<_> = ring.events.range(start..).take(limit).cloned().collect();
        let end = start.saturating_add(events.len());
        let Some(last) = events.last().map(|event| event.index) else {
            return Ok((events, place));
        };
        let is_cut = ring.events.get(end).is_some_and(|next| next.index == last);
        let next = if is_cut {
            let index = last.saturating_sub(1);
            Place { index, told: end.saturating_sub(behind(index)) }
        } else {
            Place::behind(last)
        };
        Ok((events, next))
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
        let (events, _) = events.since(Place::behind(since), limit).unwrap();
        events.iter().map(|event| event.index).collect()
    }

    #[test]
    fn a_watcher_goes_on_where_it_was() {
        let events = Events::after(10, Timestamp::default());
        events.push(11, vec![event(11)]);
        events.push(13, vec![event(13), event(13)]);
        assert_eq!(indexes(&events, 10, 100), [11, 13, 13]);
        assert_eq!(indexes(&events, 11, 100), [13, 13]);
        assert_eq!(indexes(&events, 13, 100), [0_u64; 0]);
        assert_eq!(events.since(Place::behind(9), 100), Err(EventsGone { gone: 10 }));
    }

    // Case 50.
    #[test]
    fn a_watcher_takes_no_more_than_it_asks_for_however_much_happened_together() {
        let events = Events::after(10, Timestamp::default());
        events.push(11, vec![event(11)]);
        events.push(
            13,
            (0..5).map(|n| Event { at: Timestamp::from_nanos(n), ..event(13) }).collect(),
        );
        events.push(14, vec![event(14)]);
        for limit in 1..=8 {
            let (mut place, mut told) = (Place::behind(10), Vec::new());
            for _ in 0..8 {
                let (some, next) = events.since(place, limit).unwrap();
                assert!(some.len() <= limit, "{limit}");
                told.extend(some.iter().map(|event| (event.index, event.at.nanos())));
                place = next;
            }
            let expected = [(11, 0), (13, 0), (13, 1), (13, 2), (13, 3), (13, 4), (14, 0)];
            assert_eq!((told.as_slice(), place), (&expected[..], Place::behind(14)), "{limit}");
        }
    }

    #[test]
    fn the_oldest_events_are_forgotten_past_the_bound() {
        let events = Events::after(0, Timestamp::default());
        let count = u64::try_from(EVENTS_KEPT).unwrap() + 5;
        for index in 1..=count {
            events.push(index, vec![Event { at: Timestamp::from_nanos(index), ..event(index) }]);
        }
        assert_eq!(events.since(Place::behind(0), 1), Err(EventsGone { gone: 5 }));
        assert_eq!(indexes(&events, 5, 1), [6]);
        assert_eq!(events.forgotten_until(), Timestamp::from_nanos(5));
        events.restart(count, Timestamp::from_nanos(count));
        assert_eq!(events.forgotten_until(), Timestamp::from_nanos(count));
    }
}
