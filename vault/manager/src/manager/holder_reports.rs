//! Stores the nodes' reports on their holders in batches, so that the number of log entries does
//! not depend on how many programs open a new version.

use std::collections::VecDeque;
use std::time::Duration;

use coffer_core::id::NodeId;
use coffer_core::limits::HELD_REPORTED_MAX;
use coffer_core::service::holder::{HolderReport, Receipt};
use coffer_core::state::command::{Action, ServiceAction};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{CallError, Manager};

/// After a burst, batches that are not full are stored at this interval.
const INTERVAL: Duration = Duration::from_secs(1);
const BURST: u32 = 30;
/// After this many batches, those that only say that stale programs have caught up with a rotation
/// are stored at growing intervals. An hour of such reports then takes fewer than 100 entries.
const CATCH_UP_BURST: u32 = 40;
const CATCH_UP_INTERVAL_MAX: Duration = Duration::from_mins(2);
/// How long such a batch collects reports. Nodes repeat a deferred report more often than this.
const COLLECTION: Duration = Duration::from_secs(3);

/// The pace of the reports that stale programs have caught up.
#[derive(Default)]
struct CatchUpPace {
    /// The log index of the latest rotation that they concern.
    rotation: u64,
    batches: u32,
    interval: Duration,
    next_at: Option<Instant>,
}

impl CatchUpPace {
    /// Returns when a report may be stored. A new rotation starts with a whole burst.
    fn due_at(&mut self, rotation: u64, now: Instant) -> Instant {
        if rotation > self.rotation {
            *self = Self { rotation, ..Self::default() };
        }
        self.next_at.unwrap_or(now)
    }

    fn count_batch(&mut self, now: Instant) {
        self.batches = self.batches.saturating_add(1);
        if self.batches >= CATCH_UP_BURST {
            self.interval = (self.interval * 5 / 4).clamp(INTERVAL, CATCH_UP_INTERVAL_MAX);
            self.next_at = Some(now + self.interval);
        }
    }
}

struct QueuedReport {
    node: NodeId,
    report: HolderReport,
    weight: usize,
    stored: oneshot::Sender<()>,
}

impl QueuedReport {
    fn is_awaited(&self) -> bool {
        !self.stored.is_closed()
    }
}

#[derive(Default)]
pub(super) struct ReportQueue {
    queued: parking_lot::Mutex<VecDeque<QueuedReport>>,
    /// Held by the caller that stores the next batch. Contains when a whole burst is allowed again.
    writer: tokio::sync::Mutex<Option<Instant>>,
    catch_up: parking_lot::Mutex<CatchUpPace>,
}

impl ReportQueue {
    fn push(&self, report: QueuedReport) {
        let mut queue = self.queued.lock();
        // A sweep for every report would take quadratic time when all nodes report a rotation.
        if queue.len().is_power_of_two() {
            queue.retain(QueuedReport::is_awaited);
        }
        queue.push_back(report);
    }

    fn is_full(&self) -> bool {
        let queue = self.queued.lock();
        let awaited = queue.iter().filter(|queued| queued.is_awaited());
        awaited.map(|queued| queued.weight).sum::<usize>() >= HELD_REPORTED_MAX
    }

    fn take_batch(&self) -> (Vec<(NodeId, HolderReport)>, Vec<oneshot::Sender<()>>) {
        let mut queue = self.queued.lock();
        queue.retain(QueuedReport::is_awaited);
        let mut weight = 0;
        let fitting = queue.iter().take_while(|queued| {
            weight += queued.weight;
            weight <= HELD_REPORTED_MAX
        });
        let count = fitting.count().max(1).min(queue.len());
        queue.drain(..count).map(|queued| ((queued.node, queued.report), queued.stored)).unzip()
    }
}

impl Manager {
    /// Returns the part of a node's report that must be stored, if it contains anything new.
    pub async fn filter_holder_report(
        &self,
        node: NodeId,
        report: HolderReport,
    ) -> Result<Option<HolderReport>, CallError> {
        Ok(self.read().await?.state.filter_holder_report(node, report, self.now()))
    }

    /// Stores or defers the result of `filter_holder_report`.
    pub async fn store_holder_report(
        &self,
        node: NodeId,
        report: Option<HolderReport>,
    ) -> Result<Receipt, CallError> {
        if let Some(report) = report {
            let rotation = self.read().await?.state.caught_up_with(node, &report);
            let now = Instant::now();
            let due_at =
                rotation.map(|index| self.holder_reports.catch_up.lock().due_at(index, now));
            if due_at.is_some_and(|due_at| due_at > now + COLLECTION) {
                return Ok(Receipt { is_deferred: true, ..Receipt::default() });
            }
            while !self.store_in_batch(node, report.clone(), due_at).await? {}
        }
        Ok(self.read().await?.state.receipt(node))
    }

    /// Queues a report and waits until it is stored.
    ///
    /// Returns `false` if another caller took the report, and then failed or gave up. Before
    /// `due_at`, the report is only stored along with another caller's.
    async fn store_in_batch(
        &self,
        node: NodeId,
        report: HolderReport,
        due_at: Option<Instant>,
    ) -> Result<bool, CallError> {
        let queue = &self.holder_reports;
        // Whoever stores the report sends on `stored`, or drops it after a failure.
        let (stored, mut outcome) = oneshot::channel();
        queue.push(QueuedReport { node, weight: report.weight(), report, stored });

        // A report that is not due yet may still be picked up by another caller's batch.
        if let Some(due_at) = due_at
            && let Ok(result) = timeout_at(due_at, &mut outcome).await
        {
            return Ok(result.is_ok());
        }

        // Whichever caller holds the writer lock stores a batch for all. Repeat until this report
        // has been part of one.
        loop {
            let mut writer = tokio::select! {
                // Check the outcome first, so that no batch is written for a stored report.
                biased;
                result = &mut outcome => return Ok(result.is_ok()),
                writer = queue.writer.lock() => writer,
            };

            // A full batch is stored at once. Any other is paced, so that more reports can join it.
            if !queue.is_full() {
                wait_for_turn(&mut writer).await;
            }
            // A due time marks a catch-up report, which says that programs are no longer stale.
            if due_at.is_some() {
                queue.catch_up.lock().count_batch(Instant::now());
            }

            let (reports, callers) = queue.take_batch();
            self.act(Action::Service(ServiceAction::ReportHolders(reports))).await?;
            for caller in callers {
                // The caller may have given up in the meantime.
                caller.send(()).ok();
            }
        }
    }
}

async fn wait_for_turn(refilled_at: &mut Option<Instant>) {
    let now = Instant::now();
    let debt = refilled_at.map_or(Duration::ZERO, |time| time.duration_since(now));
    if let Some(delay) = debt.checked_sub(INTERVAL * BURST) {
        sleep_until(now + delay).await;
    }
    *refilled_at = Some(now + debt + INTERVAL);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_of_catching_up_takes_under_100_batches() {
        let mut pace = CatchUpPace::default();
        let mut now = Instant::now();
        let end = now + Duration::from_hours(1);
        while now < end {
            now = pace.due_at(7, now);
            pace.count_batch(now);
            assert!(pace.batches < 100);
        }
        assert_eq!(pace.due_at(6, now), now + CATCH_UP_INTERVAL_MAX);
        assert_eq!(pace.due_at(8, now), now);
    }
}
