//! Converts requests to validated types, and objects to API messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_audit::AuditContext;
use coffer_core::access::{Caller, Kind, Permissions, Verb};
use coffer_core::id::ObjectId;
use coffer_core::labels::Labels;
use coffer_core::limits::{HOLDERS_SHOWN_MAX, PAGE_BYTES_MAX, PAGE_DEFAULT, PAGE_MAX};
use coffer_core::name::Folded;
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::node::{Node, NodeStatus, Role};
use coffer_core::number::saturate;
use coffer_core::secret::{Class, Secret, VersionLabel};
use coffer_core::service::task::HeldVersion;
use coffer_core::service::task::{Task, TaskState};
use coffer_core::service::volume::HolderKind;
use coffer_core::service::{Service, TaskSpec};
use coffer_core::state::command::Actor;
use coffer_core::state::command::outcome_cache::RequestId;
use coffer_core::state::{HeldCount, State};
use coffer_core::template::DRIVER;
use coffer_core::time::Timestamp;
use coffer_manager::{Changed, Manager, RequestContext};
use coffer_proto::v1;
use coffer_raft::RaftStatus;
use prost::Message;
use ring::digest::{SHA256, digest};
use tonic::{Request, Response, Status};

use super::enums::ToWire as _;
use super::operator::schedules;
use super::request_error::RequestError;

/// The length at which commands are truncated in task lists, so that 10,000 tasks fit in one
/// response.
const COMMAND_SHOWN_BYTES: usize = 100;

/// The placeholder shown to callers who may see a service but not read it.
pub(super) const HIDDEN: &str = "(hidden)";

/// The identity and accounting context of an authorized call.
#[derive(Clone)]
pub(super) struct Admitted {
    pub actor: Actor,
    pub audited: Arc<AuditContext>,
    /// The key that the call's CPU and memory usage is charged to. `None` for root.
    pub key: Option<LimitKey>,
}

/// Returns the key to charge for any background work that the call starts.
pub(super) fn payer<T>(request: &Request<T>) -> Option<LimitKey> {
    request.extensions().get::<Admitted>().and_then(|admitted| admitted.key)
}

/// A response extension that marks a dry run.
#[derive(Clone, Copy)]
pub(super) struct DryRun;

/// The objects that a response refers to, for the audit.
#[derive(Clone)]
pub(super) struct TouchedObjects {
    pub objects: Vec<ObjectId>,
    /// The name, if a single object was returned. Used to find the binding that allowed the call.
    pub name: Option<String>,
}

/// Returns whether the caller is the user that the daemon runs as.
pub(super) fn is_owner<T>(request: &Request<T>) -> bool {
    let admitted = request.extensions().get::<Admitted>();
    admitted.and_then(|admitted| admitted.actor.caller).is_some_and(Caller::owns_daemon)
}

/// Returns the caller's UID, unless the daemon runs as that user.
pub(super) fn user_unless_owner<T>(request: &Request<T>) -> Option<u32> {
    let admitted = request.extensions().get::<Admitted>();
    let uid = admitted.map_or(u32::MAX, |admitted| admitted.actor.uid);
    (!is_owner(request)).then_some(uid)
}

pub(super) fn required_field<T>(field: &'static str, value: Option<T>) -> Result<T, RequestError> {
    value.ok_or(RequestError::Missing { field })
}

/// Builds the context with the call's actor.
pub(super) fn request_context<T>(request: &Request<T>) -> RequestContext {
    let admitted = request.extensions().get::<Admitted>();
    RequestContext {
        request: None,
        // The gate sets an actor on every call. A command without one is attributed to the cluster
        // itself.
        actor: Some(admitted.map_or(Actor::CLUSTER, |admitted| admitted.actor.clone())),
        is_forced: false,
        audited: admitted.map(|admitted| Arc::clone(&admitted.audited)),
    }
}

/// Like `request_context`, but adds the ID that makes retries idempotent, unless it is empty.
pub(super) fn idempotent_context<T>(
    request: &Request<T>,
    request_id: &[u8],
) -> Result<RequestContext, RequestError> {
    let mut context = request_context(request);
    if !request_id.is_empty() {
        let id = RequestId(request_id.try_into().map_err(|_| RequestError::Request)?);
        context.request = context.actor.as_ref().map(|actor| scope_to_caller(actor, id));
    }
    Ok(context)
}

/// Builds a response tagged with the objects that it refers to, for the audit.
pub(super) fn response_for_objects<T>(message: T, objects: Vec<ObjectId>) -> Response<T> {
    let mut response = Response::new(message);
    response.extensions_mut().insert(TouchedObjects { objects, name: None });
    response
}

/// Builds the response to a change, tagged with the objects that it affected.
pub(super) fn change_response(changed: Changed) -> Response<v1::ChangeResponse> {
    response_for_objects(v1::ChangeResponse { index: changed.index }, changed.objects)
}

/// Builds a response for a single object, and attaches the object's ID and name for the audit log.
pub(super) fn response_for_named_object<T>(message: T, id: ObjectId, name: &str) -> Response<T> {
    let mut response = Response::new(message);
    response
        .extensions_mut()
        .insert(TouchedObjects { objects: vec![id], name: Some(name.to_owned()) });
    response
}

/// Like `response_for_named_object`, for a service or a volume.
pub(super) fn response_for_service<T>(message: T, service: &Service) -> Response<T> {
    response_for_named_object(message, service.id.object(), service.spec.name.as_str())
}

/// Scopes a request ID to its caller. Results are cached by this ID, so callers other than root can
/// neither read nor plant another caller's result.
fn scope_to_caller(actor: &Actor, id: RequestId) -> RequestId {
    if actor.caller.is_some_and(Caller::owns_daemon) {
        return id;
    }
    let key = actor.key.map_or([0; 32], |key| *key.bytes());
    let serial = actor.client.as_ref().map_or(&[][..], |client| client.serial());
    let hash = digest(&SHA256, &[&id.0[..], &actor.uid.to_le_bytes(), &key, serial].concat());
    RequestId(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

/// Returns the start position and size of a page.
pub(super) fn page(limit: u32, after: &str) -> (Option<Folded>, usize) {
    (non_empty(after).map(Folded::of), page_size(limit))
}

/// Returns the size of a page, given the limit in a request.
pub(super) fn page_size(limit: u32) -> usize {
    non_zero(limit).map_or(PAGE_DEFAULT, |limit| saturate::<usize>(limit).min(PAGE_MAX))
}

/// A page of messages, limited in both count and bytes so that it always fits in one response.
pub(super) struct Page<T> {
    limit: usize,
    messages: Vec<T>,
    bytes: usize,
    last: String,
    is_truncated: bool,
}

impl<T: Message> Page<T> {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, messages: Vec::new(), bytes: 0, last: String::new(), is_truncated: false }
    }

    /// Adds a message. Returns `false` if the page is full, in which case the message belongs on
    /// the next page.
    pub(super) fn push(&mut self, name: &str, message: T) -> bool {
        self.push_sized(name, message, 0)
    }

    /// Like `push`, for a message that occupies `memory_bytes` when decoded. Clients reject
    /// responses that would use too much memory.
    pub(super) fn push_sized(&mut self, name: &str, message: T, memory_bytes: u64) -> bool {
        let memory_bytes = usize::try_from(memory_bytes).unwrap_or(PAGE_BYTES_MAX);
        let bytes = self.bytes + message.encoded_len().max(memory_bytes);
        let has_space = self.messages.is_empty() || bytes <= PAGE_BYTES_MAX;
        if self.messages.len() >= self.limit || !has_space {
            self.is_truncated = true;
            return false;
        }
        self.bytes = bytes;
        name.clone_into(&mut self.last);
        self.messages.push(message);
        true
    }

    /// Returns the messages and the cursor for the next page, which is empty on the last page.
    pub(super) fn finish(self) -> (Vec<T>, String) {
        let next = if self.is_truncated { self.last } else { String::new() };
        (self.messages, next)
    }
}

/// Fills a page with messages, each paired with its cursor. Returns the messages that fit, and the
/// cursor for the next page.
pub(super) fn paginate<T: Message>(
    limit: usize,
    items: impl Iterator<Item = (impl AsRef<str>, T)>,
) -> (Vec<T>, String) {
    let mut page = Page::new(limit);
    for (cursor, message) in items {
        if !page.push(cursor.as_ref(), message) {
            break;
        }
    }
    page.finish()
}

pub(super) fn nanos(timestamp: Timestamp) -> i64 {
    saturate(timestamp.nanos())
}

/// Parses nanoseconds since the Unix epoch. An earlier time becomes the epoch.
pub(super) fn timestamp(nanos: i64) -> Timestamp {
    Timestamp::from_nanos(nanos.try_into().unwrap_or(0))
}

/// Reads a string field, which is empty if it was not set.
pub(super) fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// Reads a numeric field, which is zero if it was not set.
pub(super) fn non_zero<T: Default + PartialEq>(number: T) -> Option<T> {
    (number != T::default()).then_some(number)
}

pub(super) fn parse_labels(message: Option<v1::Labels>) -> Result<Option<Labels>, RequestError> {
    Ok(message.map(|message| Labels::parse(message.labels)).transpose()?)
}

/// Describes a secret or config, without its versions or its value.
pub(super) fn value(
    state: &State,
    permissions: &Permissions,
    class: Class,
    object: &Secret,
) -> v1::Secret {
    let holders = task_holders(state, object.id).chain(reported_holders(state, object.id));
    v1::Secret {
        id: object.id.to_string(),
        version_index: object.meta.version_index,
        created_at: nanos(object.meta.created_at),
        updated_at: nanos(object.meta.updated_at),
        spec: Some(v1::SecretSpec {
            name: object.name.to_string(),
            labels: object.labels.as_map().clone(),
            template_driver: if object.is_template { DRIVER.to_owned() } else { String::new() },
        }),
        current: object.current(),
        expiry: super::expiry::message(object),
        version_limit: state.version_limit(class, object).versions(),
        holders: merge_holders(permissions, holders).take(HOLDERS_SHOWN_MAX).collect(),
        rotation: object.rotation().map(|rotation| schedules::describe(permissions, rotation)),
        ..v1::Secret::default()
    }
}

/// Counts the tasks that hold each version, by service. A volume's copies are not counted as tasks.
fn task_holders(state: &State, object: ObjectId) -> impl Iterator<Item = v1::Holder> {
    state.held_counts(object).map(|HeldCount { version, service, tasks }| {
        let existing = state.services().get(service.object());
        let is_volume = existing.is_some_and(|service| service.spec.is_volume());
        v1::Holder {
            version,
            service: state.holder_name(service),
            tasks: if is_volume { 0 } else { tasks },
            is_volume,
            ..v1::Holder::default()
        }
    })
}

/// Returns an entry for each version that a container or unit uses through a volume.
fn reported_holders(state: &State, object: ObjectId) -> impl Iterator<Item = v1::Holder> {
    state.reported_holders(object).flat_map(move |(_, usage, holder)| {
        let mut in_use = HeldVersion::in_use(holder.given(object), &holder.opened);
        in_use.dedup_by_key(|held| held.version);
        in_use.into_iter().map(|held| v1::Holder {
            version: held.version,
            containers: (holder.kind == HolderKind::Container).into(),
            units: (holder.kind == HolderKind::Unit).into(),
            service: usage.volume.clone(),
            ..v1::Holder::default()
        })
    })
}

/// Merges holders into one entry per version and service. Services that the caller may not see
/// share an unnamed one, because omitting them would make an object that is in use look unused.
pub(super) fn merge_holders(
    permissions: &Permissions,
    holders: impl Iterator<Item = v1::Holder>,
) -> impl ExactSizeIterator<Item = v1::Holder> {
    let mut totals = BTreeMap::new();
    for v1::Holder { version, service, tasks, containers, units, is_volume, states } in holders {
        let is_visible = permissions.may(Verb::See, Kind::Service, &service);
        let service = if is_visible { service } else { HIDDEN.to_owned() };
        let total = totals.entry((version, service.clone())).or_insert_with(|| v1::Holder {
            version,
            service,
            ..v1::Holder::default()
        });
        total.is_volume |= is_volume && is_visible;
        total.tasks += tasks;
        total.containers += containers;
        total.units += units;
        for (state, count) in states {
            *total.states.entry(state).or_default() += count;
        }
    }
    totals.into_values()
}

/// Like `value`, but also lists the versions with their labels.
pub(super) fn value_with_versions(
    state: &State,
    permissions: &Permissions,
    class: Class,
    object: &Secret,
    now: Timestamp,
) -> v1::Secret {
    // Only show sizes to callers who may read the value, because even the length of a password
    // leaks information.
    let can_read = permissions.may(Verb::Read, class, object.name.as_str());
    let pending = object.pending().map(|version| version.number);
    let statuses = state.version_statuses(object);
    // Every object has a standby version, so show the label only where it is in use.
    let has_standby = object.rotation().is_some() || state.is_standby_granted(object.id);

    let mut versions = Vec::new();
    for version in &object.versions {
        let number = version.number;
        let mut labels: Vec<_> = object.labels_of(number).map(VersionLabel::to_string).collect();
        if has_standby && object.standby() == number {
            labels.push(VersionLabel::standby().to_string());
        }
        if object.canary > 0 && pending == Some(number) {
            labels.push(format!("canary={}", object.canary));
        }
        let status = statuses.iter().find(|status| status.number == number);
        if status.is_some_and(|status| !status.is_readable(now)) {
            labels.push("(deleted)".to_owned());
        }

        let size = if can_read { version.sealed.value_len() } else { 0 };
        versions.push(v1::Version {
            number,
            created_at: nanos(version.created_at),
            labels,
            size: saturate(size),
            is_object: version.form.is_object(),
        });
    }

    v1::Secret {
        versions,
        // Zero means that there is no version to roll back to.
        rollback_target: state.rollback_targets(object).first().copied().unwrap_or(0),
        ..value(state, permissions, class, object)
    }
}

/// Returns a config's data, or nothing if the caller may not read it.
pub(super) fn data(
    manager: &Manager,
    permissions: &Permissions,
    object: &Secret,
) -> Result<Vec<u8>, Status> {
    let can_read = permissions.may(Verb::Read, Kind::Config, object.name.as_str());
    let Some(version) = object.current_version().filter(|_| can_read) else {
        return Ok(Vec::new());
    };
    let plaintext = manager.open_version(Class::Config, object.id, version)?;
    Ok(plaintext.expose().to_vec())
}

/// Describes a task. Its command, ports and error are hidden unless the caller may read its
/// service.
pub(super) fn task(state: &State, permissions: &Permissions, task: &Task) -> v1::Task {
    let service_name = state.holder_name(task.service);
    let can_read = permissions.may(Verb::Read, Kind::Service, &service_name);
    let service = state.services().get(task.service.object());
    let spec = service.and_then(|service| service.task_spec(task.spec_index));
    let node = state.node(task.node);

    // Nodes see a job's desired state as running. Users see it as complete, as in Swarm.
    let should_complete =
        task.desired == TaskState::Running && service.is_some_and(|service| service.spec.is_job());
    let desired = match task.desired {
        _ if should_complete => TaskState::Complete,
        // Swarm has no state for a task that must be killed.
        TaskState::KILL => TaskState::Shutdown,
        desired => desired,
    };

    let mut container =
        task.status.container.as_deref().map(coffer_service_spec::message::encode_container);
    let hides_ports = task.status.state.has_ended() || !can_read;
    if hides_ports && let Some(container) = &mut container {
        container.ports.clear();
    }

    // The error may quote the command or a health check's output.
    let hides_error = !can_read && !task.status.error.is_empty();

    v1::Task {
        id: task.id.to_string(),
        service_id: task.service.to_string(),
        slot: task.slot,
        node_id: task.node.to_string(),
        node_hostname: node.map_or_default(|node| node.hostname.clone()),
        state: task.status.state.number(),
        desired_state: desired.number(),
        status_at: nanos(task.status.at),
        error: if hides_error { HIDDEN.to_owned() } else { task.status.error.clone() },
        exit_code: task.status.exit_code,
        container,
        command: spec.map_or_default(|spec| truncated_command(spec, can_read)),
        is_outdated: service.is_none_or(|service| service.spec_index != task.spec_index),
        service_name,
        created_at: nanos(task.created_at),
        // The caller adds these if the response has room for them.
        held: Vec::new(),
    }
}

/// Returns a truncated command, because a task list repeats it for every task.
fn truncated_command(spec: &TaskSpec, can_read: bool) -> String {
    let image = spec.image.as_ref().map(|image| image.reference.as_str());
    let words =
        image.into_iter().chain(spec.command.iter().map(String::as_str).filter(|_| can_read));
    let mut text = words.collect::<Vec<_>>().join(" ");
    text.truncate(text.floor_char_boundary(COMMAND_SHOWN_BYTES));
    text
}

/// Converts a node to its API message. The role is the node's desired role, while the manager
/// status reflects its actual state in Raft.
pub(super) fn node(node: &Node, raft_status: &RaftStatus) -> v1::Node {
    let member = node.raft_id.and_then(|raft_id| raft_status.member_by_raft_id(raft_id));
    let is_voter = member.is_some_and(|member| member.is_voter && !member.is_gaining_vote);

    // A manager is shown as reachable only once it has become a voter.
    let (state, reachability) = match node.status {
        NodeStatus::Unknown => (v1::NodeState::Unknown, v1::Reachability::Unknown),
        NodeStatus::Down => (v1::NodeState::Down, v1::Reachability::Unreachable),
        NodeStatus::Ready if is_voter => (v1::NodeState::Ready, v1::Reachability::Reachable),
        NodeStatus::Ready => (v1::NodeState::Ready, v1::Reachability::Unknown),
    };
    let manager = (node.role == Role::Manager).then(|| v1::ManagerStatus {
        leader: node.raft_id == raft_status.leader,
        reachability: reachability.into(),
        addr: node.addr.clone(),
    });

    v1::Node {
        id: node.id.to_string(),
        version_index: node.meta.version_index,
        created_at: nanos(node.meta.created_at),
        updated_at: nanos(node.meta.updated_at),
        hostname: node.hostname.clone(),
        role: node.desired_role().to_wire(),
        availability: node.availability.to_wire(),
        state: state.into(),
        manager,
        // Only `Inspect` fills this in.
        role_obstacle: String::new(),
        engine_version: node.engine_version.clone(),
        addr: node.addr.clone(),
        labels: node.labels.as_map().clone(),
        certificate_expiry: node.certificate_expiry_secs,
        os: node.machine.os.clone(),
        architecture: node.machine.architecture.clone(),
        nano_cpus: node.machine.nano_cpus,
        memory_bytes: node.machine.memory_bytes,
        engine_labels: node.machine.labels.as_map().clone(),
        is_engine: node.engine.is_some(),
        runs_images: node.machine.runs_images,
        is_dedicated: node.machine.is_dedicated,
        engine_silent_since: node.machine.engine_silent_since.map_or(0, nanos),
        unconfirmed: !node.is_confirmed(),
        renewal_pending: node.trust.renewal_requested_secs.is_some(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Covers case 7 in docs/attacks.md.
    #[test]
    fn page_size_is_capped() {
        for (requested, expected) in
            [(0, 100), (1, 1), (1_000, 1_000), (1_001, 1_000), (u32::MAX, 1_000)]
        {
            assert_eq!(page(requested, "").1, expected, "requested {requested}");
        }
        assert_eq!(page(0, "Name").0, Some(Folded::of("name")));
    }

    // Covers case 7 in docs/attacks.md.
    #[test]
    fn next_cursor_is_set_only_if_more_remain() {
        let fill_page = |limit, messages: &[(&str, usize)]| {
            let mut page = Page::new(limit);
            let message = |bytes| v1::InspectSecretRequest { reference: "x".repeat(bytes) };
            // Stop at the first message that does not fit.
            messages.iter().all(|(name, bytes)| page.push(name, message(*bytes)));
            let (messages, next) = page.finish();
            (messages.len(), next)
        };
        let half = PAGE_BYTES_MAX / 2;
        for (limit, messages, expected) in [
            (2, &[("a", 1), ("b", 1)][..], (2, "")),
            (1, &[("a", 1), ("b", 1)], (1, "a")),
            (9, &[("a", half), ("b", half - 99), ("c", half)], (2, "b")),
            (9, &[("a", 2 * PAGE_BYTES_MAX), ("b", 1)], (1, "a")),
        ] {
            assert_eq!(fill_page(limit, messages), (expected.0, expected.1.to_owned()), "{limit}");
        }
    }
}
