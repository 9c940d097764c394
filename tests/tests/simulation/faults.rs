//! Injects faults chosen by the seed, one after another and sometimes overlapping.

use std::sync::atomic::Ordering;
use std::time::Duration;

use coffer_tests::disk::{Call, Failure};
use rustix::io::Errno;

use crate::disk::Disk;
use crate::node::host;
use crate::run::World;
use crate::stage::{MachineRequest, lock, now_ms, one_in, random_below, stage};

/// The maximum duration of a fault, in milliseconds. This is long enough for several elections.
const FAULT_DURATION_MS: u64 = 2_000;
/// The flush duration at which a disk counts as hung, in milliseconds.
const HANGS_MS: u64 = 2_500;
/// How long to wait for a Raft membership change, so that the fault can strike during it.
const CHANGE_WITHIN: Duration = Duration::from_millis(1_500);
/// How long the next fault may be postponed for a command that must run without faults.
const FAULT_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long keep-alives take to detect a dead connection, in milliseconds.
const KEEP_ALIVE_MS: u64 = 10_000;
/// How long to wait for an acknowledged write before cutting power to all machines.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_millis(500);
/// The maximum duration of a flush on a healthy disk, in milliseconds.
pub const FLUSH_MS: u64 = 2;
/// The maximum message latency when no fault is active.
pub const LATENCY: Duration = Duration::from_millis(5);
const KINDS: u64 = 21;

/// Injects faults for the duration `duration`. The last faults are still active when this returns.
pub fn inject_faults(world: &mut World<'_>, duration: Duration) {
    let end = world.sim.elapsed() + duration;
    loop {
        if one_in(2) {
            await_change(world);
        }
        wait_until_faults_resume(world);
        stage().has_active_fault.store(true, Ordering::Relaxed);
        if world.sim.elapsed() >= end {
            return;
        }

        inject_fault(world, random_below(KINDS), pick_victim());
        world.advance(Duration::from_millis(100 + random_below(FAULT_DURATION_MS)));

        // Sometimes skip healing, so that the next fault overlaps this one.
        if !one_in(3) {
            heal(world);
            stage().nodes().filter(|node| !stays_down(*node)).for_each(|node| start(world, node));
            stage().has_active_fault.store(stage().nodes().any(stays_down), Ordering::Relaxed);
            world.advance(Duration::from_millis(random_below(1_500)));
        }
    }
}

fn stays_down(node: usize) -> bool {
    stage().machines[node].stays_down.load(Ordering::Relaxed)
}

/// Waits until the Raft membership changes, and then long enough for a few more messages to arrive.
fn await_change(world: &mut World<'_>) {
    let changes = || lock(&stage().ledger).changes();
    let before = changes() + random_below(3);
    world.run_until(CHANGE_WITHIN, || changes() > before);
    world.advance(Duration::from_millis(random_below(16)));
}

fn wait_until_faults_resume(world: &mut World<'_>) {
    let has_resumed = || !stage().are_faults_paused.load(Ordering::Relaxed);
    world.require("a manager leaves a calm cluster", FAULT_PAUSE_MAX, has_resumed);
}

/// Picks the leader half of the time, and a random machine otherwise.
fn pick_victim() -> usize {
    let random_node = stage().random_node();
    if one_in(2) { stage().leader().unwrap_or(random_node) } else { random_node }
}

fn inject_fault(world: &mut World<'_>, kind: u64, victim: usize) {
    stage().record_event(|| format!("fault {kind} on {victim}"));
    let others = || stage().nodes().filter(move |other| *other != victim).map(host);
    let machine = &stage().machines[victim];

    if matches!(kind, 6..=8 | 11) {
        stage().lossy_until_ms.store(u64::MAX, Ordering::Relaxed);
    }

    match kind {
        0 | 1 if !stays_down(victim) => {
            kill(world, victim);
            // Either restart the daemon immediately, or leave it down so that its machine refuses
            // connections.
            machine.is_daemon_down.store(one_in(2), Ordering::Relaxed);
            world.sim.bounce(host(victim));
        }
        2 => cut_power(world, victim, one_in(2)),
        3 => cut_all_power(world),
        5 => others().for_each(|other| world.sim.hold(host(victim), other)),
        6 => others().for_each(|other| world.sim.partition(host(victim), other)),
        7 => others().for_each(|other| world.sim.partition_oneway(host(victim), other)),
        8 => others().for_each(|other| world.sim.partition_oneway(other, host(victim))),
        9 => world.sim.hold(host(victim), host(stage().next_node(victim))),
        10 => world.sim.set_max_message_latency(Duration::from_millis(10 + random_below(300))),
        11 => world.sim.set_fail_rate(0.01),
        12 | 13 => fail_disk(victim),
        14 if one_in(2) => machine.flush_ms.store(HANGS_MS, Ordering::Relaxed),
        14 => machine.flush_ms.store(10 + random_below(200), Ordering::Relaxed),
        15 | 16 => drop(machine.resets.fetch_add(1, Ordering::Relaxed)),
        18 | 19 if !stage().nodes().any(stays_down) && may_stay_down(victim) => {
            machine.stays_down.store(true, Ordering::Relaxed);
            stop(world, victim);
        }
        4 | 17 => cut_power_of_slow_disks(world),
        _ => {
            let secs = i64::try_from(random_below(7_200)).expect("the offset fits in i64") - 3_600;
            machine.clock_skew.store(secs * 1_000_000_000, Ordering::Relaxed);
        }
    }
}

/// Returns whether the cluster keeps its majority without this node.
fn may_stay_down(node: usize) -> bool {
    let others: Vec<usize> = stage().nodes().filter(|other| *other != node).collect();
    lock(&stage().ledger).has_majority(&others)
}

/// Kills the process. Its unflushed writes remain readable, but may be lost later.
fn kill(world: &mut World<'_>, node: usize) {
    let disk = lock(&stage().machines[node].disk).after_kill();
    crash_with_disk(world, node, disk);
}

/// Cuts power. The disk keeps a random part of the unflushed data, or none of it.
fn cut_power(world: &mut World<'_>, node: usize, keeps_any: bool) {
    let disk = lock(&stage().machines[node].disk).after_power_loss(keeps_any);
    crash_with_disk(world, node, disk);
}

/// Cuts power to all machines right after an acknowledgment, to expose any write that was not yet
/// durable. All machines lose power, because one surviving copy of the write would hide such a bug.
fn cut_all_power(world: &mut World<'_>) {
    let acknowledged = || stage().acknowledged.load(Ordering::Relaxed);
    let before = acknowledged();
    world.run_until(ACKNOWLEDGED_WITHIN, || acknowledged() > before);
    let keeps_any = one_in(2);
    stage().nodes().for_each(|node| cut_power(world, node, keeps_any));
}

/// Slows down every disk, and then cuts power to all machines at once.
fn cut_power_of_slow_disks(world: &mut World<'_>) {
    let flush_ms = 50 + random_below(300);
    stage()
        .nodes()
        .for_each(|node| stage().machines[node].flush_ms.store(flush_ms, Ordering::Relaxed));
    world.advance(Duration::from_millis(100 + random_below(1_000)));
    cut_all_power(world);
}

fn crash_with_disk(world: &mut World<'_>, node: usize, disk: Disk) {
    let machine = &stage().machines[node];
    // Swap the disk first, to discard anything that the node's tasks write while they are dropped.
    *lock(&machine.disk) = disk;
    // This has no effect on a node that is already down.
    world.sim.crash(host(node));
    lock(&machine.process).take();
    machine.flushes_until_ms.store(0, Ordering::Relaxed);
    machine.is_disk_bad.store(false, Ordering::Relaxed);
    machine.has_ended.store(false, Ordering::Relaxed);
    stage().record_event(|| format!("node {node} is down"));
}

/// Makes writes or flushes fail permanently from a random point on. The process must then exit.
fn fail_disk(node: usize) {
    let machine = &stage().machines[node];
    let disk = lock(&machine.disk);
    let after = usize::try_from(random_below(12)).expect("the count fits in usize");
    let call = [Call::Write, Call::Flush, Call::FlushNames]
        [usize::try_from(random_below(3)).expect("the index fits in usize")];
    disk.files.fail(Failure { call, after, errno: Errno::IO, is_permanent: true });
    machine.is_disk_bad.store(true, Ordering::Relaxed);
}

/// Repairs the network, the disks and the clocks. Nodes that are down stay down.
pub fn heal(world: &mut World<'_>) {
    stage().record_event(|| "healed".to_owned());
    world.sim.set_max_message_latency(LATENCY);
    world.sim.set_fail_rate(0.0);
    stage().lossy_until_ms.fetch_min(now_ms() + KEEP_ALIVE_MS, Ordering::Relaxed);
    for node in stage().nodes() {
        for other in node + 1..stage().count() {
            world.sim.release(host(node), host(other));
            world.sim.repair(host(node), host(other));
        }
        let machine = &stage().machines[node];
        machine.flush_ms.store(FLUSH_MS, Ordering::Relaxed);
        machine.clock_skew.store(0, Ordering::Relaxed);
        let is_hung = machine.flushes_until_ms.load(Ordering::Relaxed) > now_ms() + HANGS_MS;
        if is_hung || machine.is_disk_bad.load(Ordering::Relaxed) {
            // Stop the node so that it restarts on a healthy disk. This models moving the data to a
            // new disk, or the same disk recovering.
            stop(world, node);
        }
    }
}

/// Returns whether a node's daemon is running or starting.
pub fn is_up(world: &mut World<'_>, node: usize) -> bool {
    !stage().machines[node].is_daemon_down.load(Ordering::Relaxed)
        && world.sim.is_host_running(host(node))
}

/// Starts a node's daemon, unless it is running.
pub fn start(world: &mut World<'_>, node: usize) {
    if !is_up(world, node) {
        stage().machines[node].is_daemon_down.store(false, Ordering::Relaxed);
        world.sim.bounce(host(node));
    }
}

/// Stops a node, either by killing its process or by cutting its power.
pub fn stop(world: &mut World<'_>, node: usize) {
    if one_in(2) { kill(world, node) } else { cut_power(world, node, one_in(2)) }
}

/// Cleans up after daemons that have exited, and carries out the operator's requests to wipe a
/// machine or change its address.
pub fn handle_exits_and_requests(world: &mut World<'_>) {
    for node in stage().nodes() {
        let machine = &stage().machines[node];
        if machine.has_ended.load(Ordering::Relaxed) {
            stop(world, node);
        }
        let Some(request) = lock(&machine.request).take() else { continue };
        stage().record_event(|| format!("operator: {request:?} {node}"));
        let was_up = is_up(world, node);
        match request {
            MachineRequest::Move => {
                kill(world, node);
                machine.moves.fetch_add(1, Ordering::Relaxed);
            }
            MachineRequest::Wipe => crash_with_disk(world, node, Disk::default()),
        }
        if was_up {
            start(world, node);
        }
    }
}
