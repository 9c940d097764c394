//! The task table and its indexes.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::id::{NodeId, ObjectId, ServiceId, TaskId};
use crate::service::task::{HeldVersion, Task};
use crate::state::HeldCount;

/// All tasks, indexed by ID, service and node.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    by_id: OrdMap<TaskId, Arc<Task>>,
    /// The tasks, ordered by service and slot. Invariant: this index and `by_node` each have one
    /// entry per task.
    by_service: OrdSet<(ServiceId, u64, TaskId)>,
    by_node: OrdSet<(NodeId, TaskId)>,
    /// The tasks for which `Task::is_receiving` is true.
    receiving: OrdSet<(ServiceId, NodeId, TaskId)>,
    /// The number of each service's tasks that hold each version. Invariant: the counts match
    /// `by_id` and are never 0.
    held: OrdMap<(ObjectId, u32, ServiceId), u64>,
}

impl Tasks {
    pub fn get(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.by_id.get(&id)
    }

    /// Returns all tasks, ordered by ID.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.by_id.values()
    }

    /// Returns a service's tasks.
    pub fn of_service(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        let first = (service, 0, TaskId::from(ObjectId::MIN));
        let ids = self.by_service.range(first..).take_while(move |(id, ..)| *id == service);
        ids.filter_map(|(.., task)| self.by_id.get(task))
    }

    /// Returns a service's tasks that have not ended, including those that have not started yet.
    pub(in crate::state) fn live(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        self.of_service(service).filter(|task| !task.status.state.has_ended())
    }

    /// Returns the tasks in one slot of a service.
    pub fn of_slot(&self, service: ServiceId, slot: u64) -> impl Iterator<Item = &Arc<Task>> {
        let first = (service, slot, TaskId::from(ObjectId::MIN));
        let is_in_slot = move |(task_service, task_slot, _): &&(ServiceId, u64, TaskId)| {
            (*task_service, *task_slot) == (service, slot)
        };
        let ids = self.by_service.range(first..).take_while(is_in_slot);
        ids.filter_map(|(.., task)| self.by_id.get(task))
    }

    /// Returns the tasks on a node.
    pub fn on_node(&self, node: NodeId) -> impl Iterator<Item = &Arc<Task>> {
        let first = (node, TaskId::from(ObjectId::MIN));
        let ids = self.by_node.range(first..).take_while(move |(id, _)| *id == node);
        ids.filter_map(|(_, task)| self.by_id.get(task))
    }

    /// Returns whether one of a service's tasks on a node matches.
    pub(crate) fn any_on_node(
        &self,
        service: ServiceId,
        node: NodeId,
        matches: impl Fn(&Task) -> bool,
    ) -> bool {
        // Either index has all of them, so the shorter one ends the search.
        let pairs = self.of_service(service).zip(self.on_node(node));
        pairs
            .flat_map(<[_; 2]>::from)
            .any(|task| task.service == service && task.node == node && matches(task))
    }

    /// Returns whether one of a service's tasks on a node may be sent new values. This is asked
    /// whenever a task ends, so it must not search through those that have ended before.
    pub(in crate::state) fn any_receiving(&self, service: ServiceId, node: NodeId) -> bool {
        let first = (service, node, TaskId::from(ObjectId::MIN));
        self.receiving.get_next(&first).is_some_and(|next| (next.0, next.1) == (service, node))
    }

    /// Returns the number of tasks.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns whether there are no tasks.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Inserts a task, replacing any with the same ID. A task's service, slot and node never
    /// change.
    pub(in crate::state) fn insert(&mut self, task: Task) {
        self.by_service.insert((task.service, task.slot, task.id));
        self.by_node.insert((task.node, task.id));
        if task.is_receiving() {
            self.receiving.insert((task.service, task.node, task.id));
        } else {
            self.receiving.remove(&(task.service, task.node, task.id));
        }

        let task = Arc::new(task);
        let before = self.by_id.insert(task.id, Arc::clone(&task));
        if before
            .as_ref()
            .is_some_and(|before| before.held == task.held && before.opened == task.opened)
        {
            return;
        }
        for held in HeldVersion::distinct(&task.in_use()) {
            let count = self.held.entry((held.object, held.version, task.service)).or_default();
            *count = count.saturating_add(1);
        }
        if let Some(before) = before {
            self.release_held(&before);
        }
    }

    /// Decrements the holder count of each version that a removed or replaced task held.
    fn release_held(&mut self, task: &Task) {
        for held in HeldVersion::distinct(&task.in_use()) {
            let key = (held.object, held.version, task.service);
            match self.held.get(&key).map_or(0, |count| count.saturating_sub(1)) {
                0 => self.held.remove(&key),
                remaining => self.held.insert(key, remaining),
            };
        }
    }

    /// Returns how many tasks of each service hold each version of an object, ordered by version
    /// and then by service.
    pub(in crate::state) fn held_counts(
        &self,
        object: ObjectId,
    ) -> impl Iterator<Item = HeldCount> {
        let first = (object, 0, ServiceId::from(ObjectId::MIN));
        let held = self.held.range(first..).take_while(move |((id, ..), _)| *id == object);
        held.map(|((_, version, service), tasks)| HeldCount {
            version: *version,
            service: *service,
            tasks: *tasks,
        })
    }

    pub(in crate::state) fn remove(&mut self, id: TaskId) {
        if let Some(task) = self.by_id.remove(&id) {
            self.release_held(&task);
            self.by_service.remove(&(task.service, task.slot, id));
            self.by_node.remove(&(task.node, id));
            self.receiving.remove(&(task.service, task.node, id));
        }
    }
}
