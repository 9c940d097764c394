//! Sample node descriptions, as stored in the log.

use coffer_core::feature::Level;
use coffer_core::node::{ConfirmedAttributes, Engine, Machine, Node, Role, WorkerDescription};
use coffer_core::state::command::{Issued, ManagerDescription};
use coffer_core::time::Timestamp;

use super::{full_node, issued, labels};

fn machine() -> Machine {
    Machine {
        os: "linux".into(),
        architecture: "x86_64".into(),
        nano_cpus: 2_000_000_000,
        memory_bytes: 4 << 30,
        labels: labels(),
        runs_images: false,
        engine_silent_since: None,
        is_rootless: false,
        is_dedicated: false,
        address: None,
    }
}

pub(super) fn node_with_engine() -> Node {
    let engine = Some(Engine { request: b"csr".to_vec() });
    Node { role: Role::Worker, raft_id: None, machine: machine(), engine, ..full_node() }
}

pub(super) fn confirmed_attributes() -> ConfirmedAttributes {
    ConfirmedAttributes { hostname: "host".into(), labels: labels() }
}

pub(super) fn confirmed_node() -> Node {
    let machine = Machine { is_rootless: true, address: Some([192, 0, 2, 7].into()), ..machine() };
    Node { role: Role::Worker, machine, confirmed: Some(confirmed_attributes()), ..full_node() }
}

pub(super) fn worker_description() -> WorkerDescription {
    WorkerDescription {
        hostname: "host".into(),
        engine_version: "20.10.24".into(),
        level: Level(2),
        machine: machine(),
    }
}

pub(super) fn description_without_engine() -> WorkerDescription {
    let silent_since = Some(Timestamp::from_nanos(1_700_000_000_000_000_000));
    let machine = Machine { runs_images: true, engine_silent_since: silent_since, ..machine() };
    WorkerDescription { machine, ..worker_description() }
}

pub(super) fn issued_to_engine() -> Issued {
    Issued { request: b"csr".to_vec(), ..issued() }
}

pub(super) fn manager_with_machine() -> ManagerDescription {
    let machine = Machine { runs_images: true, ..machine() };
    ManagerDescription { machine: Some(machine), ..manager_description() }
}

pub(super) fn manager_description() -> ManagerDescription {
    ManagerDescription {
        addr: "192.0.2.2:2377".into(),
        hostname: "host".into(),
        engine_version: "0.2.0".into(),
        level: Level(2),
        machine: None,
    }
}
