//! Tests the encoding of templates, the trash and canary versions.

use coffer_core::secret::expiry::ExpiryChange;
use coffer_core::secret::fields::Form;
use coffer_core::secret::trash::{TrashChange, TrashStep};
use coffer_core::state::command::{Batch, ClusterAction, SecretAction};

use super::*;

pub(super) fn held_versions() -> Vec<HeldVersion> {
    [(4, 2), (4, 3), (9, 1)]
        .map(|(n, version)| HeldVersion {
            object: ObjectId::from_entropy([n; 17]),
            version,
            is_standby: version > 1,
        })
        .into()
}

fn template() -> NewObject {
    NewObject {
        id: ObjectId::from_entropy([12; 17]),
        name: name("app"),
        labels: Labels::default(),
        limit: VersionLimit::default(),
        is_template: true,
        sealed: sealed(14),
        form: Form::default(),
        expiry: ExpiryChange {
            date: Some(Timestamp::from_nanos(9)),
            max_age_secs: Some(60),
            warn_secs: Some(0),
        },
    }
}

fn canary_version() -> NewVersion {
    NewVersion {
        id: template().id,
        number: 2,
        sealed: sealed(15),
        activate: false,
        canary: 3,
        label: None,
        expected: None,
        form: Form::default(),
        expires: Some(Timestamp::from_nanos(9)),
    }
}

pub(super) fn create() -> Action {
    Action::Secret(SecretAction::Create(Class::Config, vec![template()]))
}

#[test]
fn deleted_secret_survives_a_snapshot() {
    let mut state = State::default();
    let create_action = Action::Cluster(ClusterAction::Create(Box::new(create_cluster())));
    let apply = |state: &mut State, index, action| {
        let timestamp = Timestamp::from_nanos(index);
        state.apply(index, Command { at: timestamp, era: 0, request: None, actor: None, action });
    };
    apply(&mut state, 1, create_action);
    apply(&mut state, 2, Action::Secret(SecretAction::Create(Class::Secret, vec![template()])));
    apply(&mut state, 3, Action::Secret(SecretAction::Remove(Class::Secret, template().id)));

    let mut builder = StateBuilder::default();
    snapshot_records(&state).for_each(|record| restore(record, &mut builder).unwrap());
    let deleted = state.trash().get(template().id).unwrap();
    assert_eq!(builder.finish().trash().get(template().id), Some(deleted));
}

/// Returns the actions that undelete, purge, rename and copy secrets.
pub(super) fn trash_actions() -> [(&'static str, Action); 8] {
    let id = ObjectId::from_entropy([4; 17]);
    let trash = |step| SecretAction::Trash(TrashChange { ids: vec![id], seen: 7, step });
    let writer = coffer_core::access::IdentityName::parse("alice").ok();
    let steps = [SecretAction::Remove(Class::Secret, id), trash(TrashStep::Undelete)];
    let batch = Batch { expected: [(id, 7)].into(), steps: steps.map(Action::Secret).into() };
    [
        ("batch", SecretAction::Batch(Box::new(batch))),
        ("purge", SecretAction::Purge(id)),
        ("trash-undelete", trash(TrashStep::Undelete)),
        ("trash-purge", trash(TrashStep::Purge)),
        ("trash-expire", trash(TrashStep::Expire)),
        ("trash-make-room", trash(TrashStep::MakeRoom(writer))),
        ("rename", SecretAction::Rename(id, name("new"))),
        ("copy", SecretAction::Copy((id, 3), Box::new(template()))),
    ]
    .map(|(name, action)| (name, Action::Secret(action)))
}

pub(super) fn rotate() -> Action {
    Action::Secret(SecretAction::Rotate(Class::Config, vec![canary_version()]))
}

#[test]
fn template_flag_and_running_canary_are_restored() {
    let mut state = State::default();
    let create_action = Action::Cluster(ClusterAction::Create(Box::new(create_cluster())));
    for (index, action) in (1..).zip([create_action, create(), rotate()]) {
        let timestamp = Timestamp::from_nanos(index);
        state.apply(index, Command { at: timestamp, era: 0, request: None, actor: None, action });
    }
    let is_template = |record: &stored::snapshot_record::Record| matches!(record, stored::snapshot_record::Record::Value(value) if value.is_template);
    let record = snapshot_records(&state).find(is_template).unwrap();
    let mut builder = StateBuilder::default();
    restore(record.clone(), &mut builder).unwrap();
    let restored = builder.finish();
    let object = restored.of_class(Class::Config).get(template().id).unwrap();
    assert_eq!((object.is_template, object.canary), (true, 3));
    assert_eq!(restored.canaries(Class::Config).count(), 1);
    let stored = stored::SnapshotRecord { record: Some(record) };
    assert_golden("snapshot-template", &stored.encode_to_vec());
}
