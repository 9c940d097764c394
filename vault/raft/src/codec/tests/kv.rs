//! Checks the encoding of key-value commands and snapshot records.

use coffer_core::consul_kv::{KeyAction, KeyAttributes, KeyPrefix, KeyPut, parse_key};
use coffer_core::kv::{
    Key, KvAction, Mark, Mount, MountChange, MountName, Origin, Put, RulesChange,
};
use coffer_core::secret::expiry::Expiry;
use coffer_core::secret::fields::Form;
use coffer_core::secret::lifecycle::{Lifecycle, WriteRules};
use coffer_core::secret::{Meta, Secret};

use super::*;

fn key() -> Key {
    let name = SecretName::parse("s/db").unwrap();
    let id = ObjectId::from_entropy([1; 17]);
    Key { name, id, seen: Some(4) }
}

#[test]
fn key_value_commands_round_trip() {
    let limit = Some(VersionLimit::default());
    let rules = RulesChange { limit, cas_required: Some(false), delete_after_secs: Some(9) };
    let name = MountName::parse("s").unwrap();
    let description = Some("shop".to_owned());
    let form = Form::parse_stored(Some(&[1; 8])).unwrap();
    let marks = [Mark::Delete, Mark::Undelete, Mark::Destroy]
        .map(|mark| KvAction::Mark(key(), mark, vec![1, 2]));
    let others = [
        KvAction::Put(Box::new(Put {
            key: key(),
            number: 2,
            sealed: sealed(1),
            form,
            cas: Some(0),
            origin: Some(Origin {
                created_at: Timestamp::from_nanos(1),
                deleted_at: Some(Timestamp::from_nanos(2)),
                is_destroyed: true,
            }),
        })),
        KvAction::Configure(Key { seen: None, ..key() }, rules, Some(Labels::default())),
        KvAction::Remove(key()),
        KvAction::Unmount(name.clone(), vec![key().id]),
        KvAction::ConfigureMount(MountChange {
            name,
            is_new: true,
            description,
            rules,
            refresh_secs: Some(3),
        }),
    ];
    let actions =
        marks.into_iter().chain(others).map(|action| Action::Secret(SecretAction::Kv(action)));
    let encoded = actions.map(payload).flat_map(|payload| {
        let bytes = encode_payload(&payload);
        assert_eq!(decode_payload(&bytes[..]).unwrap(), payload);
        bytes
    });
    assert_golden("entries-kv", &encoded.collect::<Vec<_>>());
}

#[test]
fn mounts_and_deleted_versions_are_restored() {
    let (mut original, mut builder) = <(StateBuilder, StateBuilder)>::default();
    let rules = WriteRules { cas_required: true, delete_after_secs: 9 };
    let timestamp = Timestamp::from_nanos(7);
    let mount = Mount {
        description: "shop".into(),
        limit: VersionLimit::parse(2).unwrap(),
        rules,
        refresh_secs: 3,
    };
    original.mount(MountName::parse("s").unwrap(), mount);
    let meta = Meta { version_index: 4, created_at: timestamp, updated_at: timestamp };
    let mut secret = Secret::first(key().id, meta, key().name, sealed(1), Form::default());
    secret.versions.retain(|_| false);
    secret.versions.set_lifecycle(Lifecycle {
        rolled_back: [2].into(),
        rotation: None,
        key: KeyAttributes::default(),
        rules,
        expiry: Expiry { dates: [(1, timestamp.plus(2))].into(), max_age_secs: 60, warn_secs: 5 },
        canary_started_at: Some(timestamp),
        deleted: [(1, timestamp.plus(1))].into(),
        destroyed: [(1, timestamp)].into(),
    });
    original.add_object(Class::Secret, secret);
    let state = original.finish();
    let mut bytes = Vec::new();
    for record in snapshot_records(&state) {
        let record = stored::SnapshotRecord { record: Some(record) }.encode_to_vec();
        restore(decode_record(&record).unwrap(), &mut builder).unwrap();
        bytes.extend(record);
    }
    let restored = builder.finish();
    assert_eq!(restored.mounts(), state.mounts());
    assert!(restored.secrets().iter().eq(state.secrets().iter()));
    assert_golden("snapshot-kv", &bytes);
}

#[test]
fn consul_key_commands_round_trip() {
    let name = parse_key("a/").unwrap();
    let id = key().id;
    let cas = Some(0);
    let delete = KeyAction::Delete(name.clone(), cas);
    let put = KeyPut { name, id, number: 3, sealed: sealed(1), flags: 7, cas, same_as: Some(2) };
    let delete_tree = KeyAction::DeleteTree(KeyPrefix::parse("").unwrap());
    for action in [KeyAction::Put(Box::new(put)), delete, delete_tree] {
        let payload = payload(Action::Secret(SecretAction::Consul(action)));
        assert_eq!(decode_payload(&encode_payload(&payload)[..]).unwrap(), payload);
    }
}

#[test]
fn consul_keys_and_their_indexes_are_restored() {
    let (mut original, mut builder) = <(StateBuilder, StateBuilder)>::default();
    let timestamp = Timestamp::from_nanos(7);
    let name = parse_key("a/").unwrap();
    let meta = Meta { version_index: 4, created_at: timestamp, updated_at: timestamp };
    let mut config = Secret::first(key().id, meta, name, sealed(1), Form::default());
    let key = KeyAttributes { created_index: 2, flags: u64::MAX };
    config.versions.set_lifecycle(Lifecycle { key, ..Lifecycle::default() });
    original.add_object(Class::Config, config);
    original.key_deletion_index(3);
    let state = original.finish();
    let start = stored::snapshot_record::Record::Start(snapshot_start_record(&state));
    for record in [start].into_iter().chain(snapshot_records(&state)) {
        restore(record, &mut builder).unwrap();
    }
    let restored = builder.finish();
    assert_eq!(restored.key_deletion_index(), 3);
    assert!(restored.configs().iter().eq(state.configs().iter()));
}
