//! Tests for the limits of followed folders, and for what they cost.

use std::time::Instant;

use super::*;
use crate::environment::{Environment, Folder, SUBSCRIBERS_MAX, TOTAL_BYTES_MAX, VALUE_BYTES_MAX};
use crate::service::{Mode, TaskSpec};

fn run(state: &mut State, action: Action) -> Outcome {
    state.run(state.index() + 1, at(30, action))
}

fn follow(state: &mut State, number: usize, folder: &str) -> Outcome {
    let folders = vec![Folder::parse(folder).unwrap()];
    let environment = Environment { folders, has_variables: true, ..Environment::default() };
    let task = Arc::new(TaskSpec { environment, ..TaskSpec::default() });
    let spec = ServiceSpec { mode: Mode::Volume, task, ..spec(&format!("shop-{number}")) };
    let id = ServiceId::from_entropy(entropy(number.try_into().unwrap()));
    run(state, Action::Service(ServiceAction::Create(id, Box::new(spec))))
}

fn incomplete_volumes(state: &State) -> usize {
    state.delivery_problems(state.clock()).incomplete_volumes.len()
}

#[test]
fn overlapping_folders_share_the_limit_on_subscribers() {
    let mut state = cluster();
    run(&mut state, create_secret(5, "prod/shop/A"));
    run(&mut state, create_secret(6, "dev/A"));
    for number in 0..SUBSCRIBERS_MAX {
        assert!(matches!(follow(&mut state, number, "prod/"), Outcome::Created(_)));
    }
    let refused = follow(&mut state, SUBSCRIBERS_MAX, "prod/shop/");
    assert!(format!("{refused:?}").contains("already follow prod/shop/"), "{refused:?}");
    assert!(matches!(follow(&mut state, SUBSCRIBERS_MAX, "dev/"), Outcome::Created(_)));
}

#[test]
fn every_change_to_a_popular_folder_has_the_maximum_cost() {
    let mut state = cluster();
    run(&mut state, create_secret(5, "prod/A"));
    for number in 0..4 {
        follow(&mut state, number, "prod/");
    }
    let copy = |name| SecretAction::Copy((id(5), 1), Box::new(new_secret(6, name)));
    for (action, expected) in [
        (create_secret(6, "prod/B"), COST_MAX),
        (Action::Secret(copy("prod/B")), COST_MAX),
        (Action::Secret(SecretAction::Remove(Class::Secret, id(5))), COST_MAX),
        (rotate(vec![new_version(5, 2)]), COST_MAX),
        (Action::Secret(copy("dev/B")), 1),
        (Action::Secret(SecretAction::Read(vec![(id(5), 1)])), 1),
    ] {
        assert_eq!(state.cost(&action), expected, "{action:?}");
    }
}

#[test]
fn names_arrive_when_a_rotation_makes_room_for_them() {
    let mut state = cluster();
    let count = u8::try_from(TOTAL_BYTES_MAX / VALUE_BYTES_MAX + 1).unwrap();
    for number in 1..=count {
        run(&mut state, create_secret(number, &format!("prod/V{number}")));
    }
    follow(&mut state, 0, "prod/");
    let large = Sealed { text: vec![0; VALUE_BYTES_MAX].into(), ..sealed() };
    let versions =
        (1..=count).map(|number| NewVersion { sealed: large.clone(), ..new_version(number, 2) });
    run(&mut state, rotate(versions.collect()));
    assert_eq!(incomplete_volumes(&state), 1);

    let files = |state: &State| state.volumes().next().unwrap().spec.task.grants.len();
    run(&mut state, create_secret(100, "prod/NEW"));
    assert_eq!(files(&state), usize::from(count));
    run(&mut state, rotate(vec![new_version(1, 3)]));
    assert_eq!((files(&state), incomplete_volumes(&state)), (usize::from(count) + 1, 0));
}

#[test]
fn canary_cannot_deliver_a_command_in_env() {
    let mut state = cluster();
    run(&mut state, create_secret(5, "prod/ENV"));
    follow(&mut state, 0, "prod/");

    let command = crate::keys::seal::Plaintext::new(b"$(id)".to_vec());
    let form = Form::of(id(5), false, &command).unwrap();
    let canary = NewVersion { form, activate: false, canary: 1, ..new_version(5, 2) };
    run(&mut state, rotate(vec![canary]));

    assert_eq!(state.secrets().get(id(5)).unwrap().canary_version(), Some(2));
    let grants = &state.volumes().next().unwrap().spec.task.grants;
    assert_eq!(grants[0].version, VersionRef::Number(1));
}

/// A client asks for the status whenever a call is slow, so a slow status feeds on itself.
#[expect(clippy::disallowed_methods, reason = "the test measures elapsed time")]
#[test]
fn health_check_is_much_cheaper_than_reading_the_folders() {
    let mut state = cluster();
    let secrets = (0..=u8::MAX).map(|number| new_secret(number, &format!("prod/{number}")));
    run(&mut state, Action::Secret(SecretAction::Create(Class::Secret, secrets.collect())));
    for number in 0..8 {
        follow(&mut state, number, "prod/");
    }
    let fastest = |work: &dyn Fn() -> usize| {
        let durations = (0..5).map(|_| {
            let start = Instant::now();
            assert_eq!(work(), 8);
            start.elapsed()
        });
        durations.min().unwrap()
    };
    let check = fastest(&|| incomplete_volumes(&state));
    let reading = fastest(&|| {
        state.volumes().filter(|volume| !state.folder_problems(volume).is_empty()).count()
    });
    assert!(check * 4 < reading, "{check:?} against {reading:?}");
}
