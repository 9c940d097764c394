//! Replaces this manager's peer key after each renewal of its certificate.
//!
//! The new key is written to disk and then announced. It is used once the leader confirms that
//! every voter has stored the announcement, and only then is the old key deleted. Each step is safe
//! to repeat.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::node::raft_peer::{RaftPeer, RaftPeerChange};
use coffer_core::state::State;
use coffer_core::state::command::{Action, NodeAction};
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::peer_key::PeerKeyError;
use crate::manager::{CallError, Manager};

#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    #[error(transparent)]
    Key(#[from] PeerKeyError),
    #[error(transparent)]
    Call(#[from] CallError),
}

/// The controller that rotates the peer key. It runs on every manager.
pub struct PeerKeyRotation;

impl Controller for PeerKeyRotation {
    const NAME: &'static str = "peer-key-rotation";
    const RETRY: Duration = Duration::from_millis(200);
    type Watched = u64;
    type Error = RotationError;

    fn watched(&self, state: &State) -> u64 {
        state.workload_index()
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        _is_leader: bool,
    ) -> Result<Next, RotationError> {
        if !local_raft_peer(manager, &view.state).is_changing_key() {
            return Ok(Next::Change);
        }
        // Check again with an up-to-date view. While a manager replays its log, it passes through
        // key changes that finished long ago.
        let raft_peer = local_raft_peer(manager, &manager.read().await?.state);
        let Some(change) = advance(manager, raft_peer).await? else { return Ok(Next::Change) };
        let membership = manager.membership();
        manager
            .act(Action::Node(NodeAction::ChangeRaftPeer(
                membership.node,
                membership.raft_id,
                change,
            )))
            .await?;
        Ok(Next::Change)
    }
}

fn local_raft_peer(manager: &Manager, state: &State) -> RaftPeer {
    let membership = manager.membership();
    let node = state.node(membership.node).filter(|node| node.raft_id == Some(membership.raft_id));
    node.map_or_default(|node| node.raft_peer)
}

/// Performs this manager's next step in the key rotation, and returns the change that records the
/// step in the cluster state.
async fn advance(
    manager: &Arc<Manager>,
    raft_peer: RaftPeer,
) -> Result<Option<RaftPeerChange>, PeerKeyError> {
    if !raft_peer.is_changing_key() {
        return Ok(None);
    }
    let (current, next) = manager.peer_keys(false).await?;
    if let Some(announced) = raft_peer.next_key.filter(|key| *key == current || Some(*key) == next)
    {
        if !raft_peer.is_next_key_known {
            return Ok(None);
        }
        manager.use_peer_key(announced).await?;
        tracing::info!("this manager has a new peer key");
        return Ok(Some(RaftPeerChange::UseKey(announced)));
    }
    let (current, next) = manager.peer_keys(true).await?;
    Ok(next.map(|next| RaftPeerChange::AddKey { current, next }))
}
