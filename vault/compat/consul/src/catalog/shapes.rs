//! Consul's JSON for nodes, instances and checks.

use coffer_proto::v1::{CatalogInstance, CatalogNode};
use serde_json::{Value, json};

use crate::DATACENTER;

pub(super) fn node(node: &CatalogNode) -> Value {
    json!({
        "ID": node.id,
        "Node": node.name,
        "Address": node.address,
        "Datacenter": DATACENTER,
        "TaggedAddresses": {},
        "Meta": {},
    })
}

pub(super) fn service(instance: &CatalogInstance) -> Value {
    json!({
        "ID": instance.id,
        "Service": instance.service,
        "Tags": instance.tags,
        "Address": instance.address,
        "Port": instance.port,
        "Meta": instance.meta,
        "Weights": {"Passing": 1, "Warning": 1},
        "EnableTagOverride": false,
    })
}

pub(super) fn catalog_entry(instance: &CatalogInstance) -> Value {
    let node = instance.node.clone().unwrap_or_default();
    json!({
        "ID": node.id,
        "Node": node.name,
        "Address": node.address,
        "Datacenter": DATACENTER,
        "TaggedAddresses": {},
        "NodeMeta": {},
        "ServiceID": instance.id,
        "ServiceName": instance.service,
        "ServiceTags": instance.tags,
        "ServiceAddress": instance.address,
        "ServicePort": instance.port,
        "ServiceMeta": instance.meta,
        "ServiceWeights": {"Passing": 1, "Warning": 1},
        "ServiceEnableTagOverride": false,
    })
}

pub(super) fn health_entry(instance: &CatalogInstance) -> Value {
    let checks: Vec<_> = instance.node.iter().map(node_check).chain(checks(instance)).collect();
    json!({"Node": instance.node.as_ref().map(node), "Service": service(instance), "Checks": checks})
}

/// Reports whether a node is up, under the name that Consul's clients look for.
pub(super) fn node_check(node: &CatalogNode) -> Value {
    json!({
        "Node": node.name,
        "CheckID": "serfHealth",
        "Name": "Serf Health Status",
        "Status": node.status().word(),
        "Notes": "",
        "Output": "",
        "ServiceID": "",
        "ServiceName": "",
        "ServiceTags": [],
        "Type": "",
    })
}

pub(super) fn checks(instance: &CatalogInstance) -> impl Iterator<Item = Value> + Clone {
    instance.checks.iter().map(|check| {
        json!({
            "Node": instance.node.as_ref().map(|node| &node.name),
            "CheckID": check.id,
            "Name": check.name,
            "Status": check.status().word(),
            "Notes": "",
            "Output": "",
            "ServiceID": instance.id,
            "ServiceName": instance.service,
            "ServiceTags": instance.tags,
            "Type": check.kind().word(),
        })
    })
}
