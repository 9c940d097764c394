//! Applies the steps of a root CA rotation. A step takes effect only if the rotation ID and phase
//! that it expects match the current ones.

use std::sync::Arc;

use coffer_pki::root::key_digest;
use coffer_pki::rotation::{
    self, AbortError, Ack, BeginError, Generation, NodeProgress, Phase, RenewalRank, Rotation,
    RotationEvaluation, RotationOutcome,
};

use crate::cluster::root::{
    BeginRotation, DENIED_MAX, LINKS_MAX, NodeTrust, RootChange, RootRefusal, Roots, RotationStep,
    TrustInstructions,
};
use crate::exposure::ClusterKey;
use crate::id::NodeId;
use crate::keys::seal::{Epoch, Sealed};
use crate::node::{KeyPin, Node, NodeStatus, Role};
use crate::state::command::{ObjectKind, Outcome, Refusal};
use crate::state::event::EventAction;
use crate::state::{ActionResult, Stamp, State};

impl From<AbortError> for RootRefusal {
    fn from(error: AbortError) -> Self {
        match error {
            AbortError::Other => Self::OutOfStep,
            AbortError::TooLate => Self::TooLate,
            AbortError::AlreadyAborted => Self::AlreadyAborted,
            AbortError::Compromised => Self::Compromised,
        }
    }
}

impl State {
    /// Applies one step of a root CA rotation, or changes who signs the cluster's certificates.
    pub(in crate::state) fn root_step(
        &mut self,
        stamp: &mut Stamp,
        step: RotationStep,
    ) -> ActionResult {
        // Advance the workload index to wake the leader and the nodes that take part in the
        // rotation.
        self.workload_index = stamp.index;
        // Keep the cluster's version index when the rotation advances automatically, so that an
        // operator's concurrent update does not fail.
        let keeps_version = matches!(step, RotationStep::Enter(..));

        match step {
            RotationStep::Begin(begin_args) => self.begin_root_rotation(stamp, *begin_args)?,
            RotationStep::Enter(id, phase) => {
                let change = self.root_change_mut(id)?;
                let entered = change.rotation.enter(id, phase, stamp.at.secs());
                change.rotation = entered.map_err(|_| RootRefusal::OutOfStep)?;
            }
            RotationStep::RequestRenewal(id, nodes) => {
                self.root_change_mut(id)?;
                return Ok(self.request_renewals(stamp, &nodes));
            }
            RotationStep::Acknowledge(node, ack) => return self.acknowledge(node, ack),
            RotationStep::Abort(id) => self.abort_root_rotation(stamp, id)?,
            RotationStep::Finish(id, phase, tokens) => {
                self.finish_root_rotation(id, phase, tokens.map(|tokens| *tokens))?;
            }
            RotationStep::SignBy(external) => {
                let cluster = self.cluster_mut()?;
                if cluster.roots.change.is_some() {
                    return Err(RootRefusal::Running.into());
                }
                if external.is_empty() && cluster.root_key.is_none() {
                    return Err(RootRefusal::NoKey.into());
                }
                cluster.roots.external = external;
            }
        }

        let cluster = self.cluster_mut()?;
        if !keeps_version {
            cluster.meta = stamp.updated(cluster.meta);
        }
        let id = cluster.id.object();
        stamp.record_event(ObjectKind::Cluster, EventAction::Update, id, "root");
        Ok(Outcome::Done)
    }

    /// Returns the rotation in progress, provided that it has this ID.
    fn root_change_mut(&mut self, id: u64) -> Result<&mut RootChange, Refusal> {
        let change = self.cluster_mut()?.roots.change.as_deref_mut();
        let change = change.ok_or(RootRefusal::NoRotation)?;
        if change.rotation.id == id { Ok(change) } else { Err(RootRefusal::OutOfStep.into()) }
    }

    /// Starts a rotation to a new root, and records the certificates that were issued for it.
    fn begin_root_rotation(&mut self, stamp: &Stamp, new: BeginRotation) -> Result<(), Refusal> {
        self.refuse_old_keys(&new.key)?;

        let roots = &mut self.cluster_mut()?.roots;
        let running = roots.change.as_ref().map(|change| &change.rotation);
        let now_secs = stamp.at.secs();
        let rotation =
            Rotation::begin(running, new.id, roots.generation, roots.last_used, new.mode, now_secs)
                .map_err(|error| match error {
                    BeginError::Running { .. } => RootRefusal::Running,
                    BeginError::Exhausted => RootRefusal::Exhausted,
                })?;

        // The manager prepared the new root before it proposed this step. Another rotation may have
        // taken its ID or its generation since.
        if new.id != roots.last_rotation.saturating_add(1) || new.to != rotation.to {
            return Err(RootRefusal::OutOfStep.into());
        }

        let issued = [new.certificate.clone(), new.link.clone(), new.back_link.clone()];
        roots.last_used = new.to;
        roots.last_rotation = new.id;
        roots.lifetime_secs = new.lifetime_secs.or(roots.lifetime_secs);
        roots.change = Some(Box::new(RootChange {
            rotation,
            options: new.options,
            generation: new.to,
            certificate: new.certificate,
            key: new.key,
            link: new.link,
            back_link: new.back_link,
            external: new.external,
        }));

        // A link is empty if the roots are not cross-signed.
        for certificate in issued.iter().filter(|pem| !pem.is_empty()) {
            self.record_issued(stamp.at, certificate);
        }
        Ok(())
    }

    pub(in crate::state) fn request_renewals(
        &mut self,
        stamp: &Stamp,
        nodes: &[NodeId],
    ) -> Outcome {
        for id in nodes {
            let renewal_requested_secs = Some(stamp.at.secs());
            self.set_trust(*id, |trust| NodeTrust { renewal_requested_secs, ..trust });
        }
        Outcome::Done
    }

    /// Asks one node to renew its key and certificate. The request stays pending until a new
    /// certificate is issued.
    pub(in crate::state) fn request_renewal(&mut self, stamp: &Stamp, id: NodeId) -> ActionResult {
        self.require_node(id)?;
        self.workload_index = stamp.index;
        Ok(self.request_renewals(stamp, &[id]))
    }

    /// Updates a node's trust state. The node's version index is not bumped, so that an operator's
    /// concurrent update does not fail during a root CA rotation.
    fn set_trust(&mut self, id: NodeId, update: impl FnOnce(NodeTrust) -> NodeTrust) {
        if let Some(node) = self.nodes.get(&id) {
            let trust = update(node.trust);
            self.nodes.insert(Node { trust, ..Node::clone(node) });
        }
    }

    /// Records the latest phase of the current rotation that a node has acknowledged. A late or
    /// duplicate acknowledgment has no effect, and one for a phase that has not started is
    /// rejected.
    fn acknowledge(&mut self, id: NodeId, ack: Ack) -> ActionResult {
        let rotation = self.root_change_mut(ack.rotation)?.rotation;
        if Some(ack) > rotation.expected_ack() {
            return Err(RootRefusal::OutOfStep.into());
        }
        self.set_trust(id, |trust| NodeTrust { ack: trust.ack.max(Some(ack)), ..trust });
        Ok(Outcome::Done)
    }

    fn abort_root_rotation(&mut self, stamp: &Stamp, id: u64) -> Result<(), Refusal> {
        let next = self.cluster_mut()?.roots.last_rotation.saturating_add(1);
        let change = self.root_change_mut(id)?;
        let aborted =
            change.rotation.abort(id, next, stamp.at.secs()).map_err(RootRefusal::from)?;
        if let Some(rotation) = aborted {
            change.rotation = rotation;
            self.cluster_mut()?.roots.last_rotation = next;
        } else {
            self.discard_next_root()?;
        }
        Ok(())
    }

    /// Keeps the current root CA and abandons the new one. The new root was already cross-signed,
    /// so it is added to the deny list permanently.
    fn discard_next_root(&mut self) -> Result<(), Refusal> {
        let cluster = self.cluster_mut()?;
        if let Some(change) = cluster.roots.change.take() {
            deny_root_key(&mut cluster.roots, &change.certificate);
        }
        self.forget_root_key();
        Ok(())
    }

    /// Ends a rotation that is in `phase`. `tokens` are the new join tokens for workers and for
    /// managers, which are needed if the new root takes over.
    fn finish_root_rotation(
        &mut self,
        id: u64,
        phase: Phase,
        tokens: Option<[Sealed; 2]>,
    ) -> Result<(), Refusal> {
        let change = self.root_change_mut(id)?;
        if change.rotation.phase != phase {
            return Err(RootRefusal::OutOfStep.into());
        }
        let RotationOutcome { signer, is_denied, .. } =
            change.rotation.finish().ok_or(RootRefusal::OutOfStep)?;
        // An aborted rotation ends with the old root still signing.
        if signer != change.generation {
            return self.discard_next_root();
        }

        let tokens = tokens.ok_or(RootRefusal::OutOfStep)?;
        self.refuse_old_keys(&tokens)?;
        let cluster = self.cluster_mut()?;
        let change = cluster.roots.change.take().ok_or(RootRefusal::NoRotation)?;

        let old_root = std::mem::replace(&mut cluster.root_certificate, change.certificate);
        cluster.root_key = change.key;
        cluster.roots.external = change.external;
        [cluster.worker_token, cluster.manager_token] = tokens;
        cluster.roots.generation = signer;
        if is_denied {
            deny_root_key(&mut cluster.roots, &old_root);
        }

        // Keep the cross-signed link certificates. They let a node that was offline build a chain
        // of trust from the last root that it knew to the new one. A rotation without a link breaks
        // that chain, so the earlier links are useless.
        if change.link.is_empty() {
            cluster.roots.links.clear();
        } else {
            cluster.roots.links.insert(0, change.link);
            cluster.roots.links.truncate(LINKS_MAX);
        }

        self.pending_actions.token_changed();
        self.track_replacement(ClusterKey::WorkerToken);
        self.track_replacement(ClusterKey::ManagerToken);
        // For exposure reports, the old root counts as replaced only if its key is denied.
        if is_denied {
            self.track_replacement(ClusterKey::RootCa);
        }

        self.pending_actions.root_changed(id);
        self.forget_root_key();
        Ok(())
    }

    /// Schedules the key, token and root CA rotations that are needed when a node stops being a
    /// manager, because that node knew all of the keys.
    pub(in crate::state) fn handle_manager_loss(&mut self, index: u64) {
        let last_rotation = self.cluster.as_ref().map_or(0, |cluster| cluster.roots.last_rotation);
        self.workload_mut().exposed_index = index;
        self.close_acme_keys();
        self.pending_actions.schedule_after_manager_removal(index, last_rotation.saturating_add(1));
        if let Some(root) =
            self.cluster.as_mut().and_then(|cluster| Arc::make_mut(cluster).api_root.as_mut())
        {
            root.is_exposed = true;
        }
    }

    /// Requests a data key rotation. Once it completes, the discarded root CA key can no longer be
    /// decrypted from any log, snapshot or file on a manager.
    fn forget_root_key(&mut self) {
        self.requested_epoch = self.requested_epoch.max(Epoch(self.epoch.0.saturating_add(1)));
    }

    /// Rejects a certificate unless it was signed by the current signing root.
    pub(in crate::state) fn refuse_signer(&self, issuer: Generation) -> Result<(), Refusal> {
        let cluster = self.cluster.as_ref().ok_or(Refusal::NoCluster)?;
        if cluster.signer().generation == issuer { Ok(()) } else { Err(RootRefusal::Signer.into()) }
    }

    /// Returns the roots that a node should trust and what it should do next, or `None` if the node
    /// does not exist.
    pub fn trust_update_for(&self, id: NodeId) -> Option<TrustInstructions> {
        let cluster = self.cluster.as_ref()?;
        let node = self.nodes.get(&id)?;
        let expected_ack =
            cluster.roots.change.as_ref().and_then(|change| change.rotation.expected_ack());
        let ack = node.trust.ack;
        Some(TrustInstructions {
            bundle: cluster.bundle(),
            ack: expected_ack.filter(|expected_ack| ack < Some(*expected_ack)),
            should_renew: self.should_renew(node),
        })
    }

    /// Returns whether a node should renew its certificate now, either because it was asked to or
    /// because its issuer is no longer trusted.
    pub fn should_renew(&self, node: &Node) -> bool {
        let NodeTrust { issuer, renewal_requested_secs, .. } = node.trust;
        let is_trusted = self.cluster.as_ref().is_none_or(|cluster| cluster.trusts(issuer));
        renewal_requested_secs.is_some() || !is_trusted
    }

    /// Returns the progress and next step of the current root CA rotation, or `None` if none is
    /// running. Until the grace period ends, a rotation that could otherwise finish waits for the
    /// online nodes to retire their old keys.
    pub fn root_outlook(
        &self,
        leader: Option<NodeId>,
        now_secs: u64,
    ) -> Option<RotationEvaluation<NodeId>> {
        let change = self.cluster.as_ref()?.roots.change.as_ref()?;
        let nodes = self.nodes.values().map(|node| (node.id, progress_of(node, leader, now_secs)));
        let outlook = change.rotation.evaluate(&nodes.collect(), &change.options, now_secs);

        let deadline_secs = change.rotation.since_secs.saturating_add(change.options.grace_secs);
        let is_finishing = matches!(outlook.step, rotation::RotationAction::Finish(_));
        if !is_finishing || now_secs >= deadline_secs {
            return Some(outlook);
        }

        // Wait for nodes to retire their old keys, because until then a stolen copy of a node's
        // disk can still be used to authenticate. Do not wait for managers' peer keys while a
        // manager is down, because peer keys cannot be rotated until it is back.
        let are_managers_up = self.managers().all(|node| node.status != NodeStatus::Down);
        let mut missing = Vec::new();
        for node in self.nodes.values().filter(|node| is_online(node, leader)) {
            let has_old_peer_key = are_managers_up && node.raft_peer.is_changing_key();
            let has_old_node_key = node.pins.len() > 1;
            if has_old_node_key || has_old_peer_key {
                missing.push(node.id);
            }
        }
        if missing.is_empty() {
            return Some(outlook);
        }
        Some(RotationEvaluation { step: rotation::RotationAction::Wait, missing, ..outlook })
    }
}

fn deny_root_key(roots: &mut Roots, certificate: &str) {
    let Some(digest) = key_digest(certificate) else { return };
    roots.denied.push(KeyPin(*digest.bytes()));
    let surplus = roots.denied.len().saturating_sub(DENIED_MAX);
    roots.denied.drain(..surplus);
}

fn is_online(node: &Node, leader: Option<NodeId>) -> bool {
    node.status == NodeStatus::Ready || Some(node.id) == leader
}

fn progress_of(node: &Node, leader: Option<NodeId>, now_secs: u64) -> NodeProgress {
    NodeProgress {
        rank: match node.role {
            Role::Manager if Some(node.id) == leader => RenewalRank::Leader,
            Role::Manager => RenewalRank::Manager,
            Role::Worker => RenewalRank::Worker,
        },
        seen_secs: if is_online(node, leader) { now_secs } else { node.trust.last_seen_secs },
        issuer: node.trust.issuer,
        requested_secs: node.trust.renewal_requested_secs,
        ack: node.trust.ack,
    }
}
