//! Round trips and vectors for rotation schedules.

use coffer_core::access::{Approver, IdentityName};
use coffer_core::name::ServiceName;
use coffer_core::secret::canary::Failure;
use coffer_core::secret::rotation::{
    Rotation, RotationAction, RotationChange, RoundStep, Schedule, Users,
};

use super::*;
use crate::codec::rotation::{decode_rotation, encode_rotation};

fn schedule() -> Schedule {
    let job = ServiceName::parse("job").ok();
    let users = Users::parse("a,b").ok();
    Schedule { job, users, canary: 2, ..Schedule::every(60) }
}

#[test]
fn rotation_actions_round_trip() {
    use RotationChange::{Cancel, Remove, Set, Start};
    let id = ObjectId::from_entropy([4; 17]);
    let changes =
        [Set(schedule()), Remove, Start, Cancel].map(|change| RotationAction::Change(id, change));
    let actions = changes
        .into_iter()
        .chain([RotationAction::Advance(id), RotationAction::FailToCreate(id, "no room".into())]);
    let encoded = actions.flat_map(|action| {
        let payload = payload(Action::Secret(SecretAction::Rotation(Box::new(action))));
        let bytes = encode_payload(&payload);
        assert_eq!(decode_payload(&bytes[..]).unwrap(), payload);
        bytes
    });
    assert_golden("entries-rotation", &encoded.collect::<Vec<_>>());
}

#[test]
fn every_step_of_a_round_is_restored() {
    let version = 3;
    let timestamp = Timestamp::from_nanos(7);
    let steps = [
        RoundStep::Idle,
        RoundStep::Waiting,
        RoundStep::Testing { version, since_index: 9 },
        RoundStep::Canary { version },
        RoundStep::Halted { version },
    ];
    let encoded = steps.into_iter().flat_map(|step| {
        let rotation = Rotation {
            is_forced: true,
            set_by: vec![IdentityName::parse("pat").unwrap()],
            schedule: schedule(),
            author: Approver::parse_stored("dev"),
            paused_index: Some(1),
            trusted_version: 2,
            kept_version: 1,
            first_version: 1,
            canceled_run: Some(5),
            rounds: 4,
            last_at: Some(timestamp),
            next_at: timestamp.plus(1),
            step,
            step_at: timestamp.plus(2),
            failures: 5,
            retry_at: Some(timestamp.plus(3)),
            failure: Some(Failure { service: "job".into(), reason: "it failed".into() }),
        };
        assert_eq!(decode_rotation(encode_rotation(&rotation)).unwrap(), rotation);
        encode_rotation(&rotation).encode_to_vec()
    });
    assert_golden("snapshot-rotation", &encoded.collect::<Vec<_>>());
}
