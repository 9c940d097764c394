//! Restores managers' disks from old copies, so that a majority forgets an acknowledged write. No
//! Raft can keep that write, but a majority must keep serving, and all that serve must agree.

use std::time::Duration;

use coffer_core::node::Role;
use coffer_core::secret::Class;
use coffer_manager::RequestContext;

use crate::commands::Shell;
use crate::node::error_chain;
use crate::run::{RECOVERED_WITHIN, World, all_applied_the_same, invariant_states_are_equal};
use crate::stage::{lock, one_in, pick, random_below, shuffled, stage};
use crate::task::call;
use crate::{clients, faults};

/// Runs the scenario in a stable cluster, which may be unusable afterward.
pub fn check(world: &mut World<'_>) {
    let managers = shuffled(stage().managers());
    // The absent and the restored managers together form a majority.
    let (absent, others) = managers.split_at((managers.len() - 1) / 2);
    let (witnesses, restored) = others.split_at(absent.len());
    stage().record_event(|| {
        format!("absent {absent:?}, restored {restored:?}, witnesses {witnesses:?}")
    });
    let copy_disk = |node: &usize| lock(&stage().machines[*node].disk).after_kill();
    let copies: Vec<_> = restored.iter().map(copy_disk).collect();
    let demoted = absent.first().filter(|_| one_in(3));
    let demoted_id =
        demoted.and_then(|node| stage().manager(*node)).map(|manager| manager.node_id());
    absent.iter().for_each(|node| faults::stop(world, *node));
    write(world, &restored[..1], "lost");
    if let Some(id) = demoted_id {
        // The two histories then disagree about who is a manager.
        let demotion = Shell::uninterrupted(restored[0]).set_role(id, Role::Worker);
        world.run_to_completion(RECOVERED_WITHIN, demotion);
    }

    stage().nodes().for_each(|node| faults::stop(world, node));
    for (node, copy) in restored.iter().zip(copies) {
        *lock(&stage().machines[*node].disk) = copy;
    }
    absent.iter().chain(restored).for_each(|node| faults::start(world, *node));
    if !one_in(4) {
        for round in 0..=random_below(3) {
            write(world, &restored[..1], &format!("replacement-{round}"));
        }
    }
    stage().nodes().for_each(|node| faults::start(world, node));
    world.advance(Duration::from_secs(3));
    write(world, &managers, "last");
    world.require("the serving managers agree", RECOVERED_WITHIN, || {
        let mut remaining = managers.iter().filter(|node| Some(*node) != demoted);
        remaining.all(|node| stage().manager(*node).is_some()) && all_applied_the_same()
    });
    invariant_states_are_equal();
}

/// Creates a config through one of `managers`, and tries again until there is a leader.
fn write(world: &mut World<'_>, managers: &[usize], name: &str) {
    let deadline = world.sim.elapsed() + RECOVERED_WITHIN;
    while world.sim.elapsed() < deadline {
        let node = pick(managers).expect("the scenario has managers");
        let draft = clients::new_secret(&format!("{name}-{}", stage().next_timestamp()));
        let creation = call(node, 5_000, async move |daemon| {
            let manager = daemon.manager().map_err(error_chain)?;
            let created =
                manager.create_secrets(RequestContext::default(), Class::Config, vec![draft]);
            created.await.map(drop).map_err(error_chain)
        });
        if world.run_to_completion(RECOVERED_WITHIN, creation) == Some(Ok(())) {
            return;
        }
        world.advance(Duration::from_millis(100));
    }
    stage().record_violation(format!("cannot write {name}"));
}
