//! The part of a manager's node record that describes its desired Raft membership.
//!
//! The record holds the desired state, and the membership holds the actual state. The `membership`
//! module chooses the steps from one to the other.

use crate::node::key_pin::KeyPin;

/// The peer keys of a manager and the progress of its demotion. Empty for a worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftPeer {
    /// The key that the manager uses for connections to other managers. `None` until the node is
    /// admitted.
    pub peer_key: Option<KeyPin>,
    /// The key that replaces `peer_key` once every voter knows it.
    pub next_key: Option<KeyPin>,
    /// Whether every voter has flushed a membership that lists `next_key`.
    pub is_next_key_known: bool,
    /// Whether the node's certificate was renewed after the newest peer key was generated.
    pub is_key_due: bool,
    pub demotion: Option<Demotion>,
    /// The log index of another manager's removal that this manager may not have received yet.
    pub unseen_removal: Option<u64>,
}

/// The progress of a demotion. The node remains a manager until the demotion finishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demotion {
    /// An operator requested the demotion. A promotion cancels it.
    Requested,
    /// The leader is changing the membership, so the demotion can no longer be canceled, unless no
    /// other voter is left.
    Started,
}

/// A change to a Raft peer record. Each change names the state that it expects, so that a delayed
/// duplicate is rejected. Applying an outdated key change would lock a voter out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftPeerChange {
    /// Sets the first peer key, or replaces the key from a failed join attempt.
    Admit {
        replaces: Option<KeyPin>,
        key: KeyPin,
    },
    /// Announces the key that will replace `current`.
    AddKey {
        current: KeyPin,
        next: KeyPin,
    },
    /// Records that every voter knows the next key.
    ConfirmKey(KeyPin),
    /// Records that the manager has switched to the next key.
    UseKey(KeyPin),
    StartDemotion,
    /// Makes the node a worker once its removal from Raft's membership has been committed.
    FinishDemotion,
    /// Records that the manager has learned of another manager's removal at this log index.
    SeeRemoval(u64),
}

impl RaftPeer {
    /// Returns the Raft peer record of a cluster's first manager.
    pub fn with_key(key: KeyPin) -> Self {
        Self { peer_key: Some(key), ..Self::default() }
    }

    /// Returns the keys that other managers should accept.
    pub fn keys(&self) -> Vec<KeyPin> {
        self.peer_key.into_iter().chain(self.next_key).collect()
    }

    /// Returns whether a peer key rotation is due or in progress.
    pub fn is_changing_key(&self) -> bool {
        self.is_key_due || self.next_key.is_some()
    }

    /// Returns the Raft peer record after a change, or `None` if the change does not fit its current state.
    #[must_use]
    pub fn with_change(self, change: RaftPeerChange) -> Option<Self> {
        match change {
            RaftPeerChange::Admit { replaces, key } => {
                let is_valid = self.peer_key == replaces && self.demotion.is_none();
                is_valid.then(|| Self::with_key(key))
            }
            RaftPeerChange::AddKey { current, next } => {
                let is_valid = self.peer_key == Some(current) && self.next_key != Some(next);
                let next_key = Some(next);
                is_valid.then_some(Self {
                    next_key,
                    is_next_key_known: false,
                    is_key_due: false,
                    ..self
                })
            }
            RaftPeerChange::ConfirmKey(key) => {
                (self.next_key == Some(key)).then_some(Self { is_next_key_known: true, ..self })
            }
            RaftPeerChange::UseKey(key) => {
                let peer_key = Some(key);
                let switched = Self { peer_key, next_key: None, is_next_key_known: false, ..self };
                (self.next_key == peer_key).then_some(switched)
            }
            RaftPeerChange::StartDemotion => {
                self.demotion.map(|_| Self { demotion: Some(Demotion::Started), ..self })
            }
            RaftPeerChange::FinishDemotion => {
                (self.demotion == Some(Demotion::Started)).then(Self::default)
            }
            RaftPeerChange::SeeRemoval(index) => {
                let is_valid = self.unseen_removal == Some(index);
                is_valid.then_some(Self { unseen_removal: None, ..self })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: KeyPin = KeyPin([1; 32]);
    const B: KeyPin = KeyPin([2; 32]);
    const C: KeyPin = KeyPin([3; 32]);

    #[test]
    fn delayed_duplicates_never_change_the_accepted_keys() {
        let history = [
            RaftPeerChange::Admit { replaces: None, key: C },
            RaftPeerChange::Admit { replaces: Some(C), key: A },
            RaftPeerChange::AddKey { current: A, next: B },
            RaftPeerChange::ConfirmKey(B),
            RaftPeerChange::UseKey(B),
            RaftPeerChange::AddKey { current: B, next: KeyPin([4; 32]) },
        ];
        let mut raft_peer = RaftPeer::default();
        for (step, change) in history.iter().enumerate() {
            raft_peer = raft_peer.with_change(*change).unwrap();
            for earlier in &history[..=step] {
                assert_eq!(
                    raft_peer.with_change(*earlier).unwrap_or(raft_peer),
                    raft_peer,
                    "{earlier:?} after {step}"
                );
            }
        }
        assert_eq!(raft_peer.keys(), [B, KeyPin([4; 32])]);
    }

    #[test]
    fn a_demotion_is_requested_started_and_finished_in_order() {
        let raft_peer = RaftPeer::with_key(A);
        assert_eq!(raft_peer.with_change(RaftPeerChange::StartDemotion), None);
        let requested = RaftPeer { demotion: Some(Demotion::Requested), ..raft_peer };
        assert_eq!(requested.with_change(RaftPeerChange::FinishDemotion), None);
        assert_eq!(
            requested.with_change(RaftPeerChange::Admit { replaces: Some(A), key: B }),
            None
        );
        let started = requested.with_change(RaftPeerChange::StartDemotion).unwrap();
        assert_eq!(started.with_change(RaftPeerChange::FinishDemotion), Some(RaftPeer::default()));
    }
}
