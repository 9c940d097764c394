//! Tracks the open descriptors of `..events`, and the last change that each one has seen.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::name::SubtreeId;

/// The limits on open `..events` descriptors, per task and in total. The full list must fit in one
/// small message for the process that takes over the file system.
const PER_TASK_MAX: usize = 64;
const TOTAL_MAX: usize = 900;
/// The per-task limit once half of the total is in use, so that a few tasks cannot starve the rest.
const FAIR_SHARE: usize = 4;

struct Watch {
    subtree: SubtreeId,
    /// The subtree's change count at the time of this descriptor's last read.
    seen_changes: u64,
    text: Arc<str>,
    /// The kernel's poll handle, once the descriptor has been polled.
    waiter: Option<u64>,
    /// Whether the poll handle has been saved for the next daemon.
    is_reported: bool,
}

impl Watch {
    fn new(subtree: SubtreeId, seen_changes: u64) -> Self {
        Self { subtree, seen_changes, text: "".into(), waiter: None, is_reported: false }
    }
}

#[derive(Default)]
pub(crate) struct Watches(Mutex<BTreeMap<u64, Watch>>);

impl Watches {
    /// Registers a descriptor. Returns `false` if the total or per-task limit has been reached.
    pub(crate) fn open(&self, handle: u64, subtree: SubtreeId, seen_changes: u64) -> bool {
        let mut watches = self.0.lock();
        let task_count = watches.values().filter(|watch| watch.subtree == subtree).count();
        let task_max = if watches.len() < TOTAL_MAX / 2 { PER_TASK_MAX } else { FAIR_SHARE };
        let has_capacity = task_count < task_max && watches.len() < TOTAL_MAX;
        if has_capacity {
            watches.insert(handle, Watch::new(subtree, seen_changes));
        }
        has_capacity
    }

    pub(crate) fn close(&self, handle: u64) {
        self.0.lock().remove(&handle);
    }

    /// Returns the text for a read. A read at offset 0 takes a new snapshot, and later offsets
    /// continue from it.
    pub(crate) fn read(
        &self,
        handle: u64,
        subtree: SubtreeId,
        offset: u64,
        snapshot: impl FnOnce() -> (u64, Arc<str>),
    ) -> Arc<str> {
        let mut watches = self.0.lock();
        // A descriptor opened under a previous daemon has no entry yet.
        let is_known = watches.contains_key(&handle);
        if offset > 0 && is_known {
            return watches.get(&handle).map_or_else(|| "".into(), |watch| Arc::clone(&watch.text));
        }
        let (seen_changes, text) = snapshot();
        let watch = watches.entry(handle).or_insert_with(|| Watch::new(subtree, seen_changes));
        (watch.seen_changes, watch.text) = (seen_changes, Arc::clone(&text));
        text
    }

    /// Registers a waiter. If it has not been reported yet, reports the full list of waiters. This
    /// happens under the lock, so that the latest report is always complete.
    pub(crate) fn register_waiter(
        &self,
        handle: u64,
        waiter: u64,
        report: impl FnOnce(&[u64]) -> bool,
    ) {
        let mut watches = self.0.lock();
        let Some(watch) = watches.get_mut(&handle) else { return };
        if watch.waiter.replace(waiter) == Some(waiter) && watch.is_reported {
            return;
        }
        let waiters: Vec<u64> = watches.values().filter_map(|watch| watch.waiter).collect();
        let is_reported = report(&waiters);
        if let Some(watch) = watches.get_mut(&handle) {
            watch.is_reported = is_reported;
        }
    }

    /// Returns whether a descriptor has unread changes. An unknown descriptor is assumed to have
    /// some.
    pub(crate) fn has_changes(&self, handle: u64, changes: u64) -> bool {
        self.0.lock().get(&handle).is_none_or(|watch| watch.seen_changes != changes)
    }

    /// Returns the poll handles for one subtree, or for all of them.
    pub(crate) fn waiters(&self, subtree: Option<SubtreeId>) -> Vec<u64> {
        let watches = self.0.lock();
        let matching =
            watches.values().filter(|watch| subtree.is_none_or(|id| watch.subtree == id));
        matching.filter_map(|watch| watch.waiter).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> SubtreeId {
        SubtreeId::from_random([number; 8])
    }

    #[test]
    fn descriptor_stays_readable_until_read_from_the_start() {
        let watches = Watches::default();
        assert!(watches.open(1, id(1), 5));
        assert!(!watches.has_changes(1, 5));
        assert!(watches.has_changes(1, 6));
        assert_eq!(&*watches.read(1, id(1), 0, || (6, "a 2\n".into())), "a 2\n");
        assert_eq!(&*watches.read(1, id(1), 2, || (7, "a 3\n".into())), "a 2\n");
        assert!(!watches.has_changes(1, 6));
        watches.close(1);
        assert!(watches.has_changes(1, 6), "an unknown descriptor may have missed a change");
    }

    #[test]
    fn each_waiter_is_reported_once() {
        let watches = Watches::default();
        assert!(watches.open(1, id(1), 0) && watches.open(2, id(2), 0));
        let reported = |handle, waiter, is_saved| {
            let mut reported = None;
            watches.register_waiter(handle, waiter, |waiters| {
                reported = Some(waiters.to_vec());
                is_saved
            });
            reported
        };
        assert_eq!(reported(1, 71, true), Some(vec![71]));
        assert_eq!(reported(2, 72, false), Some(vec![71, 72]));
        assert_eq!(reported(2, 72, true), Some(vec![71, 72]), "a failed report should be retried");
        assert_eq!(reported(2, 72, true), None);
        assert_eq!(watches.waiters(Some(id(2))), [72]);
        assert_eq!(watches.waiters(None), [71, 72]);
    }

    #[test]
    fn watches_per_task_are_limited() {
        let watches = Watches::default();
        let opened = (0..100).filter(|handle| watches.open(*handle, id(1), 0)).count();
        assert_eq!(opened, PER_TASK_MAX);
        assert!(watches.open(1000, id(2), 0), "the limit should apply to each task separately");
    }

    // Covers case 54 in docs/attacks.md.
    #[test]
    fn greedy_tasks_cannot_exhaust_the_watches() {
        let watches = Watches::default();
        let mut handles = 0_u64..;
        let mut open = |task| watches.open(handles.next().unwrap(), id(task), 0);
        for task in 0..50 {
            while open(task) {}
        }
        for task in 50..100 {
            assert!((0..FAIR_SHARE).all(|_| open(task)), "task {task}");
        }
    }
}
