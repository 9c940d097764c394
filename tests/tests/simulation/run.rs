//! One simulation run. A cluster is formed and subjected to commands and faults, and must then meet
//! the availability guarantee and reach a stable state.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coffer_core::keys::seal::Epoch;
use coffer_core::state::command::{Action, KeysAction};
use coffer_manager::Manager;
use turmoil::{Builder, Sim};

use crate::clients::{self, KEYS};
use crate::history::{self, Call};
use crate::net::{NodeSpanSubscriber, SimulatedOs};
use crate::operator::{self, Operator};
use crate::stage::{MANAGERS_MAX, NODES_MAX, lock, stage};
use crate::wgl::{self, Verdict};
use crate::{clocks, contract, disk, faults, node, order, restores, settle, task, voters};

/// The amount of simulated time that passes in each step.
const TICK: Duration = Duration::from_millis(4);
/// The time limit for forming the initial cluster.
const FORMED_WITHIN: Duration = Duration::from_secs(30);
/// How long a stable cluster may take to serve every client. Detecting a connection that lost data
/// in a partition takes up to ten seconds, and another manager may be waiting on that connection.
pub const RECOVERED_WITHIN: Duration = Duration::from_secs(60);
/// How long commands and faults are injected, unless `COFFER_SIM_SECONDS` overrides it.
const FAULT_PHASE_SECS: u64 = 8;

/// The result of a run.
pub struct RunResult {
    pub digest: u64,
    pub lines: u64,
    pub simulated: Duration,
    pub calls: usize,
    /// A summary of how many times each command succeeded.
    pub commands: String,
    pub violations: Vec<String>,
}

/// The running simulation and its operator.
pub struct World<'a> {
    pub sim: Sim<'a>,
    pub operator: Operator,
}

impl World<'_> {
    fn new(seed: u64) -> Self {
        let mut sim = Builder::new()
            .rng_seed(seed)
            .tick_duration(TICK)
            .simulation_duration(Duration::from_secs(3_600))
            .min_message_latency(Duration::from_millis(0))
            .max_message_latency(faults::LATENCY)
            .tcp_capacity(4_096)
            .enable_random_order()
            .build();
        for node in stage().nodes() {
            stage().machines[node].flush_ms.store(faults::FLUSH_MS, Ordering::Relaxed);
            sim.host(node::host(node), move || node::run_node(node));
            assert_eq!(sim.lookup(node::host(node)), stage().addr(node).ip());
        }
        Self { sim, operator: Operator::default() }
    }

    /// Advances simulated time by one tick.
    fn step(&mut self) {
        coffer_determinism::set_now(
            u64::try_from(self.sim.elapsed().as_nanos()).expect("the elapsed time fits in u64"),
        );
        self.sim.step().expect("no node's software fails");
        voters::observe();
        self.operator.step();
        faults::handle_exits_and_requests(self);
    }

    /// Advances simulated time by `duration`.
    pub fn advance(&mut self, duration: Duration) {
        self.run_until(duration, || false);
    }

    /// Runs until the condition holds. Returns `false` on timeout.
    pub fn run_until(&mut self, timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
        let end = self.sim.elapsed() + timeout;
        while self.sim.elapsed() < end {
            if condition() {
                return true;
            }
            self.step();
        }
        condition()
    }

    /// Runs the simulation until an operator task finishes. Returns `None` on timeout.
    pub fn run_to_completion<T>(
        &mut self,
        timeout: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = std::pin::pin!(work);
        let mut output = None;
        self.run_until(timeout, || {
            output = task::poll(work.as_mut());
            output.is_some()
        });
        output
    }

    /// Runs until the condition holds, and records a failure on timeout. Use this only while no
    /// fault is active.
    pub fn require(
        &mut self,
        description: &str,
        timeout: Duration,
        condition: impl FnMut() -> bool,
    ) {
        if !self.run_until(timeout, condition) {
            stage().record_violation(format!(
                "timed out after {timeout:?} waiting until {description}"
            ));
        }
    }
}

/// Returns whether, after `since`, every manager has served a read and every client config has been
/// written.
fn all_made_progress(since: u64) -> bool {
    let calls = lock(&stage().calls);
    let is_completed = |call: &&Call| call.start > since && call.result().is_some();
    let has_read = |node| {
        calls.iter().rev().filter(is_completed).any(|call| !call.is_write() && call.manager == node)
    };
    let has_write = |key| {
        calls.iter().rev().filter(is_completed).any(|call| call.is_write() && call.key == key)
    };
    stage().managers().into_iter().all(has_read) && (0..KEYS).all(has_write)
}

/// Returns the managers that have not stopped because of a conflict.
fn serving_managers() -> impl Iterator<Item = Arc<Manager>> {
    let managers = stage().nodes().filter_map(|node| stage().manager(node));
    managers.filter(|manager| manager.consensus().conflict_index().is_none())
}

/// Returns whether all serving managers have applied the same entries.
pub fn all_applied_the_same() -> bool {
    let applied: Vec<u64> =
        serving_managers().map(|manager| manager.consensus().view().applied_index()).collect();
    applied.iter().all(|index| *index == applied[0])
}

/// Checks that all serving managers have identical states, once they have applied the same entries.
pub fn invariant_states_are_equal() {
    let states: Vec<String> = serving_managers()
        .map(|manager| format!("{:?}", manager.consensus().view().state))
        .collect();
    for (node, state) in states.iter().enumerate().skip(1) {
        let mismatch = replicated_fields(state)
            .zip(replicated_fields(&states[0]))
            .find(|(actual, expected)| actual != expected);
        if let Some((actual, expected)) = mismatch {
            stage().record_violation(format!(
                "manager {node} has {actual:?}, but the first manager has {expected:?}"
            ));
        }
    }
}

/// Returns the fields of a state dump, except the counters that each manager keeps for its local
/// watchers.
fn replicated_fields(state: &str) -> impl Iterator<Item = &str> {
    let local_prefixes = [" workload_index: ", " delivery_index: "];
    let fields = state.split(',');
    fields.filter(move |field| !local_prefixes.iter().any(|prefix| field.starts_with(prefix)))
}

/// Checks that the client calls are linearizable, using both the version-based and the search-based
/// checker.
fn invariant_history_is_linearizable(calls: &[Call]) {
    order::violations(calls)
        .into_iter()
        .take(10)
        .for_each(|violation| stage().record_violation(violation));
    for key in 0..KEYS {
        let key_calls: Vec<Call> = calls.iter().filter(|call| call.key == key).copied().collect();
        if wgl::check_linearizable(&key_calls) == Verdict::NotLinearizable {
            stage().record_violation(format!("key {key} is not linearizable"));
        }
    }
}

/// Enables the planted bug named in the environment.
#[cfg(feature = "planted")]
fn enable_planted_bug() {
    use coffer_core::planted::{Bug, plant};
    let Ok(name) = std::env::var("COFFER_PLANTED") else { return };
    plant(Bug::parse(&name).expect("COFFER_PLANTED names a bug"));
}

/// Makes a panic in any task fail the seed. By default, tokio would only abort that task.
fn report_panics() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default_hook(panic);
        if let Ok(mut violations) = stage().violations.try_lock() {
            violations.push(panic.to_string());
        }
    }));
}

/// Runs the phases of the simulation in order, and stops at the first one that fails.
fn run_phases(world: &mut World<'_>, managers: usize) -> Option<()> {
    let ensure_sound = || lock(&stage().violations).is_empty().then_some(());
    let formed = world.run_to_completion(FORMED_WITHIN, operator::form_cluster(managers));
    if formed != Some(Ok(())) {
        stage().record_violation(format!("cannot form a cluster: {formed:?}"));
    }
    ensure_sound()?;

    let seconds = std::env::var("COFFER_SIM_SECONDS").ok();
    let seconds = seconds
        .map_or(FAULT_PHASE_SECS, |text| text.parse().expect("COFFER_SIM_SECONDS is a number"));
    stage().has_clients.store(true, Ordering::Relaxed);
    world.operator.is_active = true;
    faults::inject_faults(world, Duration::from_secs(seconds));
    world.operator.is_active = false;
    ensure_sound()?;

    contract::check(world);
    ensure_sound()?;

    check_recovery(world);
    invariant_no_follower_introduces_a_key(world);
    invariant_a_repeated_request_acts_once(world);
    ensure_sound()?;

    // No planted bug needs the remaining phases, and the search for them runs many seeds.
    if std::env::var_os("COFFER_PLANTED").is_some() {
        return Some(());
    }

    clocks::check(world);
    ensure_sound()?;

    restores::check(world);
    ensure_sound()
}

/// Checks that the cluster stabilizes and serves every client, and that all managers agree.
pub fn check_recovery(world: &mut World<'_>) {
    // Pause the clients, because stabilizing can take a long time and they would add nothing useful
    // to the history.
    stage().has_clients.store(false, Ordering::Relaxed);
    settle::check(world);
    if serving_managers().count() < stage().managers().len() {
        stage()
            .record_violation("a manager reports a conflict, but no disk was restored".to_owned());
    }

    if !lock(&stage().violations).is_empty() {
        return;
    }

    let since = stage().next_timestamp();
    stage().has_clients.store(true, Ordering::Relaxed);
    world.require("all clients make progress", RECOVERED_WITHIN, || all_made_progress(since));

    stage().has_clients.store(false, Ordering::Relaxed);
    world.require(
        "all managers have applied the same entries",
        RECOVERED_WITHIN,
        all_applied_the_same,
    );
    invariant_states_are_equal();
}

/// A leader that is deposed while it proposes a new data key must not hand the proposal to its
/// successor, which does not have the key.
fn invariant_no_follower_introduces_a_key(world: &mut World<'_>) {
    let is_follower = |node: &usize| {
        stage().manager(*node).is_some_and(|manager| !manager.consensus().raft_status().is_leader)
    };
    let Some(node) = stage().nodes().find(is_follower) else { return };
    let proposal = task::call(node, u64::from(u16::MAX), async |daemon| {
        let manager = daemon.manager().map_err(node::error_chain)?;
        let action = Action::Keys(KeysAction::UseEpoch(Epoch(u32::MAX).into()));
        manager.act(action).await.map(drop).map_err(node::error_chain)
    });
    if world.run_to_completion(RECOVERED_WITHIN, proposal) == Some(Ok(())) {
        stage()
            .record_violation(format!("follower {node} activated a data key that no manager has"));
    }
}

fn invariant_a_repeated_request_acts_once(world: &mut World<'_>) {
    let Some(node) = stage().managers().pop() else { return };
    let creation = task::call(node, u64::from(u16::MAX), async |daemon| {
        clients::create_twice(&*daemon.manager().map_err(node::error_chain)?).await;
        Ok(())
    });
    world.run_to_completion(RECOVERED_WITHIN, creation);
}

/// Runs the simulation for one seed. Must be called on a new thread that has not drawn any random
/// numbers.
pub fn run(seed: u64) -> RunResult {
    coffer_determinism::make_deterministic(seed);
    #[cfg(feature = "planted")]
    enable_planted_bug();
    let managers =
        usize::try_from(seed % MANAGERS_MAX as u64).expect("the count fits in usize") + 1;
    // Add one worker, and a spare machine if there is room.
    stage().set_count(NODES_MAX.min(managers + 2));

    let prints_logs = std::env::var_os("COFFER_SIM_TELL").is_some();
    tracing::subscriber::set_global_default(NodeSpanSubscriber { prints_logs })
        .expect("no other subscriber is set");
    coffer_os::simulation::simulate(Box::new(SimulatedOs));
    coffer_storage::home::simulate(disk::home);
    report_panics();

    let mut world = World::new(seed);
    run_phases(&mut world, managers);

    let calls = lock(&stage().calls).clone();
    invariant_history_is_linearizable(&calls);
    if !lock(&stage().violations).is_empty() {
        let history_path =
            coffer_tests::scratch::failures_dir().join(format!("coffer-simulated-{seed}.txt"));
        std::fs::write(&history_path, history::format_history(&calls))
            .expect("the history file is writable");
        println!("seed {seed}: the history is in {}", history_path.display());
    }

    let (digest, lines) = stage().digest();
    let violations = lock(&stage().violations).clone();
    let commands = format!("{:?}", lock(&stage().succeeded));
    RunResult {
        digest,
        lines,
        simulated: world.sim.elapsed(),
        calls: calls.len(),
        commands,
        violations,
    }
}
