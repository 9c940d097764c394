//! Who waits for a change: the open descriptors of `..events`. Each knows what it was told last.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::name::SubtreeId;

/// The most descriptors of `..events` that one task may have open, and all of them: whoever goes on with a file system is
/// told of each in one small message.
const OF_TASK_MAX: usize = 64;
const ALL_MAX: usize = 900;
/// Once half of all are open, a task gets no more than this: a few tasks cannot take them from the others.
const SHARE: usize = 4;

struct Watch {
    subtree: SubtreeId,
    /// How often the subtree had changed when this one was told last.
    seen: u64,
    text: Arc<str>,
    /// The kernel's number for whoever waits here, once somebody did.
    waiter: Option<u64>,
    /// Whether whoever goes on after this process would know of it.
    is_told: bool,
}

impl Watch {
    fn of(subtree: SubtreeId, seen: u64) -> Self {
        Self { subtree, seen, text: "".into(), waiter: None, is_told: false }
    }
}

#[derive(Default)]
pub(crate) struct Watches(Mutex<BTreeMap<u64, Watch>>);

impl Watches {
    /// A new descriptor; false if there are too many, or if the task has its share of them.
    pub(crate) fn open(&self, handle: u64, subtree: SubtreeId, seen: u64) -> bool {
        let mut watches = self.0.lock();
        let of_task = watches.values().filter(|watch| watch.subtree == subtree).count();
        let task_max = if watches.len() < ALL_MAX / 2 { OF_TASK_MAX } else { SHARE };
        let has_room = of_task < task_max && watches.len() < ALL_MAX;
        if has_room {
            watches.insert(handle, Watch::of(subtree, seen));
        }
        has_room
    }

    pub(crate) fn close(&self, handle: u64) {
        self.0.lock().remove(&handle);
    }

    /// What a descriptor reads: from the start what is shown now, later the rest of that.
    pub(crate) fn read(
        &self,
        handle: u64,
        subtree: SubtreeId,
        offset: u64,
        now: impl FnOnce() -> (u64, Arc<str>),
    ) -> Arc<str> {
        let mut watches = self.0.lock();
        // One that was opened before this process served has no entry yet.
        let is_known = watches.contains_key(&handle);
        if offset > 0 && is_known {
            return watches.get(&handle).map_or_else(|| "".into(), |watch| Arc::clone(&watch.text));
        }
        let (seen, text) = now();
        let watch = watches.entry(handle).or_insert_with(|| Watch::of(subtree, seen));
        (watch.seen, watch.text) = (seen, Arc::clone(&text));
        text
    }

    /// Notes who waits. If that is not told yet, all who wait are: in order, so that the last word is the whole one.
    pub(crate) fn wait(&self, handle: u64, waiter: u64, tell: impl FnOnce(&[u64]) -> bool) {
        let mut watches = self.0.lock();
        let Some(watch) = watches.get_mut(&handle) else { return };
        if watch.waiter.replace(waiter) == Some(waiter) && watch.is_told {
            return;
        }
        let all: Vec<u64> = watches.values().filter_map(|watch| watch.waiter).collect();
        let is_told = tell(&all);
        if let Some(watch) = watches.get_mut(&handle) {
            watch.is_told = is_told;
        }
    }

    /// Whether a descriptor has something to read that it was not told yet. One that is not known has.
    pub(crate) fn has_news(&self, handle: u64, changes: u64) -> bool {
        self.0.lock().get(&handle).is_none_or(|watch| watch.seen != changes)
    }

    /// Those who wait for a subtree.
    pub(crate) fn waiters(&self, subtree: Option<SubtreeId>) -> Vec<u64> {
        let watches = self.0.lock();
        let meant = watches.values().filter(|one| subtree.is_none_or(|id| one.subtree == id));
        meant.filter_map(|watch| watch.waiter).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> SubtreeId {
        SubtreeId::from_random([number; 8])
    }

    #[test]
    fn a_descriptor_has_news_until_it_has_read_them_from_the_start() {
        let watches = Watches::default();
        assert!(watches.open(1, id(1), 5));
        assert!(!watches.has_news(1, 5));
        assert!(watches.has_news(1, 6));
        assert_eq!(&*watches.read(1, id(1), 0, || (6, "a 2\n".into())), "a 2\n");
        assert_eq!(&*watches.read(1, id(1), 2, || (7, "a 3\n".into())), "a 2\n");
        assert!(!watches.has_news(1, 6));
        watches.close(1);
        assert!(watches.has_news(1, 6), "what is not known may have missed something");
    }

    #[test]
    fn those_who_wait_are_told_of_once_each() {
        let watches = Watches::default();
        assert!(watches.open(1, id(1), 0) && watches.open(2, id(2), 0));
        let told = |handle, waiter, is_kept| {
            let mut told = None;
            watches.wait(handle, waiter, |all| {
                told = Some(all.to_vec());
                is_kept
            });
            told
        };
        assert_eq!(told(1, 71, true), Some(vec![71]));
        assert_eq!(told(2, 72, false), Some(vec![71, 72]));
        assert_eq!(told(2, 72, true), Some(vec![71, 72]), "the last word was lost");
        assert_eq!(told(2, 72, true), None);
        assert_eq!(watches.waiters(Some(id(2))), [72]);
        assert_eq!(watches.waiters(None), [71, 72]);
    }

    #[test]
    fn one_task_has_a_bounded_number_of_them() {
        let watches = Watches::default();
        let opened = (0..100).filter(|handle| watches.open(*handle, id(1), 0)).count();
        assert_eq!(opened, OF_TASK_MAX);
        assert!(watches.open(1000, id(2), 0), "another task has its own");
    }

    // Case 54.
    #[test]
    fn many_tasks_that_take_all_they_can_leave_a_share_to_others() {
        let watches = Watches::default();
        let mut handles = 0_u64..;
        let mut open = |task| watches.open(handles.next().unwrap(), id(task), 0);
        for task in 0..50 {
            while open(task) {}
        }
        for task in 50..100 {
            assert!((0..SHARE).all(|_| open(task)), "task {task}");
        }
    }
}
