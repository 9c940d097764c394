//! Encoding of key-value actions, mounts and deleted versions.

use std::collections::BTreeMap;

use coffer_core::consul_kv::KeyAttributes;
use coffer_core::id::ObjectId;
use coffer_core::kv::{
    Key, KvAction, Mark, Mount, MountChange, MountName, Origin, Put, RulesChange,
};
use coffer_core::labels::Labels;
use coffer_core::name::SecretName;
use coffer_core::secret::VersionLimit;
use coffer_core::secret::expiry::Expiry;
use coffer_core::secret::lifecycle::{Lifecycle, WriteRules};
use coffer_core::state::StateBuilder;
use coffer_core::time::Timestamp;
use coffer_proto::stored;
use coffer_proto::stored::kv_action::Action as Stored;

use super::common::{decode_sealed, encode_labels, encode_sealed};
use super::new_value::decode_form;
use super::rotation::{decode_rotation, encode_rotation};
use super::{CodecError, required};

pub(super) fn encode_action(action: &KvAction) -> stored::KvAction {
    // The key is stored once, next to the action. Actions on mounts have no key.
    let key = match action {
        KvAction::Put(put) => Some(&put.key),
        KvAction::Mark(key, ..) | KvAction::Configure(key, ..) | KvAction::Remove(key) => Some(key),
        KvAction::ConfigureMount(_) | KvAction::Unmount(..) => None,
    };

    let action = match action {
        KvAction::Put(put) => Stored::Put(stored::KvPut {
            number: put.number,
            sealed: Some(encode_sealed(&put.sealed)),
            fields: put.form.to_stored(),
            fingerprints: super::exposure::encode_fingerprints(put.form.fingerprints()),
            cas: put.cas,
            origin: put.origin.map(|origin| stored::KvOrigin {
                created_at: origin.created_at.nanos(),
                deleted_at: origin.deleted_at.map(Timestamp::nanos),
                is_destroyed: origin.is_destroyed,
            }),
        }),
        KvAction::Mark(_, mark, numbers) => {
            let versions = stored::KvNumbers { numbers: numbers.clone() };
            match mark {
                Mark::Delete => Stored::Delete(versions),
                Mark::Undelete => Stored::Undelete(versions),
                Mark::Destroy => Stored::Destroy(versions),
            }
        }
        KvAction::Configure(_, rules, labels) => Stored::Configure(stored::KvConfigure {
            rules: Some(encode_change(*rules)),
            labels: labels.as_ref().map(encode_labels),
        }),
        // Only the variant matters here. Decoding ignores the boolean.
        KvAction::Remove(_) => Stored::Remove(true),
        KvAction::ConfigureMount(change) => Stored::ConfigureMount(stored::KvMountChange {
            name: change.name.as_str().to_owned(),
            is_new: change.is_new,
            description: change.description.clone(),
            rules: Some(encode_change(change.rules)),
            refresh_secs: change.refresh_secs,
        }),
        KvAction::Unmount(name, ids) => Stored::Unmount(stored::KvUnmount {
            name: name.as_str().to_owned(),
            ids: ids.iter().map(ToString::to_string).collect(),
        }),
    };
    stored::KvAction { key: key.map(encode_key), action: Some(action) }
}

pub(super) fn decode_action(action: stored::KvAction) -> Result<KvAction, CodecError> {
    // Actions on mounts have no key, so it is decoded only in the arms that require one.
    let key = action.key;
    Ok(match action.action.ok_or(CodecError::UnknownAction)? {
        Stored::Put(stored::KvPut { number, sealed, fields, fingerprints, cas, origin }) => {
            let origin = origin.map(|origin| Origin {
                created_at: Timestamp::from_nanos(origin.created_at),
                deleted_at: origin.deleted_at.map(Timestamp::from_nanos),
                is_destroyed: origin.is_destroyed,
            });
            let sealed = decode_sealed(sealed)?;
            let form = decode_form(fields, &fingerprints)?;
            let key = decode_key(key)?;
            KvAction::Put(Box::new(Put { key, number, sealed, form, cas, origin }))
        }
        Stored::Delete(versions) => {
            KvAction::Mark(decode_key(key)?, Mark::Delete, versions.numbers)
        }
        Stored::Undelete(versions) => {
            KvAction::Mark(decode_key(key)?, Mark::Undelete, versions.numbers)
        }
        Stored::Destroy(versions) => {
            KvAction::Mark(decode_key(key)?, Mark::Destroy, versions.numbers)
        }
        Stored::Configure(change) => {
            let labels = change.labels.map(|labels| Labels::parse(labels.labels)).transpose()?;
            KvAction::Configure(decode_key(key)?, decode_change(change.rules)?, labels)
        }
        Stored::Remove(_) => KvAction::Remove(decode_key(key)?),
        Stored::ConfigureMount(change) => KvAction::ConfigureMount(MountChange {
            name: decode_name(&change.name)?,
            is_new: change.is_new,
            description: change.description,
            rules: decode_change(change.rules)?,
            refresh_secs: change.refresh_secs,
        }),
        Stored::Unmount(unmount) => {
            let ids = unmount.ids.iter().map(|id| ObjectId::parse(id)).collect::<Result<_, _>>()?;
            KvAction::Unmount(decode_name(&unmount.name)?, ids)
        }
    })
}

fn encode_key(key: &Key) -> stored::KvKey {
    stored::KvKey { name: key.name.to_string(), id: key.id.to_string(), seen: key.seen }
}

fn decode_key(key: Option<stored::KvKey>) -> Result<Key, CodecError> {
    let stored::KvKey { name, id, seen } = required("key", key)?;
    Ok(Key { name: SecretName::parse(&name)?, id: ObjectId::parse(&id)?, seen })
}

fn decode_name(name: &str) -> Result<MountName, CodecError> {
    MountName::parse(name).map_err(|_| CodecError::Range { field: "mount" })
}

fn encode_change(change: RulesChange) -> stored::KvRulesChange {
    let RulesChange { limit, cas_required, delete_after_secs } = change;
    stored::KvRulesChange {
        limit: limit.map(VersionLimit::setting),
        cas_required,
        delete_after_secs,
    }
}

fn decode_change(change: Option<stored::KvRulesChange>) -> Result<RulesChange, CodecError> {
    let stored::KvRulesChange { limit, cas_required, delete_after_secs } =
        required("rules", change)?;
    let limit = limit.map(VersionLimit::from_setting).transpose()?;
    Ok(RulesChange { limit, cas_required, delete_after_secs })
}

pub(super) fn encode_mount((name, mount): (&MountName, &Mount)) -> stored::KvMount {
    stored::KvMount {
        name: name.as_str().to_owned(),
        description: mount.description.to_string(),
        limit: mount.limit.setting(),
        cas_required: mount.rules.cas_required,
        delete_after_secs: mount.rules.delete_after_secs,
        refresh_secs: mount.refresh_secs,
    }
}

pub(super) fn restore_mount(
    mount: stored::KvMount,
    state: &mut StateBuilder,
) -> Result<(), CodecError> {
    let stored::KvMount { name, description, limit, cas_required, delete_after_secs, refresh_secs } =
        mount;
    let limit = VersionLimit::from_setting(limit)?;
    let rules = WriteRules { cas_required, delete_after_secs };
    state.mount(
        decode_name(&name)?,
        Mount { description: description.into(), limit, rules, refresh_secs },
    );
    Ok(())
}

pub(super) fn encode_lifecycle(lifecycle: &Lifecycle) -> stored::Lifecycle {
    let convert_times = |by_version: &BTreeMap<u32, Timestamp>| {
        by_version.iter().map(|(number, time)| (*number, time.nanos())).collect()
    };
    stored::Lifecycle {
        rotation: lifecycle.rotation.as_deref().map(encode_rotation),
        cas_required: lifecycle.rules.cas_required,
        delete_after_secs: lifecycle.rules.delete_after_secs,
        expiry_dates: convert_times(&lifecycle.expiry.dates),
        max_age_secs: lifecycle.expiry.max_age_secs,
        warn_secs: lifecycle.expiry.warn_secs,
        canary_started_at: lifecycle.canary_started_at.map(Timestamp::nanos),
        created_index: lifecycle.key.created_index,
        flags: lifecycle.key.flags,
        rolled_back: lifecycle.rolled_back.iter().copied().collect(),
        deleted: convert_times(&lifecycle.deleted),
        destroyed: convert_times(&lifecycle.destroyed),
    }
}

pub(super) fn decode_lifecycle(stored: stored::Lifecycle) -> Result<Lifecycle, CodecError> {
    let stored::Lifecycle { cas_required, delete_after_secs, max_age_secs, warn_secs, .. } = stored;
    Ok(Lifecycle {
        rotation: stored.rotation.map(decode_rotation).transpose()?.map(Into::into),
        rules: WriteRules { cas_required, delete_after_secs },
        expiry: Expiry { dates: decode_times(stored.expiry_dates), max_age_secs, warn_secs },
        canary_started_at: stored.canary_started_at.map(Timestamp::from_nanos),
        key: KeyAttributes { created_index: stored.created_index, flags: stored.flags },
        deleted: decode_times(stored.deleted),
        destroyed: decode_times(stored.destroyed),
        rolled_back: stored.rolled_back.into_iter().collect(),
    })
}

fn decode_times(by_version: BTreeMap<u32, u64>) -> BTreeMap<u32, Timestamp> {
    by_version.into_iter().map(|(number, time)| (number, Timestamp::from_nanos(time))).collect()
}
