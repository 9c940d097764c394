//! A single budget for all the memory that this daemon holds for tasks: their specs, values, files
//! and output. The tasks' own processes are limited by `--tasks-memory` instead. This module also
//! shares the agent's thread fairly between teams.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use coffer_core::number::saturate;
use coffer_core::service::TaskSpec;
use coffer_fusefs::File;
use coffer_os::per_key::PerKey;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::logs::RING_BYTES;

/// The output of finished tasks gets `1 / ENDED_SHARE` of the budget.
const ENDED_SHARE: usize = 8;
/// Services that share a prefix (their team, or the first word of their name) may together use at
/// most `1 / PREFIX_SHARE` of the budget.
const PREFIX_SHARE: usize = 2;
/// The old files that a volume's holders keep open may use `1 / PINNED_SHARE` of the budget, and no
/// more than `PINNED_BYTES_MAX`.
const PINNED_SHARE: usize = 8;
const PINNED_BYTES_MAX: usize = 64 << 20;
/// The number of copies of a task's spec to charge for. This daemon, its supervisor and the task's
/// helpers each hold the spec, in several forms.
const SPEC_COPIES: usize = 8;
/// The number of copies of a value to charge for. Both this daemon and the supervisor hold the
/// current and the previous version.
const VALUE_COPIES: usize = 4;
/// The number of copies of a file to charge for: the current revision and the previous one.
const FILE_COPIES: usize = 2;
/// The memory that the supervisor's record needs for a certificate's current and previous files.
const SAVED_CERTIFICATE_BYTES: usize = 16 << 10;
/// The memory reserved for a certificate when its task starts, so that a full budget does not block
/// a renewal with a longer chain or a second root.
pub(super) const CERTIFICATE_HEADROOM_BYTES: usize = 32 << 10;

/// The number of tasks that a team may start concurrently. On a machine with more cores than this,
/// the number of cores is used instead.
const CONCURRENT_STARTS_MIN: usize = 2;

/// A node's memory budget for task data. Clones share the same budget.
#[derive(Clone)]
pub struct Budget {
    bytes: usize,
    /// The bytes in use, by service prefix.
    used: Arc<Mutex<BTreeMap<String, usize>>>,
    queues: Arc<PerKey<String, Queues>>,
}

/// The queues that the tasks of one prefix share.
struct Queues {
    turn: Semaphore,
    starts: Semaphore,
}

/// One task's share of the budget. It only grows, and is released on drop.
pub(super) struct Charge {
    budget: Budget,
    prefix: String,
    bytes: AtomicUsize,
    queues: Arc<Queues>,
}

/// The error for a task that does not fit in the budget.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "it needs {needed} KiB of this node's memory for its specification, files and output, but only {free} KiB are free for the names {prefix}*: use fewer or smaller tasks and volumes, or raise cofferd's --task-data-memory"
)]
pub(super) struct OverBudget {
    needed: usize,
    free: usize,
    prefix: String,
}

impl Budget {
    pub fn new(bytes: u64) -> Self {
        let bytes = saturate::<usize>(bytes);
        Self { bytes, used: Arc::default(), queues: Arc::default() }
    }

    /// Returns the bytes reserved for the output of finished tasks.
    pub(super) fn finished_task_reserve(&self) -> usize {
        self.bytes / ENDED_SHARE
    }

    /// Creates an empty charge for a task. The charge counts against the service's team or, if it
    /// has no team, against the first word of the service's name.
    pub(super) fn new_charge(&self, team: &str, service: &str) -> Charge {
        let first_word = || service.split(['-', '_', '.']).next().unwrap_or_default();
        let prefix = if team.is_empty() { first_word() } else { team }.to_ascii_lowercase();
        let queues = self.queues.get_or_create(prefix.clone(), || {
            let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
            Queues {
                turn: Semaphore::new(1),
                starts: Semaphore::new(cores.max(CONCURRENT_STARTS_MIN)),
            }
        });
        Charge { budget: self.clone(), prefix, bytes: AtomicUsize::new(0), queues }
    }
}

impl Charge {
    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Waits behind the team's other tasks, and yields to other teams. This way, a team with
    /// thousands of tasks delays another team's rotation by one step instead of thousands.
    pub(super) async fn wait_for_turn(&self) {
        let _turn = self.queues.turn.acquire().await;
        tokio::task::yield_now().await;
    }

    /// Waits until the team may start another task. The task counts as starting until the permit is
    /// dropped.
    pub(super) async fn acquire_start_permit(&self) -> Option<SemaphorePermit<'_>> {
        let permit = self.queues.starts.acquire().await.ok();
        self.wait_for_turn().await;
        permit
    }

    /// Raises the charge to `bytes` if the budget has room.
    pub(super) fn raise(&self, bytes: usize) -> Result<(), OverBudget> {
        let used = &mut *self.budget.used.lock();
        let total = self.budget.bytes;
        let prefix_used = used.get(&self.prefix).copied().unwrap_or(0);
        let free =
            (total - self.budget.finished_task_reserve()).saturating_sub(used.values().sum());
        let free = free.min((total / PREFIX_SHARE).saturating_sub(prefix_used));
        let extra = bytes.saturating_sub(self.bytes.load(Ordering::Relaxed));
        if extra > free {
            let prefix = self.prefix.clone();
            return Err(OverBudget { needed: extra >> 10, free: free >> 10, prefix });
        }
        self.add(used, extra);
        Ok(())
    }

    /// Returns a separate charge to the same team for the old files that a volume's holders keep
    /// open, and whether they are within the limit.
    pub(super) fn for_pinned_files(&self, bytes: usize) -> (Self, bool) {
        let charge = self.budget.new_charge(&self.prefix, "");
        let fits = bytes <= self.pinned_limit() && charge.raise(bytes).is_ok();
        if !fits {
            charge.force_charge(bytes);
        }
        (charge, fits)
    }

    pub(super) fn pinned_limit(&self) -> usize {
        (self.budget.bytes / PINNED_SHARE).min(PINNED_BYTES_MAX)
    }

    /// Charges for a task that is already running, even if that exceeds the budget.
    pub(super) fn force_charge(&self, bytes: usize) {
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
        let remaining =
            used.remove(&self.prefix).unwrap_or(0).saturating_sub(*self.bytes.get_mut());
        if remaining > 0 {
            used.insert(self.prefix.clone(), remaining);
        }
    }
}

/// Returns the cost of a task without its files. `value_bytes` counts each of its values once.
pub(super) fn task_cost(spec: &TaskSpec, value_bytes: usize) -> usize {
    let spec_bytes = saturate::<usize>(spec.memory_bytes());
    let certificate_bytes = spec.certificates.len() * SAVED_CERTIFICATE_BYTES;
    RING_BYTES + spec_bytes * SPEC_COPIES + value_bytes * VALUE_COPIES + certificate_bytes
}

/// Returns the cost of a volume without its files. It has no output, and no copy in the supervisor.
pub(super) fn volume_cost(spec: &TaskSpec, value_bytes: usize) -> usize {
    let spec_bytes = saturate::<usize>(spec.memory_bytes());
    (spec_bytes + value_bytes) * FILE_COPIES
        + spec.certificates.len() * 2 * CERTIFICATE_HEADROOM_BYTES
}

/// Returns the memory cost of files. A FUSE file shares its value's bytes, unless it was rendered
/// from a template. `copies` is the number of in-memory file systems that hold their own copy of
/// each file.
pub(super) fn files_cost<'a>(files: impl Iterator<Item = &'a File>, copies: usize) -> usize {
    let cost = |file: &File| {
        let copies = copies + usize::from(file.inputs_hash != 0);
        // One page covers the file's FUSE nodes, or the minimum size of an in-memory file.
        (rustix::param::page_size() + file.content.len() * copies) * FILE_COPIES
    };
    files.map(cost).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_team_does_not_starve_another_team() {
        let budget = Budget::new(0);
        let finished = Arc::new(AtomicUsize::new(0));
        let run = async |charge: Charge, finished: Arc<AtomicUsize>| {
            charge.wait_for_turn().await;
            finished.fetch_add(1, Ordering::Relaxed)
        };
        let step =
            |service| tokio::spawn(run(budget.new_charge("", service), Arc::clone(&finished)));
        (0..1_000).for_each(|_| drop(step("shop-web")));
        let steps_before = step("bank-web").await.unwrap();
        assert!(steps_before < 100, "the other team waited for {steps_before} steps");
    }

    #[test]
    fn prefix_and_total_limits_are_enforced() {
        let budget = Budget::new(800);
        let [web, api, bank] =
            ["shop-web", "Shop_api", "bank"].map(|name| budget.new_charge("", name));
        assert_eq!((web.raise(300), web.raise(200), api.raise(100)), (Ok(()), Ok(()), Ok(())));
        assert!(api.raise(101).is_err() && bank.raise(301).is_err());
        assert_eq!(bank.raise(300), Ok(()));
        drop(web);
        assert_eq!(api.raise(400), Ok(()));
        drop((api, bank));
        assert!(budget.used.lock().is_empty());
    }
}
