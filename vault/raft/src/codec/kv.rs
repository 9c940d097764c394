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

use super::common::{decode_sealed, encode_sealed};
use super::new_value::decode_form;
use super::rotation::{decode_rotation, encode_rotation};
use super::{CodecError, required};

pub(super) fn encode_action(action: &KvAction) -> stored::KvAction {
    let (key, action) = match action {
        KvAction::Put(put) => {
            let sealed = Some(encode_sealed(&put.sealed));
            let fields = put.form.to_stored();
            let fingerprints = super::exposure::encode_fingerprints(put.form.fingerprints());
            let origin = put.origin.map(|origin| stored::KvOrigin {
                created_at: origin.created_at.nanos(),
                deleted_at: origin.deleted_at.map(Timestamp::nanos),
                is_destroyed: origin.is_destroyed,
            });
            (
                Some(&put.key),
                Stored::Put(stored::KvPut {
                    number: put.number,
                    sealed,
                    fields,
                    fingerprints,
                    cas: put.cas,
                    origin,
                }),
            )
        }
        KvAction::Mark(key, mark, numbers) => {
            let variant = match mark {
                Mark::Delete => Stored::Delete,
                Mark::Undelete => Stored::Undelete,
                Mark::Destroy => Stored::Destroy,
            };
            (Some(key), variant(stored::KvNumbers { numbers: numbers.clone() }))
        }
        KvAction::Configure(key, rules, labels) => {
            let labels =
                labels.as_ref().map(|labels| stored::Labels { labels: labels.as_map().clone() });
            (
                Some(key),
                Stored::Configure(stored::KvConfigure {
                    rules: Some(encode_change(*rules)),
                    labels,
                }),
            )
        }
        KvAction::Remove(key) => (Some(key), Stored::Remove(true)),
        KvAction::ConfigureMount(change) => {
            let change = stored::KvMountChange {
                name: change.name.as_str().to_owned(),
                is_new: change.is_new,
                description: change.description.clone(),
                rules: Some(encode_change(change.rules)),
                refresh_secs: change.refresh_secs,
            };
            (None, Stored::ConfigureMount(change))
        }
        KvAction::Unmount(name, ids) => {
            let name = name.as_str().to_owned();
            let ids = ids.iter().map(ToString::to_string).collect();
            (None, Stored::Unmount(stored::KvUnmount { name, ids }))
        }
    };
    let key = key.map(|Key { name, id, seen }| stored::KvKey {
        name: name.to_string(),
        id: id.to_string(),
        seen: *seen,
    });
    stored::KvAction { key, action: Some(action) }
}

pub(super) fn decode_action(action: stored::KvAction) -> Result<KvAction, CodecError> {
    let key = || {
        let stored::KvKey { name, id, seen } = required("key", action.key)?;
        Ok::<_, CodecError>(Key {
            name: SecretName::parse(&name)?,
            id: ObjectId::parse(&id)?,
            seen,
        })
    };
    Ok(match action.action.ok_or(CodecError::UnknownAction)? {
        Stored::Put(stored::KvPut { number, sealed, fields, fingerprints, cas, origin }) => {
            let origin = origin.map(|origin| Origin {
                created_at: Timestamp::from_nanos(origin.created_at),
                deleted_at: origin.deleted_at.map(Timestamp::from_nanos),
                is_destroyed: origin.is_destroyed,
            });
            let sealed = decode_sealed(sealed)?;
            let form = decode_form(fields, &fingerprints)?;
            KvAction::Put(Box::new(Put { key: key()?, number, sealed, form, cas, origin }))
        }
        Stored::Delete(versions) => KvAction::Mark(key()?, Mark::Delete, versions.numbers),
        Stored::Undelete(versions) => KvAction::Mark(key()?, Mark::Undelete, versions.numbers),
        Stored::Destroy(versions) => KvAction::Mark(key()?, Mark::Destroy, versions.numbers),
        Stored::Configure(change) => {
            let labels = change.labels.map(|labels| Labels::parse(labels.labels)).transpose()?;
            KvAction::Configure(key()?, decode_change(change.rules)?, labels)
        }
        Stored::Remove(_) => KvAction::Remove(key()?),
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

pub(super) fn decode_lifecycle(lifecycle: stored::Lifecycle) -> Result<Lifecycle, CodecError> {
    let stored::Lifecycle {
        rotation,
        cas_required,
        delete_after_secs,
        deleted,
        destroyed,
        expiry_dates,
        max_age_secs,
        warn_secs,
        canary_started_at,
        created_index,
        flags,
        rolled_back,
    } = lifecycle;

    let convert_times = |by_version: BTreeMap<u32, u64>| {
        by_version.into_iter().map(|(number, time)| (number, Timestamp::from_nanos(time))).collect()
    };
    let rules = WriteRules { cas_required, delete_after_secs };
    let rotation = rotation.map(decode_rotation).transpose()?.map(Into::into);
    let expiry = Expiry { dates: convert_times(expiry_dates), max_age_secs, warn_secs };
    let canary_started_at = canary_started_at.map(Timestamp::from_nanos);

    Ok(Lifecycle {
        rotation,
        rules,
        expiry,
        canary_started_at,
        key: KeyAttributes { created_index, flags },
        deleted: convert_times(deleted),
        destroyed: convert_times(destroyed),
        rolled_back: rolled_back.into_iter().collect(),
    })
}
