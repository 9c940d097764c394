//! Checks the availability guarantee: if a majority of each active voter set is running, unlocked
//! and connected, a write succeeds within 10 s plus the time to transfer missing data.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::faults::{self, is_up, start, stop};
use crate::run::World;
use crate::stage::{lock, now_ms, one_in, random_below, shuffled, stage};
use crate::{clients, node, task};

/// The time limit for a write: the guaranteed 10 s, plus 0.5 s to transfer a small log or snapshot.
const WRITE_WITHIN_MS: u64 = 10_500;
/// The delay between write attempts. Each attempt goes to the next manager.
const PROBE_EVERY: Duration = Duration::from_millis(250);
/// The longest pause between starting one machine and the next, in milliseconds. It exceeds the
/// time that a starting manager waits for its peers.
const START_PAUSE_MS: u64 = 3_000;
/// The time allowed for the running nodes to process the last messages from the stopped nodes.
const SURVIVOR_DELAY: Duration = Duration::from_secs(1);

/// Leaves only a bare majority running, and checks that it accepts writes.
pub fn check(world: &mut World<'_>) {
    faults::heal(world);
    // Stop any node that is in the middle of leaving. Otherwise it could erase its disk after the
    // majority has been chosen.
    world.operator.leaving_manager().into_iter().for_each(|node| stop(world, node));

    if one_in(3) {
        // Keep a majority running, so that those nodes retain their in-memory state.
        let survivors = majority(&[]).unwrap_or_default();
        stage().nodes().filter(|node| !survivors.contains(node)).for_each(|node| stop(world, node));
        world.advance(SURVIVOR_DELAY);
    } else {
        stage().nodes().for_each(|node| stop(world, node));
        stage().lossy_until_ms.store(0, Ordering::Relaxed);
    }

    let running: Vec<usize> = stage().nodes().filter(|node| is_up(world, *node)).collect();
    let Some(chosen) = majority(&running) else {
        let sets = lock(&stage().ledger).sets();
        return stage().record_violation(format!("no majority of {sets:?} still has its disks"));
    };
    start_slowly(world, &chosen);

    // Write twice, to check that no pending membership change breaks the majority after the first
    // write.
    for pause_ms in [node::UNLOCK_MS, 1_000] {
        world.advance(Duration::from_millis(pause_ms));
        if !accepts_write(world) {
            let sets = lock(&stage().ledger).sets();
            return stage()
                .record_violation(format!("machines {chosen:?} of {sets:?} accept no writes"));
        }
    }
}

/// Returns a minimal set of machines that includes `required` and holds a majority of each voter
/// set. Managers whose logs are behind are preferred, and are listed first.
fn majority(required: &[usize]) -> Option<Vec<usize>> {
    let ledger = lock(&stage().ledger);
    let mut chosen = shuffled(stage().nodes());
    if !one_in(4) {
        chosen.sort_by_key(|node| ledger.last_index(*node));
    }
    ledger.has_majority(&chosen).then_some(())?;
    for node in chosen.clone().into_iter().rev().filter(|node| !required.contains(node)) {
        let others: Vec<usize> = chosen.iter().copied().filter(|other| *other != node).collect();
        if ledger.has_majority(&others) {
            chosen = others;
        }
    }
    Some(chosen)
}

/// Starts the majority's machines one by one. Workers, learners and removed managers may start
/// first.
fn start_slowly(world: &mut World<'_>, majority: &[usize]) {
    let voters: Vec<usize> = {
        let ledger = lock(&stage().ledger);
        ledger.sets().into_iter().flatten().filter_map(|id| ledger.machine_of(id)).collect()
    };
    let bystanders = stage().nodes().filter(|node| !voters.contains(node) && one_in(2));
    let order: Vec<usize> = bystanders.chain(majority.iter().copied()).collect();
    stage().record_event(|| {
        format!("contract: starting {order:?}, of which {majority:?} must suffice")
    });
    for node in order {
        let max_ms = if one_in(4) { START_PAUSE_MS } else { 100 };
        world.advance(Duration::from_millis(random_below(max_ms)));
        start(world, node);
    }
}

fn accepts_write(world: &mut World<'_>) -> bool {
    // Real TCP would retransmit dropped packets, but the simulated network does not. Such a
    // connection stays stuck until its keep-alive times out, so start the deadline after that.
    let connected_ms = now_ms().max(stage().lossy_until_ms.load(Ordering::Relaxed));
    let since = stage().next_timestamp();
    let earlier_calls = lock(&stage().calls).len();
    let is_written = || {
        let calls = &lock(&stage().calls)[earlier_calls..];
        calls.iter().any(|call| call.start > since && call.is_write() && call.result().is_some())
    };

    let mut turn = 0;
    while now_ms() < connected_ms + WRITE_WITHIN_MS {
        // Start one write at a time, because the cost of the linearizability check grows
        // exponentially with the number of concurrent writes.
        let managers = stage().managers();
        turn += 1;
        if let Some(&node) = managers.get(turn % managers.len().max(1)) {
            task::spawn(node, |_| clients::write_once(node)).ok();
        }

        if world.run_until(PROBE_EVERY, is_written) {
            return true;
        }
    }
    false
}
