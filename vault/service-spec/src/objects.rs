//! Secrets, configs and nodes in Docker's JSON, for `inspect` and for Docker's API.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coffer_core::time::Timestamp;
use coffer_proto::v1;
use serde::Serialize;
use serde_json::{Value, json};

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
    driver: Option<Driver<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    templating: Option<Driver<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Driver<'a> {
    name: &'a str,
}

fn time(nanos: i64) -> String {
    Timestamp::from_nanos(u64::try_from(nanos).unwrap_or(0)).short()
}

fn driver(name: &str) -> Option<Driver<'_>> {
    (!name.is_empty()).then_some(Driver { name })
}

/// Returns a secret, or a config with its data.
pub fn value(value: &v1::Value, is_config: bool) -> impl Serialize {
    let spec = value.spec();
    Object {
        id: &value.id,
        version: Version { index: value.version_index },
        created_at: time(value.created_at),
        updated_at: time(value.updated_at),
        spec: Spec {
            name: &spec.name,
            labels: &spec.labels,
            data: is_config.then(|| STANDARD.encode(&value.data)),
            driver: driver(&spec.driver),
            templating: driver(&spec.template_driver),
        },
    }
}

/// Returns the status message for a node that is up but has a problem.
pub fn node_message(node: &v1::Node) -> Option<String> {
    let since = Some(node.engine_silent_since).filter(|since| *since != 0)?;
    Some(format!("the Docker Engine has not responded since {}", time(since)))
}

/// Returns a node as a JSON value, to which callers can add their own fields.
pub fn node(node: &v1::Node) -> Value {
    let mut tree = json!({
        "ID": node.id,
        "Version": { "Index": node.version_index },
        "CreatedAt": time(node.created_at),
        "UpdatedAt": time(node.updated_at),
        "Spec": {
            "Labels": node.labels,
            "Role": node.role().word(),
            "Availability": node.availability().word(),
        },
        "Description": {
            "Hostname": node.hostname,
            "Platform": { "Architecture": node.architecture, "OS": node.os },
            "Resources": { "NanoCPUs": node.nano_cpus, "MemoryBytes": node.memory_bytes },
            "Engine": { "EngineVersion": node.engine_version, "Labels": node.engine_labels },
        },
        "Status": { "State": node.state().word(), "Addr": node.addr },
    });
    if let Some(message) = node_message(node) {
        tree["Status"]["Message"] = message.into();
    }
    if let Some(manager) = &node.manager {
        let reachability = manager.reachability().word();
        tree["ManagerStatus"] =
            json!({ "Leader": manager.leader, "Reachability": reachability, "Addr": manager.addr });
    }
    tree
}
