//! Encoding of a manager's `RaftPeer` (its peer keys and demotion state), and of changes to it.

use coffer_core::id::NodeId;
use coffer_core::node::KeyPin;
use coffer_core::node::raft_peer::{Demotion, RaftPeer, RaftPeerChange};
use coffer_core::state::command::{Action, NodeAction};
use coffer_proto::stored;
use coffer_proto::stored::change_raft_peer::Change;

use super::common::decode_pin;
use super::{CodecError, required};

fn encode_key(key: Option<KeyPin>) -> Vec<u8> {
    key.map_or_else(Vec::new, |key| key.0.to_vec())
}

fn decode_key(bytes: &[u8]) -> Result<Option<KeyPin>, CodecError> {
    (!bytes.is_empty()).then(|| decode_pin(bytes)).transpose()
}

pub(super) fn encode_raft_peer(raft_peer: RaftPeer) -> Option<stored::RaftPeer> {
    (raft_peer != RaftPeer::default()).then(|| stored::RaftPeer {
        peer_key: encode_key(raft_peer.peer_key),
        next_key: encode_key(raft_peer.next_key),
        is_next_key_known: raft_peer.is_next_key_known,
        is_key_due: raft_peer.is_key_due,
        demotion: match raft_peer.demotion {
            None => 0,
            Some(Demotion::Requested) => 1,
            Some(Demotion::Started) => 2,
        },
        unseen_removal: raft_peer.unseen_removal,
    })
}

pub(super) fn decode_raft_peer(
    raft_peer: Option<stored::RaftPeer>,
) -> Result<RaftPeer, CodecError> {
    let raft_peer = raft_peer.unwrap_or_default();
    Ok(RaftPeer {
        peer_key: decode_key(&raft_peer.peer_key)?,
        next_key: decode_key(&raft_peer.next_key)?,
        is_next_key_known: raft_peer.is_next_key_known,
        is_key_due: raft_peer.is_key_due,
        demotion: match raft_peer.demotion {
            0 => None,
            1 => Some(Demotion::Requested),
            2 => Some(Demotion::Started),
            _ => return Err(CodecError::Range { field: "demotion" }),
        },
        unseen_removal: raft_peer.unseen_removal,
    })
}

pub(super) fn encode_change(
    id: NodeId,
    raft_id: u64,
    change: RaftPeerChange,
) -> stored::ChangeRaftPeer {
    let pair = |old, new: KeyPin| stored::PeerKeyPair { old: encode_key(old), new: new.0.to_vec() };
    let change = match change {
        RaftPeerChange::Admit { replaces, key } => Change::Admit(pair(replaces, key)),
        RaftPeerChange::AddKey { current, next } => Change::AddKey(pair(Some(current), next)),
        RaftPeerChange::ConfirmKey(key) => Change::ConfirmKey(key.0.to_vec()),
        RaftPeerChange::UseKey(key) => Change::UseKey(key.0.to_vec()),
        RaftPeerChange::StartDemotion => Change::StartDemotion(stored::Blank {}),
        RaftPeerChange::FinishDemotion => Change::FinishDemotion(stored::Blank {}),
        RaftPeerChange::SeeRemoval(index) => Change::SeeRemoval(index),
    };
    stored::ChangeRaftPeer { id: id.to_string(), raft_id, change: Some(change) }
}

pub(super) fn decode_change(stored: stored::ChangeRaftPeer) -> Result<Action, CodecError> {
    let change = match required("seat change", stored.change)? {
        Change::Admit(pair) => {
            RaftPeerChange::Admit { replaces: decode_key(&pair.old)?, key: decode_pin(&pair.new)? }
        }
        Change::AddKey(pair) => {
            RaftPeerChange::AddKey { current: decode_pin(&pair.old)?, next: decode_pin(&pair.new)? }
        }
        Change::ConfirmKey(key) => RaftPeerChange::ConfirmKey(decode_pin(&key)?),
        Change::UseKey(key) => RaftPeerChange::UseKey(decode_pin(&key)?),
        Change::StartDemotion(_) => RaftPeerChange::StartDemotion,
        Change::FinishDemotion(_) => RaftPeerChange::FinishDemotion,
        Change::SeeRemoval(index) => RaftPeerChange::SeeRemoval(index),
    };
    Ok(Action::Node(NodeAction::ChangeRaftPeer(NodeId::parse(&stored.id)?, stored.raft_id, change)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_key_and_demotion_changes_round_trip() {
        let id = NodeId::from_entropy([1; 17]);
        let old = KeyPin([1; 32]);
        let new = KeyPin([2; 32]);
        for change in [
            RaftPeerChange::Admit { replaces: None, key: new },
            RaftPeerChange::Admit { replaces: Some(old), key: new },
            RaftPeerChange::AddKey { current: old, next: new },
            RaftPeerChange::ConfirmKey(new),
            RaftPeerChange::UseKey(new),
            RaftPeerChange::StartDemotion,
            RaftPeerChange::FinishDemotion,
            RaftPeerChange::SeeRemoval(9),
        ] {
            let decoded = decode_change(encode_change(id, 7, change)).unwrap();
            assert_eq!(decoded, Action::Node(NodeAction::ChangeRaftPeer(id, 7, change)));
        }
        for demotion in [None, Some(Demotion::Requested), Some(Demotion::Started)] {
            let raft_peer = RaftPeer {
                peer_key: Some(old),
                next_key: Some(new),
                is_next_key_known: true,
                is_key_due: true,
                demotion,
                unseen_removal: Some(9),
            };
            assert_eq!(decode_raft_peer(encode_raft_peer(raft_peer)).unwrap(), raft_peer);
        }
    }
}
