//! One run: a cluster is formed, goes through commands and faults, and must then keep the contract
//! and settle.

use std::sync::atomic::Ordering;
use std::time::Duration;

use coffer_core::keys::seal::Epoch;
use coffer_core::state::command::{Action, KeysAction};
use turmoil::{Builder, Sim};

use crate::clients::{self, KEYS};
use crate::history::{self, Call};
use crate::net::{Simulated, Watcher};
use crate::operator::{self, Operator};
use crate::stage::{MANAGERS_MAX, NODES_MAX, lock, stage};
use crate::wgl::{self, Verdict};
use crate::{contract, disk, node, order, settle, task, trouble, voters};

/// The simulated time of one step.
const TICK: Duration = Duration::from_millis(4);
/// How long forming a cluster may take.
const FORMED_WITHIN: Duration = Duration::from_secs(30);
/// How long a settled cluster may take to serve every client. A connection that lost data in a
/// partition is found dead within ten seconds, and another manager may wait for it.
const WHOLE_WITHIN: Duration = Duration::from_secs(60);
/// How long commands and faults last, unless `COFFER_SIM_SECONDS` says otherwise.
const TROUBLE_SECS: u64 = 8;

/// What a run gave.
pub struct Ended {
    pub digest: u64,
    pub lines: u64,
    pub simulated: Duration,
    pub calls: usize,
    /// The commands that succeeded, and how often.
    pub commands: String,
    pub wrong: Vec<String>,
}

/// The world, and how far it has come.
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
            .max_message_latency(trouble::LATENCY)
            .tcp_capacity(4_096)
            .enable_random_order()
            .build();
        for node in stage().nodes() {
            stage().spots[node].flush_ms.store(trouble::FLUSH_MS, Ordering::Relaxed);
            sim.host(node::host(node), move || node::live(node));
            assert_eq!(sim.lookup(node::host(node)), stage().addr(node).ip());
        }
        Self { sim, operator: Operator::default() }
    }

    /// Time goes on by one step.
    fn step(&mut self) {
        coffer_fate::set_now(
            u64::try_from(self.sim.elapsed().as_nanos()).expect("no run takes so long"),
        );
        self.sim.step().expect("no node's software fails");
        voters::observe();
        self.operator.step();
        trouble::tend(self);
    }

    /// Goes on for so long.
    pub fn pass(&mut self, time: Duration) {
        self.until(time, || false);
    }

    /// Goes on until something is so. Returns whether it came to that in time.
    pub fn until(&mut self, within: Duration, mut is_so: impl FnMut() -> bool) -> bool {
        let end = self.sim.elapsed() + within;
        while self.sim.elapsed() < end {
            if is_so() {
                return true;
            }
            self.step();
        }
        is_so()
    }

    /// Runs the world until a task of the operator ends. Returns nothing if that takes too long.
    pub fn finish<T>(&mut self, within: Duration, work: impl Future<Output = T>) -> Option<T> {
        let (mut work, mut output) = (std::pin::pin!(work), None);
        self.until(within, || {
            output = task::poll(work.as_mut());
            output.is_some()
        });
        output
    }

    /// What must come true without faults.
    pub fn must(&mut self, what: &str, within: Duration, is_so: impl FnMut() -> bool) {
        if !self.until(within, is_so) {
            stage().wrong(format!("not within {within:?}: {what}"));
        }
    }
}

/// Since a moment, every manager answered a read and every register was written.
fn all_went_on(since: u64) -> bool {
    let calls = lock(&stage().calls);
    let done = |call: &&Call| call.start > since && call.answer().is_some();
    let reads =
        |node| calls.iter().rev().filter(done).any(|call| !call.is_write() && call.manager == node);
    let writes =
        |key| calls.iter().rev().filter(done).any(|call| call.is_write() && call.key == key);
    stage().managers().into_iter().all(reads) && (0..KEYS).all(writes)
}

/// Whether all managers have applied the same entries.
fn all_applied_the_same() -> bool {
    let managers = stage().nodes().filter_map(|node| stage().manager(node));
    let applied: Vec<u64> = managers.map(|one| one.consensus().view().applied_index()).collect();
    applied.iter().all(|index| *index == applied[0])
}

/// Then their states are the same, to the last field.
fn invariant_states_are_equal() {
    let states: Vec<String> = stage()
        .nodes()
        .filter_map(|node| Some(format!("{:#?}", stage().manager(node)?.consensus().view().state)))
        .collect();
    for (node, state) in states.iter().enumerate().skip(1) {
        let differing = shared(state).zip(shared(&states[0])).find(|(one, other)| one != other);
        if let Some((one, other)) = differing {
            stage().wrong(format!("manager {node} holds {one:?}, and the first {other:?}"));
        }
    }
}

/// A state's lines, but for what each manager counts for those that wait in its own process.
fn shared(state: &str) -> impl Iterator<Item = &str> {
    let own = ["    workload_index: ", "    delivery_index: "];
    state.lines().filter(move |line| !own.iter().any(|one| line.starts_with(one)))
}

/// Both checkers of histories.
fn invariant_history_is_one_machines(calls: &[Call]) {
    order::violations(calls).into_iter().take(10).for_each(|one| stage().wrong(one));
    for key in 0..KEYS {
        let own: Vec<Call> = calls.iter().filter(|call| call.key == key).copied().collect();
        if wgl::judge(&own) == Verdict::NotLinearizable {
            stage().wrong(format!("key {key} is not linearizable"));
        }
    }
}

/// Turns the bug on that the environment names: in a program that has them.
#[cfg(debug_assertions)]
fn plant() {
    use coffer_core::planted::{Bug, plant};
    let Ok(name) = std::env::var("COFFER_PLANTED") else { return };
    plant(Bug::parse(&name).expect("COFFER_PLANTED names a bug"));
}

/// Makes a panic in any task fail the seed: tokio would only end that task.
fn report_panics() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        usual(panic);
        if let Ok(mut wrong) = stage().wrong.try_lock() {
            wrong.push(panic.to_string());
        }
    }));
}

/// Runs the phases of a seed, and stops after the first one that fails.
fn live_through(world: &mut World<'_>, managers: usize) -> Option<()> {
    let is_sound = || lock(&stage().wrong).is_empty().then_some(());
    let formed = world.finish(FORMED_WITHIN, operator::form(managers));
    if formed != Some(Ok(())) {
        stage().wrong(format!("no cluster is formed: {formed:?}"));
    }
    is_sound()?;
    let seconds = std::env::var("COFFER_SIM_SECONDS").ok();
    let seconds = seconds.map_or(TROUBLE_SECS, |text| text.parse().expect("it is a number"));
    stage().has_clients.store(true, Ordering::Relaxed);
    world.operator.is_active = true;
    trouble::make(world, Duration::from_secs(seconds));
    world.operator.is_active = false;
    is_sound()?;
    contract::check(world);
    is_sound()?;
    // Settling may take long, and what the clients would add to the history is known.
    stage().has_clients.store(false, Ordering::Relaxed);
    settle::check(world);
    is_sound()?;
    let since = stage().moment();
    stage().has_clients.store(true, Ordering::Relaxed);
    world.must("everybody goes on", WHOLE_WITHIN, || all_went_on(since));
    stage().has_clients.store(false, Ordering::Relaxed);
    world.must("all apply the same entries", WHOLE_WITHIN, all_applied_the_same);
    invariant_states_are_equal();
    invariant_no_follower_introduces_a_key(world);
    invariant_a_repeated_request_acts_once(world);
    is_sound()
}

/// A leader that is deposed while it proposes a new data key must not hand the proposal to its
/// successor, which does not have the key.
fn invariant_no_follower_introduces_a_key(world: &mut World<'_>) {
    let is_follower = |node: &usize| {
        stage().manager(*node).is_some_and(|manager| !manager.consensus().standing().is_leader)
    };
    let Some(node) = stage().nodes().find(is_follower) else { return };
    let proposal = task::call(node, u64::from(u16::MAX), async |daemon| {
        let manager = daemon.manager().map_err(node::chain)?;
        let unknown = Action::Keys(KeysAction::UseEpoch(Epoch(u32::MAX).into()));
        manager.act(unknown).await.map(drop).map_err(node::chain)
    });
    if world.finish(WHOLE_WITHIN, proposal) == Some(Ok(())) {
        stage().wrong(format!("follower {node} put a data key into use that no manager has"));
    }
}

fn invariant_a_repeated_request_acts_once(world: &mut World<'_>) {
    let Some(node) = stage().managers().pop() else { return };
    let creation = task::call(node, u64::from(u16::MAX), async |daemon| {
        clients::create_twice(&*daemon.manager().map_err(node::chain)?).await;
        Ok(())
    });
    world.finish(WHOLE_WITHIN, creation);
}

/// Runs a seed on this thread, which must be new.
pub fn run(seed: u64) -> Ended {
    coffer_fate::decide(seed);
    #[cfg(debug_assertions)]
    plant();
    let managers = usize::try_from(seed % MANAGERS_MAX as u64).expect("it is small") + 1;
    // One worker, and a spare machine where there is room.
    stage().set_count(NODES_MAX.min(managers + 2));
    let is_told = std::env::var_os("COFFER_SIM_TELL").is_some();
    tracing::subscriber::set_global_default(Watcher { is_told }).expect("nobody else listens");
    coffer_os::simulation::simulate(Box::new(Simulated));
    coffer_storage::home::simulate(disk::home);
    report_panics();
    let mut world = World::new(seed);
    live_through(&mut world, managers);
    let calls = lock(&stage().calls).clone();
    invariant_history_is_one_machines(&calls);
    if !lock(&stage().wrong).is_empty() {
        let kept = std::env::temp_dir().join(format!("coffer-simulated-{seed}.txt"));
        std::fs::write(&kept, history::text(&calls)).expect("it can be written");
        println!("seed {seed}: the history is in {}", kept.display());
    }
    let (digest, lines) = stage().digest();
    let wrong = lock(&stage().wrong).clone();
    let commands = format!("{:?}", lock(&stage().succeeded));
    Ended { digest, lines, simulated: world.sim.elapsed(), calls: calls.len(), commands, wrong }
}
