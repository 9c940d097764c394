//! Encoding of the commands in the Raft log.

use std::sync::Arc;

use coffer_core::access::Caller;
use coffer_core::audit::AuditChange as AuditStep;
use coffer_core::audit::attribution::Note;
use coffer_core::cluster::hold::TimeChange;
use coffer_core::cluster::restore::RestoreChange;
use coffer_core::feature::{Level, needed_to_apply};
use coffer_core::id::{NodeId, ObjectId, ServiceId, TaskId, TokenId};
use coffer_core::keys::seal::{Epoch, Kind, Sealed};
use coffer_core::labels::Labels;
use coffer_core::secret::{Class, VersionLimit, VersionRef};
use coffer_core::state::command::outcome_cache::RequestId;
use coffer_core::state::command::{
    Action, Actor, Batch, ClusterAction, Command, CreateCluster, DestroyVersion, KeysAction,
    NodeAction, RaiseLevel, Resealed, SealedAt, SecretAction, ServiceAction, TaskChange,
    TaskReport, UpdateObject, UseEpoch,
};
use coffer_core::time::Timestamp;
use coffer_pki::client::ClientName;
use coffer_pki::rotation::Generation;
use coffer_proto::stored::command::Action as Stored;
use coffer_proto::{bound, stored};
use coffer_service_spec::volume_report::{decode_held, encode_held};
use prost::Message as _;

use super::common::{
    decode_class, decode_role, decode_sealed, decode_state, decode_status, decode_versions,
    encode_class, encode_labels, encode_sealed, encode_status, encode_versions, non_empty,
};
use super::new_value::{
    decode_new_object, decode_new_version, encode_new_object, encode_new_version,
};
use super::node::{self, decode_node, encode_node};
use super::object::{decode_cluster, decode_unlock_key, encode_cluster, encode_unlock_key};
use super::{
    CodecError, access, acme, audit, backup, consul_kv, decode_digest, decode_level, delivery,
    encode_digest, encode_level, kv, raft_peer, registration, required, root, rotation, service,
    token, trash, webhook, workload,
};

pub(crate) fn to_stored(command: &Command) -> stored::Command {
    stored::Command {
        at: command.at.nanos(),
        era: command.era,
        request: command.request.map_or_else(Vec::new, |RequestId(id)| id.to_vec()),
        actor: command.actor.as_ref().map(encode_actor),
        level: encode_level(needed_to_apply(&command.action)),
        action: Some(encode_action(&command.action)),
    }
}

fn encode_actor(actor: &Actor) -> stored::Actor {
    let client = actor.client.as_deref();
    stored::Actor {
        uid: actor.uid,
        pid: actor.pid,
        call: u32::from(actor.call),
        node: actor.node.map_or_else(String::new, |node| node.to_string()),
        caller: encode_caller(actor.caller),
        client: client.map_or_else(String::new, |client| client.name().to_owned()),
        serial: client.map_or_else(Vec::new, |client| client.serial().to_vec()),
        key: actor.key.map_or_else(Vec::new, |key| key.bytes().to_vec()),
        address: actor.address.map_or_else(String::new, |address| address.to_string()),
        balancer: actor.balancer.map_or_else(String::new, |address| address.to_string()),
        note: actor.note.as_str().to_owned(),
        login_user: actor.login_user.as_deref().unwrap_or_default().to_owned(),
    }
}

fn decode_actor(actor: stored::Actor) -> Result<Actor, CodecError> {
    // A client certificate may have an empty name.
    let has_certificate = !actor.client.is_empty() || !actor.serial.is_empty();
    Ok(Actor {
        uid: actor.uid,
        pid: actor.pid,
        call: actor.call.try_into().map_err(|_| CodecError::Range { field: "call" })?,
        node: non_empty(&actor.node).map(NodeId::parse).transpose()?,
        caller: decode_caller(actor.caller),
        client: has_certificate.then(|| Arc::new(ClientName::new(&actor.client, &actor.serial))),
        key: if actor.key.is_empty() { None } else { Some(access::decode_key(&actor.key)?) },
        address: actor.address.parse().ok(),
        balancer: actor.balancer.parse().ok(),
        note: Note::new(&actor.note),
        login_user: non_empty(&actor.login_user).map(|user| Note::new(user).as_str().into()),
    })
}

fn encode_caller(caller: Option<Caller>) -> u32 {
    match caller {
        Some(Caller::Operator) => 1,
        Some(Caller::Root) => 2,
        Some(Caller::Owner) => 3,
        Some(Caller::Remote) => 4,
        Some(Caller::Manager | Caller::Worker | Caller::Certified | Caller::Stranger) | None => 0,
    }
}

/// Decodes the kind of caller. An unknown number maps to `None`, which has no permissions.
fn decode_caller(number: u32) -> Option<Caller> {
    match number {
        1 => Some(Caller::Operator),
        2 => Some(Caller::Root),
        3 => Some(Caller::Owner),
        4 => Some(Caller::Remote),
        _ => None,
    }
}

fn encode_action(action: &Action) -> Stored {
    match action {
        Action::Secret(action) => encode_secret_action(action),
        Action::Service(action) => encode_service_action(action),
        Action::Node(action) => encode_node_action(action),
        Action::Keys(action) => encode_keys_action(action),
        Action::Cluster(action) => encode_cluster_action(action),
        Action::Cert(action) => Stored::Cert(workload::encode_action(action)),
        Action::Acme(action) => Stored::Acme(acme::encode_action(action)),
        Action::Case(action) => Stored::Case(super::exposure::encode_action(action)),
        Action::Audit(step) => audit::encode_step(step),
        Action::Access(step) => Stored::Access(access::encode_step(step)),
    }
}

fn encode_secret_action(action: &SecretAction) -> Stored {
    match action {
        SecretAction::Create(class, objects) => Stored::Create(stored::CreateSecrets {
            class: encode_class(*class),
            values: objects.iter().map(encode_new_object).collect(),
        }),
        SecretAction::Remove(class, id) => {
            Stored::Remove(stored::SecretId { class: encode_class(*class), id: id.to_string() })
        }
        SecretAction::Batch(batch) => Stored::Batch(encode_batch(batch)),
        SecretAction::Purge(id) => Stored::PurgeSecret(id.to_string()),
        SecretAction::Trash(change) => trash::encode_change(change),
        SecretAction::Rename(id, name) => trash::encode_rename(*id, name),
        SecretAction::Copy(source, copy) => trash::encode_copy(*source, copy),
        SecretAction::Rotate(class, versions) => Stored::Rotate(stored::Rotate {
            class: encode_class(*class),
            versions: versions.iter().map(encode_new_version).collect(),
        }),
        SecretAction::Activate(class, targets, canary_tasks) => {
            encode_activate(*class, targets, *canary_tasks)
        }
        SecretAction::Rollback(class, ids, versions) => {
            Stored::Rollback(encode_rollback(*class, ids, versions))
        }
        SecretAction::Rotation(action) => Stored::Rotation(rotation::encode_action(action)),
        SecretAction::Consul(action) => Stored::ConsulKey(consul_kv::encode_action(action)),
        SecretAction::Kv(action) => Stored::Kv(kv::encode_action(action)),
        SecretAction::EndCanary(decision) => Stored::EndCanary(delivery::encode_decision(decision)),
        SecretAction::DestroyVersion(class, destroy) => {
            Stored::DestroyVersion(encode_destroy(*class, destroy))
        }
        SecretAction::Update(class, update) => Stored::Update(encode_update(*class, update)),
        SecretAction::Read(versions) => Stored::Read(encode_versions(versions)),
    }
}

fn encode_batch(batch: &Batch) -> stored::Batch {
    let encode = |step| {
        stored::Command { action: Some(encode_action(step)), ..Default::default() }.encode_to_vec()
    };
    stored::Batch {
        expected: batch.expected.iter().map(|(id, index)| (id.to_string(), *index)).collect(),
        steps: batch.steps.iter().map(encode).collect(),
    }
}

fn decode_batch(stored: &stored::Batch, supported: Level) -> Result<Action, CodecError> {
    let mut batch = Batch::default();
    for (id, index) in &stored.expected {
        batch.expected.insert(ObjectId::parse(id)?, *index);
    }
    for bytes in &stored.steps {
        let command: stored::Command = bound::decode_stored(bytes.as_slice())?;
        let step = command.action.filter(|step| !matches!(step, Stored::Batch(_)));
        batch.steps.push(decode_action(step.ok_or(CodecError::UnknownAction)?, supported)?);
    }
    Ok(Action::Secret(SecretAction::Batch(Box::new(batch))))
}

fn encode_service_action(action: &ServiceAction) -> Stored {
    match action {
        ServiceAction::Create(id, spec) => Stored::CreateService(service::encode_create(*id, spec)),
        ServiceAction::Update(update) => Stored::UpdateService(service::encode_update(update)),
        ServiceAction::Rollback(id, expected) => service::encode_rollback(*id, *expected),
        ServiceAction::Remove(id) => Stored::RemoveService(id.to_string()),
        ServiceAction::ChangeTasks(changes) => Stored::ChangeTasks(stored::ChangeTasks {
            changes: changes.iter().map(encode_change).collect(),
        }),
        ServiceAction::ReportTasks(node, reports) => Stored::ReportTasks(stored::ReportTasks {
            node: node.to_string(),
            reports: reports.iter().map(encode_report).collect(),
        }),
        ServiceAction::Registration(action) => {
            Stored::Registration(registration::encode_action(action))
        }
        ServiceAction::Evict(id, node) => {
            Stored::EvictVolume(stored::Eviction { volume: id.to_string(), node: node.to_string() })
        }
        ServiceAction::SkipFailing(id) => Stored::SkipFailing(id.to_string()),
        ServiceAction::LeaveStopped(id, name) => Stored::LeaveStopped(stored::StoppedHolder {
            volume: id.to_string(),
            name: name.clone(),
        }),
        ServiceAction::ReportHolders(reports) => {
            Stored::ReportHolders(delivery::encode_reports(reports))
        }
    }
}

fn encode_node_action(action: &NodeAction) -> Stored {
    match action {
        NodeAction::Admit(node) => Stored::AdmitNode(encode_node(node)),
        NodeAction::Renew(id, issued, pin) => node::encode_renewal(*id, issued, *pin),
        NodeAction::RetireOldKeys(id, pin) => Stored::RetireOldKeys(node::encode_proven(*id, *pin)),
        NodeAction::DescribeManager(id, description) => {
            Stored::DescribeManager(node::encode_manager_description(*id, description))
        }
        NodeAction::Describe(id, description) => {
            Stored::DescribeNode(node::encode_description(*id, description))
        }
        NodeAction::RequestRenewal(id) => Stored::RequestRenewal(id.to_string()),
        NodeAction::Reenroll(id, until_secs) => {
            Stored::Reenroll(stored::Reenroll { id: id.to_string(), until_secs: *until_secs })
        }
        NodeAction::ChangeRaftPeer(id, raft_id, change) => {
            Stored::ChangeRaftPeer(raft_peer::encode_change(*id, *raft_id, *change))
        }
        NodeAction::Update(update) => Stored::UpdateNode(node::encode_update(update)),
        NodeAction::Confirm(id, attributes) => {
            Stored::ConfirmNode(node::encode_confirmation(*id, attributes))
        }
        NodeAction::Remove(id, force) => {
            Stored::RemoveNode(stored::RemoveNode { id: id.to_string(), force: *force })
        }
        NodeAction::Report(reports) => Stored::ReportNodes(node::encode_reports(reports)),
    }
}

fn encode_keys_action(action: &KeysAction) -> Stored {
    match action {
        KeysAction::WantEpochAfter(epoch) => Stored::WantEpochAfter(epoch.0),
        KeysAction::UseEpoch(next) => encode_use_epoch(next),
        KeysAction::DropEpochsBefore(epoch) => Stored::DropEpochsBefore(epoch.0),
        KeysAction::Reseal(values) => {
            Stored::Reseal(stored::Reseal { values: values.iter().map(encode_resealed).collect() })
        }
        KeysAction::SetAutolock(key) => {
            Stored::SetAutolock(stored::SetAutolock { unlock_key: key.as_ref().map(encode_sealed) })
        }
        KeysAction::RotateUnlockKey(key) => Stored::RotateUnlockKey(encode_sealed(key)),
        KeysAction::ActivateUnlockKey(key) => Stored::ActivateUnlockKey(encode_unlock_key(key)),
    }
}

fn encode_cluster_action(action: &ClusterAction) -> Stored {
    match action {
        ClusterAction::Create(initial) => Stored::CreateCluster(stored::CreateCluster {
            cluster: Some(encode_cluster(&initial.cluster)),
            node: Some(encode_node(&initial.node)),
        }),
        ClusterAction::RaiseLevel(RaiseLevel { level, version }) => {
            Stored::RaiseLevel(stored::RaiseLevel { level: level.0, version: version.clone() })
        }
        ClusterAction::ForceNewCluster(id) => Stored::ForceNewCluster(id.to_string()),
        ClusterAction::RotateToken(role, sealed) => {
            Stored::RotateToken(node::encode_token(*role, sealed))
        }
        ClusterAction::CreateToken(new_token) => Stored::CreateToken(token::encode_new(new_token)),
        ClusterAction::RevokeToken(id) => Stored::RevokeToken(id.to_string()),
        ClusterAction::Configure(change) => {
            Stored::Configure(super::settings::encode_change(change))
        }
        ClusterAction::Backup(step) => backup::encode_step(step),
        ClusterAction::Root(step) => Stored::Root(root::encode_step(step)),
        ClusterAction::SetApiRoot(root, replaces) => access::encode_set_api_root(root, *replaces),
        ClusterAction::Webhook(change) => Stored::Webhook(webhook::encode_change(change)),
        ClusterAction::Time(TimeChange::Tick { lead_ns, compares_states }) => {
            Stored::Tick(stored::Tick { lead_ns: *lead_ns, compares_states: *compares_states })
        }
        ClusterAction::Time(TimeChange::SetBack(to)) => Stored::SetTimeBack(to.nanos()),

        // For the actions that carry no data, only the variant matters. The boolean is ignored.
        ClusterAction::Time(TimeChange::EndHold) => Stored::EndHold(true),
        ClusterAction::Restore(RestoreChange::ConfirmNodes) => Stored::ConfirmRestoredNodes(true),
        ClusterAction::Restore(RestoreChange::AcceptVersions) => {
            Stored::AcceptRestoredVersions(true)
        }
        ClusterAction::Restore(RestoreChange::ReportSecondClaim(id)) => {
            Stored::ReportSecondClaim(id.to_string())
        }
    }
}

fn encode_rollback(class: Class, ids: &[ObjectId], to: &[u32]) -> stored::Rollback {
    stored::Rollback {
        to: to.to_vec(),
        class: encode_class(class),
        ids: ids.iter().map(ObjectId::to_string).collect(),
    }
}

fn decode_rollback(rollback: stored::Rollback) -> Result<Action, CodecError> {
    let ids = decode_all(rollback.ids, |id| Ok(ObjectId::parse(&id)?))?;
    Ok(Action::Secret(SecretAction::Rollback(decode_class(rollback.class)?, ids, rollback.to)))
}

fn encode_destroy(class: Class, destroy: &DestroyVersion) -> stored::DestroyVersion {
    let DestroyVersion { id, number, is_forced } = destroy;
    let class = encode_class(class);
    let id = id.to_string();
    stored::DestroyVersion { class, id, number: *number, force: *is_forced }
}

fn encode_activate(class: Class, targets: &[(ObjectId, VersionRef)], canary: u8) -> Stored {
    let convert = |(id, version): &(ObjectId, VersionRef)| stored::ActivateOne {
        id: id.to_string(),
        version: version.to_string(),
    };
    let targets = targets.iter().map(convert).collect();
    Stored::Activate(stored::Activate {
        class: encode_class(class),
        targets,
        canary: canary.into(),
    })
}

fn decode_activate(activate: stored::Activate) -> Result<Action, CodecError> {
    let convert = |target: stored::ActivateOne| {
        Ok((ObjectId::parse(&target.id)?, VersionRef::parse(&target.version)?))
    };
    Ok(Action::Secret(SecretAction::Activate(
        decode_class(activate.class)?,
        decode_all(activate.targets, convert)?,
        super::common::decode_canary(activate.canary)?,
    )))
}

fn encode_use_epoch(next: &UseEpoch) -> Stored {
    let UseEpoch { epoch, digest, fulfils } = next;
    let digest = encode_digest(*digest);
    let fulfils = fulfils.clone();
    Stored::UseKey(stored::UseKey { epoch: epoch.0, digest, fulfils })
}

fn decode_use_key(key: stored::UseKey) -> Result<UseEpoch, CodecError> {
    let epoch = Epoch(key.epoch);
    let digest = decode_digest(&key.digest)?;
    Ok(UseEpoch { epoch, digest, fulfils: key.fulfils })
}

fn decode_autolock(change: stored::SetAutolock) -> Result<Option<Sealed>, CodecError> {
    change.unlock_key.map(|key| decode_sealed(Some(key))).transpose()
}

/// Decodes a command. Fails if it requires a feature level higher than `supported`.
pub(crate) fn from_stored(
    command: stored::Command,
    supported: Level,
) -> Result<Command, CodecError> {
    let raised_by = match &command.action {
        Some(Stored::RaiseLevel(raise)) => raise.version.as_str(),
        _ => "",
    };
    // Check the level first, because the other fields may only make sense at that level.
    decode_level(command.level, raised_by, supported)?;
    Ok(Command {
        at: Timestamp::from_nanos(command.at),
        era: command.era,
        request: decode_request(&command.request)?,
        actor: command.actor.map(decode_actor).transpose()?,
        action: decode_action(command.action.ok_or(CodecError::UnknownAction)?, supported)?,
    })
}

/// Decodes an action. `supported` is the highest feature level that this build can apply, so an
/// action that raises the cluster above it is an error.
fn decode_action(action: Stored, supported: Level) -> Result<Action, CodecError> {
    Ok(match action {
        // Secrets and configs
        Stored::Create(creation) => Action::Secret(SecretAction::Create(
            decode_class(creation.class)?,
            decode_all(creation.values, decode_new_object)?,
        )),
        Stored::Remove(removal) => Action::Secret(SecretAction::Remove(
            decode_class(removal.class)?,
            ObjectId::parse(&removal.id)?,
        )),
        Stored::Batch(batch) => decode_batch(&batch, supported)?,
        Stored::PurgeSecret(id) => Action::Secret(SecretAction::Purge(ObjectId::parse(&id)?)),
        Stored::ChangeTrash(change) => Action::Secret(trash::decode_change(change)?),
        Stored::RenameSecret(rename) => Action::Secret(trash::decode_rename(&rename)?),
        Stored::CopySecret(copy) => Action::Secret(trash::decode_copy(copy)?),
        Stored::Rotate(rotation) => Action::Secret(SecretAction::Rotate(
            decode_class(rotation.class)?,
            decode_all(rotation.versions, decode_new_version)?,
        )),
        Stored::Rotation(action) => Action::Secret(rotation::decode_action(action)?),
        Stored::ConsulKey(action) => Action::Secret(consul_kv::decode_action(action)?),
        Stored::Kv(action) => Action::Secret(SecretAction::Kv(kv::decode_action(action)?)),
        Stored::Activate(activate) => decode_activate(activate)?,
        Stored::Rollback(rollback) => decode_rollback(rollback)?,
        Stored::EndCanary(decision) => {
            Action::Secret(SecretAction::EndCanary(delivery::decode_decision(decision)?))
        }
        Stored::DestroyVersion(destroy) => decode_destroy(destroy)?,
        Stored::Update(update) => Action::Secret(SecretAction::Update(
            decode_class(update.class)?,
            decode_update(update)?,
        )),
        Stored::Read(versions) => Action::Secret(SecretAction::Read(decode_versions(versions)?)),

        // Services, tasks and volumes
        Stored::CreateService(service) => service::decode_create(service)?,
        Stored::UpdateService(update) => {
            Action::Service(ServiceAction::Update(service::decode_update(update)?))
        }
        Stored::RollbackService(rollback) => service::decode_rollback(rollback)?,
        Stored::RemoveService(id) => Action::Service(ServiceAction::Remove(ServiceId::parse(&id)?)),
        Stored::ChangeTasks(changes) => {
            Action::Service(ServiceAction::ChangeTasks(decode_all(changes.changes, decode_change)?))
        }
        Stored::ReportTasks(batch) => {
            let node = NodeId::parse(&batch.node)?;
            let reports = decode_all(batch.reports, decode_report)?;
            Action::Service(ServiceAction::ReportTasks(node, reports))
        }
        Stored::Registration(action) => registration::decode_action(action)?,
        Stored::EvictVolume(stored::Eviction { volume, node }) => {
            Action::Service(ServiceAction::Evict(ServiceId::parse(&volume)?, NodeId::parse(&node)?))
        }
        Stored::ReportHolders(batch) => {
            let reports = decode_all(batch.reports, delivery::decode_node_report)?;
            Action::Service(ServiceAction::ReportHolders(reports))
        }
        Stored::LeaveStopped(stored::StoppedHolder { volume, name }) => {
            Action::Service(ServiceAction::LeaveStopped(ServiceId::parse(&volume)?, name))
        }
        Stored::SkipFailing(id) => {
            Action::Service(ServiceAction::SkipFailing(ServiceId::parse(&id)?))
        }

        // Nodes
        Stored::AdmitNode(node) => Action::Node(NodeAction::Admit(Box::new(decode_node(node)?))),
        Stored::RenewNode(renewal) => node::decode_renewal(renewal)?,
        Stored::RetireOldKeys(proven) => node::decode_proven(&proven)?,
        Stored::DescribeManager(description) => node::decode_manager_description(description)?,
        Stored::DescribeNode(description) => node::decode_description(description)?,
        Stored::RequestRenewal(id) => Action::Node(NodeAction::RequestRenewal(NodeId::parse(&id)?)),
        Stored::Reenroll(reenrollment) => Action::Node(NodeAction::Reenroll(
            NodeId::parse(&reenrollment.id)?,
            reenrollment.until_secs,
        )),
        Stored::ChangeRaftPeer(change) => raft_peer::decode_change(change)?,
        Stored::UpdateNode(update) => {
            Action::Node(NodeAction::Update(node::decode_update(update)?))
        }
        Stored::ConfirmNode(confirmation) => node::decode_confirmation(confirmation)?,
        Stored::RemoveNode(removal) => {
            Action::Node(NodeAction::Remove(NodeId::parse(&removal.id)?, removal.force))
        }
        Stored::ReportNodes(reports) => {
            Action::Node(NodeAction::Report(decode_all(reports.nodes, node::decode_report)?))
        }

        // Data keys and unlock keys
        Stored::WantEpochAfter(epoch) => Action::Keys(KeysAction::WantEpochAfter(Epoch(epoch))),
        Stored::UseKey(key) => Action::Keys(KeysAction::UseEpoch(decode_use_key(key)?)),
        Stored::DropEpochsBefore(epoch) => Action::Keys(KeysAction::DropEpochsBefore(Epoch(epoch))),
        Stored::Reseal(reseal) => {
            Action::Keys(KeysAction::Reseal(decode_all(reseal.values, decode_resealed)?))
        }
        Stored::SetAutolock(change) => {
            Action::Keys(KeysAction::SetAutolock(decode_autolock(change)?))
        }
        Stored::RotateUnlockKey(key) => {
            Action::Keys(KeysAction::RotateUnlockKey(decode_sealed(Some(key))?))
        }
        Stored::ActivateUnlockKey(key) => {
            Action::Keys(KeysAction::ActivateUnlockKey(decode_unlock_key(key)?))
        }

        // The cluster
        Stored::CreateCluster(initial) => {
            let cluster = decode_cluster(required("cluster", initial.cluster)?)?;
            let node = decode_node(required("node", initial.node)?)?;
            Action::Cluster(ClusterAction::Create(Box::new(CreateCluster { cluster, node })))
        }
        Stored::RaiseLevel(raise) => {
            let level = decode_level(raise.level, &raise.version, supported)?;
            Action::Cluster(ClusterAction::RaiseLevel(RaiseLevel { level, version: raise.version }))
        }
        Stored::ForceNewCluster(id) => {
            Action::Cluster(ClusterAction::ForceNewCluster(NodeId::parse(&id)?))
        }
        Stored::RotateToken(rotation) => Action::Cluster(ClusterAction::RotateToken(
            decode_role(rotation.role)?,
            decode_sealed(rotation.sealed)?,
        )),
        Stored::CreateToken(new_token) => {
            Action::Cluster(ClusterAction::CreateToken(token::decode_new(new_token)?))
        }
        Stored::RevokeToken(id) => {
            Action::Cluster(ClusterAction::RevokeToken(TokenId::parse(&id)?))
        }
        Stored::Configure(change) => {
            Action::Cluster(ClusterAction::Configure(super::settings::decode_change(change)?))
        }
        Stored::SetBackups(change) => {
            Action::Cluster(ClusterAction::Backup(backup::decode_set(change)?))
        }
        Stored::RequestBackup(node) => {
            Action::Cluster(ClusterAction::Backup(backup::decode_request(&node)?))
        }
        Stored::ReportBackup(report) => {
            Action::Cluster(ClusterAction::Backup(backup::decode_report(report)?))
        }
        Stored::Root(step) => Action::Cluster(ClusterAction::Root(root::decode_step(step)?)),
        Stored::SetApiRoot(change) => Action::Cluster(ClusterAction::SetApiRoot(
            access::decode_api_root(change.root)?,
            change.replaces,
        )),
        Stored::Webhook(change) => {
            Action::Cluster(ClusterAction::Webhook(webhook::decode_change(change)?))
        }
        Stored::Tick(stored::Tick { lead_ns, compares_states }) => {
            TimeChange::Tick { lead_ns, compares_states }.into()
        }
        Stored::SetTimeBack(to) => TimeChange::SetBack(Timestamp::from_nanos(to)).into(),
        Stored::EndHold(_) => TimeChange::EndHold.into(),
        Stored::ConfirmRestoredNodes(_) => RestoreChange::ConfirmNodes.into(),
        Stored::AcceptRestoredVersions(_) => RestoreChange::AcceptVersions.into(),
        Stored::ReportSecondClaim(id) => {
            RestoreChange::ReportSecondClaim(NodeId::parse(&id)?).into()
        }

        // Certificates, cases, auditing and access
        Stored::Cert(action) => Action::Cert(workload::decode_action(action)?),
        Stored::Acme(action) => Action::Acme(acme::decode_action(action)?),
        Stored::Case(action) => Action::Case(super::exposure::decode_action(action)?),
        Stored::SetAuditKey(key) => Action::Audit(AuditStep::SetKey(decode_sealed(Some(key))?)),
        Stored::PublishAudit(heads) => Action::Audit(audit::decode_publish(heads)?),
        Stored::Access(step) => Action::Access(access::decode_step(step)?),
    })
}

fn decode_destroy(destroy: stored::DestroyVersion) -> Result<Action, CodecError> {
    let id = ObjectId::parse(&destroy.id)?;
    let number = destroy.number;
    let is_forced = destroy.force;
    Ok(Action::Secret(SecretAction::DestroyVersion(
        decode_class(destroy.class)?,
        DestroyVersion { id, number, is_forced },
    )))
}

/// Decodes every item, stopping at the first error.
pub(super) fn decode_all<S, T>(
    stored: Vec<S>,
    decode: impl Fn(S) -> Result<T, CodecError>,
) -> Result<Vec<T>, CodecError> {
    stored.into_iter().map(decode).collect()
}

fn encode_update(class: Class, update: &UpdateObject) -> stored::Update {
    stored::Update {
        class: encode_class(class),
        id: update.id.to_string(),
        expected: update.expected,
        labels: update.labels.as_ref().map(encode_labels),
        limit: update.limit.map(VersionLimit::versions),
        expiry: super::new_value::encode_expiry(update.expiry),
    }
}

fn decode_update(update: stored::Update) -> Result<UpdateObject, CodecError> {
    let labels = update.labels.map(|labels| Labels::parse(labels.labels));
    Ok(UpdateObject {
        id: ObjectId::parse(&update.id)?,
        expected: update.expected,
        labels: labels.transpose()?,
        limit: update.limit.map(VersionLimit::parse).transpose()?,
        expiry: super::new_value::decode_expiry(update.expiry),
    })
}

fn encode_resealed(value: &Resealed) -> stored::Resealed {
    use stored::resealed::What;
    let location = match value.location {
        SealedAt::Version(class, id, number) => {
            let class = encode_class(class);
            let id = id.to_string();
            What::Version(stored::VersionAt { class, id, number })
        }
        SealedAt::Own(kind) => What::Own(u32::from(kind.number())),
        SealedAt::Root(generation) => What::Root(generation.0),
        SealedAt::Workload(id) => What::Workload(id.to_string()),
    };
    stored::Resealed { what: Some(location), sealed: Some(encode_sealed(&value.sealed)) }
}

fn decode_resealed(value: stored::Resealed) -> Result<Resealed, CodecError> {
    use stored::resealed::What;
    let location = match value.what.ok_or(CodecError::UnknownAction)? {
        What::Version(version) => SealedAt::Version(
            decode_class(version.class)?,
            ObjectId::parse(&version.id)?,
            version.number,
        ),
        What::Root(generation) => SealedAt::Root(Generation(generation)),
        What::Workload(id) => SealedAt::Workload(ObjectId::parse(&id)?),
        What::Own(number) => {
            let kind =
                Kind::IN_CLUSTER_RECORD.into_iter().find(|kind| u32::from(kind.number()) == number);
            SealedAt::Own(kind.ok_or(CodecError::Range { field: "kind" })?)
        }
    };
    Ok(Resealed { location, sealed: decode_sealed(value.sealed)? })
}

fn decode_request(bytes: &[u8]) -> Result<Option<RequestId>, CodecError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let id = bytes.try_into().map_err(|_| CodecError::Range { field: "request" })?;
    Ok(Some(RequestId(id)))
}

fn encode_change(change: &TaskChange) -> stored::TaskChange {
    use stored::task_change::Change;
    let change = match change {
        TaskChange::Create(task) => Change::Create(service::encode_new_task(task)),
        TaskChange::Desire(id, state) => {
            Change::Desire(stored::DesireTask { id: id.to_string(), state: state.number() })
        }
        TaskChange::EndDrain(id) => Change::EndDrain(id.to_string()),
        TaskChange::Forget(id) => Change::Forget(id.to_string()),
        TaskChange::Orphan(id) => Change::Orphan(id.to_string()),
        TaskChange::UpdateTransition(id, since, transition) => {
            Change::Turn(service::encode_transition(*id, *since, *transition))
        }
    };
    stored::TaskChange { change: Some(change) }
}

fn decode_change(change: stored::TaskChange) -> Result<TaskChange, CodecError> {
    use stored::task_change::Change;
    Ok(match change.change.ok_or(CodecError::UnknownAction)? {
        Change::Create(task) => TaskChange::Create(service::decode_new_task(task)?),
        Change::Desire(desire) => {
            TaskChange::Desire(TaskId::parse(&desire.id)?, decode_state(desire.state)?)
        }
        Change::EndDrain(id) => TaskChange::EndDrain(TaskId::parse(&id)?),
        Change::Forget(id) => TaskChange::Forget(TaskId::parse(&id)?),
        Change::Orphan(id) => TaskChange::Orphan(TaskId::parse(&id)?),
        Change::Turn(transition) => service::decode_transition(transition)?,
    })
}

fn encode_report(report: &TaskReport) -> stored::TaskReport {
    let held = report.held.as_ref();
    stored::TaskReport {
        id: report.task.to_string(),
        status: Some(encode_status(&report.status)),
        held: held
            .map(|held| stored::HeldVersions { versions: encode_held(held), seen: report.seen }),
    }
}

fn decode_report(report: stored::TaskReport) -> Result<TaskReport, CodecError> {
    let status = decode_status(required("status", report.status)?)?;
    let seen = report.held.as_ref().map_or(0, |held| held.seen);
    let held = report.held.map(|held| decode_held(held.versions)).transpose()?;
    Ok(TaskReport { task: TaskId::parse(&report.id)?, status, held, seen })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actor_round_trip_preserves_client_certificate() {
        for client in
            [Some(ClientName::new("laptop", &[0x4a])), Some(ClientName::new("", &[0])), None]
        {
            let actor = Actor { client: client.map(Arc::new), ..Actor::CLUSTER };
            assert_eq!(decode_actor(encode_actor(&actor)).ok(), Some(actor));
        }
    }
}
