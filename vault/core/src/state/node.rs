//! Applies node actions: joins, certificate renewals, role changes and removals.

pub(super) mod raft_peers;
pub(super) mod table;

use std::sync::Arc;

use super::{ActionResult, Stamp, State, not_found};
use crate::cluster::reenrollment::{deadline_after_issue, may_reenroll};
use crate::cluster::root::NodeTrust;
use crate::exposure::ClusterKey;
use crate::id::NodeId;
use crate::keys::seal::Sealed;
use crate::limits::{NODES_FOR_MANAGERS, NODES_MAX, NODES_NAMED_MAX, REMOVED_KEPT_SECS};
use crate::node::raft_peer::RaftPeer;
use crate::node::{
    ConfirmedAttributes, Engine, KeyPin, Machine, Node, NodeStatus, PINS_MAX, Role,
    WorkerDescription,
};
use crate::service::volume::VolumeReport;
use crate::state::command::{Issued, ManagerDescription, NodeUpdate, ObjectKind, Outcome, Refusal};
use crate::state::event::{EventAction, diff_node};
use crate::time::Timestamp;

impl State {
    /// Admits a node. If the key and token are already known, this is a retry or a duplicate
    /// request, so the node keeps its ID and the token's use count does not increase.
    pub(super) fn admit_node(&mut self, stamp: &mut Stamp, mut node: Node) -> ActionResult {
        node.trust.rejoin_deadline_secs = deadline_after_issue(&node, stamp.at.secs());
        let id = node.id;

        if let Some(existing) = node.pins.iter().find_map(|pin| self.nodes.with_key(*pin)) {
            if existing.role != node.role || existing.token != node.token {
                return Err(Refusal::KeyTaken);
            }
            return Ok(Outcome::Created(vec![existing.id.object()]));
        }

        // A token from `node reenroll` lets the machine take over an existing record.
        if let Some(returning_id) = node.token.and_then(|token| self.tokens.get(token)?.returning) {
            return self.readmit_node(stamp, returning_id, node);
        }
        // The manager that proposed a dormant ID has checked the claim to it.
        if self.restore.is_dormant(id) {
            return self.readmit_node(stamp, id, node);
        }

        self.require_admissible(&node)?;
        self.redeem_token(stamp, id, &node)?;

        // Only a worker's self-reported attributes need confirmation. A manager has every secret
        // anyway, so its first description of itself is trusted.
        let confirmed = (node.role == Role::Worker).then(ConfirmedAttributes::default);
        // Use the log index as the Raft ID. No other entry has this index, so no ID is ever used
        // twice.
        let raft_id = (node.role == Role::Manager).then_some(stamp.index);
        // Mark the node as just seen, so that a root CA rotation waits for it while it is still
        // joining.
        let trust = NodeTrust { last_seen_secs: stamp.at.secs(), ..node.trust };
        let joined = Node { meta: stamp.meta(), raft_id, confirmed, trust, ..node };

        stamp.record_node_event(EventAction::Create, &joined);
        self.record_issued(stamp.at, &joined.certificate);
        self.nodes.insert(joined);
        self.workload_index = stamp.index;
        Ok(Outcome::Created(vec![id.object()]))
    }

    fn require_admissible(&self, node: &Node) -> Result<(), Refusal> {
        let id = node.id;
        if self.nodes.contains(&id) || self.removed.contains_key(&id) {
            return Err(Refusal::NameTaken { kind: ObjectKind::Node, name: id.to_string() });
        }
        if node.role == Role::Manager && node.engine.is_some() {
            return Err(Refusal::NodeIsEngine { id });
        }
        if self.nodes.len() >= NODES_MAX {
            return Err(Refusal::TooManyNodes { max: NODES_MAX });
        }
        if node.role == Role::Manager && self.pending_actions.manager_token.is_some() {
            // Wait until the manager token has been rotated. Otherwise a removed manager could
            // rejoin with the token that it knew.
            return Err(Refusal::TokenChanges);
        }
        Ok(())
    }

    /// Checks who signed a joining node's certificate, and counts the use of its token. This must
    /// be the last step of a join that can fail.
    fn redeem_token(&mut self, stamp: &Stamp, id: NodeId, node: &Node) -> Result<(), Refusal> {
        self.refuse_signer(node.trust.issuer)?;
        if let Some(token) = node.token {
            self.tokens.spend(token, node.role, stamp.at)?;
        }
        self.track_join(id, node.token);
        Ok(())
    }

    /// Rejects a new node if the cluster is full, or if the remaining slots are reserved for
    /// managers. This check runs before a certificate is issued. When the log entry is applied,
    /// only the overall limit is checked.
    pub fn check_node_limit(&self, role: Role) -> Result<(), Refusal> {
        let max = match role {
            Role::Worker => NODES_MAX.saturating_sub(NODES_FOR_MANAGERS),
            Role::Manager => NODES_MAX,
        };
        (self.nodes.len() < max).ok_or(Refusal::TooManyNodes { max })
    }

    /// Restores the identity of a worker that lost its files, or whose cluster was restored. Its
    /// old credentials stop working.
    fn readmit_node(&mut self, stamp: &mut Stamp, id: NodeId, joining: Node) -> ActionResult {
        let existing = match self.dormant_record(id) {
            Some(dormant) => dormant,
            None => self.require_node(id)?,
        };
        if existing.role == Role::Manager {
            return Err(Refusal::NodeIsManager { id });
        }

        self.redeem_token(stamp, id, &joining)?;

        if let Some(record) = self.restore.nodes.get_mut(&id) {
            // This is now the only claim, which also settles any dispute over the record.
            record.claims = 1;
            self.removed.remove(&id);
            self.assign_missed_removals(stamp, id);
        }

        // Revoke first, or the new certificate would be revoked with the old ones.
        self.revoke_certificates(stamp.at, id, None);
        self.record_issued(stamp.at, &joining.certificate);

        // Keep what operators have set, such as labels, and replace the credentials.
        let readmitted = Node {
            status: NodeStatus::Down,
            level: joining.level,
            pins: joining.pins,
            certificate: joining.certificate,
            certificate_expiry_secs: joining.certificate_expiry_secs,
            token: joining.token,
            engine: joining.engine,
            trust: joining.trust,
            ..existing
        };
        self.change_node(stamp, readmitted);

        self.workload_index = stamp.index;
        Ok(Outcome::Created(vec![id.object()]))
    }

    /// Allows a node to reconnect until `until_secs`, no matter how long ago its certificate
    /// expired.
    pub(super) fn reenroll(
        &mut self,
        stamp: &mut Stamp,
        id: NodeId,
        until_secs: u64,
    ) -> ActionResult {
        if self.restore.is_dormant(id) {
            // Such a node returns only with the token that follows.
            return Ok(Outcome::Done);
        }
        let node = self.require_node(id)?;
        let trust = NodeTrust { rejoin_deadline_secs: until_secs, ..node.trust };
        self.change_node(stamp, Node { trust, ..node });
        self.workload_index = stamp.index;
        Ok(Outcome::Done)
    }

    /// Records that the whole cluster has just come back from being powered off. This is assumed
    /// when a manager renews an expired certificate even though no leader has marked it as down or
    /// recorded its status since the certificate expired.
    fn detect_cluster_downtime(&mut self, now: Timestamp, node: &Node) {
        let now_secs = now.secs();
        let last_secs = node.certificate_expiry_secs.max(node.trust.rejoin_deadline_secs);
        let Some(cluster) = self.cluster.as_mut() else { return };
        let was_missed = node.status == NodeStatus::Down || node.trust.last_seen_secs > last_secs;
        if node.role == Role::Manager && last_secs < now_secs && !was_missed {
            let resumed_at_secs = cluster.roots.resumed_at_secs;
            // The grace period for expired certificates starts when the first manager comes back.
            // Managers that come back later do not extend it.
            if may_reenroll(node, resumed_at_secs, now_secs).is_err() {
                Arc::make_mut(cluster).roots.resumed_at_secs = now_secs;
            }
        }
    }

    /// Records a node's new certificate. `proven_key` is the key that it authenticated with, which
    /// stays valid until the node has used the new one.
    pub(super) fn renew_node(
        &mut self,
        stamp: &mut Stamp,
        id: NodeId,
        issued: Issued,
        proven_key: Option<KeyPin>,
    ) -> ActionResult {
        let mut node = self.require_node(id)?;
        if node.role != issued.role {
            return Err(Refusal::RoleChanged { id });
        }
        if self.nodes.with_key(issued.pin).is_some_and(|other| other.id != id) {
            return Err(Refusal::KeyTaken);
        }
        self.refuse_signer(issued.issuer)?;
        let pins = pins_after_renewal(&node, issued.pin, proven_key)?;

        // Do this before updating the node, because it needs the old certificate's expiry.
        self.detect_cluster_downtime(stamp.at, &node);
        self.record_issued(stamp.at, &issued.certificate);

        node.pins = pins;
        node.certificate = issued.certificate;
        node.certificate_expiry_secs = issued.expiry_secs;
        node.engine = node.engine.map(|_| Engine { request: issued.request });
        // A node that has a Raft peer key must replace it whenever its certificate is renewed.
        node.raft_peer.is_key_due = node.raft_peer.peer_key.is_some();
        node.trust.issuer = issued.issuer;
        node.trust.renewal_requested_secs = None;
        node.trust.rejoin_deadline_secs = deadline_after_issue(&node, stamp.at.secs());
        self.change_node(stamp, node);
        Ok(Outcome::Done)
    }

    /// Returns whether the key that a node authenticated with (`proven_key`) is its newest key, and
    /// the node still has older keys that can now be retired.
    pub fn has_old_keys(&self, id: NodeId, proven_key: KeyPin) -> bool {
        let is_newest =
            |node: &Arc<Node>| node.pins.len() > 1 && node.pins.last() == Some(&proven_key);
        self.node(id).is_some_and(is_newest)
    }

    pub(super) fn retire_old_keys(
        &mut self,
        stamp: &mut Stamp,
        id: NodeId,
        proven_key: KeyPin,
    ) -> ActionResult {
        let node = self.require_node(id)?;
        // Check that the key is still the newest, because another renewal may have been applied
        // first.
        if node.pins.last() == Some(&proven_key) {
            // Keep the version index, so that a certificate renewal does not make an operator's
            // update fail.
            self.put_node(stamp, Node { pins: vec![proven_key], ..node });
            self.workload_index = stamp.index;
        }
        Ok(Outcome::Done)
    }

    pub(super) fn set_manager_description(
        &mut self,
        stamp: &mut Stamp,
        id: NodeId,
        description: ManagerDescription,
    ) -> ActionResult {
        let node = self.require_node(id)?;
        let ManagerDescription { addr, hostname, engine_version, level, machine } = description;
        let is_complete = machine.is_some();
        let machine = machine.unwrap_or_else(|| node.machine.clone());
        let confirmed = retained_confirmation(&node, &hostname, &machine);
        let updated = Node { hostname, addr, engine_version, level, machine, confirmed, ..node };
        if is_complete {
            // Keep the version index, so that a manager's restart does not make an operator's
            // update fail.
            self.put_node(stamp, updated);
        } else {
            self.change_node(stamp, updated);
        }
        self.workload_index = stamp.index;
        Ok(Outcome::Done)
    }

    /// Records a worker's description. Managers use a different action, and Raft tracks their
    /// reachability.
    pub(super) fn set_worker_description(
        &mut self,
        stamp: &mut Stamp,
        id: NodeId,
        description: WorkerDescription,
    ) -> ActionResult {
        let node = self.require_node(id)?;
        let is_unchanged = node.status == NodeStatus::Ready && description.matches_record(&node);
        if node.role == Role::Manager || is_unchanged {
            return Ok(Outcome::Done);
        }
        let WorkerDescription { hostname, engine_version, level, machine } = description;
        let confirmed = retained_confirmation(&node, &hostname, &machine);
        let status = NodeStatus::Ready;
        // Keep the version index, so that a node connecting does not make an operator's update
        // fail.
        let changed = Node { hostname, engine_version, level, status, machine, confirmed, ..node };
        self.put_node(stamp, changed);
        self.workload_index = stamp.index;
        Ok(Outcome::Done)
    }

    /// Confirms the hostname and labels that the operator reviewed. If the node has since reported
    /// different values, the new values remain unconfirmed.
    pub(super) fn confirm_node(
        &mut self,
        stamp: &mut Stamp,
        id: NodeId,
        attributes: ConfirmedAttributes,
    ) -> ActionResult {
        let node = self.require_node(id)?;
        self.change_node(stamp, Node { confirmed: Some(attributes), ..node });
        self.workload_index = stamp.index;
        Ok(Outcome::Done)
    }

    /// Changes a node's role, availability or labels. Fields that the update leaves out are kept.
    pub(super) fn update_node(&mut self, stamp: &mut Stamp, update: NodeUpdate) -> ActionResult {
        let node = self.require_node(update.id)?;
        if update.expected.is_some_and(|expected| expected != node.meta.version_index) {
            return Err(Refusal::OutOfSequence);
        }

        // `desired_role` accounts for a demotion in progress, which an unrelated update must not
        // cancel.
        let role = update.role.unwrap_or_else(|| node.desired_role());
        let mut node = self.with_desired_role(stamp, node, role)?;
        node.availability = update.availability.unwrap_or(node.availability);
        node.labels = update.labels.unwrap_or(node.labels);

        self.change_node(stamp, node);
        self.workload_index = stamp.index;
        Ok(Outcome::Done)
    }

    /// Removes a worker, and revokes its certificates. A reachable one is removed only by force.
    pub(super) fn remove_node(
        &mut self,
        stamp: &mut Stamp,
        id: NodeId,
        is_forced: bool,
    ) -> ActionResult {
        // The restore has already revoked a dormant node's certificates.
        if let Some(node) = self.dormant_record(id) {
            self.restore.nodes.remove(&id);
            stamp.record_node_event(EventAction::Remove, &node);
            return Ok(Outcome::Done);
        }

        let node = self.require_node(id)?;
        if node.role == Role::Manager {
            return Err(Refusal::NodeIsManager { id });
        }
        if node.status == NodeStatus::Ready && !is_forced {
            return Err(Refusal::NodeIsNotDown { id });
        }

        self.revoke_certificates(stamp.at, id, None);
        self.nodes.remove(&id);
        self.track_removal(&node, is_forced);
        self.restore.nodes.remove(&id);
        self.volume_reports.set(id, VolumeReport::default());

        // Remember the node for as long as it could present its certificate.
        self.prune_removed_nodes(self.trusted_time(stamp.at).secs());
        self.removed.insert(id, node.certificate_expiry_secs);

        stamp.record_node_event(EventAction::Remove, &node);
        self.workload_index = stamp.index;
        Ok(Outcome::Done)
    }

    /// Deletes the records of removed nodes whose certificates expired long ago. Most calls find
    /// nothing to delete.
    fn prune_removed_nodes(&mut self, now_secs: u64) {
        let is_stale = |expiry_secs: u64| expiry_secs.saturating_add(REMOVED_KEPT_SECS) <= now_secs;
        let stale = self.removed.iter().filter(|(_, expiry_secs)| is_stale(**expiry_secs));
        for id in stale.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.removed.remove(&id);
        }
    }

    /// Makes one node the only manager. The others become workers that have no valid key.
    pub(super) fn force_new_cluster(&mut self, stamp: &mut Stamp, survivor_id: NodeId) -> Outcome {
        let others: Vec<_> =
            self.managers().filter(|node| node.id != survivor_id).cloned().collect();
        for other in others {
            self.revoke_certificates(stamp.at, other.id, Some(Role::Manager));
            let fenced = Node {
                role: Role::Worker,
                raft_id: None,
                raft_peer: RaftPeer::default(),
                status: NodeStatus::Down,
                pins: Vec::new(),
                ..Node::clone(&other)
            };
            self.change_node(stamp, fenced);
        }

        if let Ok(survivor) = self.require_node(survivor_id) {
            // Reset the node's Raft membership state, which cancels any pending demotion. The
            // caller then registers a new peer key.
            self.nodes.insert(Node { raft_peer: RaftPeer::default(), ..survivor });
        }

        // The lost managers knew every key, and the join tokens for managers.
        self.handle_manager_loss(stamp.index);
        self.tokens.revoke_all(stamp.at, Some(Role::Manager));
        self.track_everything();
        self.workload_index = stamp.index;
        Outcome::Done
    }

    pub(super) fn report_nodes(
        &mut self,
        stamp: &mut Stamp,
        reports: Vec<(NodeId, NodeStatus)>,
    ) -> Outcome {
        for (id, status) in reports {
            let Some(node) = self.nodes.get(&id).filter(|node| node.status != status) else {
                continue;
            };
            // Keep the version index, so that a status change does not make an operator's update
            // fail.
            let mut changed = Node { status, ..Node::clone(node) };
            changed.trust.last_seen_secs = stamp.at.secs();
            self.put_node(stamp, changed);
            self.workload_index = stamp.index;
        }
        Outcome::Done
    }

    pub(super) fn rotate_token(
        &mut self,
        stamp: &mut Stamp,
        role: Role,
        sealed: Sealed,
    ) -> ActionResult {
        self.refuse_old_keys([&sealed])?;
        let cluster = self.cluster_mut()?;
        stamp.mark_updated(cluster);
        match role {
            Role::Worker => {
                cluster.worker_token = sealed;
                self.track_replacement(ClusterKey::WorkerToken);
            }
            Role::Manager => {
                cluster.manager_token = sealed;
                self.pending_actions.token_changed();
                self.track_replacement(ClusterKey::ManagerToken);
            }
        }
        Ok(Outcome::Done)
    }

    /// Returns the node whose record lists this public key.
    pub fn node_with_key(&self, pin: KeyPin) -> Option<&Arc<Node>> {
        self.nodes.with_key(pin)
    }

    /// Returns all nodes whose record has the manager role.
    pub fn managers(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.managers()
    }

    /// Returns the manager that has this address, ignoring the node `excluded`.
    pub fn manager_at(&self, excluded: NodeId, addr: &str) -> Option<NodeId> {
        let mut others = self.managers().filter(|node| node.id != excluded);
        others.find(|node| node.addr == addr).map(|node| node.id)
    }

    /// Finds a node by full ID, or by a unique hostname or ID prefix. Hostnames do not take
    /// precedence over IDs, because a node could otherwise impersonate another through its choice
    /// of name.
    pub fn find_node(&self, reference: &str) -> Result<&Arc<Node>, Refusal> {
        if let Some(node) = NodeId::parse(reference).ok().and_then(|id| self.nodes.get(&id)) {
            return Ok(node);
        }
        let is_match = |node: &&Arc<Node>| {
            let matches = node.has_name(reference) || node.id.as_str().starts_with(reference);
            matches && !reference.is_empty()
        };
        let candidates: Vec<_> =
            self.nodes.values().filter(is_match).take(NODES_NAMED_MAX).collect();
        let reference = reference.to_owned();
        match candidates.as_slice() {
            [] => Err(Refusal::NotFound { kind: ObjectKind::Node, reference }),
            [node] => Ok(node),
            several => {
                let names = several.iter().map(|node| format!("{} ({})", node.id, node.hostname));
                Err(Refusal::AmbiguousNode { reference, nodes: names.collect() })
            }
        }
    }

    pub(super) fn require_node(&self, id: NodeId) -> Result<Node, Refusal> {
        let node = self.nodes.get(&id).map(|node| Node::clone(node));
        node.ok_or_else(|| not_found(ObjectKind::Node, id.object()))
    }

    pub(super) fn change_node(&mut self, stamp: &mut Stamp, mut node: Node) {
        node.meta = stamp.updated(node.meta);
        self.put_node(stamp, node);
    }

    /// Replaces a node's record and emits an event that lists the changes.
    fn put_node(&mut self, stamp: &mut Stamp, node: Node) {
        let before = self.nodes.get(&node.id);
        let changes = before.and_then(|before| diff_node(before, &node));
        stamp.record_node_event(EventAction::Update, &node).changes = changes;
        self.nodes.insert(node);
    }
}

/// Returns the confirmed attributes to store for a node that now reports this hostname and machine.
/// A node that needed no confirmation, such as a manager, is trusted only as long as it keeps
/// reporting the same hostname and labels.
fn retained_confirmation(
    node: &Node,
    hostname: &str,
    machine: &Machine,
) -> Option<ConfirmedAttributes> {
    let is_same = node.hostname == hostname && node.machine.labels == machine.labels;
    let is_trusted = is_same || node.hostname.is_empty();
    node.confirmed.clone().or_else(|| (!is_trusted).then(|| node.reported()))
}

/// Returns the keys that a node may authenticate with once `new_key` is certified.
fn pins_after_renewal(
    node: &Node,
    new_key: KeyPin,
    proven_key: Option<KeyPin>,
) -> Result<Vec<KeyPin>, Refusal> {
    let mut pins = match proven_key {
        Some(proven_key) if !node.accepts_key(proven_key) => {
            return Err(Refusal::KeyRetired { id: node.id });
        }
        // Keep the key in use, and drop any key that was certified earlier but never used.
        Some(proven_key) => vec![proven_key],
        // Older log entries do not record which key was used.
        None => node.pins.clone(),
    };

    // The newest key comes last.
    pins.retain(|pin| *pin != new_key);
    pins.push(new_key);
    let surplus = pins.len().saturating_sub(PINS_MAX);
    pins.drain(..surplus);
    Ok(pins)
}
