//! Node sessions on the leader. Each node is sent its record, the manager list and the trusted
//! roots, and is updated when they change. A node that stops sending heartbeats is marked as down.
//!
//! A session is a channel rather than a task, and nothing is written to the log unless the node's
//! state changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::root::RotationStep;
use coffer_core::id::{NodeId, ObjectId};
use coffer_core::labels::Labels;
use coffer_core::limits::ENROLLMENT_SILENCE;
use coffer_core::limits::MANAGERS_LISTED_MAX;
use coffer_core::node::presence::{Presence, TooManySessions};
use coffer_core::node::{Availability, Node, NodeStatus, Role, WorkerDescription};
use coffer_core::service::assignment::Assignments;
use coffer_core::state::command::{Action, ClusterAction, NodeAction, Refusal};
use coffer_core::state::{CanaryOrders, State};
use coffer_os::entropy;
use coffer_os::throttle::Throttle;
use coffer_raft::{ProposeError, RaftStatus, View};
use coffer_storage::worker::Peer;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::admission::not_found;
use super::{CallError, Manager};

/// How long the assignment stream stays open after a session ends, so that the node can receive its
/// final assignments.
const FINAL_SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of log writes that one node may cause per second before it is throttled.
const WRITES_PER_SEC_MAX: u32 = 32;
/// The interval at which the leader checks for silent nodes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of nodes that may have new roots without having answered. Each answer is a write, and
/// thousands at once would take so long that the nodes would give up their sessions.
const ROOT_UPDATES_MAX: usize = 128;
/// Each pass sends new roots to this many nodes anyway, in case the others never answer.
const ROOT_UPDATES_MIN: usize = 16;

/// An error from starting or using a session.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    #[error("this manager is not the leader: reconnect")]
    NotLeader,
    #[error(transparent)]
    TooMany(#[from] TooManySessions),
    /// Matches Swarm's message. The node responds by starting a new session.
    #[error("node not registered")]
    NotRegistered,
    #[error(transparent)]
    Call(#[from] CallError),
}

/// The information that a node is sent about itself and the managers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSessionInfo {
    pub role: Role,
    pub availability: Availability,
    pub labels: Labels,
    pub managers: Arc<[Peer]>,
    /// The PEM bundle of roots that the node should trust.
    pub roots: Arc<str>,
    /// Whether the node should renew its certificate now.
    pub is_to_renew: bool,
}

/// A newly started session.
pub struct NewSession {
    pub session: ObjectId,
    /// The updates for the node. The channel closes when the session ends.
    pub session_info: watch::Receiver<NodeSessionInfo>,
}

/// All sessions with this manager.
pub struct Sessions {
    /// `None` while this manager is not the leader.
    leading: Mutex<Option<LeaderSessions>>,
    start: Instant,
}

struct LeaderSessions {
    presence: Presence,
    live: BTreeMap<NodeId, LiveSession>,
}

struct LiveSession {
    session: ObjectId,
    session_info: watch::Sender<NodeSessionInfo>,
    assigned: Arc<watch::Sender<NodeAssignments>>,
    /// The task that streams assignments to the node.
    stream_task: Option<StreamGuard>,
    /// The start of the current rate limit window, and the number of writes in it.
    written: Arc<tokio::sync::Mutex<(Instant, u32)>>,
}

/// A node's assignments as of a given log index.
#[derive(Clone, Default)]
pub struct NodeAssignments {
    index: u64,
    pub assignments: Arc<Assignments>,
}

impl NodeAssignments {
    fn of(state: &State, id: NodeId) -> Self {
        Self { index: state.index(), assignments: Arc::new(state.assignments(id)) }
    }

    /// Publishes the assignments, unless newer ones have already been published.
    fn notify(self, sender: &watch::Sender<Self>) {
        sender.send_if_modified(|current| {
            let has_changed =
                current.index <= self.index && current.assignments != self.assignments;
            if current.index <= self.index {
                *current = self;
            }
            has_changed
        });
    }
}

/// A guard that aborts the assignment stream shortly after the session ends. The delay leaves time
/// to send the final message.
struct StreamGuard(AbortHandle);

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let handle = self.0.clone();
        // If there is no runtime, the task has already been stopped.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move {
                sleep(FINAL_SEND_TIMEOUT).await;
                handle.abort();
            });
        }
    }
}

impl LiveSession {
    /// Sends an update to the node if anything changed. Returns whether the node is still
    /// listening.
    fn notify(&self, session_info: NodeSessionInfo) -> bool {
        self.session_info.send_if_modified(|current| {
            let has_changed = *current != session_info;
            *current = session_info;
            has_changed
        });
        self.session_info.receiver_count() > 0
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

    /// Records a node's heartbeat.
    pub fn record_heartbeat(&self, id: NodeId, session: ObjectId) -> Result<(), SessionError> {
        let now = self.now();
        let mut leader = self.leading.lock();
        let leader = leader.as_mut().ok_or(SessionError::NotLeader)?;
        let is_registered = leader.presence.record_heartbeat(id, session, now);
        if is_registered { Ok(()) } else { Err(SessionError::NotRegistered) }
    }

    /// Records that this manager is too busy to answer new connections promptly.
    pub fn record_overload(&self) {
        if let Some(leader) = self.leading.lock().as_mut() {
            leader.presence.record_overload(self.now());
        }
    }

    /// Runs `f` on a node's session, provided that it is the current one.
    fn with_live<T>(
        &self,
        id: NodeId,
        session: ObjectId,
        f: impl FnOnce(&LiveSession) -> T,
    ) -> Result<T, SessionError> {
        let leader = self.leading.lock();
        let live = leader.as_ref().ok_or(SessionError::NotLeader)?.live.get(&id);
        let live = live.filter(|live| live.session == session);
        live.map(f).ok_or(SessionError::NotRegistered)
    }

    /// Subscribes to a session's updates. The channel closes when the session ends.
    pub fn subscribe(
        &self,
        id: NodeId,
        session: ObjectId,
    ) -> Result<watch::Receiver<NodeSessionInfo>, SessionError> {
        self.with_live(id, session, |live| live.session_info.subscribe())
    }

    /// Returns the channel for a node's assignments.
    fn assignment_sender(
        &self,
        id: NodeId,
        session: ObjectId,
    ) -> Result<Arc<watch::Sender<NodeAssignments>>, SessionError> {
        self.with_live(id, session, |live| Arc::clone(&live.assigned))
    }

    /// Waits until a node may cause another log write, so that no node can flood the log with
    /// changes.
    pub async fn wait_for_write_permit(
        &self,
        id: NodeId,
        session: ObjectId,
    ) -> Result<(), SessionError> {
        let window = self.with_live(id, session, |live| Arc::clone(&live.written))?;
        let mut window = window.lock().await;
        let (since, count) = *window;
        let is_full = count >= WRITES_PER_SEC_MAX;
        if is_full {
            sleep_until(since + Duration::from_secs(1)).await;
        }
        let is_new_window = is_full || since.elapsed() >= Duration::from_secs(1);
        *window = if is_new_window { (Instant::now(), 1) } else { (since, count + 1) };
        Ok(())
    }

    /// Registers the task that streams a node's assignments, aborting any previous one.
    pub fn set_stream_task(&self, id: NodeId, session: ObjectId, handle: AbortHandle) {
        let mut leader = self.leading.lock();
        let live = leader.as_mut().and_then(|leader| leader.live.get_mut(&id));
        match live.filter(|live| live.session == session) {
            None => handle.abort(),
            Some(live) => {
                if let Some(previous) = live.stream_task.replace(StreamGuard(handle)) {
                    previous.0.abort();
                }
            }
        }
    }

    /// Sends every listening node its current assignments.
    fn publish_assignments(&self, state: &State) {
        let subscribers: Vec<_> = {
            let leader = self.leading.lock();
            let live = leader.iter().flat_map(|leader| &leader.live);
            let live = live.filter(|(_, live)| live.assigned.receiver_count() > 0);
            live.map(|(id, live)| (*id, Arc::clone(&live.assigned))).collect()
        };
        let mut orders = CanaryOrders::default();
        for (id, assigned) in subscribers {
            let assignments = Arc::new(state.assignments_with(id, &mut orders));
            NodeAssignments { index: state.index(), assignments }.notify(&assigned);
        }
    }

    /// Returns the number of nodes with a session.
    pub fn count(&self) -> usize {
        self.leading.lock().as_ref().map_or(0, |sessions| sessions.live.len())
    }

    /// Returns how many more workers are ready than have a session.
    pub fn count_missing(&self, state: &State) -> usize {
        let workers = state.nodes().filter(|node| node.role == Role::Worker);
        let ready = workers.filter(|node| node.status == NodeStatus::Ready).count();
        ready.saturating_sub(self.count())
    }

    /// Closes all sessions.
    fn end_all(&self) {
        *self.leading.lock() = None;
    }

    /// Sends updates to nodes whose information changed, and closes the sessions of removed nodes.
    /// Returns the node status changes that the caller should record.
    fn refresh(&self, state: &State, raft_status: &RaftStatus) -> Vec<(NodeId, NodeStatus)> {
        let now = self.now();
        let managers = peers(state);
        let roots = trust_bundle(state);
        let mut leader = self.leading.lock();
        let leader = leader.get_or_insert_with(|| LeaderSessions {
            presence: Presence::new(now),
            live: BTreeMap::new(),
        });

        let awaited = leader.count_awaited(state, &roots);
        let root_updates_max = ROOT_UPDATES_MAX.saturating_sub(awaited).max(ROOT_UPDATES_MIN);
        let mut root_updates = 0;

        leader.live.retain(|id, live| {
            let Some(node) = state.node(*id) else {
                // Send the removed node an empty assignment list as its final message.
                NodeAssignments::of(state, *id).notify(&live.assigned);
                return false;
            };

            // The answers of the first nodes start the next pass, which serves the others.
            let needs_roots = live.session_info.borrow().roots != roots;
            root_updates += usize::from(needs_roots);
            if needs_roots && root_updates > root_updates_max {
                return true;
            }

            live.notify(session_info(state, node, &managers, &roots))
        });
        leader.presence.retain(|id| state.node(id).is_some());

        leader.status_changes(state, raft_status, now)
    }

    /// Registers a node's new session, which replaces any previous one.
    fn begin(&self, id: NodeId, info: NodeSessionInfo) -> Result<NewSession, SessionError> {
        let session = ObjectId::from_entropy(entropy::random());
        let (session_info, receiver) = watch::channel(info);

        let now = self.now();
        let mut leader = self.leading.lock();
        let leader = leader.as_mut().ok_or(SessionError::NotLeader)?;
        leader.presence.begin_session(id, session, now)?;
        let assigned = Arc::default();
        let written = Arc::new(tokio::sync::Mutex::new((Instant::now(), 0)));
        let live = LiveSession { session, session_info, assigned, stream_task: None, written };
        leader.live.insert(id, live);
        Ok(NewSession { session, session_info: receiver })
    }
}

impl LeaderSessions {
    /// Returns the number of nodes that were sent these roots, and have yet to acknowledge them.
    fn count_awaited(&self, state: &State, roots: &Arc<str>) -> usize {
        let change = state.cluster().and_then(|cluster| cluster.roots.change.as_ref());
        let Some(ack) = change.and_then(|change| change.rotation.expected_ack()) else { return 0 };

        let sent = self.live.iter().filter(|(_, live)| live.session_info.borrow().roots == *roots);
        sent.filter_map(|(id, _)| state.node(*id)).filter(|node| node.trust.ack < Some(ack)).count()
    }

    /// Returns the nodes whose recorded status no longer matches their heartbeats.
    fn status_changes(
        &mut self,
        state: &State,
        raft_status: &RaftStatus,
        now: Duration,
    ) -> Vec<(NodeId, NodeStatus)> {
        // Raft members are monitored through Raft's heartbeats instead of their sessions. A newly
        // promoted node is not a member yet, so its session still counts.
        let (members, others): (Vec<_>, Vec<_>) = state.nodes().partition(|node| {
            node.role == Role::Manager && raft_status.member_by_node_id(node.id.as_str()).is_some()
        });
        for node in members {
            self.presence.record_member(node.id, now);
        }

        // A promoted node has no session while its unlock command stores a copy of the key.
        let has_autolock = state.cluster().is_some_and(|cluster| cluster.unlock_key.is_some());
        let watched = others.into_iter().filter(|node| {
            let is_enrolling = has_autolock
                && node.status == NodeStatus::Ready
                && node.raft_peer.peer_key.is_some()
                && self.presence.was_heard_within(node.id, ENROLLMENT_SILENCE, now);
            !is_enrolling
        });
        self.presence.changes(watched.map(|node| (node.id, node.status)), now)
    }
}

/// Returns the managers that nodes can connect to.
pub fn peers(state: &State) -> Arc<[Peer]> {
    let managers =
        state.managers().filter(|node| !node.addr.is_empty() && node.raft_peer.peer_key.is_some());
    let peer = |node: &Arc<Node>| Peer { node_id: node.id.to_string(), addr: node.addr.clone() };
    managers.take(MANAGERS_LISTED_MAX).map(peer).collect()
}

fn session_info(
    state: &State,
    node: &Node,
    managers: &Arc<[Peer]>,
    roots: &Arc<str>,
) -> NodeSessionInfo {
    NodeSessionInfo {
        role: node.role,
        availability: node.availability,
        labels: node.labels.clone(),
        managers: Arc::clone(managers),
        roots: Arc::clone(roots),
        is_to_renew: state.should_renew(node),
    }
}

/// Returns the roots that nodes should trust.
fn trust_bundle(state: &State) -> Arc<str> {
    state.cluster().map_or_else(String::new, |cluster| cluster.bundle()).into()
}

impl Manager {
    /// Starts a node's session on the leader and records its description. `trusted` is the root
    /// bundle that the node currently has.
    pub async fn begin_session(
        &self,
        id: NodeId,
        description: WorkerDescription,
        trusted: &[u8],
    ) -> Result<NewSession, SessionError> {
        if self.sessions().leading.lock().is_none() {
            return Err(SessionError::NotLeader);
        }

        // Use an up-to-date view, since the node may have just been removed.
        let view = self.read().await?;
        let node = view.state.node(id).ok_or_else(|| not_found(id))?;

        let state = &view.state;
        let info = session_info(state, node, &peers(state), &trust_bundle(state));
        let new_session = self.sessions().begin(id, info)?;

        self.record_description(node, description).await?;
        self.acknowledge(&view, id, trusted).await?;
        Ok(new_session)
    }

    /// Records a worker's description if it has changed.
    async fn record_description(
        &self,
        node: &Node,
        description: WorkerDescription,
    ) -> Result<(), CallError> {
        let is_recorded = node.status == NodeStatus::Ready && description.matches_record(node);
        if node.role == Role::Manager || is_recorded {
            return Ok(());
        }
        tracing::info!(node = %node.id, hostname = description.hostname, "recording a worker's description");
        self.act(Action::Node(NodeAction::Describe(node.id, Box::new(description)))).await.map(drop)
    }

    /// Handles a heartbeat that carries the node's current description.
    pub async fn update_description(
        &self,
        id: NodeId,
        session: ObjectId,
        description: WorkerDescription,
    ) -> Result<(), SessionError> {
        self.sessions().record_heartbeat(id, session)?;
        self.sessions().wait_for_write_permit(id, session).await?;
        let view = self.consensus().view();
        let node = view.state.node(id).ok_or_else(|| not_found(id))?;
        if let Err(error) = self.record_description(node, description).await {
            // The node sends the description again with its next heartbeat.
            tracing::debug!(%error, "cannot record a worker's description yet");
        }
        Ok(())
    }

    /// Subscribes to a node's assignments for the rest of its session.
    pub fn subscribe_to_assignments(
        &self,
        id: NodeId,
        session: ObjectId,
    ) -> Result<watch::Receiver<NodeAssignments>, SessionError> {
        let assigned = self.sessions().assignment_sender(id, session)?;
        let receiver = assigned.subscribe();
        // The subscription covers all later changes, so send the current assignments now.
        NodeAssignments::of(&self.consensus().view().state, id).notify(&assigned);
        Ok(receiver)
    }

    /// Handles a node's report of the roots that it trusts.
    pub async fn update_trust(
        &self,
        id: NodeId,
        session: ObjectId,
        trusted: &[u8],
    ) -> Result<(), SessionError> {
        self.sessions().record_heartbeat(id, session)?;
        Ok(self.acknowledge(&self.consensus().view(), id, trusted).await?)
    }

    /// Records that a node has installed the expected root bundle, if `trusted` matches that
    /// bundle.
    async fn acknowledge(&self, view: &View, id: NodeId, trusted: &[u8]) -> Result<(), CallError> {
        let trust = view.state.trust_update_for(id);
        let trust = trust.filter(|instructions| instructions.bundle.as_bytes() == trusted);
        let Some(ack) = trust.and_then(|instructions| instructions.ack) else { return Ok(()) };
        let action = Action::Cluster(ClusterAction::Root(RotationStep::Acknowledge(id, ack)));
        match self.act(action).await {
            // The rotation has moved on, and the node will be sent a new bundle.
            Ok(_) | Err(CallError::Refused(Refusal::Root(_))) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Handles a node that is leaving the cluster, marking it as down so that nothing waits for it.
    pub async fn end_session(&self, id: NodeId, session: ObjectId) -> Result<(), SessionError> {
        self.sessions().record_heartbeat(id, session)?;
        if let Some(leader) = self.sessions().leading.lock().as_mut() {
            leader.live.remove(&id);
            leader.presence.retain(|other| other != id);
        }
        tracing::info!(node = %id, "a worker left");
        self.act(Action::Node(NodeAction::Report(vec![(id, NodeStatus::Down)]))).await?;
        Ok(())
    }
}

/// Records changes in node status. Fails only if consensus has stopped.
async fn report(manager: &Manager, changed: Vec<(NodeId, NodeStatus)>) -> Result<(), ProposeError> {
    if changed.is_empty() {
        return Ok(());
    }
    for (id, status) in &changed {
        tracing::info!(node = %id, ?status, "a worker's status changed");
    }
    match manager.act(Action::Node(NodeAction::Report(changed))).await {
        Err(CallError::Propose(ProposeError::Stopped)) => return Err(ProposeError::Stopped),
        Err(error) => tracing::debug!(%error, "cannot record worker status changes yet"),
        Ok(_) => {}
    }
    Ok(())
}

/// Sends nodes their assignments whenever they change, until consensus stops.
pub async fn send_assignments(manager: Arc<Manager>) {
    let mut views = manager.consensus().views();
    let indexes = |state: &State| (state.workload_index(), state.delivery_index());
    loop {
        let view = views.borrow_and_update().clone();
        let throttle = Throttle::begin();
        if manager.sessions().count() > 0 {
            let manager = Arc::clone(&manager);
            view.run_blocking(move |state| manager.sessions().publish_assignments(state)).await;
        }
        let pause = throttle.end();
        let last_indexes = indexes(&view.state);
        drop(view);
        pause.wait().await;
        if views.wait_for(|view| indexes(&view.state) != last_indexes).await.is_err() {
            return;
        }
    }
}

/// Maintains node sessions until consensus stops.
pub async fn maintain_sessions(manager: Arc<Manager>) {
    let mut views = manager.consensus().views();
    let mut leadership = manager.consensus().watch_is_leader();

    loop {
        let view = views.borrow_and_update().clone();
        // A leader that has lost its quorum drops its sessions, so that nodes can find the new
        // leader.
        let raft_status = manager.consensus().raft_status();
        let has_quorum = !raft_status.has_lost_quorum();
        let is_leader = *leadership.borrow_and_update() && has_quorum;

        if is_leader && view.state.cluster().is_some() {
            let throttle = Throttle::begin();
            let status_changes = manager.sessions().refresh(&view.state, &raft_status);
            let pause = throttle.end();
            if report(&manager, status_changes).await.is_err() {
                break;
            }
            pause.wait().await;
        } else {
            manager.sessions().end_all();
        }

        // Holding the view while waiting would keep its whole state in memory.
        let last_index = view.state.workload_index();
        drop(view);

        // Either watch fails only when consensus has stopped.
        let next_view = views.wait_for(|view| view.state.workload_index() != last_index);
        tokio::select! {
            result = next_view => if result.is_err() { break },
            result = leadership.changed() => if result.is_err() { break },
            () = sleep(POLL_INTERVAL) => {}
        }
    }

    manager.sessions().end_all();
}

#[cfg(test)]
mod tests {
    use coffer_pki::rotation::Phase;

    use super::*;
    use crate::manager::{RequestContext, RootRotationOptions};
    use crate::testing;

    #[tokio::test]
    async fn new_roots_are_sent_slowly_while_many_answers_are_outstanding() {
        let dir = coffer_testkit::temp_dir();
        let manager = testing::manager(&dir).await;
        let workers = testing::add_workers(&manager, ROOT_UPDATES_MAX + ROOT_UPDATES_MIN + 2).await;

        let options = RootRotationOptions::default();
        Box::pin(manager.rotate_root(RequestContext::default(), &options)).await.unwrap();
        let id = manager.read().await.unwrap().state.cluster().unwrap().roots.last_rotation;
        let enter = ClusterAction::Root(RotationStep::Enter(id, Phase::Trusting));
        manager.act(Action::Cluster(enter)).await.unwrap();

        let state = manager.read().await.unwrap().state;
        let raft_status = manager.consensus().raft_status();

        let sessions = Sessions::default();
        sessions.refresh(&state, &raft_status);
        let receivers = Vec::from_iter(workers.into_iter().map(|id| {
            let info = session_info(&state, state.node(id).unwrap(), &peers(&state), &"old".into());
            sessions.begin(id, info).unwrap().session_info
        }));

        for expected in [ROOT_UPDATES_MIN + 2, 2, 0] {
            sessions.refresh(&state, &raft_status);
            let waiting = receivers.iter().filter(|info| &*info.borrow().roots == "old");
            assert_eq!(waiting.count(), expected);
        }
    }
}
