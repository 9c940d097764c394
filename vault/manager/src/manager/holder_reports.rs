//! Stores the nodes' reports on their holders in batches, so that the number of log entries depends
//! on how long a rotation takes, and not on how many programs open its version.

use std::collections::VecDeque;
use std::time::Duration;

use coffer_core::id::NodeId;
use coffer_core::limits::HELD_REPORTED_MAX;
use coffer_core::service::holder::HolderReport;
use coffer_core::state::command::{Action, ServiceAction};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::{CallError, Manager};

/// After a burst, batches that are not full are stored at this interval.
const INTERVAL: Duration = Duration::from_secs(1);
const BURST: u32 = 30;

struct QueuedReport {
    node: NodeId,
    report: HolderReport,
    weight: usize,
    stored: oneshot::Sender<()>,
}

#[derive(Default)]
pub(super) struct ReportQueue {
    queued: parking_lot::Mutex<VecDeque<QueuedReport>>,
    /// Held by the caller that stores the next batch. Contains when a whole burst is allowed again.
    writer: tokio::sync::Mutex<Option<Instant>>,
}

impl ReportQueue {
    fn is_full(&self) -> bool {
        self.queued.lock().iter().map(|queued| queued.weight).sum::<usize>() >= HELD_REPORTED_MAX
    }

    fn take_batch(&self) -> (Vec<(NodeId, HolderReport)>, Vec<oneshot::Sender<()>>) {
        let mut queue = self.queued.lock();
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

    /// Stores the result of `filter_holder_report`, and returns the volumes whose consumers the node
    /// may restart now.
    pub async fn store_holder_report(
        &self,
        node: NodeId,
        report: Option<HolderReport>,
    ) -> Result<Vec<String>, CallError> {
        if let Some(report) = report {
            while !self.store_in_batch(node, report.clone()).await? {}
        }
        Ok(self.read().await?.state.restart_turns(node))
    }

    /// Returns `false` if another caller took the report, and then failed or gave up.
    async fn store_in_batch(&self, node: NodeId, report: HolderReport) -> Result<bool, CallError> {
        let queue = &self.holder_reports;
        let (stored, mut outcome) = oneshot::channel();
        queue.queued.lock().retain(|queued| !queued.stored.is_closed());
        queue.queued.lock().push_back(QueuedReport {
            node,
            weight: report.weight(),
            report,
            stored,
        });
        loop {
            let mut refilled_at = tokio::select! {
                biased;
                outcome = &mut outcome => return Ok(outcome.is_ok()),
                writer = queue.writer.lock() => writer,
            };
            if !queue.is_full() {
                wait_for_turn(&mut refilled_at).await;
            }
            let (reports, callers) = queue.take_batch();
            self.act(Action::Service(ServiceAction::ReportHolders(reports))).await?;
            for caller in callers {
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
