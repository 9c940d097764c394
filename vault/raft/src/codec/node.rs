//! Encoding of nodes and node commands.

use coffer_core::feature::Level;
use coffer_core::id::{NodeId, TokenId};
use coffer_core::keys::seal::Sealed;
use coffer_core::labels::Labels;
use coffer_core::node::{
    Availability, ConfirmedAttributes, Engine, KeyPin, Machine, Node, NodeStatus, Role,
    WorkerDescription,
};
use coffer_core::state::command::{Action, Issued, ManagerDescription, NodeAction, NodeUpdate};
use coffer_core::time::Timestamp;
use coffer_proto::stored;
use coffer_proto::stored::command::Action as Stored;

use super::common::{meta_from, meta_to, pin_from, role_from, role_to, sealed_to};
use super::{CodecError, level_to, required, root, seat};

fn availability_to(availability: Availability) -> u32 {
    match availability {
        Availability::Active => 0,
        Availability::Pause => 1,
        Availability::Drain => 2,
    }
}

fn availability_from(number: u32) -> Result<Availability, CodecError> {
    match number {
        0 => Ok(Availability::Active),
        1 => Ok(Availability::Pause),
        2 => Ok(Availability::Drain),
        _ => Err(CodecError::Range { field: "availability" }),
    }
}

fn status_to(status: NodeStatus) -> u32 {
    match status {
        NodeStatus::Unknown => 0,
        NodeStatus::Down => 1,
        NodeStatus::Ready => 2,
    }
}

fn status_from(number: u32) -> Result<NodeStatus, CodecError> {
    match number {
        0 => Ok(NodeStatus::Unknown),
        1 => Ok(NodeStatus::Down),
        2 => Ok(NodeStatus::Ready),
        _ => Err(CodecError::Range { field: "node status" }),
    }
}

/// Decodes the level that another daemon advertises, which may be higher than this daemon supports.
fn advertised(level: u32) -> Level {
    Level(level.max(Level::FIRST.0))
}

fn machine_to(machine: &Machine) -> Option<stored::Machine> {
    let stored = || stored::Machine {
        os: machine.os.clone(),
        architecture: machine.architecture.clone(),
        nano_cpus: machine.nano_cpus,
        memory_bytes: machine.memory_bytes,
        labels: machine.labels.as_map().clone(),
        runs_images: machine.runs_images,
        engine_silent_since: machine.engine_silent_since.map_or(0, Timestamp::nanos),
        is_rootless: machine.is_rootless,
        address: machine.address.as_ref().map(ToString::to_string),
    };
    (*machine != Machine::default()).then(stored)
}

fn machine_from(machine: Option<stored::Machine>) -> Result<Machine, CodecError> {
    let stored = machine.unwrap_or_default();
    let silent_since = stored.engine_silent_since;
    let address = stored.address.as_deref().map(str::parse).transpose();
    Ok(Machine {
        os: stored.os,
        architecture: stored.architecture,
        nano_cpus: stored.nano_cpus,
        memory_bytes: stored.memory_bytes,
        labels: Labels::parse(stored.labels)?,
        runs_images: stored.runs_images,
        engine_silent_since: (silent_since > 0).then(|| Timestamp::from_nanos(silent_since)),
        is_rootless: stored.is_rootless,
        address: address.map_err(|_| CodecError::Range { field: "address" })?,
    })
}

fn confirmed_to(attributes: &ConfirmedAttributes) -> stored::Confirmed {
    stored::Confirmed {
        hostname: attributes.hostname.clone(),
        labels: attributes.labels.as_map().clone(),
    }
}

fn confirmed_from(attributes: stored::Confirmed) -> Result<ConfirmedAttributes, CodecError> {
    Ok(ConfirmedAttributes {
        hostname: attributes.hostname,
        labels: Labels::parse(attributes.labels)?,
    })
}

pub(super) fn confirmation_to(id: NodeId, attributes: &ConfirmedAttributes) -> stored::ConfirmNode {
    stored::ConfirmNode { id: id.to_string(), attributes: Some(confirmed_to(attributes)) }
}

pub(super) fn confirmation_from(confirmation: stored::ConfirmNode) -> Result<Action, CodecError> {
    let attributes = confirmed_from(required("confirmation", confirmation.attributes)?)?;
    Ok(Action::Node(NodeAction::Confirm(NodeId::parse(&confirmation.id)?, attributes)))
}

pub(super) fn description_to(id: NodeId, description: &WorkerDescription) -> stored::DescribeNode {
    stored::DescribeNode {
        id: id.to_string(),
        hostname: description.hostname.clone(),
        engine_version: description.engine_version.clone(),
        level: level_to(description.level),
        machine: machine_to(&description.machine),
    }
}

pub(super) fn description_from(description: stored::DescribeNode) -> Result<Action, CodecError> {
    let stored::DescribeNode { id, hostname, engine_version, level, machine } = description;
    let level = advertised(level);
    let machine = machine_from(machine)?;
    let description = WorkerDescription { hostname, engine_version, level, machine };
    Ok(Action::Node(NodeAction::Describe(NodeId::parse(&id)?, Box::new(description))))
}

pub(super) fn node_to(node: &Node) -> stored::Node {
    stored::Node {
        id: node.id.to_string(),
        meta: Some(meta_to(node.meta)),
        hostname: node.hostname.clone(),
        role: role_to(node.role),
        availability: availability_to(node.availability),
        addr: node.addr.clone(),
        engine_version: node.engine_version.clone(),
        labels: node.labels.as_map().clone(),
        status: status_to(node.status),
        raft_id: node.raft_id.unwrap_or(0),
        seat: seat::seat_to(node.seat),
        pins: node.pins.iter().map(|pin| pin.0.to_vec()).collect(),
        certificate: node.certificate.clone(),
        certificate_expiry_secs: node.certificate_expiry_secs,
        level: level_to(node.level),
        token: node.token.map_or_else(String::new, |token| token.to_string()),
        machine: machine_to(&node.machine),
        engine: node
            .engine
            .as_ref()
            .map(|engine| stored::Engine { request: engine.request.clone() }),
        trust: root::trust_to(node.trust),
        confirmed: node.confirmed.as_ref().map(confirmed_to),
    }
}

pub(super) fn node_from(node: stored::Node) -> Result<Node, CodecError> {
    let pins = node.pins.iter().map(|pin| pin_from(pin));
    let token = (!node.token.is_empty()).then(|| TokenId::parse(&node.token)).transpose()?;
    Ok(Node {
        id: NodeId::parse(&node.id)?,
        meta: meta_from(node.meta)?,
        hostname: node.hostname,
        role: role_from(node.role)?,
        availability: availability_from(node.availability)?,
        addr: node.addr,
        engine_version: node.engine_version,
        labels: Labels::parse(node.labels)?,
        status: status_from(node.status)?,
        raft_id: (node.raft_id != 0).then_some(node.raft_id),
        seat: seat::seat_from(node.seat)?,
        pins: pins.collect::<Result<_, _>>()?,
        certificate: node.certificate,
        certificate_expiry_secs: node.certificate_expiry_secs,
        level: advertised(node.level),
        token,
        machine: machine_from(node.machine)?,
        engine: node.engine.map(|engine| Engine { request: engine.request }),
        trust: node.trust.map(root::trust_from).unwrap_or_default(),
        confirmed: node.confirmed.map(confirmed_from).transpose()?,
    })
}

pub(super) fn renewal_to(id: NodeId, issued: &Issued, proven: Option<KeyPin>) -> Stored {
    Stored::RenewNode(stored::RenewNode {
        id: id.to_string(),
        pin: issued.pin.0.to_vec(),
        certificate: issued.certificate.clone(),
        expiry_secs: issued.expiry_secs,
        role: role_to(issued.role),
        proven: proven.map_or_else(Vec::new, |KeyPin(pin)| pin.to_vec()),
        request: issued.request.clone(),
        issuer: root::generation_to(issued.issuer),
    })
}

pub(super) fn renewal_from(renewal: stored::RenewNode) -> Result<Action, CodecError> {
    let issued = Issued {
        pin: pin_from(&renewal.pin)?,
        certificate: renewal.certificate,
        expiry_secs: renewal.expiry_secs,
        role: role_from(renewal.role)?,
        request: renewal.request,
        issuer: root::generation_from(renewal.issuer),
    };
    let proven = (!renewal.proven.is_empty()).then(|| pin_from(&renewal.proven)).transpose()?;
    Ok(Action::Node(NodeAction::Renew(NodeId::parse(&renewal.id)?, issued, proven)))
}

pub(super) fn proven_to(id: NodeId, KeyPin(pin): KeyPin) -> stored::RetireOldKeys {
    stored::RetireOldKeys { id: id.to_string(), pin: pin.to_vec() }
}

pub(super) fn proven_from(proven: &stored::RetireOldKeys) -> Result<Action, CodecError> {
    Ok(Action::Node(NodeAction::RetireOldKeys(NodeId::parse(&proven.id)?, pin_from(&proven.pin)?)))
}

pub(super) fn manager_description_to(
    id: NodeId,
    description: &ManagerDescription,
) -> stored::DescribeManager {
    let ManagerDescription { addr, hostname, engine_version, level, machine } = description.clone();
    let level = level_to(level);
    let machine = machine.as_ref().and_then(machine_to);
    stored::DescribeManager { id: id.to_string(), addr, hostname, engine_version, level, machine }
}

pub(super) fn reenroll_to(id: NodeId, until_secs: u64) -> stored::Reenroll {
    stored::Reenroll { id: id.to_string(), until_secs }
}

pub(super) fn manager_description_from(
    description: stored::DescribeManager,
) -> Result<Action, CodecError> {
    let stored::DescribeManager { id, addr, hostname, engine_version, level, machine } =
        description;
    let machine = machine.map(|machine| machine_from(Some(machine))).transpose()?;
    let level = advertised(level);
    let description = ManagerDescription { addr, hostname, engine_version, level, machine };
    Ok(Action::Node(NodeAction::DescribeManager(NodeId::parse(&id)?, description)))
}

pub(super) fn update_to(update: &NodeUpdate) -> stored::UpdateNode {
    stored::UpdateNode {
        id: update.id.to_string(),
        expected: update.expected,
        role: update.role.map(role_to),
        availability: update.availability.map(availability_to),
        labels: update
            .labels
            .as_ref()
            .map(|labels| stored::Labels { labels: labels.as_map().clone() }),
    }
}

pub(super) fn update_from(update: stored::UpdateNode) -> Result<NodeUpdate, CodecError> {
    Ok(NodeUpdate {
        id: NodeId::parse(&update.id)?,
        expected: update.expected,
        role: update.role.map(role_from).transpose()?,
        availability: update.availability.map(availability_from).transpose()?,
        labels: update.labels.map(|labels| Labels::parse(labels.labels)).transpose()?,
    })
}

pub(super) fn removal_to(id: NodeId, force: bool) -> stored::RemoveNode {
    stored::RemoveNode { id: id.to_string(), force }
}

pub(super) fn token_to(role: Role, sealed: &Sealed) -> stored::RotateToken {
    stored::RotateToken { role: role_to(role), sealed: Some(sealed_to(sealed)) }
}

pub(super) fn reports_to(reports: &[(NodeId, NodeStatus)]) -> stored::ReportNodes {
    let nodes = reports
        .iter()
        .map(|(id, status)| stored::NodeReport { id: id.to_string(), status: status_to(*status) });
    stored::ReportNodes { nodes: nodes.collect() }
}

pub(crate) fn report_from(report: stored::NodeReport) -> Result<(NodeId, NodeStatus), CodecError> {
    Ok((NodeId::parse(&report.id)?, status_from(report.status)?))
}

pub(super) fn required_node(node: Option<stored::Node>) -> Result<Node, CodecError> {
    node_from(required("node", node)?)
}
