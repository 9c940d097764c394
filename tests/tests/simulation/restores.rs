//! Restores managers' disks from old copies, so that a majority forgets an acknowledged write. No
//! Raft can keep that write, but the managers that still serve afterward must agree.

use std::time::Duration;

use coffer_core::secret::Class;
use coffer_manager::RequestContext;

use crate::node::chain;
use crate::run::{RECOVERED_WITHIN, World, all_applied_the_same, invariant_states_are_equal};
use crate::stage::{below, lock, once_in, pick, shuffled, stage};
use crate::task::call;
use crate::{clients, faults};

/// Runs the scenario in a stable cluster, which may be unusable afterward.
pub fn check(world: &mut World<'_>) {
    let managers = shuffled(stage().managers());
    // The absent and the restored managers together form a majority.
    let (absent, others) = managers.split_at((managers.len() - 1) / 2);
    let (witnesses, restored) = others.split_at(absent.len());
    stage().note(|| format!("absent {absent:?}, restored {restored:?}, witnesses {witnesses:?}"));
    let copy = |node: &usize| lock(&stage().machines[*node].disk).after_kill();
    let copies: Vec<_> = restored.iter().map(copy).collect();
    absent.iter().for_each(|node| faults::stop(world, *node));
    write(world, || Some(restored[0]), "lost");

    stage().nodes().for_each(|node| faults::stop(world, node));
    for (node, copy) in restored.iter().zip(copies) {
        *lock(&stage().machines[*node].disk) = copy;
    }
    absent.iter().chain(restored).for_each(|node| faults::start(world, *node));
    if !once_in(4) {
        for round in 0..=below(3) {
            write(world, || Some(restored[0]), &format!("replacement-{round}"));
        }
    }
    stage().nodes().for_each(|node| faults::start(world, node));
    world.pass(Duration::from_secs(3));
    // A witness with the highest term may win the election. Then it is the others that must stop,
    // and there may be no majority left to serve.
    let has_stopped = |node: &usize| {
        stage().manager(*node).is_some_and(|manager| manager.consensus().conflict_index().is_some())
    };
    let serving = || managers.iter().copied().filter(|node| !has_stopped(node)).collect::<Vec<_>>();
    let has_majority = || 2 * serving().len() > managers.len();
    write(world, || pick(&serving()).filter(|_| has_majority()), "last");
    if !has_majority() {
        return;
    }
    world.must("the serving managers agree", RECOVERED_WITHIN, || {
        managers.iter().all(|node| stage().manager(*node).is_some()) && all_applied_the_same()
    });
    invariant_states_are_equal();
}

/// Creates a config through the manager that `choose` returns, and tries again until there is a
/// leader or no manager to choose.
fn write(world: &mut World<'_>, choose: impl Fn() -> Option<usize>, name: &str) {
    let deadline = world.sim.elapsed() + RECOVERED_WITHIN;
    while world.sim.elapsed() < deadline {
        let Some(node) = choose() else { return };
        let draft = clients::draft(&format!("{name}-{}", stage().moment()));
        let creation = call(node, 5_000, async move |daemon| {
            let manager = daemon.manager().map_err(chain)?;
            let created =
                manager.create_secrets(RequestContext::default(), Class::Config, vec![draft]);
            created.await.map(drop).map_err(chain)
        });
        if world.finish(RECOVERED_WITHIN, creation) == Some(Ok(())) {
            return;
        }
        world.pass(Duration::from_millis(100));
    }
    stage().record_violation(format!("cannot write {name}"));
}
