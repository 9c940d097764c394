//! Encoding of the objects that appear in snapshots and in commands.

use std::sync::Arc;

use coffer_core::cluster::hold::{Gap, Hold, TimeHistory};
use coffer_core::cluster::pending_actions::PendingActions;
use coffer_core::cluster::restore::{Restore, RestoredNode};
use coffer_core::cluster::{Cluster, VersionedUnlockKey};
use coffer_core::exposure::Tenure;
use coffer_core::feature::Level;
use coffer_core::id::{ClusterId, NodeId, ObjectId, ServiceId, TaskId};
use coffer_core::keys::seal::Epoch;
use coffer_core::labels::Labels;
use coffer_core::name::SecretName;
use coffer_core::secret::{Class, Move, Secret, Version, VersionLabel, VersionLimit};
use coffer_core::service::Reserved;
use coffer_core::service::task::{Claim, Task};
use coffer_core::state::command::outcome_cache::RequestId;
use coffer_core::state::{Revoked, State, StateBuilder};
use coffer_core::time::Timestamp;
use coffer_pki::issued::Record as IssuedRecord;
use coffer_proto::stored::snapshot_record::Record;
use coffer_proto::{bound, stored};
use coffer_service_spec::message::{port_from_message, port_message};
use coffer_service_spec::volume_report::{decode_held, encode_held};

use super::common::{
    decode_class, decode_meta, decode_sealed, decode_state, decode_status, encode_class,
    encode_meta, encode_sealed, encode_status,
};
use super::new_value::decode_form;
use super::node::{decode_node, encode_node};
use super::outcome::{decode_outcome, encode_outcome};
use super::service::{decode_service, encode_service};
use super::settings::{decode_settings, encode_settings};
use super::{
    CodecError, access, acme, audit, backup, decode_digest, decode_level, delivery, encode_digest,
    encode_level, exposure, kv, registration, required, root, token, trash, webhook, workload,
};

/// Returns the objects in `state` as snapshot records. Their order is part of the stored format.
pub(crate) fn snapshot_records(state: &State) -> impl Iterator<Item = Record> {
    let services = state.services().iter().map(|service| Record::Service(encode_service(service)));
    let instances = state.registrations().iter().map(|record| registration::encode_record(record));
    let tasks = state.tasks().iter().map(|task| Record::Task(encode_task(task)));
    let requests = state.requests().iter().map(|(RequestId(id), outcome)| {
        Record::Request(stored::Request { id: id.to_vec(), outcome: Some(encode_outcome(outcome)) })
    });

    membership_records(state)
        .chain(value_records(state))
        .chain(services)
        .chain(workload::snapshot_parts(state.workload()).map(Record::Workload))
        .chain(acme::snapshot_parts(state.acme()).map(Record::Acme))
        .chain(state.mounts().iter().map(kv::encode_mount).map(Record::Mount))
        .chain(instances.map(Record::Registration))
        .chain(state.time_history().gaps.iter().flat_map(gap_records))
        .chain(last_restore_records(state.last_restore()))
        .chain(exposure::snapshot_parts(state.exposure()).map(Record::Exposure))
        .chain(tasks)
        .chain(requests)
        .chain(access::snapshot_records(state.policy()))
}

/// Returns the records of the cluster, its nodes, and their join tokens and certificates.
fn membership_records(state: &State) -> impl Iterator<Item = Record> {
    let cluster = state.cluster().map(|cluster| Record::Cluster(encode_cluster(cluster)));
    let nodes = state.nodes().map(|node| Record::Node(encode_node(node)));
    let removed = state.removed_nodes().map(|(id, expiry_secs)| {
        Record::RemovedNode(stored::RemovedNode { id: id.to_string(), expiry_secs })
    });
    let tokens = state.tokens().iter().map(|token| Record::Token(token::encode_token(token)));

    let issued = state.issued().records();
    let issued = issued.map(|record| Record::Issued(stored::Issued { record: record.encode() }));
    let revoked = state.issued().revoked().map(|(serial, Revoked { at_secs, expiry_secs })| {
        Record::Revoked(stored::Revoked { serial: serial.to_vec(), at_secs, expiry_secs })
    });

    cluster.into_iter().chain(nodes).chain(removed).chain(tokens).chain(issued).chain(revoked)
}

/// Returns the records of secrets and configs, and of their delivery.
fn value_records(state: &State) -> impl Iterator<Item = Record> {
    let values = [Class::Secret, Class::Config].into_iter().flat_map(|class| {
        let objects = state.of_class(class).iter();
        objects.map(move |object| Record::Value(encode_versioned(class, object)))
    });
    let deleted =
        state.trash().oldest_first().map(trash::encode_deleted).map(Record::DeletedSecret);

    let canaries = state.canary_outcomes();
    let canaries =
        canaries.map(|(id, outcome)| Record::CanaryOutcome(delivery::encode_canary(id, outcome)));
    let authors = state.canary_authors().map(|(id, author)| {
        let subject = author.to_stored();
        Record::CanaryAuthor(stored::CanaryAuthor { id: id.to_string(), subject })
    });
    let volumes = state.volume_reports();
    let volumes = volumes.map(|(id, report)| Record::Volumes(delivery::encode_volumes(id, report)));

    values.chain(deleted).chain(canaries).chain(authors).chain(volumes)
}

/// Returns a gap's record, followed by those of the expiries that were set before it.
fn gap_records(gap: &Gap) -> impl Iterator<Item = Record> {
    let head = Record::Gap(stored::Gap { from: gap.from.nanos(), to: gap.to.nanos() });
    let expiries = gap.earlier_expiries.iter().map(|until| Record::ExpiryBeforeGap(until.nanos()));
    std::iter::once(head).chain(expiries)
}

/// Returns the records that describe the last restore from a backup.
fn last_restore_records(restore: &Restore) -> impl Iterator<Item = Record> {
    let Restore { epoch, index, at, is_confirmed, is_accepted, ref nodes, ref removed_paths } =
        *restore;
    let head = Record::Restore(stored::Restore {
        epoch,
        index,
        at: at.nanos(),
        is_confirmed,
        is_accepted,
    });

    let nodes = nodes.values().map(|record| {
        Record::RestoredNode(stored::RestoredNode {
            node: Some(encode_node(&record.node)),
            claims: record.claims,
        })
    });

    let removals = removed_paths.iter().map(|(volume, paths)| {
        Record::RemovedPaths(stored::RemovedPaths {
            volume: volume.to_string(),
            paths: paths.clone(),
        })
    });

    // The head must come first, because restoring it resets the nodes and the removed paths.
    let was_restored = epoch > 0;
    was_restored.then_some(head).into_iter().chain(nodes).chain(removals)
}

/// Decodes one snapshot record.
pub(crate) fn decode_record(bytes: &[u8]) -> Result<Record, CodecError> {
    let record: stored::SnapshotRecord = bound::decode_stored(bytes)?;
    record.record.ok_or(CodecError::UnknownAction)
}

/// Builds the first record of a snapshot of `state`. The caller fills in the fields that belong to
/// Raft, such as the membership.
pub(crate) fn snapshot_start_record(state: &State) -> stored::SnapshotStart {
    let pending_actions = state.pending_actions();
    let (_, key_digest) = state.key_in_use();
    let TimeHistory { era, is_ahead, hold, .. } = *state.time_history();
    stored::SnapshotStart {
        clock: state.clock().nanos(),
        era,
        is_ahead,
        hold: hold.map(|Hold { since, left_ns }| stored::Hold { since: since.nanos(), left_ns }),
        index: state.index(),
        epoch: state.epoch().0,
        catalog_index: state.catalog_index(),
        requested_epoch: state.requested_epoch().0,
        oldest_epoch: state.oldest_epoch().0,
        key_deletion_index: state.key_deletion_index(),
        key_digest: encode_digest(key_digest),
        // An action that is not pending is stored as 0.
        key_after_loss: pending_actions.key_after_loss.unwrap_or(0),
        key_after_lock: pending_actions.key_after_lock.unwrap_or(0),
        manager_token: pending_actions.manager_token.unwrap_or(0),
        root_rotation: pending_actions.root_rotation.unwrap_or(0),
        ..stored::SnapshotStart::default()
    }
}

/// Restores one record into the state.
pub(crate) fn restore(record: Record, state: &mut StateBuilder) -> Result<(), CodecError> {
    match record {
        Record::Start(start) => restore_start(&start, state)?,
        Record::Cluster(cluster) => state.cluster(decode_cluster(cluster)?),
        Record::Node(node) => state.node(decode_node(node)?),
        Record::RemovedNode(node) => {
            state.removed_node(NodeId::parse(&node.id)?, node.expiry_secs);
        }
        Record::Restore(stored::Restore { epoch, index, at, is_confirmed, is_accepted }) => {
            // The nodes and the removed paths follow as records of their own.
            let at = Timestamp::from_nanos(at);
            *state.last_restore() =
                Restore { epoch, index, at, is_confirmed, is_accepted, ..Restore::default() };
        }
        Record::RestoredNode(stored::RestoredNode { node, claims }) => {
            let node = node.ok_or(CodecError::Range { field: "node" })?;
            let node = Box::new(decode_node(node)?);
            state.last_restore().nodes.insert(node.id, RestoredNode { node, claims });
        }
        Record::RemovedPaths(stored::RemovedPaths { volume, paths }) => {
            state.last_restore().removed_paths.insert(ServiceId::parse(&volume)?, paths);
        }
        Record::Token(token) => state.token(token::decode_token(token)?),
        Record::Issued(issued) => {
            let record = IssuedRecord::decode(&issued.record);
            state.add_issued_certificate(record.ok_or(CodecError::Range { field: "issued" })?);
        }
        Record::Revoked(stored::Revoked { serial, at_secs, expiry_secs }) => {
            state.add_revocation(serial, Revoked { at_secs, expiry_secs });
        }
        Record::Value(value) => {
            let class = decode_class(value.class)?;
            state.add_object(class, decode_versioned(value)?);
        }
        Record::DeletedSecret(deleted) => state.add_deleted_secret(trash::decode_deleted(deleted)?),
        // Coffer 0.10 wrote this record. It also stored a driver's values as versions, so the
        // secret is complete without it.
        Record::Driver(_) => {}
        Record::CanaryOutcome(outcome) => {
            let (id, outcome) = delivery::decode_canary(outcome)?;
            state.canary_outcome(id, outcome);
        }
        Record::CanaryAuthor(author) => {
            let subject = access::decode_approver(&author.subject)?;
            state.canary_author(ObjectId::parse(&author.id)?, subject);
        }
        Record::Volumes(volumes) => {
            let (node, report) = delivery::decode_volumes(volumes)?;
            state.volume_report(node, report);
        }
        Record::Service(service) => state.service(decode_service(service)?),
        Record::Registration(registration) => {
            state.registration(registration::decode_record(registration)?);
        }
        Record::Task(task) => state.task(decode_task(task)?),
        Record::Request(request) => {
            let id = request.id.as_slice().try_into();
            let id = id.map_err(|_| CodecError::Range { field: "request" })?;
            state.request(RequestId(id), decode_outcome(request.outcome)?);
        }
        Record::Workload(part) => workload::restore(part, state.workload())?,
        Record::Exposure(part) => exposure::restore(part, state.exposure())?,
        Record::Acme(part) => acme::restore(part, state.acme())?,
        Record::Mount(mount) => kv::restore_mount(mount, state)?,
        Record::Group(name) => state.policy().put_group(access::decode_identity_name(&name)?),
        Record::Identity(identity) => {
            state.policy().put_identity(access::decode_identity(identity)?);
        }
        Record::Binding(binding) => state.policy().put_binding(access::decode_binding(binding)?),
        Record::Issuer(issuer) => state.policy().put_issuer(access::decode_issuer(&issuer)?),
        Record::ProgramSession(session) => access::restore_session(state.policy(), session)?,
        Record::AccessRequest(request) => {
            state.policy().put_request(access::request_from(request)?);
        }
        Record::Delegation(record) => access::authors::restore_delegation(state.policy(), record)?,
        Record::FormerLogin(record) => {
            access::authors::restore_former_login(state.policy(), record)?;
        }
        Record::PinnedTeam(team) => state.policy().pin_team(access::decode_names(&team)?),
        Record::PolicyIndex(index) => state.policy().set_index(index),
        Record::Gap(gap) => state.time_history().gaps.push(Gap {
            from: Timestamp::from_nanos(gap.from),
            to: Timestamp::from_nanos(gap.to),
            earlier_expiries: std::iter::empty::<Timestamp>().collect(),
        }),
        Record::ExpiryBeforeGap(until) => {
            // An expiry belongs to the gap whose record precedes it.
            let gap = state.time_history().gaps.last_mut();
            let gap = gap.ok_or(CodecError::Missing { field: "gap" })?;
            gap.earlier_expiries.insert(Timestamp::from_nanos(until));
        }
        // The caller consumes the end marker.
        Record::End(_) => return Err(CodecError::Range { field: "end" }),
    }
    Ok(())
}

/// Restores the clock, the key epochs and the pending actions from a snapshot's first record.
fn restore_start(
    start: &stored::SnapshotStart,
    state: &mut StateBuilder,
) -> Result<(), CodecError> {
    let clock = Timestamp::from_nanos(start.clock);
    state.clock(start.index, clock, Epoch(start.epoch));

    // The gaps follow as records of their own.
    let stored::SnapshotStart { era, is_ahead, hold, .. } = *start;
    let hold =
        hold.map(|hold| Hold { since: Timestamp::from_nanos(hold.since), left_ns: hold.left_ns });
    *state.time_history() = TimeHistory { era, is_ahead, hold, gaps: Vec::new() };

    state.epochs(Epoch(start.requested_epoch), Epoch(start.oldest_epoch));
    state.catalog_index(start.catalog_index);
    state.key_deletion_index(start.key_deletion_index);

    // An action that is not pending is stored as 0.
    let non_zero = |value: u64| (value != 0).then_some(value);
    let pending_actions = PendingActions {
        key_after_loss: non_zero(start.key_after_loss),
        key_after_lock: non_zero(start.key_after_lock),
        manager_token: non_zero(start.manager_token),
        root_rotation: non_zero(start.root_rotation),
    };
    state.pending_actions(decode_digest(&start.key_digest)?, pending_actions);
    Ok(())
}

pub(super) fn encode_cluster(cluster: &Cluster) -> stored::Cluster {
    stored::Cluster {
        id: cluster.id.to_string(),
        meta: Some(encode_meta(cluster.meta)),
        root_certificate: cluster.root_certificate.clone(),
        root_key: cluster.root_key.as_ref().map(encode_sealed),
        worker_token: Some(encode_sealed(&cluster.worker_token)),
        manager_token: Some(encode_sealed(&cluster.manager_token)),
        fingerprint_key: Some(encode_sealed(&cluster.fingerprint_key)),
        level: encode_level(cluster.level),
        level_version: cluster.level_version.clone(),
        unlock_key: cluster.unlock_key.as_ref().map(encode_sealed),
        lock_version: cluster.lock_version,
        pending_unlock_key: cluster.pending_unlock_key.as_ref().map(encode_unlock_key),
        backups: backup::encode_backups(&cluster.backups),
        roots: root::encode_roots(&cluster.roots),
        api_root: cluster.api_root.as_ref().map(access::encode_api_root),
        audit: audit::encode_heads(&cluster.audit),
        settings: encode_settings(&cluster.settings),
        webhook: cluster.webhook.as_deref().map(webhook::encode_webhook),
    }
}

pub(super) fn decode_cluster(cluster: stored::Cluster) -> Result<Cluster, CodecError> {
    // Check the level first, because the other fields may only make sense to a newer version.
    let level = decode_level(cluster.level, &cluster.level_version, Level::max_supported())?;
    let roots = cluster.roots.map(root::decode_roots).transpose()?.unwrap_or_default();

    Ok(Cluster {
        id: ClusterId::parse(&cluster.id)?,
        meta: decode_meta(cluster.meta)?,
        root_certificate: cluster.root_certificate,
        root_key: root::decode_key(cluster.root_key, &roots.external)?,
        worker_token: decode_sealed(cluster.worker_token)?,
        manager_token: decode_sealed(cluster.manager_token)?,
        fingerprint_key: decode_sealed(cluster.fingerprint_key)?,
        level,
        level_version: cluster.level_version,
        unlock_key: cluster.unlock_key.map(|key| decode_sealed(Some(key))).transpose()?,
        lock_version: cluster.lock_version,
        pending_unlock_key: cluster.pending_unlock_key.map(decode_unlock_key).transpose()?,
        backups: cluster.backups.map(backup::decode_backups).transpose()?.unwrap_or_default(),
        roots,
        api_root: cluster.api_root.map(|root| access::decode_api_root(Some(root))).transpose()?,
        audit: cluster.audit.map(audit::decode_heads).transpose()?.unwrap_or_default(),
        settings: cluster.settings.map(decode_settings).transpose()?.unwrap_or_default(),
        webhook: cluster.webhook.map(webhook::decode_webhook).transpose()?,
    })
}

pub(super) fn encode_unlock_key(key: &VersionedUnlockKey) -> stored::VersionedUnlockKey {
    stored::VersionedUnlockKey { version: key.version, key: Some(encode_sealed(&key.key)) }
}

pub(super) fn decode_unlock_key(
    key: stored::VersionedUnlockKey,
) -> Result<VersionedUnlockKey, CodecError> {
    Ok(VersionedUnlockKey { version: key.version, key: decode_sealed(key.key)? })
}

/// Encodes a secret or a config, with all its versions.
pub(super) fn encode_versioned(class: Class, object: &Secret) -> stored::Secret {
    let versions = object.versions.iter().map(|version| stored::Version {
        number: version.number,
        created_at: version.created_at.nanos(),
        sealed: Some(encode_sealed(&version.sealed)),
        fields: version.form.to_stored(),
        fingerprints: exposure::encode_fingerprints(version.form.fingerprints()),
        since: version.tenure.since.nanos(),
        current: version.tenure.current.map(exposure::encode_span),
    });
    let tags = object.tags.iter().map(|(label, number)| (label.to_string(), number));
    let moves = object.versions.moves().iter().map(|label_move| stored::Move {
        label: label_move.label.to_string(),
        number: label_move.number,
        index: label_move.index,
    });

    stored::Secret {
        id: object.id.to_string(),
        meta: Some(encode_meta(object.meta)),
        name: object.name.to_string(),
        labels: object.labels.as_map().clone(),
        versions: versions.collect(),
        tags: tags.collect(),
        next: object.next,
        limit: object.limit.setting(),
        class: encode_class(class),
        moves: moves.collect(),
        lifecycle: object.versions.lifecycle().map(kv::encode_lifecycle),
        is_template: object.is_template,
        canary: object.canary.into(),
    }
}

/// Decodes a secret or a config, and checks that its current version is accounted for.
pub(super) fn decode_versioned(value: stored::Secret) -> Result<Secret, CodecError> {
    let versions = value.versions.into_iter().map(|version| {
        Ok(Version {
            number: version.number,
            created_at: Timestamp::from_nanos(version.created_at),
            sealed: decode_sealed(version.sealed)?,
            form: decode_form(version.fields, &version.fingerprints)?,
            tenure: Tenure {
                since: Timestamp::from_nanos(version.since),
                current: version.current.map(exposure::decode_span),
            },
        })
    });
    let tags = value.tags.into_iter();
    let tags = tags.map(|(label, number)| Ok((VersionLabel::parse(&label)?, number)));
    let moves = value.moves.into_iter().map(|stored::Move { label, number, index }| {
        Ok(Move { label: VersionLabel::parse(&label)?, number, index })
    });

    let mut object = Secret {
        id: ObjectId::parse(&value.id)?,
        meta: decode_meta(value.meta)?,
        name: SecretName::parse_stored(&value.name)?,
        labels: Labels::parse(value.labels)?,
        versions: versions.collect::<Result<_, CodecError>>()?,
        tags: tags.collect::<Result<_, CodecError>>()?,
        next: value.next,
        limit: VersionLimit::from_setting(value.limit)?,
        is_template: value.is_template,
        canary: super::common::decode_canary(value.canary)?,
    };
    object.versions.set_moves(moves.collect::<Result<_, CodecError>>()?);
    let lifecycle = value.lifecycle.map(kv::decode_lifecycle).transpose()?;
    object.versions.set_lifecycle(lifecycle.unwrap_or_default());

    // The current version is 0 if there is none. Any other must exist, unless it was destroyed.
    let current = object.current();
    let is_destroyed = object.lifecycle().destroyed.contains_key(&current);
    if current > 0 && object.version(current).is_none() && !is_destroyed {
        return Err(CodecError::Missing { field: "current version" });
    }
    Ok(object)
}

pub(super) fn encode_task(task: &Task) -> stored::Task {
    stored::Task {
        id: task.id.to_string(),
        service: task.service.to_string(),
        created_index: task.created_index,
        created_at: task.created_at.nanos(),
        slot: task.slot,
        node: task.node.to_string(),
        status: Some(encode_status(&task.status)),
        desired: task.desired.number(),
        stopping_since: task.stopping_since.map(Timestamp::nanos),
        is_draining: task.is_draining,
        claim: task.claim.as_deref().map(encode_claim),
        held: encode_held(&task.held),
        opened: encode_held(&task.opened),
        seen: if task.seen == task.created_index { 0 } else { task.seen },
        started: task.started.map(Timestamp::nanos),
        attempt: task.attempt,
        spec_index: task.spec_index,
    }
}

fn encode_claim(claim: &Claim) -> stored::Claim {
    let Reserved { nano_cpus, memory_bytes } = claim.reserved;
    let ports = claim.ports.iter().copied().map(port_message).collect();
    stored::Claim { nano_cpus, memory_bytes, ports }
}

fn decode_claim(claim: &stored::Claim) -> Result<Claim, CodecError> {
    let reserved = Reserved { nano_cpus: claim.nano_cpus, memory_bytes: claim.memory_bytes };
    let ports = claim.ports.iter().map(port_from_message).collect::<Result<_, _>>()?;
    Ok(Claim { reserved, ports })
}

fn decode_task(task: stored::Task) -> Result<Task, CodecError> {
    Ok(Task {
        id: TaskId::parse(&task.id)?,
        service: ServiceId::parse(&task.service)?,
        created_index: task.created_index,
        created_at: Timestamp::from_nanos(task.created_at),
        slot: task.slot,
        node: NodeId::parse(&task.node)?,
        status: decode_status(required("status", task.status)?)?,
        desired: decode_state(task.desired)?,
        stopping_since: task.stopping_since.map(Timestamp::from_nanos),
        is_draining: task.is_draining,
        claim: task.claim.as_ref().map(decode_claim).transpose()?.map(Arc::new),
        held: decode_held(task.held)?,
        opened: decode_held(task.opened)?,
        seen: if task.seen == 0 { task.created_index } else { task.seen },
        started: task.started.map(Timestamp::from_nanos),
        attempt: task.attempt,
        spec_index: task.spec_index,
    })
}
