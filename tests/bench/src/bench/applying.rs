//! Times `State::apply` for one create on a large state, in process and without the log, disk or
//! network.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coffer_core::cluster::Cluster;
use coffer_core::feature::Level;
use coffer_core::id::{ClusterId, NodeId, ObjectId};
use coffer_core::keys::seal::{Epoch, Sealed};
use coffer_core::labels::Labels;
use coffer_core::name::SecretName;
use coffer_core::node::{Availability, Node, NodeStatus, Role};
use coffer_core::secret::expiry::ExpiryChange;
use coffer_core::secret::fields::Form;
use coffer_core::secret::{Class, Meta, VersionLimit};
use coffer_core::state::State;
use coffer_core::state::command::{
    Action, ClusterAction, Command, CreateCluster, NewObject, Outcome, SecretAction,
};
use coffer_core::time::Timestamp;

/// The number of creates to time.
const TIMED: usize = 20_000;
/// The number of snapshots to time.
const SNAPSHOTS: usize = 1_000;
/// The number of entries applied between published views, roughly as with 64 clients.
const BATCH: usize = 16;

/// Timings for a single apply.
pub struct ApplyTimings {
    /// The mean time per apply while no copy of the state exists.
    pub alone: Duration,
    /// The mean time per apply while a copy of the state from the previous batch exists, as it does
    /// in the daemon.
    pub published: Duration,
    /// The longest pause caused by a snapshot: the time to clone the state plus the first apply
    /// after it.
    pub pause: Duration,
}

/// Fills a state with `objects` secrets, and then times creates on it.
pub fn measure(objects: usize, size: usize) -> Result<ApplyTimings, Box<dyn Error>> {
    let mut state = State::default();
    state.apply(1, command(cluster()));
    let mut generator = CommandGenerator { number: 0, random: 1, size };
    for _ in 0..objects {
        generator.apply(&mut state)?;
    }
    let alone = generator.time_applies(&mut state, 0)?;
    let published = generator.time_applies(&mut state, BATCH)?;
    let pause = generator.longest_pause(&mut state)?;
    Ok(ApplyTimings { alone, published, pause })
}

/// A generator of create commands.
struct CommandGenerator {
    number: usize,
    random: u64,
    size: usize,
}

impl CommandGenerator {
    /// Returns a command that creates a secret with a random name and ID.
    fn create(&mut self) -> Result<Command, Box<dyn Error>> {
        let mut entropy = [0; 17];
        for part in entropy.chunks_mut(8) {
            // Marsaglia's xorshift is uniform enough, and gives the same sequence in every run.
            self.random ^= self.random << 13;
            self.random ^= self.random >> 7;
            self.random ^= self.random << 17;
            part.copy_from_slice(&self.random.to_le_bytes()[..part.len()]);
        }
        let name = format!("{:08x}-{}", self.random >> 32, self.number);
        self.number += 1;
        let object = NewObject {
            id: ObjectId::from_entropy(entropy),
            name: SecretName::parse(&name)?,
            labels: Labels::default(),
            limit: VersionLimit::default(),
            is_template: false,
            sealed: sealed(self.size),
            form: Form::default(),
            expiry: ExpiryChange::default(),
        };
        Ok(command(Action::Secret(SecretAction::Create(Class::Secret, vec![object]))))
    }

    fn apply(&mut self, state: &mut State) -> Result<(), Box<dyn Error>> {
        let command = self.create()?;
        let applied = state.apply(state.index() + 1, command);
        assert!(
            matches!(applied.outcome, Outcome::Created(_)),
            "the generated name should be unused"
        );
        Ok(())
    }

    /// Repeatedly clones the state and applies one create while the clone exists. Returns the
    /// longest time taken.
    fn longest_pause(&mut self, state: &mut State) -> Result<Duration, Box<dyn Error>> {
        let mut longest = Duration::ZERO;
        for _ in 0..SNAPSHOTS {
            let command = self.create()?;
            let start = Instant::now();
            let snapshot = state.clone();
            std::hint::black_box(state.apply(state.index() + 1, command));
            longest = longest.max(start.elapsed());
            drop(snapshot);
        }
        Ok(longest)
    }

    /// Returns the mean time per apply. If `batch` is nonzero, holds a copy of the state and
    /// refreshes it every `batch` entries.
    fn time_applies(
        &mut self,
        state: &mut State,
        batch: usize,
    ) -> Result<Duration, Box<dyn Error>> {
        let commands: Vec<_> = (0..TIMED).map(|_| self.create()).collect::<Result<_, _>>()?;
        let mut view = None;
        let start = Instant::now();
        for (number, command) in commands.into_iter().enumerate() {
            if batch != 0 && number % batch == 0 {
                view = Some(state.clone());
            }
            std::hint::black_box(state.apply(state.index() + 1, command));
        }
        let elapsed = start.elapsed();
        drop(view);
        Ok(elapsed.div_f64(TIMED as f64))
    }
}

fn command(action: Action) -> Command {
    Command { at: Timestamp::from_nanos(1), era: 0, request: None, actor: None, action }
}

fn sealed(size: usize) -> Sealed {
    Sealed { epoch: Epoch(1), nonce: [0; 24], text: Arc::from(vec![0; size + 16]) }
}

fn cluster() -> Action {
    let time = Timestamp::default();
    let meta = Meta { version_index: 0, created_at: time, updated_at: time };
    let cluster = Cluster {
        id: ClusterId::from_entropy([1; 17]),
        meta,
        root_certificate: String::new(),
        root_key: Some(sealed(32)),
        fingerprint_key: sealed(32),
        worker_token: sealed(32),
        manager_token: sealed(32),
        level: Level::FIRST,
        level_version: String::new(),
        unlock_key: None,
        lock_version: 0,
        pending_unlock_key: None,
        api_root: None,
        webhook: None,
        audit: coffer_core::audit::Heads::default(),
        settings: coffer_core::cluster::settings::Settings::default(),
        roots: coffer_core::cluster::root::Roots::default(),
        backups: coffer_core::cluster::backups::Backups::default(),
    };
    let node = Node {
        id: NodeId::from_entropy([2; 17]),
        meta,
        hostname: "bench".to_owned(),
        role: Role::Manager,
        availability: Availability::Active,
        addr: "127.0.0.1:2377".to_owned(),
        engine_version: "0".to_owned(),
        level: Level::FIRST,
        labels: Labels::default(),
        status: NodeStatus::Ready,
        raft_id: Some(1),
        raft_peer: coffer_core::node::raft_peer::RaftPeer::default(),
        pins: Vec::new(),
        certificate: String::new(),
        certificate_expiry_secs: 0,
        token: None,
        machine: coffer_core::node::Machine::default(),
        confirmed: None,
        engine: None,
        trust: coffer_core::cluster::root::NodeTrust::default(),
    };
    Action::Cluster(ClusterAction::Create(Box::new(CreateCluster { cluster, node })))
}
