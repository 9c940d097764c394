//! The state machine for root CA rotation. It decides which root signs, which roots nodes trust,
//! which cross certificates they present, and what to do next.
//!
//! The new root is distributed before it signs anything, and the roots cross-sign each other.
//! Either measure would be enough, so a node that lags behind breaks no connections. An unreachable
//! node does not block progress. The rotation record changes only by compare-and-set, so a new
//! leader can continue where the last one stopped.

use std::collections::BTreeMap;

/// A root CA generation, starting at 1. Numbers are never reused, even after an aborted rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(pub u32);

/// The phase of a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The new root exists but has not been distributed.
    Prepared,
    /// Nodes are told to trust both roots. The old root still signs.
    Trusting,
    /// Nodes receive new certificates from the new root.
    Reissuing,
    /// Nodes are told to trust only the new root.
    Retiring,
    /// The rotation was aborted before the new root signed anything. Nodes are told to trust only
    /// the old root.
    Withdrawing,
}

/// The reason for a rotation, which determines how long it waits for nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotationMode {
    /// A routine rotation, which must not break any connection.
    Careful,
    /// The old key is compromised. It cross-signs nothing, and timeouts are short.
    Compromised,
    /// The rollback of a rotation that had already issued certificates.
    Reversed,
}

/// A rotation in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// The rotation's ID, which increases with each rotation. Nodes include it in their
    /// acknowledgments.
    pub id: u64,
    /// The root that signed before the rotation.
    pub from: Generation,
    /// The root that signs after the rotation.
    pub to: Generation,
    pub mode: RotationMode,
    pub phase: Phase,
    /// When the phase began, in seconds since the Unix epoch.
    pub since_secs: u64,
}

/// A node's acknowledgment that it has saved the trust bundle for one stage of a rotation. Later
/// acknowledgments compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ack {
    pub rotation: u64,
    pub turn: u32,
}

/// A node's position in the renewal order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RenewalRank {
    Manager,
    Worker,
    /// The leader renews last, because it cannot drive the rotation while its certificate changes.
    Leader,
}

/// A node's progress through a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeProgress {
    pub rank: RenewalRank,
    /// When the node was last seen, in seconds since the Unix epoch.
    pub seen_secs: u64,
    /// The root that issued the node's certificate.
    pub issuer: Generation,
    /// When the node was asked to renew.
    pub requested_secs: Option<u64>,
    /// The highest acknowledgment received from the node. Keeping only the highest makes late and
    /// duplicate ones harmless.
    pub ack: Option<Ack>,
}

/// The operator's options for a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// How long a node may be unreachable before the rotation stops waiting for it.
    pub grace_secs: u64,
    /// Whether to wait for every node, as Swarm does.
    pub waits_for_all: bool,
}

/// The next action in a rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RotationAction<N> {
    /// Enter this phase.
    Enter(Phase),
    /// Ask these nodes to renew their certificates.
    Renew(Vec<N>),
    /// Wait for the remaining nodes.
    Wait,
    /// Complete the rotation.
    Finish(RotationOutcome),
}

/// The outcome of a completed rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RotationOutcome {
    /// The root that signs new certificates. It is now the only trusted root.
    pub signer: Generation,
    /// The root whose key is destroyed.
    pub dropped: Generation,
    /// Whether to reject every certificate and root signed by the dropped root, even if another
    /// root has cross-signed the dropped one.
    pub is_denied: bool,
}

/// The progress of a rotation, and its next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RotationEvaluation<N> {
    pub step: RotationAction<N>,
    /// The number of nodes that the rotation waits for. Of these, `trusting` have the current trust
    /// bundle, and `certified` have a certificate from the current signer.
    pub counted: usize,
    pub trusting: usize,
    pub certified: usize,
    /// The nodes that the rotation is still waiting for in this phase.
    pub missing: Vec<N>,
    /// The nodes that the rotation does not wait for. They catch up on their own later.
    pub stale: Vec<N>,
}

/// The reason that a rotation cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BeginError {
    #[error("a rotation to root {} is in progress; wait for it to finish, or abort it", .to.0)]
    Running { to: Generation },
    #[error("all root CA generation numbers have been used")]
    Exhausted,
}

/// The reason that a rotation cannot be aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AbortError {
    #[error("a different rotation is now in progress")]
    Other,
    #[error("nodes already trust only the new root: rotate again instead")]
    TooLate,
    #[error("the rotation is already being aborted")]
    AlreadyAborted,
    #[error("the old root's key is compromised: rotate again instead")]
    Compromised,
}

/// An error for a transition that no longer matches the rotation's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the rotation has already advanced")]
pub struct StaleTransition;

/// How long to wait for all nodes to trust the new root before reissuing starts. After that, slower
/// nodes rely on the cross certificate.
const TRUST_TIMEOUT_SECS: u64 = 600;
/// The timeout for each phase when the old key is compromised. The whole rotation then takes less
/// than a minute.
const COMPROMISED_TIMEOUT_SECS: u64 = 15;
/// The number of concurrent renewals in a small cluster, as in Swarm.
const BATCH_NODES_MIN: usize = 30;
/// A large cluster renews in this many batches. Each one makes the managers look at every node, so
/// batches of a fixed size would take quadratic time.
const BATCHES_MAX: usize = 40;
/// How long to wait before asking a node to renew again.
const RENEW_RETRY_SECS: u64 = 60;

impl Rotation {
    /// Starts a rotation to an unused root generation.
    pub fn begin(
        running: Option<&Self>,
        id: u64,
        from: Generation,
        last_used: Generation,
        mode: RotationMode,
        now_secs: u64,
    ) -> Result<Self, BeginError> {
        if let Some(running) = running {
            return Err(BeginError::Running { to: running.to });
        }
        let to = last_used.0.checked_add(1).map(Generation).ok_or(BeginError::Exhausted)?;
        Ok(Self { id, from, to, mode, phase: Phase::Prepared, since_secs: now_secs })
    }

    /// Returns the root that currently signs certificates.
    pub fn signer(&self) -> Generation {
        match self.phase {
            Phase::Prepared | Phase::Trusting | Phase::Withdrawing => self.from,
            Phase::Reissuing | Phase::Retiring => self.to,
        }
    }

    /// Returns whether nodes should currently trust the old root and the new root, respectively.
    pub fn trusted(&self) -> (bool, bool) {
        match self.phase {
            Phase::Prepared | Phase::Withdrawing => (true, false),
            Phase::Trusting | Phase::Reissuing => (true, true),
            Phase::Retiring => (false, true),
        }
    }

    /// Returns whether nodes should currently trust this root.
    pub fn trusts(&self, generation: Generation) -> bool {
        let (trusts_old, trusts_new) = self.trusted();
        (trusts_old && generation == self.from) || (trusts_new && generation == self.to)
    }

    /// Returns the root, if any, whose cross certificate accompanies the certificates issued by
    /// `generation`.
    pub fn cross_signer(&self, generation: Generation) -> Option<Generation> {
        match self.mode {
            RotationMode::Compromised => None,
            RotationMode::Careful => (generation == self.to).then_some(self.from),
            RotationMode::Reversed if generation == self.to => Some(self.from),
            RotationMode::Reversed => (generation == self.from).then_some(self.to),
        }
    }

    /// Returns the acknowledgment expected from nodes that have saved the current trust bundle, or
    /// `None` before it is distributed.
    pub fn expected_ack(&self) -> Option<Ack> {
        let turn = match self.phase {
            Phase::Prepared => return None,
            Phase::Trusting | Phase::Reissuing => 1,
            Phase::Retiring | Phase::Withdrawing => 2,
        };
        Some(Ack { rotation: self.id, turn })
    }

    /// Advances to the next phase. Fails if another caller has already changed the rotation.
    pub fn enter(&self, id: u64, phase: Phase, now_secs: u64) -> Result<Self, StaleTransition> {
        let next = match self.phase {
            Phase::Prepared => Phase::Trusting,
            Phase::Trusting => Phase::Reissuing,
            Phase::Reissuing => Phase::Retiring,
            Phase::Retiring | Phase::Withdrawing => return Err(StaleTransition),
        };
        if id != self.id || phase != next {
            return Err(StaleTransition);
        }
        Ok(Self { phase, since_secs: now_secs.max(self.since_secs), ..*self })
    }

    /// Aborts the rotation, which must have the ID `id`, and returns its rollback under `new_id`.
    /// Returns `None` if the rotation was only prepared, so that there is nothing to undo.
    pub fn abort(&self, id: u64, new_id: u64, now_secs: u64) -> Result<Option<Self>, AbortError> {
        if id != self.id {
            return Err(AbortError::Other);
        }

        // The rollback must not begin before the current phase, even if the clock was set back.
        let since_secs = now_secs.max(self.since_secs);
        match (self.mode, self.phase) {
            (RotationMode::Reversed, _) | (_, Phase::Withdrawing) => {
                Err(AbortError::AlreadyAborted)
            }
            (_, Phase::Prepared) => Ok(None),
            (RotationMode::Compromised, _) => Err(AbortError::Compromised),
            // The new root has signed nothing yet, so nodes only need to stop trusting it.
            (RotationMode::Careful, Phase::Trusting) => {
                Ok(Some(Self { id: new_id, phase: Phase::Withdrawing, since_secs, ..*self }))
            }
            // The new root has already signed certificates, so rotate back to the old one.
            (RotationMode::Careful, Phase::Reissuing) => {
                let reversed =
                    Self { from: self.to, to: self.from, mode: RotationMode::Reversed, ..*self };
                Ok(Some(Self { id: new_id, since_secs, ..reversed }))
            }
            (RotationMode::Careful, Phase::Retiring) => Err(AbortError::TooLate),
        }
    }

    /// Computes the rotation's progress and next action from the status of all nodes.
    pub fn evaluate<N: Clone + Ord>(
        &self,
        nodes: &BTreeMap<N, NodeProgress>,
        options: &Options,
        now_secs: u64,
    ) -> RotationEvaluation<N> {
        let (counted, stale): (Vec<_>, Vec<_>) = nodes.iter().partition(|(_, node)| {
            let silent_secs = now_secs.saturating_sub(node.seen_secs);
            options.waits_for_all || silent_secs <= options.grace_secs
        });

        let trusting = counted.iter().filter(|(_, node)| node.ack >= self.expected_ack()).count();
        let certified = counted.iter().filter(|(_, node)| node.issuer == self.signer()).count();
        let step = self.next_action(&counted, trusting, certified, now_secs);

        let missing = counted.iter().filter(|(_, node)| self.waits_for(node));
        let missing = missing.map(|(id, _)| (*id).clone()).collect();
        let stale = stale.into_iter().map(|(id, _)| id.clone()).collect();
        RotationEvaluation { step, counted: counted.len(), trusting, certified, missing, stale }
    }

    /// Returns whether a node has yet to do its part in the current phase.
    fn waits_for(&self, node: &NodeProgress) -> bool {
        let has_trust = node.ack >= self.expected_ack();
        let is_certified = node.issuer == self.signer();

        match self.phase {
            Phase::Prepared => false,
            Phase::Trusting | Phase::Withdrawing => !has_trust,
            Phase::Reissuing => !is_certified,
            Phase::Retiring => !is_certified || !has_trust,
        }
    }

    /// Decides the next step. Of the `counted` nodes, `trusting` have the current trust bundle and
    /// `certified` have a certificate from the current signer.
    fn next_action<N: Clone + Ord>(
        &self,
        counted: &[(&N, &NodeProgress)],
        trusting: usize,
        certified: usize,
        now_secs: u64,
    ) -> RotationAction<N> {
        let total = counted.len();
        let has_timed_out = self.has_timed_out(now_secs);
        match self.phase {
            Phase::Prepared => RotationAction::Enter(Phase::Trusting),
            Phase::Trusting if trusting == total || has_timed_out => {
                RotationAction::Enter(Phase::Reissuing)
            }
            Phase::Reissuing if certified == total || has_timed_out => {
                RotationAction::Enter(Phase::Retiring)
            }
            // Renew in both phases, because a node may reconnect late with a certificate from the
            // old root.
            Phase::Reissuing | Phase::Retiring if certified < total && !has_timed_out => {
                self.select_renewals(counted, now_secs)
            }
            Phase::Retiring if trusting == total || has_timed_out => self.final_action(),
            Phase::Withdrawing if trusting == total => self.final_action(),
            Phase::Trusting | Phase::Reissuing | Phase::Retiring | Phase::Withdrawing => {
                RotationAction::Wait
            }
        }
    }

    fn final_action<N>(&self) -> RotationAction<N> {
        self.finish().map_or(RotationAction::Wait, RotationAction::Finish)
    }

    /// Returns the result of finishing the rotation now, or `None` if it is not in a final phase.
    pub fn finish(&self) -> Option<RotationOutcome> {
        match self.phase {
            Phase::Prepared | Phase::Trusting | Phase::Reissuing => None,
            Phase::Retiring => {
                let is_denied = self.mode != RotationMode::Careful;
                Some(RotationOutcome { signer: self.to, dropped: self.from, is_denied })
            }
            Phase::Withdrawing => {
                Some(RotationOutcome { signer: self.from, dropped: self.to, is_denied: true })
            }
        }
    }

    /// Returns whether renewals must pause while this many workers are between two sessions. Each
    /// renewal ends a session, so a busy leader would fall behind until it marks workers as down.
    pub fn waits_for_sessions(&self, reconnecting: usize) -> bool {
        self.mode != RotationMode::Compromised && reconnecting > BATCH_NODES_MIN
    }

    fn has_timed_out(&self, now_secs: u64) -> bool {
        let timeout_secs = match (self.mode, self.phase) {
            (RotationMode::Compromised, _) => COMPROMISED_TIMEOUT_SECS,
            // Nodes that miss this timeout can still verify new certificates through the cross
            // certificate.
            (RotationMode::Careful, Phase::Trusting) => TRUST_TIMEOUT_SECS,
            (RotationMode::Careful | RotationMode::Reversed, _) => return false,
        };
        now_secs.saturating_sub(self.since_secs) >= timeout_secs
    }

    /// Picks the next batch of nodes to renew. Managers go first, and the leader goes last in a
    /// batch of its own.
    fn select_renewals<N: Clone + Ord>(
        &self,
        counted: &[(&N, &NodeProgress)],
        now_secs: u64,
    ) -> RotationAction<N> {
        let remaining = counted.iter().filter(|(_, node)| node.issuer != self.to);
        let (renewing, mut batch): (Vec<_>, Vec<_>) = remaining.partition(|(_, node)| {
            node.requested_secs.is_some_and(|secs| now_secs.saturating_sub(secs) < RENEW_RETRY_SECS)
        });
        batch.sort_by_key(|(id, node)| (node.rank, *id));

        // After a compromise, all nodes renew at once.
        if self.mode != RotationMode::Compromised {
            let has_others = batch.iter().any(|(_, node)| node.rank != RenewalRank::Leader);
            if has_others || !renewing.is_empty() {
                batch.retain(|(_, node)| node.rank != RenewalRank::Leader);
            }

            let concurrent_max = counted.len().div_ceil(BATCHES_MAX).max(BATCH_NODES_MIN);
            batch.truncate(concurrent_max.saturating_sub(renewing.len()));
        }

        if batch.is_empty() {
            return RotationAction::Wait;
        }
        RotationAction::Renew(batch.into_iter().map(|(id, _)| (*id).clone()).collect())
    }
}

#[cfg(test)]
mod tests;
