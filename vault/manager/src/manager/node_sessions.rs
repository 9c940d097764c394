//! Sessions of nodes with the leader: each is told what its record says, who manages and what is believed, and again
//! when that changes; and whoever is not heard of is down.
//!
//! A session is a channel and no task. The log hears of a node only when something about it changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::root::Step;
use coffer_core::id::{NodeId, ObjectId};
use coffer_core::labels::Labels;
use coffer_core::limits::MANAGERS_TOLD_MAX;
use coffer_core::node::presence::{Presence, SessionsTooMany};
use coffer_core::node::{Availability, Described, Node, NodeStatus, Role};
use coffer_core::service::assignment::Assignments;
use coffer_core::state::command::{Action, ClusterAction, NodeAction, ObjectKind, Refusal};
use coffer_core::state::{CanaryOrders, State};
use coffer_os::entropy;
use coffer_os::throttle::Throttle;
use coffer_raft::{ProposeError, Standing, View};
use coffer_storage::worker::Peer;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::{CallError, Manager};

/// How long a node may take to hear the last of its tasks.
const LAST_WORD: Duration = Duration::from_secs(1);
/// What one node may have written to the log within a second, before it waits.
const WRITTEN_PER_SEC: u32 = 32;
/// How often the leader looks for who is silent.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Why there is no session.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    #[error("this manager is not the leader: reconnect")]
    NotLeader,
    #[error(transparent)]
    TooMany(#[from] SessionsTooMany),
    /// Swarm's text. The node begins another one.
    #[error("node not registered")]
    NotRegistered,
    #[error(transparent)]
    Call(#[from] CallError),
}

/// What a node is told of itself and of the managers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Told {
    pub role: Role,
    pub availability: Availability,
    pub labels: Labels,
    pub managers: Arc<[Peer]>,
    /// The bundle that it is to believe, in PEM.
    pub roots: Arc<str>,
    /// Whether it is to take a new certificate now.
    pub is_to_renew: bool,
}

/// A session that was begun.
pub struct Begun {
    pub session: ObjectId,
    /// Ends with the session.
    pub told: watch::Receiver<Told>,
}

/// All sessions with this manager.
pub struct Sessions {
    /// None while another manager leads.
    leading: Mutex<Option<Leading>>,
    start: Instant,
}

struct Leading {
    presence: Presence,
    live: BTreeMap<NodeId, Live>,
}

struct Live {
    session: ObjectId,
    told: watch::Sender<Told>,
    assigned: Arc<watch::Sender<Assigned>>,
    /// Tells the node of it.
    telling: Option<Telling>,
    /// Since when, and how much, the node had written.
    written: Arc<tokio::sync::Mutex<(Instant, u32)>>,
}

/// What a node is to do, as of some entry of the log.
#[derive(Clone, Default)]
pub struct Assigned {
    index: u64,
    pub assignments: Arc<Assignments>,
}

impl Assigned {
    fn of(state: &State, id: NodeId) -> Self {
        Self { index: state.index(), assignments: Arc::new(state.assignments(id)) }
    }

    /// An older word never comes after a newer one.
    fn tell(self, to: &watch::Sender<Self>) {
        to.send_if_modified(|before| {
            let is_news = before.index <= self.index && before.assignments != self.assignments;
            if before.index <= self.index {
                *before = self;
            }
            is_news
        });
    }
}

/// Ends with the session, soon after the last word was said.
struct Telling(AbortHandle);

impl Drop for Telling {
    fn drop(&mut self) {
        let handle = self.0.clone();
        // Without a runtime everything ends.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move {
                sleep(LAST_WORD).await;
                handle.abort();
            });
        }
    }
}

impl Live {
    /// Tells a node, if that is news. Gives whether it still listens.
    fn tell(&self, told: Told) -> bool {
        self.told.send_if_modified(|before| {
            let is_news = *before != told;
            *before = told;
            is_news
        });
        self.told.receiver_count() > 0
    }
}

impl Default for Sessions {
    fn default() -> Self {
        Self { leading: Mutex::default(), start: Instant::now() }
    }
}

impl Sessions {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// A node is heard.
    pub fn beat(&self, id: NodeId, session: ObjectId) -> Result<(), SessionError> {
        let now = self.now();
        let mut leading = self.leading.lock();
        let leading = leading.as_mut().ok_or(SessionError::NotLeader)?;
        let is_heard = leading.presence.beat(id, session, now);
        if is_heard { Ok(()) } else { Err(SessionError::NotRegistered) }
    }

    /// Something of a node's session, if that is its newest.
    fn with_live<T>(
        &self,
        id: NodeId,
        session: ObjectId,
        look: impl FnOnce(&Live) -> T,
    ) -> Result<T, SessionError> {
        let leading = self.leading.lock();
        let live = leading.as_ref().ok_or(SessionError::NotLeader)?.live.get(&id);
        let live = live.filter(|live| live.session == session);
        live.map(look).ok_or(SessionError::NotRegistered)
    }

    /// What a node's session is told; ends with it.
    pub fn of(&self, id: NodeId, session: ObjectId) -> Result<watch::Receiver<Told>, SessionError> {
        self.with_live(id, session, |live| live.told.subscribe())
    }

    /// The way to tell a node of its tasks.
    fn assigned(
        &self,
        id: NodeId,
        session: ObjectId,
    ) -> Result<Arc<watch::Sender<Assigned>>, SessionError> {
        self.with_live(id, session, |live| Arc::clone(&live.assigned))
    }

    /// Waits until a node may have more written: none fills the log by saying something new without end.
    pub async fn may_write(&self, id: NodeId, session: ObjectId) -> Result<(), SessionError> {
        let written = self.with_live(id, session, |live| Arc::clone(&live.written))?;
        let mut written = written.lock().await;
        let (since, count) = *written;
        let is_full = count >= WRITTEN_PER_SEC;
        if is_full {
            sleep_until(since + Duration::from_secs(1)).await;
        }
        let is_over = is_full || since.elapsed() >= Duration::from_secs(1);
        *written = if is_over { (Instant::now(), 1) } else { (since, count + 1) };
        Ok(())
    }

    /// Whoever tells a node of its tasks: one for each session.
    pub fn telling(&self, id: NodeId, session: ObjectId, handle: AbortHandle) {
        let mut leading = self.leading.lock();
        let live = leading.as_mut().and_then(|leading| leading.live.get_mut(&id));
        match live.filter(|live| live.session == session) {
            None => handle.abort(),
            Some(live) => {
                if let Some(before) = live.telling.replace(Telling(handle)) {
                    before.0.abort();
                }
            }
        }
    }

    /// Tells each node that listens what its tasks are now.
    fn assign(&self, state: &State) {
        let listening: Vec<_> = {
            let leading = self.leading.lock();
            let live = leading.iter().flat_map(|leading| &leading.live);
            let live = live.filter(|(_, live)| live.assigned.receiver_count() > 0);
            live.map(|(id, live)| (*id, Arc::clone(&live.assigned))).collect()
        };
        let mut orders = CanaryOrders::default();
        for (id, assigned) in listening {
            let assignments = Arc::new(state.assignments_with(id, &mut orders));
            Assigned { index: state.index(), assignments }.tell(&assigned);
        }
    }

    /// How many nodes have a session.
    pub fn count(&self) -> usize {
        self.leading.lock().as_ref().map_or(0, |leading| leading.live.len())
    }

    /// Nobody is heard here any more.
    fn end_all(&self) {
        *self.leading.lock() = None;
    }

    /// Tells those of whom something changed, and ends the sessions of nodes that went. Gives what is to be written.
    fn look(&self, state: &State, standing: &Standing) -> Vec<(NodeId, NodeStatus)> {
        let now = self.now();
        let (managers, roots) = (peers(state), trust_bundle(state));
        let mut leading = self.leading.lock();
        let leading = leading.get_or_insert_with(|| Leading {
            presence: Presence::from(now),
            live: BTreeMap::new(),
        });
        leading.live.retain(|id, live| {
            let told = state.node(*id).map(|node| told(state, node, &managers, &roots));
            if told.is_none() {
                // The last that it hears of here: it has nothing to do.
                Assigned::of(state, *id).tell(&live.assigned);
            }
            told.is_some_and(|told| live.tell(told))
        });
        leading.presence.keep(|id| state.node(id).is_some());
        // Raft's heartbeats show whether members are up. A promoted node is not one at first.
        let is_member = |node: &&Arc<Node>| {
            node.role == Role::Manager && standing.of_node(node.id.as_str()).is_some()
        };
        let (members, others): (Vec<_>, Vec<_>) = state.nodes().partition(is_member);
        for node in members {
            leading.presence.see_member(node.id, now);
        }
        leading.presence.changes(others.into_iter().map(|node| (node.id, node.status)), now)
    }
}

/// The managers that can be reached.
pub fn peers(state: &State) -> Arc<[Peer]> {
    let managers =
        state.managers().filter(|node| !node.addr.is_empty() && node.seat.peer_key.is_some());
    let peer = |node: &Arc<Node>| Peer { node_id: node.id.to_string(), addr: node.addr.clone() };
    managers.take(MANAGERS_TOLD_MAX).map(peer).collect()
}

fn told(state: &State, node: &Node, managers: &Arc<[Peer]>, roots: &Arc<str>) -> Told {
    Told {
        role: node.role,
        availability: node.availability,
        labels: node.labels.clone(),
        managers: Arc::clone(managers),
        roots: Arc::clone(roots),
        is_to_renew: state.is_to_renew(node),
    }
}

/// What nodes are to believe.
fn trust_bundle(state: &State) -> Arc<str> {
    state.cluster().map_or_else(String::new, |cluster| cluster.bundle()).into()
}

impl Manager {
    /// A node begins a session with this manager, which leads, and says what it is.
    /// `trusted` is the bundle that it has.
    pub async fn begin_session(
        &self,
        id: NodeId,
        said: Described,
        trusted: &[u8],
    ) -> Result<Begun, SessionError> {
        if self.sessions().leading.lock().is_none() {
            return Err(SessionError::NotLeader);
        }
        // No older view may speak for a node that was removed meanwhile.
        let view = self.read().await?;
        let node = view.state.node(id).ok_or_else(|| unknown(id))?;
        let session = ObjectId::from_entropy(entropy::random());
        let state = &view.state;
        let telling = told(state, node, &peers(state), &trust_bundle(state));
        let (told, receiver) = watch::channel(telling);
        let sessions = self.sessions();
        {
            let now = sessions.now();
            let mut leading = sessions.leading.lock();
            let leading = leading.as_mut().ok_or(SessionError::NotLeader)?;
            leading.presence.begin(id, session, now)?;
            let assigned = Arc::default();
            let written = Arc::new(tokio::sync::Mutex::new((Instant::now(), 0)));
            let live = Live { session, told, assigned, telling: None, written };
            leading.live.insert(id, live);
        }
        self.describe(node, said).await?;
        self.acknowledge(&view, id, trusted).await?;
        Ok(Begun { session, told: receiver })
    }

    /// Has it written what a worker says of itself, if that is news.
    async fn describe(&self, node: &Node, said: Described) -> Result<(), CallError> {
        let is_known = node.status == NodeStatus::Ready && said.is_known_of(node);
        if node.role == Role::Manager || is_known {
            return Ok(());
        }
        tracing::info!(node = %node.id, hostname = said.hostname, "a worker says what it is");
        self.act(Action::Node(NodeAction::Describe(node.id, Box::new(said)))).await.map(drop)
    }

    /// A node is heard, and says what it is now.
    pub async fn hear_description(
        &self,
        id: NodeId,
        session: ObjectId,
        said: Described,
    ) -> Result<(), SessionError> {
        self.sessions().beat(id, session)?;
        self.sessions().may_write(id, session).await?;
        let view = self.consensus().view();
        let node = view.state.node(id).ok_or_else(|| unknown(id))?;
        if let Err(error) = self.describe(node, said).await {
            // It says so again with its next beat.
            tracing::debug!(%error, "what a worker says of itself waits");
        }
        Ok(())
    }

    /// What a node is to do, from now until its session ends.
    pub fn assigned(
        &self,
        id: NodeId,
        session: ObjectId,
    ) -> Result<watch::Receiver<Assigned>, SessionError> {
        let assigned = self.sessions().assigned(id, session)?;
        let listening = assigned.subscribe();
        // From here on every later change is told; this is what came before.
        Assigned::of(&self.consensus().view().state, id).tell(&assigned);
        Ok(listening)
    }

    /// A node says what it believes by now.
    pub async fn hear_trust(
        &self,
        id: NodeId,
        session: ObjectId,
        trusted: &[u8],
    ) -> Result<(), SessionError> {
        self.sessions().beat(id, session)?;
        Ok(self.acknowledge(&self.consensus().view(), id, trusted).await?)
    }

    /// Has it written if that is what the node is to believe now.
    async fn acknowledge(&self, view: &View, id: NodeId, trusted: &[u8]) -> Result<(), CallError> {
        let trust = view.state.told(id).filter(|told| told.bundle.as_bytes() == trusted);
        let Some(ack) = trust.and_then(|told| told.ack) else { return Ok(()) };
        match self.act(Action::Cluster(ClusterAction::Root(Step::Acknowledge(id, ack)))).await {
            // The rotation went on meanwhile: the node is told again.
            Ok(_) | Err(CallError::Refused(Refusal::Root(_))) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// A node says that it leaves the cluster: nobody waits for it any more.
    pub async fn end_session(&self, id: NodeId, session: ObjectId) -> Result<(), SessionError> {
        self.sessions().beat(id, session)?;
        if let Some(leading) = self.sessions().leading.lock().as_mut() {
            leading.live.remove(&id);
            leading.presence.keep(|other| other != id);
        }
        tracing::info!(node = %id, "a worker left");
        self.act(Action::Node(NodeAction::Report(vec![(id, NodeStatus::Down)]))).await?;
        Ok(())
    }
}

fn unknown(id: NodeId) -> CallError {
    let refusal = Refusal::NotFound { kind: ObjectKind::Node, reference: id.to_string() };
    CallError::Refused(refusal)
}

/// Has it written whom the leader hears. An error once consensus has ended.
async fn report(manager: &Manager, changed: Vec<(NodeId, NodeStatus)>) -> Result<(), ProposeError> {
    if changed.is_empty() {
        return Ok(());
    }
    for (id, status) in &changed {
        tracing::info!(node = %id, ?status, "a worker's status changed");
    }
    match manager.act(Action::Node(NodeAction::Report(changed))).await {
        Err(CallError::Propose(ProposeError::Stopped)) => return Err(ProposeError::Stopped),
        Err(error) => tracing::debug!(%error, "what is heard of workers waits"),
        Ok(_) => {}
    }
    Ok(())
}

/// Tells nodes of their tasks whenever something about these changed, until consensus ends.
pub async fn keep_assignments(manager: Arc<Manager>) {
    let mut views = manager.consensus().views();
    let moment = |state: &State| (state.workload_index(), state.delivery_index());
    loop {
        let view = views.borrow_and_update().clone();
        let look = Throttle::begin();
        if manager.sessions().count() > 0 {
            let manager = Arc::clone(&manager);
            view.on_other_thread(move |state| manager.sessions().assign(state)).await;
        }
        let (rest, seen) = (look.end(), moment(&view.state));
        drop(view);
        rest.take().await;
        if views.wait_for(|view| moment(&view.state) != seen).await.is_err() {
            return;
        }
    }
}

/// Runs until consensus ends.
pub async fn keep_sessions(manager: Arc<Manager>) {
    let mut views = manager.consensus().views();
    let mut leads = manager.consensus().leads();
    loop {
        let view = views.borrow_and_update().clone();
        // Who has lost the others is no leader to nodes: they find the one that there is by now.
        let standing = manager.consensus().standing();
        let has_office = !standing.has_lost_quorum();
        let is_leader = *leads.borrow_and_update() && has_office;
        if is_leader && view.state.cluster().is_some() {
            let look = Throttle::begin();
            let changed = manager.sessions().look(&view.state, &standing);
            let rest = look.end();
            if report(&manager, changed).await.is_err() {
                break;
            }
            rest.take().await;
        } else {
            manager.sessions().end_all();
        }
        let seen = view.state.workload_index();
        drop(view);
        let changed = views.wait_for(|view| view.state.workload_index() != seen);
        tokio::select! {
            changed = changed => if changed.is_err() { break },
            changed = leads.changed() => if changed.is_err() { break },
            () = sleep(LOOK_EVERY) => {}
        }
    }
    manager.sessions().end_all();
}
