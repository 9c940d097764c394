//! Sends probes to other managers. A probe is the only call between managers that still works when
//! either side has missed membership, address or key changes.
//!
//! A probe announces this manager's address, and asks which managers were removed and what the
//! others' addresses are. Replies are optional: Raft keeps working without them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::NodeId;
use coffer_core::limits::PROBE_TIMEOUT;
use coffer_core::node::KeyPin;
use coffer_core::node::manager_list::ListedManager;
use coffer_core::node::peer_set::{Exclusion, MemberList, ProbeReply, exclusion};
use coffer_os::host_port::ResolvedHosts;
use coffer_pki::public::KeyDigest;
use coffer_pki::rollover::{self, Rollover};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::Manager;
use crate::client::peers::{self, ProbeResult};

/// The state shared by all of this manager's probes.
pub struct Probes(Mutex<Shared>);

#[derive(Default)]
struct Shared {
    /// This manager's `--advertise-addr`, or an empty string if it is not set.
    advertised: String,
    /// This manager's `--listen-addr`, unless it has a wildcard address or port.
    listening: Option<SocketAddr>,
    /// The addresses given with `--manager-addr`.
    configured: ResolvedHosts,
    /// The chain of signatures that links this manager's earlier peer keys to its current one.
    rollovers: Vec<Rollover>,
    /// The manager addresses that each peer has reported, keyed by the peer's Raft ID.
    hints: BTreeMap<u64, BTreeMap<NodeId, String>>,
    /// The latest authenticated reply from each address.
    replies: BTreeMap<String, ProbeReply>,
    /// Nodes whose announced address is being verified.
    verifying: BTreeSet<NodeId>,
}

impl Probes {
    pub(super) fn new(rollovers: Vec<Rollover>) -> Self {
        Self(Mutex::new(Shared { rollovers, ..Shared::default() }))
    }

    pub fn configure(
        &self,
        advertised: String,
        listen: Option<SocketAddr>,
        configured: ResolvedHosts,
    ) {
        let mut shared = self.0.lock();
        shared.listening = listen.filter(|addr| !addr.ip().is_unspecified() && addr.port() != 0);
        (shared.advertised, shared.configured) = (advertised, configured);
    }

    pub fn rollovers(&self) -> Vec<Rollover> {
        self.0.lock().rollovers.clone()
    }

    pub(super) fn set_rollovers(&self, rollovers: Vec<Rollover>) {
        self.0.lock().rollovers = rollovers;
    }

    /// Withdraws the evidence that this manager has to rejoin, because it has found a leader. An
    /// old disk can still catch up under a leader that it knows.
    pub(crate) fn forget_old_disk(&self) {
        self.0.lock().replies.values_mut().for_each(|reply| reply.shows_old_disk = false);
    }

    /// Returns whether a peer has reported that it dials this node at this address.
    pub(crate) fn is_dialed_at(&self, id: NodeId, addr: &str) -> bool {
        self.0.lock().hints.values().any(|hints| hints.get(&id).is_some_and(|hint| hint == addr))
    }
}

impl Manager {
    pub fn probes(&self) -> &Probes {
        &self.probes
    }

    /// Returns the latest trustworthy report that this manager was removed, or that the cluster was
    /// recovered without it.
    pub fn exclusion(&self) -> Option<Exclusion> {
        let replies = self.probes.0.lock().replies.values().cloned().collect();
        exclusion(&self.filter_trusted_replies(replies))
    }

    /// Drops replies from unknown keys and from managers that were reported as removed.
    pub fn filter_trusted_replies(&self, mut replies: Vec<ProbeReply>) -> Vec<ProbeReply> {
        replies.retain(|reply| reply.peer.is_some_and(|id| self.dialer.is_credible(id)));
        replies
    }

    /// Returns the address that this manager announces. It is empty if none is known.
    pub fn announced_address(&self) -> String {
        let advertised = Some(self.probes.0.lock().advertised.clone());
        let local_id = self.node_id();
        let state = self.consensus.view().state;
        let recorded = || state.node(local_id).map(|node| node.addr.clone());
        let listed = || self.dialer.address_of(local_id.as_str()).or_else(recorded);
        advertised.filter(|addr| !addr.is_empty()).or_else(listed).unwrap_or_default()
    }

    /// Returns the address to announce in probes. Without `--advertise-addr`, this is the listen
    /// address, so that peers can find a manager that has moved. Peers use the address only after
    /// verifying this manager's key there.
    pub fn probed_address(&self) -> String {
        let shared = self.probes.0.lock();
        let listening = shared.listening.filter(|_| shared.advertised.is_empty());
        drop(shared);
        listening.map_or_else(|| self.announced_address(), |addr| addr.to_string())
    }

    /// Returns all Raft members except this manager.
    pub fn peers(&self) -> Vec<ListedManager> {
        let mut peers = self.dialer.members();
        peers.retain(|peer| peer.id != self.node_id());
        peers
    }

    /// Returns every address at which a peer might be reachable.
    pub fn peer_addresses(&self) -> BTreeSet<String> {
        let peers = self.peers();
        let dialed = peers.iter().filter_map(|peer| self.dialer.address_of(peer.id.as_str()));
        let mut addresses: BTreeSet<_> = dialed.collect();
        let mut shared = self.probes.0.lock();
        shared.hints.retain(|from, _| peers.iter().any(|peer| peer.raft_id == *from));
        let hints = shared.hints.values().flatten().filter(|(id, _)| **id != self.node_id());
        addresses.extend(hints.map(|(_, addr)| addr.clone()));
        addresses.extend(shared.configured.addresses());
        addresses.extend(peers.into_iter().map(|peer| peer.addr));
        addresses.remove("");
        shared.replies.retain(|addr, _| addresses.contains(addr));
        addresses
    }

    /// Probes every address at which a peer might be reachable.
    pub async fn probe_peers(&self) -> Vec<ProbeReply> {
        self.probe_all(self.peer_addresses(), PROBE_TIMEOUT).await
    }

    /// Probes these addresses concurrently. Each reply takes effect as soon as it arrives.
    pub async fn probe_all(
        &self,
        addresses: impl IntoIterator<Item = String>,
        limit: Duration,
    ) -> Vec<ProbeReply> {
        let probes = addresses.into_iter().map(|addr| self.probe_and_remember(addr, limit));
        join_all(probes.collect::<Vec<_>>()).await.into_iter().flatten().collect()
    }

    async fn probe_and_remember(&self, addr: String, limit: Duration) -> Option<ProbeReply> {
        let reply = timeout(limit, self.probe(&addr)).await.ok().flatten();
        let has_leader = self.consensus.raft_status().leader.is_some();
        let replies = &mut self.probes.0.lock().replies;
        match &reply {
            Some(reply) if reply.peer.is_some() => drop(replies.insert(addr, reply.clone())),
            _ if has_leader => drop(replies.remove(&addr)),
            // Keep the last reply, so that a manager remembers that it was excluded even after the
            // others stop responding.
            _ => {}
        }
        reply
    }

    /// Probes one address, and applies what an authenticated peer reports. Returns `None` if the
    /// probe fails or its response is to be ignored.
    async fn probe(&self, addr: &str) -> Option<ProbeReply> {
        let membership = self.membership;
        let (channel, key) = self.dialer.connect_any(addr).await.ok()?;

        let others = self.peers().into_iter().map(|peer| (peer.id, peer.raft_id));
        let members = others.chain([(membership.node, membership.raft_id)]).collect();
        let announced = self.probed_address();
        let rollovers = self.probes.rollovers();
        let tip = self.consensus.view().tip();

        let start = Instant::now();
        let response = peers::probe(channel, membership, announced, &rollovers, members, tip).await;
        let mut response = response.ok()?;

        // Ignore this manager's own response, and one from an earlier recovery epoch: that manager
        // has been fenced off, so its information is stale.
        if response.node == membership.node || response.recovery_epoch < membership.recovery_epoch {
            return None;
        }

        let reply = self.evaluate_response(addr, key, &mut response);
        if let Some(peer) = reply.peer
            && !reply.has_later_epoch
        {
            self.consensus.stamps().record_peer(peer, response.clock, start.elapsed());
            self.apply_probe_result(peer, addr, response);
        }
        Some(reply.trusted_part())
    }

    /// Works out what a response says about this manager, and discards the parts of it that belong
    /// to another history.
    fn evaluate_response(&self, addr: &str, key: KeyPin, response: &mut ProbeResult) -> ProbeReply {
        let local = self.membership;
        let has_later_epoch = response.recovery_epoch > local.recovery_epoch;
        let has_other_history = !has_later_epoch && self.has_other_history(response);
        let mut members = response.membership.members.iter();
        let reports_membership =
            members.any(|member| member.id == local.node && member.raft_id == local.raft_id);

        // Removals and keys from a conflicting log do not apply to this manager's log. They count
        // only once this manager has stopped because of the conflict, since the others' history
        // will replace its own when it is demoted.
        if has_other_history && self.consensus.conflict_index().is_none() {
            response.removed.clear();
            response.deleted.clear();
            response.is_key_old = false;
            response.membership = MemberList::default();
        }

        // If the other history lost this manager's promotion, it has no removal to report. Being
        // absent from its membership then counts as one.
        let is_removed = response.removed.contains(&local.raft_id)
            || (has_other_history && self.consensus.is_unlisted());
        ProbeReply {
            addr: addr.to_owned(),
            peer: self.authenticate(response.node, &response.rollovers, key),
            has_later_epoch,
            has_other_history,
            has_leader: response.leader.is_some(),
            reports_membership,
            reports_removal: !has_later_epoch && is_removed,
            shows_old_disk: !has_later_epoch
                && (response.is_key_old || self.has_forgotten_leader(response)),
            reports_deletion: response.deleted.contains(&local.raft_id),
        }
    }

    fn has_other_history(&self, response: &ProbeResult) -> bool {
        let view = self.consensus.view();
        let differs =
            |tip| view.contradicts(tip) || view.disproves_removals(tip, &response.removed);
        response.contradicts_tip || response.tip.as_ref().is_some_and(differs)
    }

    /// Returns whether this manager is a voter, and yet accepts no key of a peer's leader. A key is
    /// used only once every voter has stored it.
    fn has_forgotten_leader(&self, response: &ProbeResult) -> bool {
        let MemberList { index, members } = &response.membership;
        let leader = members.iter().find(|member| Some(member.raft_id) == response.leader);
        let Some(leader) = leader else { return false };
        let local_keys = self.dialer.known_member(leader.id).map(|member| member.keys);
        self.consensus.raft_status().is_confirmed_voter(self.membership.raft_id)
            && *index > self.consensus.view().voter_sets().0
            && !local_keys.iter().flatten().any(|key| leader.keys.contains(key))
    }

    /// Returns a peer's Raft ID if it authenticated with a known key or a successor of one.
    pub fn authenticate(&self, id: NodeId, chain: &[Rollover], key: KeyPin) -> Option<u64> {
        let peer = self.dialer.known_member(id)?;
        let digest = |pin: &KeyPin| KeyDigest::from_bytes(pin.0);
        let trusted_keys: Vec<_> = peer.keys.iter().map(digest).collect();
        let names = (self.membership.cluster.as_str(), peer.id.as_str());
        let is_successor = rollover::is_key_trusted(&trusted_keys, chain, names, digest(&key));
        is_successor.then_some(peer.raft_id)
    }

    fn apply_probe_result(&self, peer: u64, addr: &str, response: ProbeResult) {
        let ProbeResult { node, addr: announced, removed, membership, .. } = response;
        if announced == addr {
            self.dialer.set_address(node, peer, addr);
        }
        let hints = membership.members.iter().map(|member| (member.id, member.addr.clone()));
        self.probes.0.lock().hints.insert(peer, hints.chain([(node, announced)]).collect());
        let is_voter = self.consensus.raft_status().is_confirmed_voter(self.membership.raft_id);
        self.dialer.update(|peers| {
            peers.report_removals(peer, removed);
            if !is_voter {
                peers.record_offer(peer, membership);
            }
        });
    }

    /// Switches to the address that a node announced, after verifying in the background that the
    /// server at that address presents the node's key.
    pub fn verify_address(
        self: &Arc<Self>,
        (id, raft_id): (NodeId, u64),
        key: KeyPin,
        addr: String,
    ) {
        let dialed = self.dialer.verified_address(raft_id);
        let is_current =
            dialed.or_else(|| self.dialer.address_of(id.as_str())).as_ref() == Some(&addr);
        if is_current || !self.probes.0.lock().verifying.insert(id) {
            return;
        }
        let manager = Arc::clone(self);
        tokio::spawn(async move {
            if manager.key_at(&addr).await == Some(key) {
                manager.dialer.set_address(id, raft_id, &addr);
            }
            manager.probes.0.lock().verifying.remove(&id);
        });
    }

    /// Returns the peer key that the server at `addr` presents.
    pub async fn key_at(&self, addr: &str) -> Option<KeyPin> {
        let connected = timeout(PROBE_TIMEOUT, self.dialer.connect_any(addr)).await;
        connected.ok()?.ok().map(|(_, key)| key)
    }
}
