//! Encoding of the commands in the Raft log.

use std::sync::Arc;

use coffer_core::access::Caller;
use coffer_core::audit::AuditChange as AuditStep;
use coffer_core::audit::attribution::Note;
use coffer_core::cluster::hold::TimeChange;
use coffer_core::feature::{Level, needed_to_apply};
use coffer_core::id::{NodeId, ObjectId, ServiceId, TaskId, TokenId};
use coffer_core::keys::seal::{Epoch, Kind, Sealed};
use coffer_core::labels::Labels;
use coffer_core::secret::{Class, VersionLimit, VersionRef};
use coffer_core::state::command::outcome_cache::RequestId;
use coffer_core::state::command::{
    Action, Actor, ClusterAction, Command, CreateCluster, DestroyVersion, KeysAction, NodeAction,
    RaiseLevel, Resealed, SealedAt, SecretAction, ServiceAction, TaskChange, TaskReport,
    UpdateObject, UseEpoch,
};
use coffer_core::time::Timestamp;
use coffer_pki::client::Holder;
use coffer_pki::rotation::Generation;
use coffer_proto::stored;
use coffer_proto::stored::command::Action as Stored;
use coffer_service_spec::volume_report::{held_from, held_to};

use super::common::{
    class_from, class_to, role_from, sealed_from, sealed_to, state_from, status_from, status_to,
    versions_from, versions_to,
};
use super::new_value::{new_object_from, new_object_to, new_version_from, new_version_to};
use super::node::{self, node_from, node_to, required_node};
use super::object::{cluster_from, cluster_to, unlock_key_from, unlock_key_to};
use super::{
    CodecError, access, acme, audit, backup, consul_kv, delivery, digest_from, digest_to, kv,
    level_from, level_to, registration, required, root, rotation, seat, service, token, trash,
    webhook, workload,
};

pub(crate) fn to_stored(command: &Command) -> stored::Command {
    stored::Command {
        at: command.at.nanos(),
        era: command.era,
        request: command.request.map_or_else(Vec::new, |RequestId(id)| id.to_vec()),
        actor: command.actor.as_ref().map(actor_to),
        level: level_to(needed_to_apply(&command.action)),
        action: Some(action_to(&command.action)),
    }
}

fn actor_to(actor: &Actor) -> stored::Actor {
    let client = actor.client.as_deref();
    stored::Actor {
        uid: actor.uid,
        pid: actor.pid,
        call: u32::from(actor.call),
        node: actor.node.map_or_else(String::new, |node| node.to_string()),
        caller: caller_to(actor.caller),
        client: client.map_or_else(String::new, |client| client.name().to_owned()),
        serial: client.map_or_else(Vec::new, |client| client.serial().to_vec()),
        key: actor.key.map_or_else(Vec::new, |key| key.bytes().to_vec()),
        address: actor.address.map_or_else(String::new, |address| address.to_string()),
        note: actor.note.as_str().to_owned(),
        login_user: actor.login_user.as_deref().unwrap_or_default().to_owned(),
    }
}

fn actor_from(actor: stored::Actor) -> Result<Actor, CodecError> {
    let stored::Actor {
        uid,
        pid,
        call,
        node,
        caller,
        client,
        serial,
        key,
        address,
        note,
        login_user,
    } = actor;
    let is_remote = !client.is_empty() || !serial.is_empty();
    Ok(Actor {
        uid,
        pid,
        call: call.try_into().map_err(|_| CodecError::Range { field: "call" })?,
        node: (!node.is_empty()).then(|| NodeId::parse(&node)).transpose()?,
        caller: caller_from(caller),
        client: is_remote.then(|| Arc::new(Holder::new(&client, &serial))),
        key: (!key.is_empty()).then(|| access::key_from(&key)).transpose()?,
        address: address.parse().ok(),
        note: Note::new(&note),
        login_user: (!login_user.is_empty()).then(|| Note::new(&login_user).as_str().into()),
    })
}

fn caller_to(caller: Option<Caller>) -> u32 {
    match caller {
        Some(Caller::Operator) => 1,
        Some(Caller::Root) => 2,
        Some(Caller::Owner) => 3,
        Some(Caller::Remote) => 4,
        Some(Caller::Manager | Caller::Worker | Caller::Certified | Caller::Stranger) | None => 0,
    }
}

/// Decodes the kind of caller. An unknown number maps to `None`, which has no rights.
fn caller_from(number: u32) -> Option<Caller> {
    match number {
        1 => Some(Caller::Operator),
        2 => Some(Caller::Root),
        3 => Some(Caller::Owner),
        4 => Some(Caller::Remote),
        _ => None,
    }
}

fn action_to(action: &Action) -> Stored {
    match action {
        Action::Secret(action) => secret_action_to(action),
        Action::Service(action) => service_action_to(action),
        Action::Node(action) => node_action_to(action),
        Action::Keys(action) => keys_action_to(action),
        Action::Cluster(action) => cluster_action_to(action),
        Action::Cert(action) => Stored::Cert(workload::action_to(action)),
        Action::Acme(action) => Stored::Acme(acme::action_to(action)),
        Action::Audit(step) => audit::step_to(step),
        Action::Access(step) => Stored::Access(access::step_to(step)),
    }
}

fn secret_action_to(action: &SecretAction) -> Stored {
    match action {
        SecretAction::Create(class, objects) => Stored::Create(stored::CreateSecrets {
            class: class_to(*class),
            values: objects.iter().map(new_object_to).collect(),
        }),
        SecretAction::Remove(class, id) => {
            Stored::Remove(stored::SecretId { class: class_to(*class), id: id.to_string() })
        }
        SecretAction::Purge(id) => Stored::PurgeSecret(id.to_string()),
        SecretAction::Trash(change) => trash::change_to(change),
        SecretAction::Rename(id, name) => trash::rename_to(*id, name),
        SecretAction::Copy(source, copy) => trash::copy_to(*source, copy),
        SecretAction::Rotate(class, versions) => Stored::Rotate(stored::Rotate {
            class: class_to(*class),
            versions: versions.iter().map(new_version_to).collect(),
        }),
        SecretAction::Activate(class, targets, canary) => activate_to(*class, targets, *canary),
        SecretAction::Rollback(class, ids) => Stored::Rollback(rollback_to(*class, ids)),
        SecretAction::Rotation(action) => Stored::Rotation(rotation::action_to(action)),
        SecretAction::Consul(action) => Stored::ConsulKey(consul_kv::action_to(action)),
        SecretAction::Kv(action) => Stored::Kv(kv::action_to(action)),
        SecretAction::EndCanary(decision) => Stored::EndCanary(delivery::decision_to(decision)),
        SecretAction::DestroyVersion(class, destroy) => {
            Stored::DestroyVersion(destroy_to(*class, destroy))
        }
        SecretAction::Update(class, update) => Stored::Update(update_to(*class, update)),
        SecretAction::Read(versions) => Stored::Read(versions_to(versions)),
    }
}

fn service_action_to(action: &ServiceAction) -> Stored {
    match action {
        ServiceAction::Create(id, spec) => Stored::CreateService(service::create_to(*id, spec)),
        ServiceAction::Update(update) => Stored::UpdateService(service::update_to(update)),
        ServiceAction::Rollback(id, expected) => service::rollback_to(*id, *expected),
        ServiceAction::Remove(id) => Stored::RemoveService(id.to_string()),
        ServiceAction::ChangeTasks(changes) => Stored::ChangeTasks(stored::ChangeTasks {
            changes: changes.iter().map(change_to).collect(),
        }),
        ServiceAction::ReportTasks(node, reports) => Stored::ReportTasks(stored::ReportTasks {
            node: node.to_string(),
            reports: reports.iter().map(report_to).collect(),
        }),
        ServiceAction::Registration(action) => {
            Stored::Registration(registration::action_to(action))
        }
        ServiceAction::ReportVolumes(id, report) => {
            Stored::ReportVolumes(delivery::volumes_to(*id, report))
        }
    }
}

fn node_action_to(action: &NodeAction) -> Stored {
    match action {
        NodeAction::Admit(node) => Stored::AdmitNode(node_to(node)),
        NodeAction::Renew(id, issued, proven) => node::renewal_to(*id, issued, *proven),
        NodeAction::RetireOldKeys(id, pin) => Stored::RetireOldKeys(node::proven_to(*id, *pin)),
        NodeAction::DescribeManager(id, description) => {
            Stored::DescribeManager(node::manager_description_to(*id, description))
        }
        NodeAction::Describe(id, description) => {
            Stored::DescribeNode(node::description_to(*id, description))
        }
        NodeAction::RequestRenewal(id) => Stored::RequestRenewal(id.to_string()),
        NodeAction::Reenroll(id, until_secs) => {
            Stored::Reenroll(node::reenroll_to(*id, *until_secs))
        }
        NodeAction::ChangeSeat(id, raft_id, step) => {
            Stored::ChangeSeat(seat::change_to(*id, *raft_id, *step))
        }
        NodeAction::Update(update) => Stored::UpdateNode(node::update_to(update)),
        NodeAction::Confirm(id, attributes) => {
            Stored::ConfirmNode(node::confirmation_to(*id, attributes))
        }
        NodeAction::Remove(id, force) => Stored::RemoveNode(node::removal_to(*id, *force)),
        NodeAction::Report(reports) => Stored::ReportNodes(node::reports_to(reports)),
    }
}

fn keys_action_to(action: &KeysAction) -> Stored {
    match action {
        KeysAction::WantEpochAfter(epoch) => Stored::WantEpochAfter(epoch.0),
        KeysAction::UseEpoch(next) => use_epoch_to(next),
        KeysAction::DropEpochsBefore(epoch) => Stored::DropEpochsBefore(epoch.0),
        KeysAction::Reseal(values) => {
            Stored::Reseal(stored::Reseal { values: values.iter().map(resealed_to).collect() })
        }
        KeysAction::SetAutolock(key) => Stored::SetAutolock(autolock_to(key.as_ref())),
        KeysAction::RotateUnlockKey(key) => Stored::RotateUnlockKey(sealed_to(key)),
        KeysAction::ActivateUnlockKey(key) => Stored::ActivateUnlockKey(unlock_key_to(key)),
    }
}

fn cluster_action_to(action: &ClusterAction) -> Stored {
    match action {
        ClusterAction::Create(initial) => Stored::CreateCluster(stored::CreateCluster {
            cluster: Some(cluster_to(&initial.cluster)),
            node: Some(node_to(&initial.node)),
        }),
        ClusterAction::RaiseLevel(raise) => Stored::RaiseLevel(raise_to(raise)),
        ClusterAction::ForceNewCluster(id) => Stored::ForceNewCluster(id.to_string()),
        ClusterAction::RotateToken(role, sealed) => {
            Stored::RotateToken(node::token_to(*role, sealed))
        }
        ClusterAction::CreateToken(new_token) => Stored::CreateToken(token::new_to(new_token)),
        ClusterAction::RevokeToken(id) => Stored::RevokeToken(id.to_string()),
        ClusterAction::Configure(change) => Stored::Configure(super::settings::change_to(change)),
        ClusterAction::Backup(step) => backup::step_to(step),
        ClusterAction::Root(step) => Stored::Root(root::step_to(step)),
        ClusterAction::SetApiRoot(root, replaces) => access::set_api_root_to(root, *replaces),
        ClusterAction::Webhook(change) => Stored::Webhook(webhook::change_to(change)),
        ClusterAction::Time(TimeChange::Tick { lead_ns, compares_states }) => {
            Stored::Tick(stored::Tick { lead_ns: *lead_ns, compares_states: *compares_states })
        }
        ClusterAction::Time(TimeChange::SetBack(to)) => Stored::SetTimeBack(to.nanos()),
        ClusterAction::Time(TimeChange::EndHold) => Stored::EndHold(true),
    }
}

fn rollback_to(class: Class, ids: &[ObjectId]) -> stored::Rollback {
    stored::Rollback { class: class_to(class), ids: ids.iter().map(ObjectId::to_string).collect() }
}

fn rollback_from(rollback: stored::Rollback) -> Result<Action, CodecError> {
    let ids = decode_all(rollback.ids, |id| Ok(ObjectId::parse(&id)?))?;
    Ok(Action::Secret(SecretAction::Rollback(class_from(rollback.class)?, ids)))
}

fn volumes_from(volumes: stored::NodeVolumes) -> Result<Action, CodecError> {
    let (node, report) = delivery::volumes_from(volumes)?;
    Ok(Action::Service(ServiceAction::ReportVolumes(node, Box::new(report))))
}

fn destroy_to(class: Class, destroy: &DestroyVersion) -> stored::DestroyVersion {
    let DestroyVersion { id, number, is_forced } = destroy;
    let class = class_to(class);
    let id = id.to_string();
    stored::DestroyVersion { class, id, number: *number, force: *is_forced }
}

fn activate_to(class: Class, targets: &[(ObjectId, VersionRef)], canary: u8) -> Stored {
    let convert = |(id, version): &(ObjectId, VersionRef)| stored::ActivateOne {
        id: id.to_string(),
        version: version.to_string(),
    };
    let targets = targets.iter().map(convert).collect();
    Stored::Activate(stored::Activate { class: class_to(class), targets, canary: canary.into() })
}

fn activate_from(activate: stored::Activate) -> Result<Action, CodecError> {
    let convert = |target: stored::ActivateOne| {
        Ok((ObjectId::parse(&target.id)?, VersionRef::parse(&target.version)?))
    };
    Ok(Action::Secret(SecretAction::Activate(
        class_from(activate.class)?,
        decode_all(activate.targets, convert)?,
        super::common::canary_from(activate.canary)?,
    )))
}

fn use_epoch_to(next: &UseEpoch) -> Stored {
    let UseEpoch { epoch, digest, fulfils } = next;
    let digest = digest_to(*digest);
    let fulfils = fulfils.clone();
    Stored::UseKey(stored::UseKey { epoch: epoch.0, digest, fulfils })
}

fn use_key_from(key: stored::UseKey) -> Result<UseEpoch, CodecError> {
    let epoch = Epoch(key.epoch);
    let digest = digest_from(&key.digest)?;
    Ok(UseEpoch { epoch, digest, fulfils: key.fulfils })
}

fn raise_to(raise: &RaiseLevel) -> stored::RaiseLevel {
    stored::RaiseLevel { level: raise.level.0, version: raise.version.clone() }
}

fn autolock_from(change: stored::SetAutolock) -> Result<Option<Sealed>, CodecError> {
    change.unlock_key.map(|key| sealed_from(Some(key))).transpose()
}

fn autolock_to(key: Option<&Sealed>) -> stored::SetAutolock {
    stored::SetAutolock { unlock_key: key.map(sealed_to) }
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
    level_from(command.level, raised_by, supported)?;
    Ok(Command {
        at: Timestamp::from_nanos(command.at),
        era: command.era,
        request: request_from(&command.request)?,
        actor: command.actor.map(actor_from).transpose()?,
        action: action_from(command.action.ok_or(CodecError::UnknownAction)?, supported)?,
    })
}

fn action_from(action: Stored, supported: Level) -> Result<Action, CodecError> {
    Ok(match action {
        Stored::CreateCluster(initial) => {
            Action::Cluster(ClusterAction::Create(Box::new(CreateCluster {
                cluster: cluster_from(required("cluster", initial.cluster)?)?,
                node: required_node(initial.node)?,
            })))
        }
        Stored::Create(creation) => Action::Secret(SecretAction::Create(
            class_from(creation.class)?,
            decode_all(creation.values, new_object_from)?,
        )),
        Stored::Remove(removal) => Action::Secret(SecretAction::Remove(
            class_from(removal.class)?,
            ObjectId::parse(&removal.id)?,
        )),
        Stored::PurgeSecret(id) => Action::Secret(SecretAction::Purge(ObjectId::parse(&id)?)),
        Stored::ChangeTrash(change) => Action::Secret(trash::change_from(change)?),
        Stored::RenameSecret(rename) => Action::Secret(trash::rename_from(&rename)?),
        Stored::CopySecret(copy) => Action::Secret(trash::copy_from(copy)?),
        Stored::Rotate(rotation) => Action::Secret(SecretAction::Rotate(
            class_from(rotation.class)?,
            decode_all(rotation.versions, new_version_from)?,
        )),
        Stored::Acme(action) => Action::Acme(acme::action_from(action)?),
        Stored::Cert(action) => Action::Cert(workload::action_from(action)?),
        Stored::Rotation(action) => Action::Secret(rotation::action_from(action)?),
        Stored::ConsulKey(action) => Action::Secret(consul_kv::action_from(action)?),
        Stored::Kv(action) => Action::Secret(SecretAction::Kv(kv::action_from(action)?)),
        Stored::Activate(activate) => activate_from(activate)?,
        Stored::Rollback(rollback) => rollback_from(rollback)?,
        Stored::EndCanary(decision) => {
            Action::Secret(SecretAction::EndCanary(delivery::decision_from(decision)?))
        }
        Stored::DestroyVersion(destroy) => destroy_from(destroy)?,
        Stored::Update(update) => {
            Action::Secret(SecretAction::Update(class_from(update.class)?, update_from(update)?))
        }
        Stored::CreateService(service) => service::create_from(service)?,
        Stored::UpdateService(update) => {
            Action::Service(ServiceAction::Update(service::update_from(update)?))
        }
        Stored::RollbackService(rollback) => service::rollback_from(rollback)?,
        Stored::RemoveService(id) => Action::Service(ServiceAction::Remove(ServiceId::parse(&id)?)),
        Stored::ChangeTasks(changes) => {
            Action::Service(ServiceAction::ChangeTasks(decode_all(changes.changes, change_from)?))
        }
        Stored::ReportTasks(reports) => {
            let node = NodeId::parse(&reports.node)?;
            Action::Service(ServiceAction::ReportTasks(
                node,
                decode_all(reports.reports, report_from)?,
            ))
        }
        Stored::Registration(action) => registration::action_from(action)?,
        Stored::ReportVolumes(volumes) => volumes_from(volumes)?,
        Stored::WantEpochAfter(epoch) => Action::Keys(KeysAction::WantEpochAfter(Epoch(epoch))),
        Stored::UseKey(key) => Action::Keys(KeysAction::UseEpoch(use_key_from(key)?)),
        Stored::DropEpochsBefore(epoch) => Action::Keys(KeysAction::DropEpochsBefore(Epoch(epoch))),
        Stored::Reseal(reseal) => {
            Action::Keys(KeysAction::Reseal(decode_all(reseal.values, resealed_from)?))
        }
        Stored::RaiseLevel(raise) => {
            let level = level_from(raise.level, &raise.version, supported)?;
            Action::Cluster(ClusterAction::RaiseLevel(RaiseLevel { level, version: raise.version }))
        }
        Stored::AdmitNode(node) => Action::Node(NodeAction::Admit(Box::new(node_from(node)?))),
        Stored::RenewNode(renewal) => node::renewal_from(renewal)?,
        Stored::RetireOldKeys(proven) => node::proven_from(&proven)?,
        Stored::DescribeManager(description) => node::manager_description_from(description)?,
        Stored::DescribeNode(description) => node::description_from(description)?,
        Stored::RequestRenewal(id) => Action::Node(NodeAction::RequestRenewal(NodeId::parse(&id)?)),
        Stored::Reenroll(reenrollment) => Action::Node(NodeAction::Reenroll(
            NodeId::parse(&reenrollment.id)?,
            reenrollment.until_secs,
        )),
        Stored::ChangeSeat(change) => seat::change_from(change)?,
        Stored::UpdateNode(update) => Action::Node(NodeAction::Update(node::update_from(update)?)),
        Stored::ConfirmNode(confirmation) => node::confirmation_from(confirmation)?,
        Stored::RemoveNode(removal) => {
            Action::Node(NodeAction::Remove(NodeId::parse(&removal.id)?, removal.force))
        }
        Stored::ForceNewCluster(id) => {
            Action::Cluster(ClusterAction::ForceNewCluster(NodeId::parse(&id)?))
        }
        Stored::ReportNodes(reports) => {
            Action::Node(NodeAction::Report(decode_all(reports.nodes, node::report_from)?))
        }
        Stored::RotateToken(rotation) => Action::Cluster(ClusterAction::RotateToken(
            role_from(rotation.role)?,
            sealed_from(rotation.sealed)?,
        )),
        Stored::CreateToken(new_token) => {
            Action::Cluster(ClusterAction::CreateToken(token::new_from(new_token)?))
        }
        Stored::RevokeToken(id) => {
            Action::Cluster(ClusterAction::RevokeToken(TokenId::parse(&id)?))
        }
        Stored::SetAutolock(change) => {
            Action::Keys(KeysAction::SetAutolock(autolock_from(change)?))
        }
        Stored::RotateUnlockKey(key) => {
            Action::Keys(KeysAction::RotateUnlockKey(sealed_from(Some(key))?))
        }
        Stored::ActivateUnlockKey(key) => {
            Action::Keys(KeysAction::ActivateUnlockKey(unlock_key_from(key)?))
        }
        Stored::Configure(change) => {
            Action::Cluster(ClusterAction::Configure(super::settings::change_from(change)?))
        }
        Stored::SetAuditKey(key) => Action::Audit(AuditStep::SetKey(sealed_from(Some(key))?)),
        Stored::PublishAudit(heads) => Action::Audit(audit::publish_from(heads)?),
        Stored::SetBackups(change) => {
            Action::Cluster(ClusterAction::Backup(backup::set_from(change)?))
        }
        Stored::RequestBackup(node) => {
            Action::Cluster(ClusterAction::Backup(backup::request_from(&node)?))
        }
        Stored::ReportBackup(report) => {
            Action::Cluster(ClusterAction::Backup(backup::report_from(report)?))
        }
        Stored::Root(step) => Action::Cluster(ClusterAction::Root(root::step_from(step)?)),
        Stored::Access(step) => Action::Access(access::step_from(step)?),
        Stored::Tick(stored::Tick { lead_ns, compares_states }) => {
            TimeChange::Tick { lead_ns, compares_states }.into()
        }
        Stored::SetTimeBack(to) => TimeChange::SetBack(Timestamp::from_nanos(to)).into(),
        Stored::EndHold(_) => TimeChange::EndHold.into(),
        Stored::Webhook(change) => {
            Action::Cluster(ClusterAction::Webhook(webhook::change_from(change)?))
        }
        Stored::SetApiRoot(change) => Action::Cluster(ClusterAction::SetApiRoot(
            access::api_root_from(change.root)?,
            change.replaces,
        )),
        Stored::Read(versions) => Action::Secret(SecretAction::Read(versions_from(versions)?)),
    })
}

fn destroy_from(destroy: stored::DestroyVersion) -> Result<Action, CodecError> {
    let id = ObjectId::parse(&destroy.id)?;
    let number = destroy.number;
    let is_forced = destroy.force;
    Ok(Action::Secret(SecretAction::DestroyVersion(
        class_from(destroy.class)?,
        DestroyVersion { id, number, is_forced },
    )))
}

/// Decodes every item, stopping at the first error.
fn decode_all<S, T>(
    stored: Vec<S>,
    decode: impl Fn(S) -> Result<T, CodecError>,
) -> Result<Vec<T>, CodecError> {
    stored.into_iter().map(decode).collect()
}

fn update_to(class: Class, update: &UpdateObject) -> stored::Update {
    stored::Update {
        class: class_to(class),
        id: update.id.to_string(),
        expected: update.expected,
        labels: update
            .labels
            .as_ref()
            .map(|labels| stored::Labels { labels: labels.as_map().clone() }),
        limit: update.limit.map(VersionLimit::versions),
        expiry: super::new_value::expiry_to(update.expiry),
    }
}

fn update_from(update: stored::Update) -> Result<UpdateObject, CodecError> {
    let labels = update.labels.map(|labels| Labels::parse(labels.labels));
    Ok(UpdateObject {
        id: ObjectId::parse(&update.id)?,
        expected: update.expected,
        labels: labels.transpose()?,
        limit: update.limit.map(VersionLimit::parse).transpose()?,
        expiry: super::new_value::expiry_from(update.expiry),
    })
}

fn resealed_to(value: &Resealed) -> stored::Resealed {
    use stored::resealed::What;
    let location = match value.location {
        SealedAt::Version(class, id, number) => {
            let class = class_to(class);
            let id = id.to_string();
            What::Version(stored::VersionAt { class, id, number })
        }
        SealedAt::Own(kind) => What::Own(u32::from(kind.number())),
        SealedAt::Root(generation) => What::Root(generation.0),
        SealedAt::Workload(id) => What::Workload(id.to_string()),
    };
    stored::Resealed { what: Some(location), sealed: Some(sealed_to(&value.sealed)) }
}

fn resealed_from(value: stored::Resealed) -> Result<Resealed, CodecError> {
    use stored::resealed::What;
    let location = match value.what.ok_or(CodecError::UnknownAction)? {
        What::Version(version) => SealedAt::Version(
            class_from(version.class)?,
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
    Ok(Resealed { location, sealed: sealed_from(value.sealed)? })
}

fn request_from(bytes: &[u8]) -> Result<Option<RequestId>, CodecError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let id = bytes.try_into().map_err(|_| CodecError::Range { field: "request" })?;
    Ok(Some(RequestId(id)))
}

fn change_to(change: &TaskChange) -> stored::TaskChange {
    use stored::task_change::Change;
    let change = match change {
        TaskChange::Create(task) => Change::Create(service::new_task_to(task)),
        TaskChange::Desire(id, state) => {
            Change::Desire(stored::DesireTask { id: id.to_string(), state: state.number() })
        }
        TaskChange::EndDrain(id) => Change::EndDrain(id.to_string()),
        TaskChange::Forget(id) => Change::Forget(id.to_string()),
        TaskChange::Orphan(id) => Change::Orphan(id.to_string()),
        TaskChange::UpdateTransition(id, since, transition) => {
            Change::Turn(service::transition_to(*id, *since, *transition))
        }
    };
    stored::TaskChange { change: Some(change) }
}

fn change_from(change: stored::TaskChange) -> Result<TaskChange, CodecError> {
    use stored::task_change::Change;
    Ok(match change.change.ok_or(CodecError::UnknownAction)? {
        Change::Create(task) => TaskChange::Create(service::new_task_from(task)?),
        Change::Desire(desire) => {
            TaskChange::Desire(TaskId::parse(&desire.id)?, state_from(desire.state)?)
        }
        Change::EndDrain(id) => TaskChange::EndDrain(TaskId::parse(&id)?),
        Change::Forget(id) => TaskChange::Forget(TaskId::parse(&id)?),
        Change::Orphan(id) => TaskChange::Orphan(TaskId::parse(&id)?),
        Change::Turn(transition) => service::transition_from(transition)?,
    })
}

fn report_to(report: &TaskReport) -> stored::TaskReport {
    let held = report.held.as_ref();
    stored::TaskReport {
        id: report.task.to_string(),
        status: Some(status_to(&report.status)),
        held: held.map(|held| stored::HeldVersions { versions: held_to(held), seen: report.seen }),
    }
}

fn report_from(report: stored::TaskReport) -> Result<TaskReport, CodecError> {
    let status = status_from(required("status", report.status)?)?;
    let seen = report.held.as_ref().map_or(0, |held| held.seen);
    let held = report.held.map(|held| held_from(held.versions)).transpose()?;
    Ok(TaskReport { task: TaskId::parse(&report.id)?, status, held, seen })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actor_round_trip_preserves_client_certificate() {
        for client in [Some(Holder::new("laptop", &[0x4a])), Some(Holder::new("", &[0])), None] {
            let actor = Actor { client: client.map(Arc::new), ..Actor::CLUSTER };
            assert_eq!(actor_from(actor_to(&actor)).ok(), Some(actor));
        }
    }
}
