//! The state shared by all simulated nodes: the current node, each node's disk and clock, and the
//! trace.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use coffer_core::id::NodeId;
use coffer_daemon::node::Daemon;
use coffer_manager::Manager;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::disk::Disk;
use crate::history::Call;
use crate::voters::MembershipHistory;

/// The maximum number of managers that the simulated operator tries to create.
pub const MANAGERS_MAX: usize = 5;
/// The maximum number of machines: all managers plus one worker.
pub const NODES_MAX: usize = MANAGERS_MAX + 1;
/// The port that each node listens on at first. A node changes its port to simulate a new address.
pub const FIRST_PORT: u16 = 2377;
/// The maximum number of connection attempts from one node to another per simulated second. This
/// allows 50 for each of the four kinds of connection, plus a few short-lived connections. Nodes
/// pause briefly before they retry an unreachable manager.
const DIALS_MAX: u64 = 220;
/// The marker for "no node", used while the simulator itself is running.
const NO_NODE: usize = usize::MAX;

/// The state of a simulated machine, which persists across daemon restarts.
#[derive(Default)]
pub struct Machine {
    pub disk: Mutex<Disk>,
    /// The running daemon and its runtime.
    pub process: Mutex<Option<(Arc<Daemon>, Handle)>>,
    /// The ID of the node whose state is on this machine's disk.
    pub id: Mutex<Option<NodeId>>,
    /// The number of simulated address changes. Each one increments the daemon's port.
    pub moves: AtomicU16,
    /// The operator's pending request, which is carried out in the next step.
    pub request: Mutex<Option<MachineRequest>>,
    /// Whether the daemon has exited on its own.
    pub has_ended: AtomicBool,
    /// Whether the machine is up without a running daemon.
    pub is_daemon_down: AtomicBool,
    /// Whether the machine stays down until fault injection ends, so that its state falls behind
    /// the cluster's.
    pub stays_down: AtomicBool,
    /// Whether a disk fault has been injected. If so, the daemon is allowed to exit or fail to
    /// start.
    pub is_disk_bad: AtomicBool,
    /// The maximum duration of a flush, in milliseconds.
    pub flush_ms: AtomicU64,
    /// The time at which the slowest pending flush completes.
    pub flushes_until_ms: AtomicU64,
    /// How many times the machine's connections have been reset.
    pub resets: AtomicU64,
    /// The offset of this machine's wall clock from simulated time, in nanoseconds.
    pub clock_skew: AtomicI64,
}

/// An operation on a machine that only the simulator can perform.
#[derive(Clone, Copy, Debug)]
pub enum MachineRequest {
    /// Restarts the daemon with another address.
    Move,
    /// Restarts the daemon on an empty disk.
    Wipe,
}

/// The number of connection attempts, keyed by source node and destination address.
type DialCounts = BTreeMap<(Option<usize>, SocketAddr), u64>;

/// The shared state of one run.
#[derive(Default)]
pub struct Stage {
    current: AtomicUsize,
    pub machines: [Machine; NODES_MAX],
    /// The number of machines in this run.
    count: AtomicUsize,
    pub calls: Mutex<Vec<Call>>,
    /// The invariant violations found so far.
    pub violations: Mutex<Vec<String>>,
    pub ledger: Mutex<MembershipHistory>,
    /// Every unlock key that the operator was shown, oldest first.
    pub unlock_keys: Mutex<Vec<String>>,
    /// Handles to the tasks that run the operator's calls to the daemons.
    pub commands: Mutex<Vec<AbortHandle>>,
    /// The number of times that each command succeeded, keyed by command name.
    pub succeeded: Mutex<BTreeMap<&'static str, u64>>,
    /// A logical clock that orders the clients' calls.
    moments: AtomicU64,
    pub values: AtomicU64,
    /// The number of client writes that have been acknowledged.
    pub acknowledged: AtomicU64,
    /// Whether clients are making calls.
    pub has_clients: AtomicBool,
    /// Whether a fault is still active.
    pub has_active_fault: AtomicBool,
    /// Whether fault injection is paused until the operator's current command finishes.
    pub are_faults_paused: AtomicBool,
    /// The simulated time after which no connection can still be stalled by dropped packets, in
    /// milliseconds.
    pub lossy_until_ms: AtomicU64,
    /// The current simulated second, and the connection attempts made during that second.
    dials: Mutex<(u64, DialCounts)>,
    trace: Mutex<Trace>,
    prints_logs: bool,
}

#[derive(Default)]
struct Trace {
    hasher: DefaultHasher,
    lines: u64,
}

static STAGE: OnceLock<Stage> = OnceLock::new();

/// Returns this process's shared simulation state.
pub fn stage() -> &'static Stage {
    STAGE.get_or_init(|| Stage {
        current: AtomicUsize::new(NO_NODE),
        values: AtomicU64::new(1),
        prints_logs: std::env::var_os("COFFER_SIM_TELL").is_some(),
        ..Stage::default()
    })
}

/// Locks a mutex. Poisoning does not matter: there is one thread, and its panic ends the run.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}

impl Stage {
    /// Sets the node that the simulator is currently executing, and applies its clock skew.
    pub fn enter(&self, node: Option<usize>) {
        self.current.store(node.unwrap_or(NO_NODE), Ordering::Relaxed);
        let clock_skew =
            node.map_or(0, |node| self.machines[node].clock_skew.load(Ordering::Relaxed));
        coffer_determinism::set_clock_skew(clock_skew);
    }

    /// Sets the number of machines.
    pub fn set_count(&self, count: usize) {
        assert!(count <= NODES_MAX, "too many machines");
        self.count.store(count, Ordering::Relaxed);
    }

    /// Returns the number of machines in this run.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the indexes of all machines.
    pub fn nodes(&self) -> std::ops::Range<usize> {
        0..self.count()
    }

    /// Returns the index of the machine after `node`, wrapping around to the first machine.
    pub fn next_node(&self, node: usize) -> usize {
        (node + 1) % self.count()
    }

    /// Returns the index of a random machine.
    pub fn random_node(&self) -> usize {
        usize::try_from(random_below(self.count() as u64)).expect("the index fits in usize")
    }

    /// Returns the node that the simulator is currently executing.
    pub fn current(&self) -> Option<usize> {
        Some(self.current.load(Ordering::Relaxed)).filter(|node| *node != NO_NODE)
    }

    /// Adds an event to the trace. Two runs with the same seed must produce identical traces.
    pub fn record_event(&self, describe: impl FnOnce() -> String) {
        let line = format!(
            "{:>9} {} {}",
            coffer_determinism::now() / 1_000,
            self.current().map_or_else(|| "-".to_owned(), |node| node.to_string()),
            describe()
        );
        self.print(&line);
        let mut trace = lock(&self.trace);
        line.hash(&mut trace.hasher);
        trace.lines += 1;
    }

    /// Prints a line if `COFFER_SIM_TELL` is set, without adding it to the trace.
    pub fn print(&self, line: &str) {
        if self.prints_logs {
            println!("{line}");
        }
    }

    /// Returns a hash of the trace, and its number of lines.
    pub fn digest(&self) -> (u64, u64) {
        let trace = lock(&self.trace);
        (trace.hasher.finish(), trace.lines)
    }

    /// Records an invariant violation.
    pub fn record_violation(&self, message: String) {
        self.record_event(|| format!("WRONG: {message}"));
        lock(&self.violations).push(message);
    }

    /// Counts a connection attempt. If the node is reconnecting too often, records a violation and
    /// returns `false`.
    pub fn may_dial(&self, addr: SocketAddr) -> bool {
        let second = coffer_determinism::now() / 1_000_000_000;
        let mut dials = lock(&self.dials);
        if dials.0 != second {
            *dials = (second, BTreeMap::new());
        }
        let count = dials.1.entry((self.current(), addr)).or_default();
        *count += 1;
        if *count == DIALS_MAX {
            self.record_violation(format!("{DIALS_MAX} dials to {addr} in second {second}"));
        }
        *count < DIALS_MAX
    }

    /// Advances the clients' logical clock and returns a timestamp.
    pub fn next_timestamp(&self) -> u64 {
        self.moments.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the daemon that runs on a machine.
    pub fn daemon(&self, node: usize) -> Option<Arc<Daemon>> {
        lock(&self.machines[node].process).as_ref().map(|(daemon, _)| Arc::clone(daemon))
    }

    /// Returns the manager that runs on a machine.
    pub fn manager(&self, node: usize) -> Option<Arc<Manager>> {
        self.daemon(node)?.manager().ok()
    }

    /// Returns the machines on which a manager runs.
    pub fn managers(&self) -> Vec<usize> {
        self.nodes().filter(|node| self.manager(*node).is_some()).collect()
    }

    /// Returns the machine whose disk holds the state of node `id`.
    pub fn machine_of(&self, id: NodeId) -> Option<usize> {
        self.nodes().find(|node| *lock(&self.machines[*node].id) == Some(id))
    }

    /// Returns a machine's current address.
    pub fn addr(&self, node: usize) -> SocketAddr {
        let port = FIRST_PORT + self.machines[node].moves.load(Ordering::Relaxed);
        SocketAddr::from((
            [192, 168, 0, u8::try_from(node + 1).expect("the node number fits in u8")],
            port,
        ))
    }

    /// Returns a machine whose manager believes that it is the leader.
    pub fn leader(&self) -> Option<usize> {
        self.nodes().find(|node| {
            self.manager(*node)
                .is_some_and(|manager| *manager.consensus().watch_is_leader().borrow())
        })
    }
}

/// Returns a random number less than `bound`.
pub fn random_below(bound: u64) -> u64 {
    coffer_determinism::next_random() % bound
}

/// Returns a random item.
pub fn pick<T: Clone>(items: &[T]) -> Option<T> {
    let index = coffer_determinism::next_random().checked_rem(items.len() as u64)?;
    Some(items[usize::try_from(index).expect("the index fits in usize")].clone())
}

/// Returns the items in a random order.
pub fn shuffled<T>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.into_iter().collect();
    items.sort_by_cached_key(|_| coffer_determinism::next_random());
    items
}

/// Returns the simulated time in milliseconds.
pub fn now_ms() -> u64 {
    coffer_determinism::now() / 1_000_000
}

/// Returns `true` with a probability of `1 / times`.
pub fn one_in(times: u64) -> bool {
    random_below(times) == 0
}

/// Returns a hash of the bytes, for the trace.
pub fn digest_of(bytes: &[u8]) -> u32 {
    // Hash only the first and last bytes. The data is encrypted, so any difference changes the
    // authentication tag, which is at one end or the other.
    let edge = bytes.len().min(32);
    let mut hasher = DefaultHasher::new();
    (&bytes[..edge], &bytes[bytes.len() - edge..]).hash(&mut hasher);
    u32::try_from(hasher.finish() >> 32).expect("only 32 bits are left")
}
