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

    /// Returns the record after a change, or `None` if the change expects another state.
    #[must_use]
    pub fn with_change(mut self, change: RaftPeerChange) -> Option<Self> {
        if !self.is_expected_by(change) {
            return None;
        }

        match change {
            RaftPeerChange::Admit { key, .. } => self = Self::with_key(key),
            RaftPeerChange::AddKey { next, .. } => {
                self.next_key = Some(next);
                self.is_next_key_known = false;
                self.is_key_due = false;
            }
            RaftPeerChange::ConfirmKey(_) => self.is_next_key_known = true,
            RaftPeerChange::UseKey(_) => {
                self.peer_key = self.next_key.take();
                self.is_next_key_known = false;
            }
            RaftPeerChange::StartDemotion => self.demotion = Some(Demotion::Started),
            RaftPeerChange::FinishDemotion => self = Self::default(),
            RaftPeerChange::SeeRemoval(_) => self.unseen_removal = None,
        }
        Some(self)
    }

    fn is_expected_by(&self, change: RaftPeerChange) -> bool {
        match change {
            RaftPeerChange::Admit { replaces, .. } => {
                self.peer_key == replaces && self.demotion.is_none()
            }
            RaftPeerChange::AddKey { current, next } => {
                self.peer_key == Some(current) && self.next_key != Some(next)
            }
            RaftPeerChange::ConfirmKey(key) | RaftPeerChange::UseKey(key) => {
                self.next_key == Some(key)
            }
            RaftPeerChange::StartDemotion => self.demotion.is_some(),
            RaftPeerChange::FinishDemotion => self.demotion == Some(Demotion::Started),
            RaftPeerChange::SeeRemoval(index) => self.unseen_removal == Some(index),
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
