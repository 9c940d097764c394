//! Encoding of the objects that appear in snapshots and in commands.

use std::sync::Arc;

use coffer_core::access::SubjectName;
use coffer_core::cluster::hold::{Gap, Hold, TimeHistory};
use coffer_core::cluster::pending_actions::PendingActions;
use coffer_core::cluster::{Cluster, VersionedUnlockKey};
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
use coffer_service_spec::volume_report::{held_from, held_to};

use super::common::{
    class_from, class_to, driver_from, driver_to, meta_from, meta_to, sealed_from, sealed_to,
    state_from, status_from, status_to,
};
use super::new_value::form_from;
use super::node::{node_from, node_to};
use super::outcome::{outcome_from, outcome_to};
use super::service::{service_from, service_to};
use super::settings::{settings_from, settings_to};
use super::{
    CodecError, access, acme, audit, backup, delivery, digest_from, digest_to, kv, level_from,
    level_to, registration, required, root, token, trash, webhook, workload,
};

/// Returns the objects in `state` as snapshot records.
pub(crate) fn records_of(state: &State) -> impl Iterator<Item = Record> {
    let cluster = state.cluster().map(|cluster| Record::Cluster(cluster_to(cluster)));
    let nodes = state.nodes().map(|node| Record::Node(node_to(node)));
    let removed = state.removed_nodes().map(|(id, expiry_secs)| {
        Record::RemovedNode(stored::RemovedNode { id: id.to_string(), expiry_secs })
    });
    let tokens = state.tokens().iter().map(|token| Record::Token(token::token_to(token)));
    let issued = state
        .issued()
        .kept()
        .map(|record| Record::Issued(stored::Issued { record: record.encode() }));
    let revoked = state.issued().revoked().map(|(serial, revoked)| {
        let Revoked { at_secs, expiry_secs } = revoked;
        Record::Revoked(stored::Revoked { serial: serial.to_vec(), at_secs, expiry_secs })
    });
    let objects_of = |class| {
        let objects = state.of_class(class).iter();
        objects.map(move |object| Record::Value(versioned_to(class, object)))
    };
    let deleted = state.trash().oldest_first().map(trash::deleted_to).map(Record::DeletedSecret);
    let values = objects_of(Class::Secret).chain(objects_of(Class::Config)).chain(deleted);
    let drivers = state.drivers();
    let drivers = drivers.map(|(id, driver)| Record::Driver(driver_to(Some(id), driver)));
    let canaries = state.canary_outcomes();
    let canaries =
        canaries.map(|(id, outcome)| Record::CanaryOutcome(delivery::canary_to(id, outcome)));
    let authors = state.canary_authors().map(|(id, subject)| {
        Record::CanaryAuthor(stored::CanaryAuthor {
            id: id.to_string(),
            subject: subject.to_string(),
        })
    });
    let volumes = state.volume_reports();
    let volumes = volumes.map(|(id, report)| Record::Volumes(delivery::volumes_to(id, report)));
    let values = values.chain(drivers).chain(canaries).chain(authors).chain(volumes);
    let services = state.services().iter().map(|service| Record::Service(service_to(service)));
    let tasks = state.tasks().iter().map(|task| Record::Task(task_to(task)));
    let requests = state.requests().iter().map(|(RequestId(id), outcome)| {
        Record::Request(stored::Request { id: id.to_vec(), outcome: Some(outcome_to(outcome)) })
    });
    let identity = cluster.into_iter().chain(nodes).chain(removed).chain(tokens);
    let records = identity.chain(issued).chain(revoked).chain(values).chain(services);
    let records = records.chain(workload::parts_of(state.workload()).map(Record::Workload));
    let records = records.chain(acme::parts_of(state.acme()).map(Record::Acme));
    let records = records.chain(state.mounts().iter().map(kv::mount_to).map(Record::Mount));
    let instances =
        state.registrations().iter().map(|registration| registration::record_to(registration));
    let records = records.chain(instances.map(Record::Registration));
    let records = records.chain(state.time_history().gaps.iter().flat_map(|gap| {
        let expiries =
            gap.earlier_expiries.iter().map(|until| Record::ExpiryBeforeGap(until.nanos()));
        let gap = stored::Gap { from: gap.from.nanos(), to: gap.to.nanos() };
        std::iter::once(Record::Gap(gap)).chain(expiries)
    }));
    records.chain(tasks).chain(requests).chain(access::records_of(state.policy()))
}

/// Decodes one snapshot record.
pub(crate) fn record_of(bytes: &[u8]) -> Result<Record, CodecError> {
    let record: stored::SnapshotRecord = bound::decode_stored(bytes)?;
    record.record.ok_or(CodecError::UnknownAction)
}

/// Builds the first record of a snapshot of `state`.
pub(crate) fn start_of(state: &State) -> stored::SnapshotStart {
    let pending_actions = state.pending_actions();
    let time = state.time_history();
    stored::SnapshotStart {
        clock: state.clock().nanos(),
        era: time.era,
        is_ahead: time.is_ahead,
        hold: time
            .hold
            .map(|hold| stored::Hold { since: hold.since.nanos(), left_ns: hold.left_ns }),
        index: state.index(),
        epoch: state.epoch().0,
        catalog_index: state.catalog_index(),
        requested_epoch: state.requested_epoch().0,
        oldest_epoch: state.oldest_epoch().0,
        key_deletion_index: state.key_deletion_index(),
        key_digest: digest_to(state.key_in_use().1),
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
        Record::Cluster(cluster) => state.cluster(cluster_from(cluster)?),
        Record::Node(node) => state.node(node_from(node)?),
        Record::RemovedNode(node) => {
            state.removed_node(NodeId::parse(&node.id)?, node.expiry_secs);
        }
        Record::Token(token) => state.token(token::token_from(token)?),
        Record::Issued(issued) => {
            let record = IssuedRecord::decode(&issued.record);
            state.issued(record.ok_or(CodecError::Range { field: "issued" })?);
        }
        Record::Revoked(revoked) => {
            let stored::Revoked { serial, at_secs, expiry_secs } = revoked;
            state.revoked(serial, Revoked { at_secs, expiry_secs });
        }
        Record::Value(value) => {
            let class = class_from(value.class)?;
            state.versioned(class, versioned_from(value)?);
        }
        Record::DeletedSecret(deleted) => state.deleted(trash::deleted_from(deleted)?),
        Record::Driver(driver) => {
            state.driver(ObjectId::parse(&driver.id)?, driver_from(&driver)?);
        }
        Record::CanaryOutcome(outcome) => {
            let (id, outcome) = delivery::canary_from(outcome)?;
            state.canary_outcome(id, outcome);
        }
        Record::CanaryAuthor(author) => {
            let subject = SubjectName::parse(&author.subject);
            let subject = subject.map_err(|_| CodecError::Range { field: "author" })?;
            state.canary_author(ObjectId::parse(&author.id)?, subject);
        }
        Record::Volumes(volumes) => {
            let (node, report) = delivery::volumes_from(volumes)?;
            state.volume_report(node, report);
        }
        Record::Service(service) => state.service(service_from(service)?),
        Record::Registration(registration) => {
            state.registration(registration::record_from(registration)?)
        }
        Record::Task(task) => state.task(task_from(task)?),
        Record::Request(request) => {
            let id = request.id.as_slice().try_into();
            let id = id.map_err(|_| CodecError::Range { field: "request" })?;
            state.request(RequestId(id), outcome_from(request.outcome)?);
        }
        Record::Workload(part) => workload::restore(part, state.workload())?,
        Record::Acme(part) => acme::restore(part, state.acme())?,
        Record::Mount(mount) => kv::restore_mount(mount, state)?,
        Record::Group(name) => state.policy().put_group(access::subject_from(&name)?),
        Record::Identity(identity) => state.policy().put_identity(access::identity_from(identity)?),
        Record::Binding(binding) => state.policy().put_binding(access::binding_from(binding)?),
        Record::Issuer(issuer) => state.policy().put_issuer(access::issuer_from(issuer)?),
        Record::ProgramSession(session) => access::restore_session(state.policy(), session)?,
        Record::AccessRequest(request) => {
            state.policy().put_request(access::request_from(request)?)
        }
        Record::PolicyIndex(index) => state.policy().set_index(index),
        Record::Gap(gap) => state.time_history().gaps.push(Gap {
            from: Timestamp::from_nanos(gap.from),
            to: Timestamp::from_nanos(gap.to),
            earlier_expiries: std::iter::empty::<Timestamp>().collect(),
        }),
        Record::ExpiryBeforeGap(until) => {
            let gap = state.time_history().gaps.last_mut();
            let gap = gap.ok_or(CodecError::Missing { field: "gap" })?;
            gap.earlier_expiries.insert(Timestamp::from_nanos(until));
        }
        Record::End(_) => return Err(CodecError::Range { field: "end" }),
    }
    Ok(())
}

fn restore_start(
    start: &stored::SnapshotStart,
    state: &mut StateBuilder,
) -> Result<(), CodecError> {
    let clock = Timestamp::from_nanos(start.clock);
    state.clock(start.index, clock, Epoch(start.epoch));
    *state.time_history() = TimeHistory {
        era: start.era,
        is_ahead: start.is_ahead,
        hold: start
            .hold
            .map(|hold| Hold { since: Timestamp::from_nanos(hold.since), left_ns: hold.left_ns }),
        gaps: Vec::new(),
    };
    state.epochs(Epoch(start.requested_epoch), Epoch(start.oldest_epoch));
    state.catalog_index(start.catalog_index);
    state.key_deletion_index(start.key_deletion_index);
    let non_zero = |index: u64| Some(index).filter(|index| *index != 0);
    let pending_actions = PendingActions {
        key_after_loss: non_zero(start.key_after_loss),
        key_after_lock: non_zero(start.key_after_lock),
        manager_token: non_zero(start.manager_token),
        root_rotation: non_zero(start.root_rotation),
    };
    state.pending_actions(digest_from(&start.key_digest)?, pending_actions);
    Ok(())
}

pub(super) fn cluster_to(cluster: &Cluster) -> stored::Cluster {
    stored::Cluster {
        id: cluster.id.to_string(),
        meta: Some(meta_to(cluster.meta)),
        root_certificate: cluster.root_certificate.clone(),
        root_key: cluster.root_key.as_ref().map(sealed_to),
        worker_token: Some(sealed_to(&cluster.worker_token)),
        manager_token: Some(sealed_to(&cluster.manager_token)),
        level: level_to(cluster.level),
        level_version: cluster.level_version.clone(),
        unlock_key: cluster.unlock_key.as_ref().map(sealed_to),
        lock_version: cluster.lock_version,
        pending_unlock_key: cluster.pending_unlock_key.as_ref().map(unlock_key_to),
        backups: backup::backups_to(&cluster.backups),
        roots: root::roots_to(&cluster.roots),
        api_root: cluster.api_root.as_ref().map(access::api_root_to),
        audit: audit::heads_to(&cluster.audit),
        settings: settings_to(&cluster.settings),
        webhook: cluster.webhook.as_deref().map(webhook::webhook_to),
    }
}

pub(super) fn cluster_from(cluster: stored::Cluster) -> Result<Cluster, CodecError> {
    // Check the level first, because the other fields may only make sense to a newer version.
    let level = level_from(cluster.level, &cluster.level_version, Level::max_supported())?;
    let roots = cluster.roots.map(root::roots_from).transpose()?.unwrap_or_default();
    Ok(Cluster {
        id: ClusterId::parse(&cluster.id)?,
        meta: meta_from(cluster.meta)?,
        root_certificate: cluster.root_certificate,
        root_key: root::key_from(cluster.root_key, &roots.external)?,
        worker_token: sealed_from(cluster.worker_token)?,
        manager_token: sealed_from(cluster.manager_token)?,
        level,
        level_version: cluster.level_version,
        unlock_key: cluster.unlock_key.map(|key| sealed_from(Some(key))).transpose()?,
        lock_version: cluster.lock_version,
        pending_unlock_key: cluster.pending_unlock_key.map(unlock_key_from).transpose()?,
        backups: cluster.backups.map(backup::backups_from).transpose()?.unwrap_or_default(),
        roots,
        api_root: cluster.api_root.map(|root| access::api_root_from(Some(root))).transpose()?,
        audit: cluster.audit.map(audit::heads_from).transpose()?.unwrap_or_default(),
        settings: cluster.settings.map(settings_from).transpose()?.unwrap_or_default(),
        webhook: cluster.webhook.map(webhook::webhook_from).transpose()?,
    })
}

pub(super) fn unlock_key_to(key: &VersionedUnlockKey) -> stored::VersionedUnlockKey {
    stored::VersionedUnlockKey { version: key.version, key: Some(sealed_to(&key.key)) }
}

pub(super) fn unlock_key_from(
    key: stored::VersionedUnlockKey,
) -> Result<VersionedUnlockKey, CodecError> {
    Ok(VersionedUnlockKey { version: key.version, key: sealed_from(key.key)? })
}

pub(super) fn versioned_to(class: Class, object: &Secret) -> stored::Secret {
    let versions = object.versions.iter().map(|version| stored::Version {
        number: version.number,
        created_at: version.created_at.nanos(),
        sealed: Some(sealed_to(&version.sealed)),
        fields: version.form.to_stored(),
    });
    let tags = object.tags.iter().map(|(label, number)| (label.to_string(), number));
    let moves = object.versions.moves().iter().map(|label_move| stored::Move {
        label: label_move.label.to_string(),
        number: label_move.number,
        index: label_move.index,
    });
    stored::Secret {
        id: object.id.to_string(),
        meta: Some(meta_to(object.meta)),
        name: object.name.to_string(),
        labels: object.labels.as_map().clone(),
        versions: versions.collect(),
        tags: tags.collect(),
        next: object.next,
        limit: object.limit.setting(),
        class: class_to(class),
        moves: moves.collect(),
        lifecycle: object.versions.lifecycle().map(kv::lifecycle_to),
        is_template: object.is_template,
        canary: object.canary.into(),
    }
}

pub(super) fn versioned_from(value: stored::Secret) -> Result<Secret, CodecError> {
    let versions = value.versions.into_iter().map(|version| {
        Ok(Version {
            number: version.number,
            created_at: Timestamp::from_nanos(version.created_at),
            sealed: sealed_from(version.sealed)?,
            form: form_from(version.fields)?,
        })
    });
    let tags = value.tags.into_iter();
    let tags = tags.map(|(label, number)| Ok((VersionLabel::parse(&label)?, number)));
    let moves = value.moves.into_iter().map(|label_move| {
        let stored::Move { label, number, index } = label_move;
        Ok(Move { label: VersionLabel::parse(&label)?, number, index })
    });
    let mut object = Secret {
        id: ObjectId::parse(&value.id)?,
        meta: meta_from(value.meta)?,
        name: SecretName::parse_stored(&value.name)?,
        labels: Labels::parse(value.labels)?,
        versions: versions.collect::<Result<_, CodecError>>()?,
        tags: tags.collect::<Result<_, CodecError>>()?,

        next: value.next,
        limit: VersionLimit::from_setting(value.limit)?,
        is_template: value.is_template,
        canary: super::common::canary_from(value.canary)?,
    };
    object.versions.set_moves(moves.collect::<Result<_, CodecError>>()?);
    let lifecycle = value.lifecycle.map(kv::lifecycle_from).transpose()?;
    object.versions.set_lifecycle(lifecycle.unwrap_or_default());
    let current = object.current();
    if current > 0
        && object.version(current).is_none()
        && !object.lifecycle().destroyed.contains_key(&current)
    {
        return Err(CodecError::Missing { field: "current version" });
    }
    Ok(object)
}

pub(super) fn task_to(task: &Task) -> stored::Task {
    stored::Task {
        id: task.id.to_string(),
        service: task.service.to_string(),
        created_index: task.created_index,
        created_at: task.created_at.nanos(),
        slot: task.slot,
        node: task.node.to_string(),
        status: Some(status_to(&task.status)),
        desired: task.desired.number(),
        stopping_since: task.stopping_since.map(Timestamp::nanos),
        is_draining: task.is_draining,
        claim: task.claim.as_deref().map(claim_to),
        held: held_to(&task.held),
        seen: if task.seen == task.created_index { 0 } else { task.seen },
        started: task.started.map(Timestamp::nanos),
        attempt: task.attempt,
        spec_index: task.spec_index,
    }
}

fn claim_to(claim: &Claim) -> stored::Claim {
    let Reserved { nano_cpus, memory_bytes } = claim.reserved;
    let ports = claim.ports.iter().copied().map(port_message).collect();
    stored::Claim { nano_cpus, memory_bytes, ports }
}

fn claim_from(claim: &stored::Claim) -> Result<Claim, CodecError> {
    let reserved = Reserved { nano_cpus: claim.nano_cpus, memory_bytes: claim.memory_bytes };
    let ports = claim.ports.iter().map(port_from_message).collect::<Result<_, _>>()?;
    Ok(Claim { reserved, ports })
}

fn task_from(task: stored::Task) -> Result<Task, CodecError> {
    Ok(Task {
        id: TaskId::parse(&task.id)?,
        service: ServiceId::parse(&task.service)?,
        created_index: task.created_index,
        created_at: Timestamp::from_nanos(task.created_at),
        slot: task.slot,
        node: NodeId::parse(&task.node)?,
        status: status_from(required("status", task.status)?)?,
        desired: state_from(task.desired)?,
        stopping_since: task.stopping_since.map(Timestamp::from_nanos),
        is_draining: task.is_draining,
        claim: task.claim.as_ref().map(claim_from).transpose()?.map(Arc::new),
        held: held_from(task.held)?,
        seen: if task.seen == 0 { task.created_index } else { task.seen },
        started: task.started.map(Timestamp::from_nanos),
        attempt: task.attempt,
        spec_index: task.spec_index,
    })
}
