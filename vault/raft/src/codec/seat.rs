//! Encoding of a manager's `Seat` (its peer keys and demotion state), and of changes to it.

use coffer_core::id::NodeId;
use coffer_core::node::KeyPin;
use coffer_core::node::seat::{Demotion, Seat, SeatChange};
use coffer_core::state::command::{Action, NodeAction};
use coffer_proto::stored;
use coffer_proto::stored::change_seat::Change;

use super::common::decode_pin;
use super::{CodecError, required};

fn encode_key(key: Option<KeyPin>) -> Vec<u8> {
    key.map_or_else(Vec::new, |key| key.0.to_vec())
}

fn decode_key(bytes: &[u8]) -> Result<Option<KeyPin>, CodecError> {
    (!bytes.is_empty()).then(|| decode_pin(bytes)).transpose()
}

pub(super) fn encode_seat(seat: Seat) -> Option<stored::Seat> {
    (seat != Seat::default()).then(|| stored::Seat {
        peer_key: encode_key(seat.peer_key),
        next_key: encode_key(seat.next_key),
        is_next_key_known: seat.is_next_key_known,
        is_key_due: seat.is_key_due,
        demotion: match seat.demotion {
            None => 0,
            Some(Demotion::Requested) => 1,
            Some(Demotion::Started) => 2,
        },
        unseen_removal: seat.unseen_removal,
    })
}

pub(super) fn decode_seat(seat: Option<stored::Seat>) -> Result<Seat, CodecError> {
    let seat = seat.unwrap_or_default();
    Ok(Seat {
        peer_key: decode_key(&seat.peer_key)?,
        next_key: decode_key(&seat.next_key)?,
        is_next_key_known: seat.is_next_key_known,
        is_key_due: seat.is_key_due,
        demotion: match seat.demotion {
            0 => None,
            1 => Some(Demotion::Requested),
            2 => Some(Demotion::Started),
            _ => return Err(CodecError::Range { field: "demotion" }),
        },
        unseen_removal: seat.unseen_removal,
    })
}

pub(super) fn encode_change(id: NodeId, raft_id: u64, change: SeatChange) -> stored::ChangeSeat {
    let pair = |old, new: KeyPin| stored::PeerKeyPair { old: encode_key(old), new: new.0.to_vec() };
    let change = match change {
        SeatChange::Admit { replaces, key } => Change::Admit(pair(replaces, key)),
        SeatChange::AddKey { current, next } => Change::AddKey(pair(Some(current), next)),
        SeatChange::ConfirmKey(key) => Change::ConfirmKey(key.0.to_vec()),
        SeatChange::UseKey(key) => Change::UseKey(key.0.to_vec()),
        SeatChange::StartDemotion => Change::StartDemotion(stored::Blank {}),
        SeatChange::FinishDemotion => Change::FinishDemotion(stored::Blank {}),
        SeatChange::SeeRemoval(index) => Change::SeeRemoval(index),
    };
    stored::ChangeSeat { id: id.to_string(), raft_id, change: Some(change) }
}

pub(super) fn decode_change(stored: stored::ChangeSeat) -> Result<Action, CodecError> {
    let change = match required("seat change", stored.change)? {
        Change::Admit(pair) => {
            SeatChange::Admit { replaces: decode_key(&pair.old)?, key: decode_pin(&pair.new)? }
        }
        Change::AddKey(pair) => {
            SeatChange::AddKey { current: decode_pin(&pair.old)?, next: decode_pin(&pair.new)? }
        }
        Change::ConfirmKey(key) => SeatChange::ConfirmKey(decode_pin(&key)?),
        Change::UseKey(key) => SeatChange::UseKey(decode_pin(&key)?),
        Change::StartDemotion(_) => SeatChange::StartDemotion,
        Change::FinishDemotion(_) => SeatChange::FinishDemotion,
        Change::SeeRemoval(index) => SeatChange::SeeRemoval(index),
    };
    Ok(Action::Node(NodeAction::ChangeSeat(NodeId::parse(&stored.id)?, stored.raft_id, change)))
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
            SeatChange::Admit { replaces: None, key: new },
            SeatChange::Admit { replaces: Some(old), key: new },
            SeatChange::AddKey { current: old, next: new },
            SeatChange::ConfirmKey(new),
            SeatChange::UseKey(new),
            SeatChange::StartDemotion,
            SeatChange::FinishDemotion,
            SeatChange::SeeRemoval(9),
        ] {
            let decoded = decode_change(encode_change(id, 7, change)).unwrap();
            assert_eq!(decoded, Action::Node(NodeAction::ChangeSeat(id, 7, change)));
        }
        for demotion in [None, Some(Demotion::Requested), Some(Demotion::Started)] {
            let seat = Seat {
                peer_key: Some(old),
                next_key: Some(new),
                is_next_key_known: true,
                is_key_due: true,
                demotion,
                unseen_removal: Some(9),
            };
            assert_eq!(decode_seat(encode_seat(seat)).unwrap(), seat);
        }
    }
}
