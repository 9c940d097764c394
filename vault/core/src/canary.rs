//! What becomes of new versions that only some tasks read: all get them if those do well, and none if one does not.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::ObjectId;
use crate::service::{Follow, RestartCondition, Service, TaskSpec};
use crate::state::State;
use crate::task::{Held, Task, TaskState};
use crate::time::Timestamp;
use crate::versioned::{Class, Version, VersionLabel, VersionRef, Versioned};

/// How far a canary is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// Its tasks have it, and have done well for long enough.
    Well,
    Wait,
    /// One of them failed.
    Failed,
}

/// Objects that were rotated as one, and what they are to be activated to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub class: Class,
    pub verdict: Verdict,
    pub targets: Vec<(ObjectId, VersionRef)>,
}

/// Since when all tasks that try a version have it, as far as this manager saw.
#[derive(Debug, Default)]
pub struct Watched(BTreeMap<(ObjectId, u32), Timestamp>);

/// By class and the moment at which they were rotated.
type Together = BTreeMap<(Class, Timestamp), Vec<(ObjectId, Verdict)>>;

/// Decides what there is to decide now.
pub fn decide(state: &State, now: Timestamp, watched: &mut Watched) -> Vec<Decision> {
    let (mut together, mut known) = (Together::new(), std::mem::take(watched));
    for class in [Class::Secret, Class::Config] {
        for object in state.canaries(class) {
            let Some(version) = object.pending() else { continue };
            let key = (object.id, version.number);
            let trial = Trial { state, object, version };
            let (mut verdict, monitor_ns) = trial.verdict();
            let since = known.0.remove(&key).unwrap_or(now);
            let is_early = now < since.plus(monitor_ns);
            if verdict == Verdict::Well {
                watched.0.insert(key, since);
            }
            if verdict == Verdict::Well && is_early {
                verdict = Verdict::Wait;
            }
            together.entry((class, version.created_at)).or_default().push((object.id, verdict));
        }
    }
    let decisions = together.into_iter().map(|((class, _), objects)| {
        // What was rotated as one goes on or back as one.
        let verdict = objects.iter().map(|(_, verdict)| *verdict).max().unwrap_or(Verdict::Wait);
        // Labels, not numbers: somebody may have decided otherwise in this moment.
        let is_well = verdict == Verdict::Well;
        let label = if is_well { VersionLabel::pending() } else { VersionLabel::current() };
        let target = |(id, _): &(ObjectId, _)| (*id, VersionRef::Label(label.clone()));
        Decision { class, verdict, targets: objects.iter().map(target).collect() }
    });
    decisions.filter(|decision| decision.verdict != Verdict::Wait).collect()
}

/// A version that some tasks try.
struct Trial<'a> {
    state: &'a State,
    object: &'a Versioned,
    version: &'a Version,
}

impl Trial<'_> {
    /// How its tasks do, and for how long they are to do well.
    fn verdict(&self) -> (Verdict, u64) {
        let services = self.state.services().iter();
        let verdicts = services.map(|service| {
            let verdict = self.of_service(service);
            (verdict, verdict.map_or(0, |_| service.spec.update.monitor_ns))
        });
        verdicts.fold((Verdict::Well, 0), |(worst, most), (verdict, monitor_ns)| {
            (verdict.map_or(worst, |verdict| worst.max(verdict)), most.max(monitor_ns))
        })
    }

    fn is_followed(&self, task: &TaskSpec) -> bool {
        let current = VersionRef::Label(VersionLabel::current());
        let mut grants = task.grants.iter().filter(|grant| grant.object == self.object.id);
        matches!(task.follow, Follow::Live(_))
            && grants.any(|grant| grant.is_file() && grant.version == current)
    }

    /// Nothing if the service has no part in it.
    fn of_service(&self, service: &Service) -> Option<Verdict> {
        let is_wanted = self.is_followed(&service.spec.task);
        let has_part = is_wanted || service.former.values().any(|task| self.is_followed(task));
        if !has_part || service.spec.is_job() {
            return None;
        }
        let count = self.object.canary;
        let first = self.state.first_nodes(service.id, count);
        let slots = self.state.first_slots(service.id, count);
        let tasks = self.state.tasks().of_service(service.id).filter(|task| {
            let is_first =
                if task.slot > 0 { slots.contains(&task.slot) } else { first.contains(&task.node) };
            // One that is to end has a successor, wherever it is.
            let is_leaving = task.desired > TaskState::Running && !task.status.state.has_ended();
            let spec = self.state.task_spec(task);
            is_first && !is_leaving && spec.is_some_and(|spec| self.is_followed(spec))
        });
        let (mut worst, mut trying) = (Verdict::Well, BTreeSet::new());
        for task in tasks {
            let verdict = self.of_task(service, task);
            worst = worst.max(verdict.unwrap_or(Verdict::Well));
            if verdict == Some(Verdict::Well) {
                trying.insert((task.slot, task.node));
            }
        }
        let spec = &service.spec;
        let slots = slots.into_iter().filter(|slot| *slot <= spec.replicas);
        let wanted = if spec.is_global() { first.len() } else { slots.count() };
        let is_missing = is_wanted && trying.len() < wanted;
        Some(if is_missing { worst.max(Verdict::Wait) } else { worst })
    }

    /// Nothing if the task says nothing of the version.
    fn of_task(&self, service: &Service, task: &Task) -> Option<Verdict> {
        let (state, at) = (task.status.state, task.status.at);
        let goes_on = service.spec.restart.condition == RestartCondition::Always;
        let has_failed = [TaskState::Failed, TaskState::Rejected].contains(&state)
            || state == TaskState::Complete && goes_on;
        let held = Held { object: self.object.id, version: self.version.number };
        if has_failed {
            (at >= self.version.created_at).then_some(Verdict::Failed)
        } else if state.has_ended() {
            (state == TaskState::Complete).then_some(Verdict::Well)
        } else if state < TaskState::Running {
            Some(Verdict::Wait)
        } else if task.held.contains(&held) {
            Some(Verdict::Well)
        } else if task.seen >= self.object.meta.version_index {
            // It was to take it, and could not.
            Some(Verdict::Failed)
        } else {
            Some(Verdict::Wait)
        }
    }
}
