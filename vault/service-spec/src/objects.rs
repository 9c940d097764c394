//! Secrets, configs and nodes in Docker's JSON, for `inspect` and for Docker's API.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coffer_proto::v1;
use serde::Serialize;
use serde_json::Value;

use crate::fields::format_time;

/// A secret or config. The fields are borrowed, because a list may have thousands of these.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Object<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    version: Version,
    created_at: String,
    updated_at: String,
    spec: Spec<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Version {
    index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Spec<'a> {
    name: &'a str,
    labels: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    templating: Option<Driver<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Driver<'a> {
    name: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Node<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    version: Version,
    created_at: String,
    updated_at: String,
    spec: NodeSpec<'a>,
    description: Description<'a>,
    status: NodeStatus<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    manager_status: Option<ManagerStatus<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeSpec<'a> {
    labels: &'a BTreeMap<String, String>,
    role: &'a str,
    availability: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Description<'a> {
    hostname: &'a str,
    platform: Platform<'a>,
    resources: Resources,
    engine: Engine<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Platform<'a> {
    architecture: &'a str,
    #[serde(rename = "OS")]
    os: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Resources {
    #[serde(rename = "NanoCPUs")]
    nano_cpus: u64,
    memory_bytes: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Engine<'a> {
    #[serde(rename = "EngineVersion")]
    version: &'a str,
    labels: &'a BTreeMap<String, String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeStatus<'a> {
    state: &'a str,
    addr: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ManagerStatus<'a> {
    leader: bool,
    reachability: &'a str,
    addr: &'a str,
}

fn driver(name: &str) -> Option<Driver<'_>> {
    (!name.is_empty()).then_some(Driver { name })
}

/// Returns a secret, or a config with its data.
pub fn value(value: &v1::Secret, is_config: bool) -> impl Serialize {
    let spec = value.spec();
    Object {
        id: &value.id,
        version: Version { index: value.version_index },
        created_at: format_time(value.created_at),
        updated_at: format_time(value.updated_at),
        spec: Spec {
            name: &spec.name,
            labels: &spec.labels,
            data: is_config.then(|| STANDARD.encode(&value.data)),
            templating: driver(&spec.template_driver),
        },
    }
}

/// Returns the status message for a node that is up but has a problem.
pub fn node_message(node: &v1::Node) -> Option<String> {
    let since = Some(node.engine_silent_since).filter(|since| *since != 0)?;
    Some(format!("the Docker Engine has not responded since {}", format_time(since)))
}

/// Returns a node as a JSON value, to which callers can add their own fields.
pub fn node(node: &v1::Node) -> Value {
    let docker_node = Node {
        id: &node.id,
        version: Version { index: node.version_index },
        created_at: format_time(node.created_at),
        updated_at: format_time(node.updated_at),
        spec: NodeSpec {
            labels: &node.labels,
            role: node.role().word(),
            availability: node.availability().word(),
        },
        description: Description {
            hostname: &node.hostname,
            platform: Platform { architecture: &node.architecture, os: &node.os },
            resources: Resources { nano_cpus: node.nano_cpus, memory_bytes: node.memory_bytes },
            engine: Engine { version: &node.engine_version, labels: &node.engine_labels },
        },
        status: NodeStatus {
            state: node.state().word(),
            addr: &node.addr,
            message: node_message(node),
        },
        manager_status: node.manager.as_ref().map(|manager| ManagerStatus {
            leader: manager.leader,
            reachability: manager.reachability().word(),
            addr: &manager.addr,
        }),
    };
    serde_json::to_value(docker_node).expect("all map keys are strings")
}
