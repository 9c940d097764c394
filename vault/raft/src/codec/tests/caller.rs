//! Tests how the log stores a command's caller.

use coffer_core::state::command::KeysAction;

use super::*;

#[test]
fn caller_kind_round_trips_or_decodes_as_none() {
    let callers = [Caller::Operator, Caller::Root, Caller::Owner].map(Some);
    for (caller, expected) in callers
        .into_iter()
        .chain([None])
        .map(|caller| (caller, caller))
        .chain([(Some(Caller::Manager), None)])
    {
        let actor = Actor { uid: 1000, pid: 77, call: 20, caller, ..Actor::CLUSTER };
        let timestamp = Timestamp::from_nanos(1);
        let action = Action::Keys(KeysAction::UseEpoch(Epoch(2).into()));
        let command = Command { at: timestamp, era: 0, request: None, actor: Some(actor), action };
        let stored = command::to_stored(&command);
        let decoded = command::from_stored(stored, Level::max_supported()).unwrap();
        assert_eq!(decoded.actor.unwrap().caller, expected, "{caller:?}");
    }
}
