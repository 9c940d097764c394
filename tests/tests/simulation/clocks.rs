//! Makes clocks jump by more than a year. Only a majority may move the cluster's time, and even
//! then nothing may be deleted.

use std::sync::atomic::Ordering;
use std::time::Duration;

use coffer_core::limits::CLOCK_WRONG_NS;
use coffer_core::secret::Class;
use coffer_manager::RequestContext;

use crate::node::error_chain;
use crate::run::{RECOVERED_WITHIN, World, check_recovery};
use crate::stage::{one_in, pick, random_below, shuffled, stage};
use crate::task::{Outcome, call};
use crate::{clients, faults};

const JUMP_NS: i64 = 400 * 86_400 * 1_000_000_000;
/// The secret that lies in the trash during the jump.
const REMOVED: &str = "removed";

/// Runs one jump in a stable cluster, corrects the clocks, and checks the result.
pub fn check(world: &mut World<'_>) {
    let managers = shuffled(stage().managers());
    let removal = world.run_to_completion(RECOVERED_WITHIN, fill_trash(managers[0]));
    if removal != Some(Ok(())) {
        return stage().record_violation(format!("cannot remove a secret: {removal:?}"));
    }
    let skewed_nodes = match random_below(3) {
        0 => Vec::from_iter(stage().leader()),
        1 => managers[..managers.len().div_ceil(2).saturating_sub(1).max(1)].to_vec(),
        _ => stage().nodes().collect(),
    };
    let is_majority = 2 * skewed_nodes.len() > managers.len();
    let skew_ns = if one_in(3) { -JUMP_NS } else { JUMP_NS };
    let is_at_boot = one_in(2);
    stage().record_event(|| {
        format!("clocks {skewed_nodes:?} jump by {skew_ns} ns, at boot: {is_at_boot}")
    });
    for node in &skewed_nodes {
        stage().machines[*node].clock_skew.store(skew_ns, Ordering::Relaxed);
        if is_at_boot {
            faults::stop(world, *node);
            faults::start(world, *node);
        }
    }
    stage().has_clients.store(true, Ordering::Relaxed);
    world.advance(Duration::from_millis(4_000 + random_below(10_000)));
    stage().has_clients.store(false, Ordering::Relaxed);
    faults::heal(world);

    let may_be_ahead = is_majority && skew_ns > 0;
    if !may_be_ahead && is_ahead_by(JUMP_NS.unsigned_abs() / 2) {
        return stage().record_violation("the cluster's time followed a wrong clock".to_owned());
    }
    check_recovery(world);
    // Earlier faults may also have left the time up to an hour ahead.
    let deadline = world.sim.elapsed() + RECOVERED_WITHIN;
    while is_ahead_by(2 * CLOCK_WRONG_NS) {
        let outcome = world.run_to_completion(RECOVERED_WITHIN, set_time_back());
        world.advance(Duration::from_millis(500));
        if world.sim.elapsed() > deadline {
            return stage().record_violation(format!("cannot set the time back: {outcome:?}"));
        }
    }
    check_recovery(world);
    for manager in stage().nodes().filter_map(|node| stage().manager(node)) {
        let view = manager.consensus().view();
        if !view.state.trash().oldest_first().any(|deleted| deleted.secret.name.as_str() == REMOVED)
        {
            stage().record_violation("a wrong clock has purged the trash".to_owned());
        }
    }
}

/// Returns whether the time in any manager's log is ahead of the true time by `lead_ns`.
fn is_ahead_by(lead_ns: u64) -> bool {
    stage().enter(None);
    let limit = coffer_os::clock::now().plus(lead_ns);
    let mut managers = stage().nodes().filter_map(|node| stage().manager(node));
    managers.any(|manager| manager.consensus().view().state.clock() > limit)
}

async fn fill_trash(node: usize) -> Outcome {
    call(node, 30_000, async |daemon| {
        let manager = daemon.manager().map_err(error_chain)?;
        let context = RequestContext::default;
        let drafts = vec![clients::new_secret(REMOVED)];
        manager.create_secrets(context(), Class::Secret, drafts).await.map_err(error_chain)?;
        manager
            .remove_secret(context(), Class::Secret, REMOVED)
            .await
            .map(drop)
            .map_err(error_chain)
    })
    .await
}

async fn set_time_back() -> Outcome {
    call(pick(&stage().managers()).ok_or("no manager runs")?, 30_000, async |daemon| {
        let manager = daemon.manager().map_err(error_chain)?;
        let confirmed_time = manager.wall_time();
        manager
            .set_time_back(RequestContext::default(), confirmed_time)
            .await
            .map(drop)
            .map_err(error_chain)
    })
    .await
}
