//! Tracks the other managers' accepted keys and addresses, and this manager's connections to them.
//! There is one connection per peer and purpose, opened on first use and reopened when it breaks.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use coffer_core::id::NodeId;
use coffer_core::node::KeyPin;
use coffer_core::node::manager_list::ListedManager;
use coffer_core::node::peer_set::PeerSet;
use hyper::rt::Executor;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tonic::transport::Channel;

use super::Tls;
use super::dial::{DialBackoff, TlsConnection, connect, endpoint, single_channel};
use super::peer_link::{PEER_LINK, proven_key};
use super::revocable::Revocable;

/// How long a removed member's address is remembered.
const REMOVAL_MEMORY: Duration = Duration::from_secs(20);

/// The purpose of a connection. Each purpose has its own connection, to avoid head-of-line
/// blocking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Votes and heartbeats, which must never be late.
    Pulse,
    /// Log entries.
    Log,
    /// Snapshots.
    Snapshot,
    /// Forwarded calls, and everything else.
    Calls,
    /// Task output and audit pages, which a client may read slowly.
    Output,
}

/// A pool of peer link connections to the other managers.
pub struct Dialer {
    tls: Option<Arc<Tls>>,
    directory: Arc<Mutex<Directory>>,
    /// Whether Raft RPCs may be sent and received. See `start_raft`.
    is_raft_started: AtomicBool,
    /// The runtime that drives the connections. Without it, a connection would run on the runtime
    /// of its first user, which may have a lower priority.
    runtime: RuntimeExecutor,
}

#[derive(Default)]
struct Directory {
    peers: PeerSet,
    /// Addresses at which a peer has authenticated with its key. These take precedence over the
    /// addresses in Raft's membership. They are keyed by Raft ID, so that a stale address is not
    /// reused when a demoted node is promoted again.
    verified: BTreeMap<u64, String>,
    channels: BTreeMap<(String, Lane), Channel>,
    /// The node, authenticated key and revocation flag of each open connection.
    connections: Vec<(String, KeyPin, Weak<AtomicBool>)>,
    /// The time of each recent removal, and the address that the member had.
    removed: BTreeMap<NodeId, (Instant, String)>,
}

/// An executor that spawns on the runtime that the dialer was created on.
#[derive(Clone)]
struct RuntimeExecutor(Option<Handle>);

impl<F: Future<Output: Send + 'static> + Send + 'static> Executor<F> for RuntimeExecutor {
    fn execute(&self, future: F) {
        match &self.0 {
            Some(runtime) => drop(runtime.spawn(future)),
            None => drop(tokio::spawn(future)),
        }
    }
}

impl Dialer {
    /// Creates a dialer that authenticates with the peer key in `tls`.
    pub fn new(tls: Arc<Tls>) -> Self {
        Self { tls: Some(tls), ..Self::disconnected() }
    }

    /// Creates a dialer that never connects, for tests of a single manager.
    pub fn disconnected() -> Self {
        let (directory, is_raft_started) = Default::default();
        Self {
            tls: None,
            directory,
            is_raft_started,
            runtime: RuntimeExecutor(Handle::try_current().ok()),
        }
    }

    /// Allows Raft RPCs to be sent and received. Until this is called, a starting manager only asks
    /// its peers which managers were removed while it was offline.
    pub fn start_raft(&self) {
        self.is_raft_started.store(true, Ordering::Release);
    }

    pub fn is_raft_started(&self) -> bool {
        self.is_raft_started.load(Ordering::Acquire)
    }

    /// Changes the set of peers, and closes connections whose keys are no longer accepted.
    pub fn update(&self, change: impl FnOnce(&mut PeerSet)) {
        let mut directory = self.directory.lock();
        let Directory { peers, verified, channels, connections, removed } = &mut *directory;
        let previous_members = peers.members().to_vec();
        change(peers);

        // Remember where removed members were, for `recently_removed`. Forget the verified address
        // and the channels of a member that has left or moved.
        removed.retain(|_, (removed_at, _)| removed_at.elapsed() < REMOVAL_MEMORY);
        for previous in previous_members {
            let current = peers.members().iter().find(|member| member.raft_id == previous.raft_id);
            if current.is_none() {
                let addr = verified.get(&previous.raft_id).unwrap_or(&previous.addr);
                removed.insert(previous.id, (Instant::now(), addr.clone()));
            }
            if current.is_none_or(|current| current.addr != previous.addr) {
                verified.remove(&previous.raft_id);
                channels.retain(|(node, _), _| node != previous.id.as_str());
            }
        }

        // Revoke the connections whose keys are no longer accepted.
        connections.retain(|(node, key, is_revoked)| {
            // The flag is dropped when its connection closes.
            let Some(is_revoked) = is_revoked.upgrade() else { return false };
            let is_accepted = peers.member_for_key(*key).is_some();
            if !is_accepted {
                is_revoked.store(true, Ordering::Release);
                channels.retain(|(channel_node, _), _| channel_node != node);
            }
            is_accepted
        });
    }

    /// Returns the addresses of the managers that may not have learned of their removal yet.
    pub fn recently_removed(&self) -> Vec<String> {
        let directory = self.directory.lock();
        let recent = directory.removed.values().filter(|(time, _)| time.elapsed() < REMOVAL_MEMORY);
        recent.map(|(_, addr)| addr.clone()).collect()
    }

    /// Returns the node ID and Raft ID of the peer that may use this key.
    pub fn peer_by_key(&self, key: KeyPin) -> Option<(NodeId, u64)> {
        self.directory.lock().peers.member_for_key(key).map(|peer| (peer.id, peer.raft_id))
    }

    pub fn is_reported_removed(&self, raft_id: u64) -> bool {
        self.directory.lock().peers.is_reported_removed(raft_id)
    }

    /// Returns whether a peer's reports about this manager are trusted.
    pub fn is_credible(&self, raft_id: u64) -> bool {
        self.directory.lock().peers.is_credible(raft_id)
    }

    /// Returns the addresses of two members that each report the other's removal.
    pub fn dispute(&self) -> Option<[String; 2]> {
        self.directory.lock().peers.dispute()
    }

    /// Returns all members, including this manager, with the addresses in the membership.
    pub fn members(&self) -> Vec<ListedManager> {
        self.directory.lock().peers.members().to_vec()
    }

    /// Returns a member as listed in the log or the join response, ignoring updates from peers.
    pub fn known_member(&self, id: NodeId) -> Option<ListedManager> {
        self.directory.lock().peers.known().members.iter().find(|member| member.id == id).cloned()
    }

    /// Sets the address for future connections to a manager. The manager must already have
    /// authenticated with its key at this address.
    pub fn set_address(&self, id: NodeId, raft_id: u64, addr: &str) {
        let mut directory = self.directory.lock();
        if directory.address_of(id.as_str()).as_deref() != Some(addr) {
            directory.verified.insert(raft_id, addr.to_owned());
            directory.channels.retain(|(node, _), _| node != id.as_str());
        }
    }

    /// Returns the address at which a manager has authenticated with its key, even if it is not a
    /// Raft member yet.
    pub fn verified_address(&self, raft_id: u64) -> Option<String> {
        self.directory.lock().verified.get(&raft_id).cloned()
    }

    /// Returns the address at which a member is dialed.
    pub fn address_of(&self, node_id: &str) -> Option<String> {
        self.directory.lock().address_of(node_id)
    }

    /// Returns the connection to a peer. It connects on first use, and fails unless the server has
    /// that peer's key.
    pub fn channel(&self, node_id: &str, lane: Lane) -> Channel {
        let mut directory = self.directory.lock();
        let channel = directory.channels.entry((node_id.to_owned(), lane)).or_insert_with(|| {
            let tls = self.tls.clone();
            let directory = Arc::downgrade(&self.directory);
            let node_id = node_id.to_owned();
            let backoff = Arc::new(DialBackoff::default());
            let endpoint = endpoint().executor(self.runtime.clone());
            endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
                let client = tls.as_ref().and_then(|tls| tls.peer_client());
                let connecting = connect_peer(client, Weak::clone(&directory), node_id.clone());
                Arc::clone(&backoff).dial(connecting)
            }))
        });
        channel.clone()
    }

    /// Connects to an address once, and returns the server's key without checking whose it is.
    pub async fn connect_any(&self, addr: &str) -> io::Result<(Channel, KeyPin)> {
        let client = self.tls.as_ref().and_then(|tls| tls.peer_client());
        let (stream, key) = handshake(client, addr.to_owned()).await?;
        Ok((single_channel(stream).await?, key))
    }

    /// Makes later calls open new connections, after this manager's peer key has changed.
    pub fn reconnect(&self) {
        self.directory.lock().channels.clear();
    }
}

impl Directory {
    fn address_of(&self, node_id: &str) -> Option<String> {
        let member = self.peers.members().iter().find(|peer| peer.id.as_str() == node_id)?;
        Some(self.verified.get(&member.raft_id).unwrap_or(&member.addr).clone())
    }
}

async fn connect_peer(
    client: Option<Arc<ClientConfig>>,
    directory: Weak<Mutex<Directory>>,
    node_id: String,
) -> io::Result<TokioIo<Revocable<TlsConnection>>> {
    let refused = |text| io::Error::new(io::ErrorKind::ConnectionRefused, text);
    let directory = directory.upgrade().ok_or(io::ErrorKind::NotConnected)?;
    let addr = directory.lock().address_of(&node_id);
    let addr = addr.ok_or_else(|| refused("the node is not a member of Raft"))?;
    // Use a separate task, so that a call that times out does not abort the handshake.
    let connecting = tokio::spawn(handshake(client, addr));
    let (stream, key) = connecting.await.map_err(io::Error::other).flatten()?;
    let mut directory = directory.lock();
    if directory.peers.member_for_key(key).is_none_or(|peer| peer.id.as_str() != node_id) {
        return Err(refused("the server's key does not belong to the expected manager"));
    }
    let is_revoked = Arc::default();
    directory.connections.retain(|(.., is_revoked)| is_revoked.strong_count() > 0);
    directory.connections.push((node_id, key, Arc::downgrade(&is_revoked)));
    Ok(TokioIo::new(Revocable { stream, is_revoked }))
}

async fn handshake(
    client: Option<Arc<ClientConfig>>,
    addr: String,
) -> io::Result<(TlsConnection, KeyPin)> {
    let client = client.ok_or(io::ErrorKind::NotConnected)?;
    let stream = connect(client, addr, PEER_LINK.to_owned()).await?;
    let key = proven_key(stream.get_ref().get_ref().1)?;
    Ok((stream, key))
}

#[cfg(test)]
mod tests {
    use coffer_core::node::peer_set::MemberList;

    use super::*;

    #[test]
    fn old_address_is_not_reused_after_repromotion() {
        let dialer = Dialer::disconnected();
        let id = NodeId::from_entropy([1; 17]);
        dialer.set_address(id, 7, "192.0.2.1:2377");
        let promoted =
            ListedManager { id, raft_id: 9, addr: "192.0.2.2:2377".into(), keys: vec![] };
        let list = MemberList { index: 10, members: vec![promoted] };
        dialer.update(|peers| peers.set_logged(list.clone(), list));
        assert_eq!(dialer.address_of(id.as_str()).unwrap(), "192.0.2.2:2377");
    }
}
