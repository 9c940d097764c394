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

use super::common::{
    decode_meta, decode_pin, decode_role, encode_labels, encode_meta, encode_role, encode_sealed,
    non_empty,
};
use super::{CodecError, encode_level, raft_peer, required, root};

fn encode_availability(availability: Availability) -> u32 {
    match availability {
        Availability::Active => 0,
        Availability::Pause => 1,
        Availability::Drain => 2,
    }
}

fn decode_availability(number: u32) -> Result<Availability, CodecError> {
    match number {
        0 => Ok(Availability::Active),
        1 => Ok(Availability::Pause),
        2 => Ok(Availability::Drain),
        _ => Err(CodecError::Range { field: "availability" }),
    }
}

fn encode_status(status: NodeStatus) -> u32 {
    match status {
        NodeStatus::Unknown => 0,
        NodeStatus::Down => 1,
        NodeStatus::Ready => 2,
    }
}

fn decode_status(number: u32) -> Result<NodeStatus, CodecError> {
    match number {
        0 => Ok(NodeStatus::Unknown),
        1 => Ok(NodeStatus::Down),
        2 => Ok(NodeStatus::Ready),
        _ => Err(CodecError::Range { field: "node status" }),
    }
}

/// Decodes the level that another daemon advertises, which may be higher than this daemon supports.
fn decode_advertised_level(level: u32) -> Level {
    Level(level.max(Level::FIRST.0))
}

fn encode_machine(machine: &Machine) -> Option<stored::Machine> {
    let stored = || stored::Machine {
        os: machine.os.clone(),
        architecture: machine.architecture.clone(),
        nano_cpus: machine.nano_cpus,
        memory_bytes: machine.memory_bytes,
        labels: machine.labels.as_map().clone(),
        runs_images: machine.runs_images,
        engine_silent_since: machine.engine_silent_since.map_or(0, Timestamp::nanos),
        is_rootless: machine.is_rootless,
        is_dedicated: machine.is_dedicated,
        address: machine.address.as_ref().map(ToString::to_string),
    };
    (*machine != Machine::default()).then(stored)
}

fn decode_machine(machine: Option<stored::Machine>) -> Result<Machine, CodecError> {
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
        is_dedicated: stored.is_dedicated,
        address: address.map_err(|_| CodecError::Range { field: "address" })?,
    })
}

fn encode_confirmed(attributes: &ConfirmedAttributes) -> stored::Confirmed {
    stored::Confirmed {
        hostname: attributes.hostname.clone(),
        labels: attributes.labels.as_map().clone(),
    }
}

fn decode_confirmed(attributes: stored::Confirmed) -> Result<ConfirmedAttributes, CodecError> {
    Ok(ConfirmedAttributes {
        hostname: attributes.hostname,
        labels: Labels::parse(attributes.labels)?,
    })
}

pub(super) fn encode_confirmation(
    id: NodeId,
    attributes: &ConfirmedAttributes,
) -> stored::ConfirmNode {
    stored::ConfirmNode { id: id.to_string(), attributes: Some(encode_confirmed(attributes)) }
}

pub(super) fn decode_confirmation(confirmation: stored::ConfirmNode) -> Result<Action, CodecError> {
    let attributes = decode_confirmed(required("confirmation", confirmation.attributes)?)?;
    Ok(Action::Node(NodeAction::Confirm(NodeId::parse(&confirmation.id)?, attributes)))
}

pub(super) fn encode_description(
    id: NodeId,
    description: &WorkerDescription,
) -> stored::DescribeNode {
    stored::DescribeNode {
        id: id.to_string(),
        hostname: description.hostname.clone(),
        engine_version: description.engine_version.clone(),
        level: encode_level(description.level),
        machine: encode_machine(&description.machine),
    }
}

pub(super) fn decode_description(description: stored::DescribeNode) -> Result<Action, CodecError> {
    let stored::DescribeNode { id, hostname, engine_version, level, machine } = description;
    let level = decode_advertised_level(level);
    let machine = decode_machine(machine)?;
    let description = WorkerDescription { hostname, engine_version, level, machine };
    Ok(Action::Node(NodeAction::Describe(NodeId::parse(&id)?, Box::new(description))))
}

pub(super) fn encode_node(node: &Node) -> stored::Node {
    stored::Node {
        id: node.id.to_string(),
        meta: Some(encode_meta(node.meta)),
        hostname: node.hostname.clone(),
        role: encode_role(node.role),
        availability: encode_availability(node.availability),
        addr: node.addr.clone(),
        engine_version: node.engine_version.clone(),
        labels: node.labels.as_map().clone(),
        status: encode_status(node.status),
        // Raft IDs start at 1, so 0 stands for none.
        raft_id: node.raft_id.unwrap_or(0),
        raft_peer: raft_peer::encode_raft_peer(node.raft_peer),
        pins: node.pins.iter().map(|pin| pin.0.to_vec()).collect(),
        certificate: node.certificate.clone(),
        certificate_expiry_secs: node.certificate_expiry_secs,
        level: encode_level(node.level),
        token: node.token.map_or_default(|token| token.to_string()),
        machine: encode_machine(&node.machine),
        engine: node.engine.clone().map(|Engine { request }| stored::Engine { request }),
        trust: root::encode_trust(node.trust),
        confirmed: node.confirmed.as_ref().map(encode_confirmed),
    }
}

pub(super) fn decode_node(node: stored::Node) -> Result<Node, CodecError> {
    let token = non_empty(&node.token).map(TokenId::parse).transpose()?;
    Ok(Node {
        id: NodeId::parse(&node.id)?,
        meta: decode_meta(node.meta)?,
        hostname: node.hostname,
        role: decode_role(node.role)?,
        availability: decode_availability(node.availability)?,
        addr: node.addr,
        engine_version: node.engine_version,
        labels: Labels::parse(node.labels)?,
        status: decode_status(node.status)?,
        // Raft IDs start at 1, so 0 stands for none.
        raft_id: (node.raft_id != 0).then_some(node.raft_id),
        raft_peer: raft_peer::decode_raft_peer(node.raft_peer)?,
        pins: node.pins.iter().map(|pin| decode_pin(pin)).collect::<Result<_, _>>()?,
        certificate: node.certificate,
        certificate_expiry_secs: node.certificate_expiry_secs,
        level: decode_advertised_level(node.level),
        token,
        machine: decode_machine(node.machine)?,
        engine: node.engine.map(|engine| Engine { request: engine.request }),
        trust: node.trust.map_or_default(root::decode_trust),
        confirmed: node.confirmed.map(decode_confirmed).transpose()?,
    })
}

pub(super) fn encode_renewal(id: NodeId, issued: &Issued, proven: Option<KeyPin>) -> Stored {
    Stored::RenewNode(stored::RenewNode {
        id: id.to_string(),
        pin: issued.pin.0.to_vec(),
        certificate: issued.certificate.clone(),
        expiry_secs: issued.expiry_secs,
        role: encode_role(issued.role),
        proven: proven.map_or_else(Vec::new, |KeyPin(pin)| pin.to_vec()),
        request: issued.request.clone(),
        issuer: root::encode_generation(issued.issuer),
    })
}

pub(super) fn decode_renewal(renewal: stored::RenewNode) -> Result<Action, CodecError> {
    let issued = Issued {
        pin: decode_pin(&renewal.pin)?,
        certificate: renewal.certificate,
        expiry_secs: renewal.expiry_secs,
        role: decode_role(renewal.role)?,
        request: renewal.request,
        issuer: root::decode_generation(renewal.issuer),
    };
    let proven = (!renewal.proven.is_empty()).then(|| decode_pin(&renewal.proven)).transpose()?;
    Ok(Action::Node(NodeAction::Renew(NodeId::parse(&renewal.id)?, issued, proven)))
}

pub(super) fn encode_proven(id: NodeId, KeyPin(pin): KeyPin) -> stored::RetireOldKeys {
    stored::RetireOldKeys { id: id.to_string(), pin: pin.to_vec() }
}

pub(super) fn decode_proven(proven: &stored::RetireOldKeys) -> Result<Action, CodecError> {
    Ok(Action::Node(NodeAction::RetireOldKeys(
        NodeId::parse(&proven.id)?,
        decode_pin(&proven.pin)?,
    )))
}

pub(super) fn encode_manager_description(
    id: NodeId,
    description: &ManagerDescription,
) -> stored::DescribeManager {
    let ManagerDescription { addr, hostname, engine_version, level, machine } = description.clone();
    let level = encode_level(level);
    let machine = machine.as_ref().and_then(encode_machine);
    stored::DescribeManager { id: id.to_string(), addr, hostname, engine_version, level, machine }
}

pub(super) fn decode_manager_description(
    description: stored::DescribeManager,
) -> Result<Action, CodecError> {
    let stored::DescribeManager { id, addr, hostname, engine_version, level, machine } =
        description;
    let machine = machine.map(|machine| decode_machine(Some(machine))).transpose()?;
    let level = decode_advertised_level(level);
    let description = ManagerDescription { addr, hostname, engine_version, level, machine };
    Ok(Action::Node(NodeAction::DescribeManager(NodeId::parse(&id)?, description)))
}

pub(super) fn encode_update(update: &NodeUpdate) -> stored::UpdateNode {
    stored::UpdateNode {
        id: update.id.to_string(),
        expected: update.expected,
        role: update.role.map(encode_role),
        availability: update.availability.map(encode_availability),
        labels: update.labels.as_ref().map(encode_labels),
    }
}

pub(super) fn decode_update(update: stored::UpdateNode) -> Result<NodeUpdate, CodecError> {
    Ok(NodeUpdate {
        id: NodeId::parse(&update.id)?,
        expected: update.expected,
        role: update.role.map(decode_role).transpose()?,
        availability: update.availability.map(decode_availability).transpose()?,
        labels: update.labels.map(|labels| Labels::parse(labels.labels)).transpose()?,
    })
}

pub(super) fn encode_token(role: Role, sealed: &Sealed) -> stored::RotateToken {
    stored::RotateToken { role: encode_role(role), sealed: Some(encode_sealed(sealed)) }
}

pub(super) fn encode_reports(reports: &[(NodeId, NodeStatus)]) -> stored::ReportNodes {
    let nodes = reports.iter().map(|(id, status)| stored::NodeReport {
        id: id.to_string(),
        status: encode_status(*status),
    });
    stored::ReportNodes { nodes: nodes.collect() }
}

pub(crate) fn decode_report(
    report: stored::NodeReport,
) -> Result<(NodeId, NodeStatus), CodecError> {
    Ok((NodeId::parse(&report.id)?, decode_status(report.status)?))
}
