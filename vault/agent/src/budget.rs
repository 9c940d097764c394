//! One budget for all the memory that this daemon holds for tasks: their specifications, values,
//! files and output. What their own processes take is limited by `--tasks-memory`. The teams also
//! take turns at the agent's thread.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use coffer_core::service::TaskSpec;
use coffer_fusefs::File;
use coffer_os::per_key::PerKey;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::logs::RING_BYTES;

/// One part in so many is for the output of tasks that have ended.
const ENDED_SHARE: usize = 8;
/// One part in so many is the most that the services of one prefix can take.
const PREFIX_SHARE: usize = 2;
/// A specification is held by this daemon, its supervisor and the task's helpers, in several forms.
const SPEC_COPIES: usize = 8;
/// The current and the previous version of a value, here and in the supervisor.
const VALUE_COPIES: usize = 4;
/// The current and the previous revision of a file.
const FILE_COPIES: usize = 2;
/// The nodes of one file, or the page that it takes at least.
const FILE_OVERHEAD: usize = 4096;

/// The number of tasks that a team starts at a time, unless there are more cores.
const STARTS_LEAST: usize = 2;

/// The budget of one node. Clones share it.
#[derive(Clone)]
pub struct Budget {
    bytes: usize,
    /// The bytes in use, by the prefix of the services.
    used: Arc<Mutex<BTreeMap<String, usize>>>,
    queues: Arc<PerKey<String, Queues>>,
}

/// Where the tasks of one prefix wait for each other.
struct Queues {
    turn: Semaphore,
    starts: Semaphore,
}

/// The share of one task, which only grows, and is returned when this is dropped.
pub(super) struct Charge {
    budget: Budget,
    prefix: String,
    bytes: AtomicUsize,
    queues: Arc<Queues>,
}

/// A task that does not fit.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the task needs {needed} KiB of this node's memory for its specification, files and output, and {free} KiB are free for services named {prefix}*: run fewer or smaller tasks, or raise cofferd's --task-data-memory"
)]
pub(super) struct OverBudget {
    needed: usize,
    free: usize,
    prefix: String,
}

impl Budget {
    pub fn new(bytes: u64) -> Self {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        Self { bytes, used: Arc::default(), queues: Arc::default() }
    }

    /// Returns the bytes that the output of ended tasks may take.
    pub(super) fn for_ended(&self) -> usize {
        self.bytes / ENDED_SHARE
    }

    /// Opens an empty account for a task of a team. For a service that has none, the first word of
    /// its name stands for it.
    pub(super) fn open(&self, team: &str, service: &str) -> Charge {
        let word = || service.split(['-', '_', '.']).next().unwrap_or_default();
        let prefix = if team.is_empty() { word() } else { team }.to_ascii_lowercase();
        let queues = self.queues.of(prefix.clone(), || {
            let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
            Queues { turn: Semaphore::new(1), starts: Semaphore::new(cores.max(STARTS_LEAST)) }
        });
        Charge { budget: self.clone(), prefix, bytes: AtomicUsize::new(0), queues }
    }
}

impl Charge {
    /// Waits behind the team's other tasks, and lets those of other teams run first. So a rotation
    /// for one task waits for one step of a team that has thousands, and not for all of them.
    pub(super) async fn take_turn(&self) {
        let _turn = self.queues.turn.acquire().await;
        tokio::task::yield_now().await;
    }

    /// Waits until the team may start another task. It counts as starting while the result is kept.
    pub(super) async fn begin_start(&self) -> Option<SemaphorePermit<'_>> {
        let start = self.queues.starts.acquire().await.ok();
        self.take_turn().await;
        start
    }

    /// Raises the charge to so many bytes, if the budget has room.
    pub(super) fn raise(&self, bytes: usize) -> Result<(), OverBudget> {
        let used = &mut *self.budget.used.lock();
        let (total, own) = (self.budget.bytes, used.get(&self.prefix).copied().unwrap_or(0));
        let free = (total - self.budget.for_ended()).saturating_sub(used.values().sum());
        let free = free.min((total / PREFIX_SHARE).saturating_sub(own));
        let more = bytes.saturating_sub(self.bytes.load(Ordering::Relaxed));
        if more > free {
            let prefix = self.prefix.clone();
            return Err(OverBudget { needed: more >> 10, free: free >> 10, prefix });
        }
        self.add(used, more);
        Ok(())
    }

    /// Charges a task that is running already, even past the budget.
    pub(super) fn force(&self, bytes: usize) {
        self.add(&mut self.budget.used.lock(), bytes);
    }

    fn add(&self, used: &mut BTreeMap<String, usize>, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        *used.entry(self.prefix.clone()).or_default() += bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut used = self.budget.used.lock();
        let left = used.remove(&self.prefix).unwrap_or(0).saturating_sub(*self.bytes.get_mut());
        if left > 0 {
            used.insert(self.prefix.clone(), left);
        }
    }
}

/// Returns the cost of a task without its files. `value_bytes` counts each of its values once.
pub(super) fn task_cost(spec: &TaskSpec, value_bytes: usize) -> usize {
    let spec_bytes = usize::try_from(spec.memory_bytes()).unwrap_or(usize::MAX);
    RING_BYTES + spec_bytes * SPEC_COPIES + value_bytes * VALUE_COPIES
}

/// Returns the cost of files. With FUSE they share the bytes of their values, except for templates;
/// each of the `copies` in memory has its own.
pub(super) fn files_cost<'a>(files: impl Iterator<Item = &'a File>, copies: usize) -> usize {
    let cost = |file: &File| {
        let copies = copies + usize::from(file.blend != 0);
        (FILE_OVERHEAD + file.content.len() * copies) * FILE_COPIES
    };
    files.map(cost).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_team_with_many_tasks_does_not_keep_another_waiting_for_all_of_them() {
        let (budget, done) = (Budget::new(0), Arc::new(AtomicUsize::new(0)));
        let run = async |charge: Charge, done: Arc<AtomicUsize>| {
            charge.take_turn().await;
            done.fetch_add(1, Ordering::Relaxed)
        };
        let step = |service| tokio::spawn(run(budget.open("", service), Arc::clone(&done)));
        (0..1_000).for_each(|_| drop(step("shop-web")));
        let before = step("bank-web").await.unwrap();
        assert!(before < 100, "it ran after {before} steps");
    }

    #[test]
    fn one_prefix_gets_half_and_all_together_get_what_ended_tasks_leave() {
        let budget = Budget::new(800);
        let [web, api, bank] = ["shop-web", "Shop_api", "bank"].map(|name| budget.open("", name));
        assert_eq!((web.raise(300), web.raise(200), api.raise(100)), (Ok(()), Ok(()), Ok(())));
        assert!(api.raise(101).is_err() && bank.raise(301).is_err());
        assert_eq!(bank.raise(300), Ok(()));
        drop(web);
        assert_eq!(api.raise(400), Ok(()));
        drop((api, bank));
        assert!(budget.used.lock().is_empty());
    }
}
