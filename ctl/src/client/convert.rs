//! Messages to checked types and back, one function each.

use coffer_proto::v1;

use super::{CallError, filled, not_understood};
use crate::objects::{
    Event, Holder, JoinTokens, KeyStatus, LogLine, Machine, Meta, Node, Rollout, Task, TaskState,
    Version, Versioned,
};

pub(super) fn node(wire: v1::Node, self_id: &str) -> Result<Node, CallError> {
    let state = match wire.state() {
        v1::NodeState::Unknown => "Unknown",
        v1::NodeState::Down => "Down",
        v1::NodeState::Ready => "Ready",
        v1::NodeState::Disconnected => "Disconnected",
    };
    let availability = match wire.availability() {
        v1::Availability::Active => "Active",
        v1::Availability::Pause => "Pause",
        v1::Availability::Drain => "Drain",
    };
    let role = match wire.role() {
        v1::NodeRole::Worker => "worker",
        v1::NodeRole::Manager => "manager",
    };
    let manager_status = match &wire.manager {
        None => "",
        Some(manager) if manager.leader => "Leader",
        Some(manager) => match manager.reachability() {
            v1::Reachability::Unknown => "Unknown",
            v1::Reachability::Unreachable => "Unreachable",
            v1::Reachability::Reachable => "Reachable",
        },
    };
    Ok(Node {
        is_self: wire.id == self_id,
        id: filled(wire.id, "a node's ID")?,
        hostname: wire.hostname,
        state,
        availability,
        manager_status,
        engine_version: wire.engine_version,
        role,
        addr: wire.addr,
        labels: wire.labels,
        version_index: wire.version_index,
        created_at: wire.created_at,
        updated_at: wire.updated_at,
        certificate_end: wire.certificate_end,
        is_confirmed: !wire.unconfirmed,
        is_renewal_pending: wire.renewal_pending,
        role_obstacle: wire.role_obstacle,
        machine: Machine {
            os: wire.os,
            architecture: wire.architecture,
            nano_cpus: wire.nano_cpus,
            memory_bytes: wire.memory_bytes,
            labels: wire.engine_labels,
            is_engine: wire.is_engine,
            runs_images: wire.runs_images,
            engine_silent_since: wire.engine_silent_since,
        },
    })
}

/// Root alone is shown the managers' token.
pub(super) fn join_tokens(wire: v1::JoinTokensResponse) -> Result<JoinTokens, CallError> {
    let manager = if wire.manager_withheld.is_empty() {
        Ok(filled(wire.manager, "the manager token")?)
    } else {
        Err(wire.manager_withheld)
    };
    Ok(JoinTokens {
        worker: filled(wire.worker, "the worker token")?,
        manager,
        address: filled(wire.advertise_addr, "the manager's address")?,
    })
}

/// A list leaves the versions out.
pub(super) fn versioned(wire: v1::Value) -> Result<Versioned, CallError> {
    let spec = wire.spec.ok_or_else(|| not_understood("an object's spec is missing"))?;
    let meta = Meta {
        id: filled(wire.id, "an object's ID")?,
        version_index: wire.version_index,
        created_at: wire.created_at,
        updated_at: wire.updated_at,
    };
    Ok(Versioned {
        meta,
        name: filled(spec.name, "an object's name")?,
        labels: spec.labels,
        template_driver: spec.template_driver,
        driver: spec.driver,
        versions: wire.versions.into_iter().map(version).collect(),
        holders: merged(wire.holders),
        rollout: Rollout {
            current: wire.current,
            canary: wire.canary,
            lagging: wire.lagging,
            blind_spots: wire.blind_spots,
        },
        data: wire.data,
    })
}

/// Adds up the entries of each version and service.
fn merged(mut holders: Vec<Holder>) -> Vec<Holder> {
    holders.sort_by(|a, b| (a.version, &a.service).cmp(&(b.version, &b.service)));
    holders.dedup_by(|next, kept| {
        let is_same = (next.version, &next.service) == (kept.version, &kept.service);
        if is_same {
            kept.tasks = kept.tasks.saturating_add(next.tasks);
            kept.containers = kept.containers.saturating_add(next.containers);
            kept.units = kept.units.saturating_add(next.units);
            kept.is_volume |= next.is_volume;
        }
        is_same
    });
    holders
}

fn version(wire: v1::Version) -> Version {
    let v1::Version { number, created_at, labels, size } = wire;
    Version { number, created_at, labels, size_bytes: size }
}

pub(super) fn key_status(wire: Option<v1::KeyStatus>) -> Result<KeyStatus, CallError> {
    let wire = wire.ok_or_else(|| not_understood("the keys' status is missing"))?;
    Ok(KeyStatus {
        epoch: wire.epoch,
        values_left: wire.values_left,
        epochs_kept: wire.epochs_kept.len(),
    })
}

pub(super) fn event(wire: v1::Event) -> Result<Event, CallError> {
    let mut attributes = wire.changes;
    attributes.insert("name".to_owned(), wire.name);
    attributes.extend(wire.is_by_root.then(|| ("by".to_owned(), "root".to_owned())));
    Ok(Event {
        index: wire.index,
        at: wire.at,
        kind: filled(wire.kind, "an event's kind")?,
        action: filled(wire.action, "an event's action")?,
        id: wire.id,
        attributes,
    })
}

pub(super) fn task(wire: v1::Task) -> Result<Task, CallError> {
    Ok(Task {
        id: filled(wire.id, "a task's ID")?,
        service_name: wire.service_name,
        slot: wire.slot,
        node_id: wire.node_id,
        node_hostname: wire.node_hostname,
        state: task_state(wire.state)?,
        desired: task_state(wire.desired_state)?,
        status_at: wire.status_at,
        error: wire.error,
        exit_code: wire.exit_code,
        command: wire.command,
        is_outdated: wire.is_outdated,
        // It is only shown.
        container: wire
            .container
            .and_then(|one| coffer_service_spec::message::container_from(one).ok()),
    })
}

pub(super) fn task_state(number: i32) -> Result<TaskState, CallError> {
    let known = TaskState::from_number(number);
    known.ok_or_else(|| not_understood(format!("task state {number} is not known")))
}

pub(super) fn log_line(wire: v1::LogsChunk) -> Result<LogLine, CallError> {
    let is_stderr = match wire.stream() {
        v1::LogStream::Unknown => return Err(not_understood("a log line names no stream")),
        v1::LogStream::Stdout => false,
        v1::LogStream::Stderr => true,
    };
    Ok(LogLine {
        task_id: wire.task_id,
        slot: wire.slot,
        hostname: wire.node_hostname,
        is_stderr,
        at: wire.at,
        line: wire.line,
    })
}
