//! A worker's assignments, their values in guarded memory, and the channel for reporting task
//! status. They outlive any one session, so tasks keep running with their current values while no
//! manager is reachable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use coffer_core::id::{ServiceId, TaskId};
use coffer_core::labels::Labels;
use coffer_core::limits::WORKER_CALL_MAX;
use coffer_core::service::TaskSpec;
use coffer_core::service::assignment::{Assignment, Assignments};
use coffer_core::state::command::TaskReport;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::assignments::{AssignmentUpdate, Reporter};
use crate::{Values, Work};

#[derive(Default)]
pub struct WorkerAssignments {
    works: watch::Sender<Arc<Work>>,
    /// `None` while there is no session.
    reporter: watch::Sender<Option<Reporter>>,
}

impl WorkerAssignments {
    /// Subscribes to the assignments and their values.
    pub fn works(&self) -> watch::Receiver<Arc<Work>> {
        self.works.subscribe()
    }

    pub fn has(&self, task: TaskId) -> bool {
        self.works.borrow().assignments.contains_key(&task)
    }

    /// Waits for a session, then reports the status of tasks.
    pub async fn report(&self, reports: &[TaskReport]) -> Result<(), String> {
        let sending = async {
            let mut reporter = self.wait_for_reporter().await;
            reporter.report(reports).await.map_err(|status| status.message().to_owned())
        };
        timeout(WORKER_CALL_MAX, sending).await.map_err(|_| "timed out".to_owned())?
    }

    /// Waits for a session, and returns its reporter.
    pub(crate) async fn wait_for_reporter(&self) -> Reporter {
        let mut reporters = self.reporter.subscribe();
        let reporter =
            reporters.wait_for(Option::is_some).await.ok().and_then(|reporter| reporter.clone());
        reporter.expect("the channel stays open, because `self` owns the sender")
    }

    /// Returns the current session's reporter, if there is a session.
    pub(crate) fn reporter(&self) -> Option<Reporter> {
        self.reporter.borrow().clone()
    }

    /// Sets or clears the reporter when a session opens or closes.
    pub(super) fn set_reporter(&self, reporter: Option<Reporter>) {
        self.reporter.send_replace(reporter);
    }

    /// Withdraws all assignments, because this node was removed from the cluster.
    pub(super) fn withdraw(&self) {
        if !self.works.borrow().is_removed {
            self.works.send_replace(Arc::new(Work {
                is_synced: true,
                is_removed: true,
                ..Work::default()
            }));
        }
    }

    /// Applies one part of an assignment update. The update takes effect when its last part
    /// arrives.
    pub(super) fn apply(&self, received: &mut ReceivedAssignments, update: AssignmentUpdate) {
        // A complete update replaces everything that was received before it.
        if update.is_complete {
            *received = ReceivedAssignments::default();
        }

        // In both lists, `None` means that the entry was removed.
        for (task, assignment) in update.tasks {
            match assignment {
                Some(assignment) => {
                    let assignment = received.deduplicate(assignment);
                    received.assignments.insert(task, assignment)
                }
                None => received.assignments.remove(&task),
            };
        }

        for (key, value) in update.values {
            match value {
                Some(value) => received.values.insert(key, value),
                None => received.values.remove(&key),
            };
        }

        if !update.has_more {
            received.forget_unused();
            let assignments = received.assignments.clone();
            let values = Values::Opened(received.values.clone());
            self.works.send_replace(Work::synced(assignments, values));
        }
    }
}

/// The assignments and values received so far in one session.
#[derive(Default)]
pub(super) struct ReceivedAssignments {
    assignments: Assignments,
    values: BTreeMap<coffer_core::service::assignment::ValueKey, crate::Value>,
    /// The labels and specifications of each service, so that its tasks share one copy.
    shared: BTreeMap<ServiceId, (Labels, Vec<Weak<TaskSpec>>)>,
}

impl ReceivedAssignments {
    /// Deduplicates the large parts of an assignment by reusing equal ones that are already in
    /// memory.
    fn deduplicate(&mut self, mut assignment: Assignment) -> Assignment {
        let Some(facts) = assignment.facts.as_mut().map(Arc::make_mut) else { return assignment };
        let (labels, specs) = self.shared.entry(facts.service).or_default();
        if *labels != facts.labels {
            labels.clone_from(&facts.labels);
        }
        facts.labels = labels.clone();
        if let Some(spec) = &mut assignment.spec {
            specs.retain(|existing| existing.strong_count() > 0);
            match specs.iter().filter_map(Weak::upgrade).find(|existing| existing == spec) {
                Some(existing) => *spec = existing,
                None => specs.push(Arc::downgrade(spec)),
            }
        }
        assignment
    }

    fn forget_unused(&mut self) {
        let facts = self.assignments.values().filter_map(|task| task.facts.as_ref());
        let used: BTreeSet<_> = facts.map(|facts| facts.service).collect();
        self.shared.retain(|service, _| used.contains(service));
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::service::assignment::TaskMetadata;
    use coffer_core::service::task::TaskState;
    use coffer_core::time::Timestamp;

    use super::*;

    #[test]
    fn tasks_of_a_service_share_one_spec() {
        let mut received = ReceivedAssignments::default();
        let [first, second] = [1, 2].map(|slot| {
            let service = ServiceId::from_entropy([1; 17]);
            let labels = Labels::default();
            received.deduplicate(Assignment {
                volume: None,
                spec: Some(Arc::default()),
                facts: Some(Arc::new(TaskMetadata {
                    service,
                    service_name: "web".into(),
                    labels,
                    slot,
                    team: String::new(),
                })),
                desired: TaskState::Running,
                reached: TaskState::Assigned,
                versions: Vec::new(),
                seen: 0,
                changed_at: Timestamp::default(),
                certificates_revision: 0,
            })
        });
        assert!(Arc::ptr_eq(&first.spec.unwrap(), &second.spec.unwrap()));
    }
}
