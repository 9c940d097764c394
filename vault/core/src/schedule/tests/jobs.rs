//! Tests of jobs. Completed work is not run again unless the job is updated.

use super::*;
use crate::service::{RestartCondition, RestartPolicy, SpecError, UpdateRules};
use crate::state::command::NodeAction;

const LATER: u64 = 1_000 * SECOND;

fn job(replicas: u64, max_concurrent: u64) -> ServiceSpec {
    ServiceSpec { mode: Mode::ReplicatedJob, replicas, max_concurrent, ..spec("web") }
}

impl Bench {
    /// Returns the tasks that have not exited, ordered by slot.
    fn running(&self) -> Vec<(u64, TaskId)> {
        let live = self.state.tasks().iter().filter(|task| !task.status.state.has_ended());
        let mut live: Vec<_> = live.map(|task| (task.slot, task.id)).collect();
        live.sort_unstable();
        live
    }

    fn running_slots(&self) -> Vec<u64> {
        self.running().into_iter().map(|(slot, _)| slot).collect()
    }

    fn end_all(&mut self, ns: u64, state: TaskState) {
        for (_, task) in self.running() {
            self.report(ns, task, state);
        }
        self.settle(ns);
    }

    fn job(&self) -> &Service {
        self.state.services().get(Self::service().object()).unwrap()
    }

    /// Returns the numbers of wanted, completed and failed slots.
    fn counts(&self) -> [u64; 3] {
        let JobProgress { desired, completed, failed } = JobProgress::of(&self.state, self.job());
        [desired, completed, failed]
    }
}

#[test]
fn job_completes_every_slot_within_its_concurrency_limit() {
    let mut bench = Bench::with(2, job(5, 2));
    bench.settle(0);
    for (slots, completed) in [(&[1, 2][..], 0), (&[3, 4], 2), (&[5], 4), (&[], 5)] {
        assert_eq!((bench.running_slots(), bench.counts()), (slots.to_vec(), [5, completed, 0]));
        let now = Timestamp::from_nanos(LATER);
        assert_eq!(service_problems(&bench.state, now), ServiceProblems::default(), "{slots:?}");
        bench.converge(SECOND);
        bench.end_all(SECOND, TaskState::Complete);
    }
    assert_eq!(bench.settle(LATER), Plan::default());
    assert_eq!(bench.state.tasks().len(), 5);
}

#[test]
fn failed_slot_counts_as_running_until_retries_run_out() {
    let restart = RestartPolicy { attempts_max: 1, ..RestartPolicy::default() };
    let mut bench = Bench::with(1, ServiceSpec { restart, ..job(2, 1) });
    bench.settle(0);
    bench.end_all(0, TaskState::Failed);
    assert_eq!((bench.running_slots(), bench.counts()), (vec![], [2, 0, 0]));
    bench.settle(LATER);
    assert_eq!(bench.running_slots(), [1]);
    bench.end_all(LATER, TaskState::Failed);
    assert_eq!((bench.running_slots(), bench.counts()), (vec![2], [2, 0, 1]));
}

#[test]
fn update_reruns_a_job_even_without_changes() {
    let mut bench = Bench::with(1, job(2, 1));
    bench.settle(0);
    bench.end_all(0, TaskState::Complete);
    let before = bench.running();
    bench.update(SECOND, |spec| spec);
    bench.settle(SECOND);
    assert_eq!((bench.running(), bench.counts()), (before, [2, 0, 0]), "never two at once");
    bench.converge(SECOND);
    assert_eq!((bench.running_slots(), bench.job().update.clone()), (vec![1], None));
}

#[test]
fn global_job_does_not_rerun_on_a_returning_node() {
    let mut bench = Bench::with(2, ServiceSpec { mode: Mode::GlobalJob, ..job(0, 0) });
    bench.settle(0);
    assert_eq!(bench.running_slots(), [0, 0]);
    bench.end_all(0, TaskState::Complete);
    for availability in [Availability::Drain, Availability::Active] {
        bench.set_availability(1, availability);
        bench.settle(LATER);
        assert_eq!((bench.running(), bench.counts()), (vec![], [2, 2, 0]), "{availability:?}");
    }
}

#[test]
fn draining_reschedules_job_task_even_if_restarts_disabled() {
    let restart = RestartPolicy { condition: RestartCondition::Never, ..RestartPolicy::default() };
    let mut bench = Bench::with(2, ServiceSpec { restart, ..job(2, 0) });
    bench.converge(0);
    bench.set_availability(1, Availability::Drain);
    bench.converge(SECOND);
    assert_eq!((bench.running_slots(), bench.counts()), (vec![1, 2], [2, 0, 0]));
}

#[test]
fn completed_slots_do_not_rerun_after_a_restore() {
    let mut bench = Bench::with(1, job(2, 1));
    bench.settle(0);
    bench.end_all(0, TaskState::Complete);
    let node = Node::clone(bench.state.nodes().next().unwrap());
    bench.state = bench.state.clone().into_single_node(node);
    bench.settle(LATER);
    assert_eq!((bench.running_slots(), bench.counts()), (vec![2], [2, 1, 0]));
}

#[test]
fn finished_job_reports_no_obstacle() {
    let mut bench = Bench::with(1, job(2, 1));
    bench.settle(0);
    let id = bench.state.nodes().next().unwrap().id;
    let set_availability = |bench: &mut Bench, availability| {
        let availability = Some(availability);
        let update = NodeUpdate { id, expected: None, role: None, availability, labels: None };
        bench.apply(0, Action::Node(NodeAction::Update(update)));
    };
    for is_blocked in [true, false] {
        set_availability(&mut bench, Availability::Active);
        bench.settle(0);
        set_availability(&mut bench, Availability::Pause);
        bench.end_all(0, TaskState::Complete);
        assert_eq!(placement_blocker(&bench.state, bench.job()).is_some(), is_blocked);
        let problems = service_problems(&bench.state, Timestamp::from_nanos(LATER));
        assert_eq!(!problems.short.is_empty(), is_blocked);
    }
}

#[test]
fn settings_invalid_for_the_mode_are_rejected() {
    let update = UpdateRules { parallelism: 2, ..UpdateRules::default() };
    assert_eq!(ServiceSpec { update, ..job(1, 0) }.checked(), Err(SpecError::JobRollout));
    let replicated = ServiceSpec { mode: Mode::Replicated, ..job(2, 1) };
    assert_eq!(replicated.checked(), Err(SpecError::NoReplicatedJob));
}
