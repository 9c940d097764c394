//! Follows the opens in this node's tasks, and reports those that change what a task holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::{ServiceId, TaskId};
use coffer_core::limits::HELD_REPORTED_MAX;
use coffer_core::service::TaskSpec;
use coffer_core::service::holder::HolderReport;
use coffer_core::service::task::HeldVersion;
use coffer_fusefs::{OpenObserver, OpenOutcome, OpenRecord, RecordStatus, SubtreeId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::{FileSet, Opened, Switch, TrackedFile, file_key, lineage};
use crate::reports::{RoleReceiver, report_holders};
use crate::task_files::{Files, standby_files};

/// Opens within this time are reported together.
const REPORT_DELAY: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The files of one revision, by key, version and hash of their inputs.
type Revision = BTreeMap<(String, u64, u64), TrackedFile>;

/// The versions that one task has opened.
#[derive(Default)]
pub(crate) struct TaskOpens {
    state: Mutex<TaskState>,
    changed: Notify,
}

#[derive(Default)]
struct TaskState {
    current: Revision,
    previous: Revision,
    opened: Opened,
    /// The versions in the last report that the managers accepted.
    reported: Vec<HeldVersion>,
    /// The task's first process, and whether it is Coffer's init. Health checks start only after
    /// this is known.
    init: Option<(u32, bool)>,
}

/// The opens of all tasks whose files are served through FUSE.
#[derive(Default)]
pub(crate) struct NodeOpens {
    tasks: Mutex<BTreeMap<SubtreeId, (TaskId, Arc<TaskOpens>)>>,
    changed: Notify,
    /// Keeps the reports in order.
    sending: tokio::sync::Mutex<()>,
}

/// The outcome of reporting the opens so far.
#[derive(PartialEq, Eq)]
pub(crate) enum Flushed {
    Stored,
    /// The managers have put off some of the changes, but never a first open.
    Deferred,
    Failed,
}

/// A file system's observer, which passes each open on to the audit log.
pub(crate) struct Observer {
    pub opens: Arc<NodeOpens>,
    pub audit: Arc<dyn OpenObserver>,
}

impl TaskOpens {
    pub(crate) fn decode(json: &[u8]) -> Self {
        let opened = serde_json::from_slice(json).unwrap_or_default();
        Self {
            state: Mutex::new(TaskState { opened, ..TaskState::default() }),
            changed: Notify::new(),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&self.state.lock().opened).expect("the keys are strings")
    }

    pub(crate) fn set_init(&self, pid: u32, spec: &TaskSpec) {
        self.state.lock().init = Some((pid, spec.image.is_none()));
    }

    /// Takes note of files that the task is about to see.
    pub(crate) fn set_files(&self, files: &Files, spec: &TaskSpec, service: Option<ServiceId>) {
        let all: Vec<_> = files.iter().cloned().collect();
        let set =
            FileSet { files: &all, standby: &standby_files(spec), inputs: &files.inputs, service };
        let mut next = Revision::new();
        for file in &all {
            let Some(tracked) = set.track(file) else { continue };
            let key = file_key(&file.object, file.name.as_str());
            next.insert((key, file.version, file.inputs_hash), tracked);
        }

        let state = &mut *self.state.lock();
        state.opened.follow(&Switch::new(state.current.values(), next.values()));
        state.previous = std::mem::replace(&mut state.current, next);
    }

    /// Waits for a change that the supervisor's record lacks, but at least until `earliest`.
    pub(crate) async fn changed(&self, earliest: Instant) {
        sleep_until(earliest).await;
        self.changed.notified().await;
    }

    /// Returns whether the managers would take the task for one that never opened some file.
    pub(crate) fn has_unreported_first_open(&self) -> bool {
        let state = self.state.lock();
        let slot = |held: &HeldVersion| (held.object, held.is_standby);
        let reported: BTreeSet<_> = state.reported.iter().map(slot).collect();
        state.opened.versions(&BTreeSet::new()).iter().any(|held| !reported.contains(&slot(held)))
    }

    fn unreported(&self) -> Option<Vec<HeldVersion>> {
        let state = self.state.lock();
        Some(state.opened.versions(&BTreeSet::new())).filter(|opened| *opened != state.reported)
    }

    /// Records an open, while the caller is still blocked. Returns whether it changes anything.
    fn record(&self, open: &OpenRecord) -> bool {
        let key = (file_key(&open.object, &open.name), open.version, open.inputs_hash);
        let state = &mut *self.state.lock();
        let file = state.current.get(&key).or_else(|| state.previous.get(&key));
        let Some(file) = file.filter(|file| !state.opened.has(file)) else { return false };

        match is_program(open.pid, state.init) {
            Some(true) => state.opened.record(file),
            Some(false) => return false,
            None => state.opened.record_unidentified(file),
        }
        self.changed.notify_one();
        true
    }
}

/// Returns whether a process belongs to the task's program, rather than to a command that runs
/// beside it. Returns `None` if the process cannot be inspected.
fn is_program(pid: u32, init: Option<(u32, bool)>) -> Option<bool> {
    let Some((init, is_ours)) = init else { return Some(true) };
    let lineage = lineage::of(pid, |pid| pid == init)?;
    let is_side_command = is_ours && lineage.iter().any(|process| process.is_side_command_of(init));
    Some(lineage.last()?.pid == init && !is_side_command)
}

impl NodeOpens {
    pub(crate) fn register(&self, tree: SubtreeId, task: TaskId, opens: &Arc<TaskOpens>) {
        self.tasks.lock().insert(tree, (task, Arc::clone(opens)));
        self.check_soon();
    }

    pub(crate) fn forget(&self, tree: SubtreeId) {
        self.tasks.lock().remove(&tree);
    }

    pub(crate) fn check_soon(&self) {
        self.changed.notify_one();
    }

    /// Reports the changes as they happen. Never returns.
    pub(crate) async fn forward(self: Arc<Self>, mut roles: RoleReceiver) {
        loop {
            self.changed.notified().await;
            sleep(REPORT_DELAY).await;
            while self.flush(&mut roles).await != Flushed::Stored {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Reports all changes so far, in batches. Returns `Failed` as soon as a batch cannot be sent,
    /// and `Deferred` if the managers put off any. The next call reports those changes again.
    pub(crate) async fn flush(&self, roles: &mut RoleReceiver) -> Flushed {
        let _turn = self.sending.lock().await;
        let tasks: BTreeMap<_, _> = self.tasks.lock().values().cloned().collect();
        let changes: Vec<_> =
            tasks.iter().filter_map(|(id, opens)| Some((*id, opens.unreported()?))).collect();

        // Size the batches for the task with the most versions, so that none exceeds the limit.
        let max_versions = changes.iter().map(|(_, opened)| opened.len()).fold(1, usize::max);
        let tasks_per_batch = (HELD_REPORTED_MAX / max_versions).max(1);

        let mut outcome = Flushed::Stored;
        for batch in changes.chunks(tasks_per_batch) {
            let report = HolderReport::Tasks(batch.to_vec());
            let Some(receipt) = report_holders(roles, report).await else {
                // It is now unknown what the managers have, so report these tasks again.
                let states = batch.iter().map(|(id, _)| &tasks[id].state);
                states.for_each(|state| state.lock().reported.clear());
                return Flushed::Failed;
            };

            if receipt.is_deferred {
                outcome = Flushed::Deferred;
                continue;
            }
            for (id, opened) in batch {
                tasks[id].state.lock().reported.clone_from(opened);
            }
        }
        outcome
    }
}

impl OpenObserver for Observer {
    fn opened(&self, record: OpenRecord) -> RecordStatus {
        let task = self.opens.tasks.lock().get(&record.subtree).cloned();
        if record.outcome == OpenOutcome::Admitted
            && task.is_some_and(|(_, opens)| opens.record(&record))
        {
            self.opens.check_soon();
        }
        self.audit.opened(record)
    }

    fn save_waiters(&self, waiters: &[u64]) -> bool {
        self.audit.save_waiters(waiters)
    }
}
