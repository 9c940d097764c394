//! Simulates a day in production: five supervised nodes use all features together, while an
//! operator's commands overlap with faults. `docs/notes/faults.md` lists the checks.
//!
//! `.ci/long production` runs for an hour. `COFFER_PRODUCTION_MINUTES` sets the duration and
//! `COFFER_SEED` the random seed; timing still differs from run to run. `COFFER_PLANTED` is passed
//! on to the daemons.

mod clients;
mod cluster;
mod commands;
mod compose_app;
mod faults;
pub(crate) mod heap;
mod resources;
mod restore;
mod workloads;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use coffer_tests::disk::random::SeededRng;
use coffer_tests::engine::Engine;
use coffer_tests::hosts::Hosts;
use coffer_tests::wait::StopOnDrop;
use coffer_tests::{Node, faketime, programs};

use crate::volumes::compose::node_for_engine;
use clients::Clients;
use cluster::Cluster;
use commands::Operation;
use faults::Fault;
use resources::{METRICS_ADDR, Samples};

const NODES: usize = 5;
/// The worker and the manager that keep their roles, and that are not killed after the early phase.
/// A leak shows only in a process that lives long enough.
const STEADY: [usize; 2] = [0, MANAGER];
const MANAGER: usize = 2;
/// The node that has an engine and begins as a manager, which can import an app without a login.
const APP_MANAGER: usize = 1;
/// A log segment size small enough to cause snapshots and purges at this rate of writes.
const SEGMENT_BYTES: u32 = 128 << 10;
/// The time without faults between two steps of the steady phase.
const CALM: Duration = Duration::from_secs(10);

#[test]
#[ignore = "needs Consul: run .ci/interop consul"]
fn mixed_workloads_survive_faults_and_a_restore() {
    let minutes = std::env::var("COFFER_PRODUCTION_MINUTES")
        .map_or(0, |text| text.parse().expect("COFFER_PRODUCTION_MINUTES is a number"));
    let hosts = Hosts::for_test(NODES);
    let mut engines = Engine::start_many(2);
    let node = |index: usize| {
        let node = engines.get(index).map_or_else(Node::for_test, node_for_engine);
        let mut environment = faketime::environment(&node);
        environment.push(("COFFERD_METRICS_ADDR".to_owned(), METRICS_ADDR.to_owned()));
        environment.extend(std::env::vars().filter(|(name, _)| name == "COFFER_PLANTED"));
        let node = node.with_environment(environment);
        node.on_host(&hosts, index).with_log_segment_size(SEGMENT_BYTES)
    };
    let nodes: Vec<Node> = (0..NODES).map(node).collect();
    let path = programs::install(nodes[0].scratch(), &["bao", "consul"]);
    let seed = SeededRng::seed();
    println!(
        "repeat with: COFFER_SEED={seed} COFFER_PRODUCTION_MINUTES={minutes} .ci/long production"
    );
    let clients = Clients::new(path);
    let is_over = &AtomicBool::new(false);
    let mut cluster = Cluster::form(&hosts, &mut engines, &nodes, &clients, seed);
    cluster.deploy(if minutes == 0 { "5s" } else { "15s" });
    let samples = &Samples::default();
    thread::scope(|scope| {
        let stop_guard = StopOnDrop(is_over);
        clients.spawn(scope, &nodes, is_over);
        for (steady_index, index) in STEADY.into_iter().enumerate() {
            let host = hosts.host(index);
            scope.spawn(move || samples.watch_heap(steady_index, &host, is_over));
        }
        cluster.check_clients();
        if minutes > 0 {
            cluster.check_progress();
            run_phases(&mut cluster, samples, Duration::from_mins(minutes));
        }
        cluster.run_step(Operation::RotateUnlockKey, Fault::RebootAll);
        clients.run_programs();
        drop(stop_guard);
        clients.wake_watcher();
    });
    cluster.check_restore();
    samples.assert_no_growth();
}

/// Runs the early phase, which includes every command and fault, and then the steady phase.
fn run_phases(cluster: &mut Cluster, samples: &Samples, length: Duration) {
    let start = Instant::now();
    let mut operations = Vec::new();
    let mut faults = Vec::new();
    for step in 0.. {
        let has_run_all = step >= Operation::ALL.len().max(Fault::ALL.len());
        if has_run_all && start.elapsed() >= length {
            break;
        }

        if !cluster.is_steady && has_run_all && start.elapsed() >= length / 6 {
            resources::fill_caches(cluster.manager());
            cluster.is_steady = true;
            samples.is_sampling_heaps.store(true, Relaxed);
        }

        let operation = draw(&mut operations, &Operation::ALL, &mut cluster.random);
        let fault = match draw(&mut faults, &Fault::ALL, &mut cluster.random) {
            Fault::RebootAll if cluster.is_steady => Fault::Pause,
            fault => fault,
        };
        cluster.run_step(operation, fault);
        if step % 4 == 0 {
            cluster.clients.run_programs();
        }

        if cluster.is_steady {
            thread::sleep(CALM);
        }
        let minute = start.elapsed().as_secs() / 60;
        let usage = samples.sample_processes(cluster);
        cluster.journal.log(&format!("minute {minute}: {}; {usage}", cluster.clients.summary()));
    }

    cluster.is_steady = false;
    samples.is_sampling_heaps.store(false, Relaxed);
}

/// Removes a random item from the deck, which is refilled only when it is empty.
fn draw<T: Copy>(deck: &mut Vec<T>, cards: &[T], random: &mut SeededRng) -> T {
    if deck.is_empty() {
        deck.extend(cards);
    }
    deck.swap_remove(random.below(deck.len()))
}
