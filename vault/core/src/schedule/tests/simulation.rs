//! Property test: after any sequence of node, task and service events, the cluster converges to the
//! desired state.

use proptest::prelude::*;

use super::*;
use crate::service::tests::with;
use crate::service::{FailureAction, UpdateRules};
use crate::state::command::ServiceAction;

const NODES: u8 = 3;

#[derive(Clone, Debug)]
enum Event {
    Command(u8),
    Scale(u8),
    Rules(u8, bool, u8),
    Availability(u8, u8),
    Reachable(u8, bool),
    /// A task exits on its own.
    End(u8, bool),
    Turn,
    Wait(u8),
    Rollback,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        (0..4_u8).prop_map(Event::Command),
        (0..6_u8).prop_map(Event::Scale),
        (0..3_u8, any::<bool>(), 0..3_u8).prop_map(|(limit, starts_first, action)| Event::Rules(
            limit,
            starts_first,
            action
        )),
        (0..NODES, 0..3_u8).prop_map(|(n, to)| Event::Availability(n, to)),
        (0..NODES, any::<bool>()).prop_map(|(n, is_up)| Event::Reachable(n, is_up)),
        (any::<u8>(), any::<bool>()).prop_map(|(n, succeeds)| Event::End(n, succeeds)),
        Just(Event::Turn),
        Just(Event::Turn),
        (1..9_u8).prop_map(Event::Wait),
        Just(Event::Rollback),
    ]
}

fn apply_event(bench: &mut Bench, now: &mut u64, event: &Event) {
    match event {
        Event::Command(n) => bench
            .update(*now, |spec| with(spec, |task| task.command = vec![format!("command-{n}")])),
        Event::Scale(n) => {
            bench.update(*now, |spec| ServiceSpec { replicas: (*n).into(), ..spec });
        }
        Event::Rules(parallelism, starts_first, on_failure) => bench.update(*now, |spec| {
            let order = if *starts_first { Order::StartFirst } else { Order::StopFirst };
            let actions = [FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback];
            let parallelism = (*parallelism).into();
            let on_failure = actions[usize::from(*on_failure)];
            let update = UpdateRules { parallelism, on_failure, order, ..UpdateRules::default() };
            ServiceSpec { update, ..spec }
        }),
        Event::Availability(n, index) => {
            let options = [Availability::Active, Availability::Pause, Availability::Drain];
            bench.set_availability(*n, options[usize::from(*index)]);
        }
        Event::Reachable(n, is_up) => {
            let status = if *is_up { NodeStatus::Ready } else { NodeStatus::Down };
            bench.set_node_status(*now, *n, status);
        }
        Event::End(n, succeeds) => {
            let live = bench.state.tasks().iter().filter(|task| !task.status.state.has_ended());
            let live: Vec<_> = live.map(|task| task.id).collect();
            if !live.is_empty() {
                let state = if *succeeds { TaskState::Complete } else { TaskState::Failed };
                bench.report(*now, live[usize::from(*n) % live.len()], state);
            }
        }
        Event::Turn => drop(bench.run_round(*now)),
        Event::Wait(secs) => *now += u64::from(*secs) * SECOND,
        Event::Rollback => {
            bench.apply(*now, Action::Service(ServiceAction::Rollback(Bench::service(), None)));
        }
    }
}

fn invariant_at_most_two_live_tasks_per_slot(bench: &Bench) {
    let mut slots: BTreeMap<u64, usize> = BTreeMap::new();
    for task in bench.state.tasks().iter() {
        let is_live = task.desired == TaskState::Running && !task.status.state.has_ended();
        *slots.entry(task.slot).or_default() += usize::from(is_live);
    }
    assert!(slots.values().all(|count| *count <= 2), "{slots:?}");
}

fn invariant_the_history_is_bounded(bench: &Bench) {
    let mut slots: BTreeMap<u64, usize> = BTreeMap::new();
    for task in bench.state.tasks().iter().filter(|task| task.status.state.has_ended()) {
        *slots.entry(task.slot).or_default() += 1;
    }
    assert!(slots.values().all(|count| *count <= TASK_HISTORY), "{slots:?}");
}

/// Checks the converged state with all nodes up. There must be one running task per replica, each
/// in its own slot, and all must use the current spec unless the update is paused.
fn invariant_running_tasks_match_the_spec(bench: &Bench) {
    let service = bench.state.services().get(Bench::service().object()).unwrap();
    let running = bench.state.tasks().iter().filter(|task| task.status.state == TaskState::Running);
    let running: Vec<_> = running.collect();
    let mut slots: Vec<_> = running.iter().map(|task| task.slot).collect();
    slots.sort_unstable();
    assert_eq!(slots, (1..=service.spec.replicas).collect::<Vec<_>>(), "{service:?}");
    let is_paused = service
        .update
        .as_ref()
        .is_some_and(|update| update.progress == crate::service::Progress::Paused);
    let is_new = |task: &&Arc<Task>| task.spec_index == service.spec_index;
    assert!(is_paused || running.iter().all(is_new), "{:?} {running:?}", service.update);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn services_converge_after_any_events(
        events in prop::collection::vec(event(), 1..40),
    ) {
        let mut bench = Bench::with(NODES, ServiceSpec { replicas: 3, ..spec("web") });
        let mut now = SECOND;
        for event in &events {
            now += 1;
            apply_event(&mut bench, &mut now, event);
            bench.settle(now);
            invariant_at_most_two_live_tasks_per_slot(&bench);
            invariant_the_history_is_bounded(&bench);
        }
        for n in 0..NODES {
            bench.set_node_status(now, n, NodeStatus::Ready);
            bench.set_availability(n, Availability::Active);
        }
        // The restart delay and the update monitoring period are both 5 s.
        for _ in 0..20 {
            now += 6 * SECOND;
            bench.converge(now);
        }
        invariant_running_tasks_match_the_spec(&bench);
        prop_assert_eq!(bench.converge(now).wake_at, None, "nothing is left to wait for");
    }
}
