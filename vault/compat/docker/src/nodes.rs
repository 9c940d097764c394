//! The `/nodes` endpoints.

use std::collections::BTreeMap;

use coffer_proto::v1;
use coffer_service_spec::objects;
use coffer_service_spec::request_json::JsonObject;
use hyper::StatusCode;
use serde_json::Value;

use crate::calls::{self, rpc};
use crate::http_error::HttpError;
use crate::query::Query;
use crate::response::{HttpResult, empty_response, ok};
use crate::{Backend, root_certificate};

const FILTERS: &[&str] = &["id", "name", "label", "node.label", "role", "membership"];

pub(crate) fn parse_availability(text: &str) -> Result<v1::Availability, HttpError> {
    let word = if text.is_empty() { "active" } else { &text.to_lowercase() };
    v1::Availability::from_word(word)
        .ok_or_else(|| HttpError::bad_request(format!("invalid Availability: {text:?}")))
}

fn parse_role(text: &str) -> Result<v1::NodeRole, HttpError> {
    v1::NodeRole::from_word(&text.to_lowercase())
        .ok_or_else(|| HttpError::bad_request(format!("invalid Role: {text:?}")))
}

pub(crate) async fn fetch_all(backend: &Backend) -> Result<v1::ListNodesResponse, HttpError> {
    rpc(calls::nodes(&backend.calls).list(v1::ListNodesRequest {})).await
}

async fn find(backend: &Backend, reference: &str) -> Result<v1::Node, HttpError> {
    let request = v1::InspectNodeRequest { reference: reference.to_owned() };
    let response = rpc(calls::nodes(&backend.calls).inspect(request)).await;
    Ok(response.map_err(HttpError::without_rpc_prefix)?.node.unwrap_or_default())
}

pub(crate) async fn list(backend: &Backend, query: &Query) -> HttpResult {
    let filters = query.parse_filters(FILTERS)?;
    query.require_one_of("role", &["manager", "worker"])?;
    query.require_one_of("membership", &["accepted", "pending"])?;
    let trust = root_certificate::tls_info(backend).await?;
    let is_match = |node: &&v1::Node| {
        filters.matches("id", |id| node.id.starts_with(id))
            && filters.matches("name", |name| node.hostname.starts_with(name))
            && filters.matches("role", |role| role == node.role().word())
            && filters.matches("membership", |membership| membership == "accepted")
            && filters.matches_labels("node.label", &node.labels)
            && filters.matches_labels("label", &node.engine_labels)
    };
    let nodes = fetch_all(backend).await?.nodes;
    ok(&nodes.iter().filter(is_match).map(|node| node_json(node, &trust)).collect())
}

pub(crate) async fn inspect(backend: &Backend, reference: &str) -> HttpResult {
    let node = find(backend, reference).await?;
    ok(&node_json(&node, &root_certificate::tls_info(backend).await?))
}

fn node_json(node: &v1::Node, trust: &Value) -> Value {
    let mut node_json = objects::node(node);
    node_json["Description"]["TLSInfo"] = trust.clone();
    let host = node.addr.rsplit_once(':').map_or(node.addr.as_str(), |(host, _)| host);
    node_json["Status"]["Addr"] = host.into();
    if node.engine_silent_since != 0 {
        // Leave the node's state unchanged, because it can still run command tasks. Append the
        // notice to the engine version instead, which `docker node ls` prints.
        let version = format!("{} (Docker not responding)", node.engine_version);
        node_json["Description"]["Engine"]["EngineVersion"] = version.into();
    }
    // Docker omits fields that are false.
    if let Some(Value::Object(manager)) = node_json.get_mut("ManagerStatus") {
        manager.retain(|_, value| *value != false);
    }
    node_json
}

/// Updates a node. The client sends the full spec, and only the differences are applied.
pub(crate) async fn update(
    backend: &Backend,
    reference: &str,
    query: &Query,
    body: &Value,
) -> HttpResult {
    let expected_version = query.version("node")?;
    let fields = JsonObject::from_value(body)?;
    // This check comes first, so that a name gets a more helpful error than an unknown field.
    if !fields.text("Name")?.is_empty() {
        return Err(HttpError::unsupported("the Name of a node (use a label)"));
    }
    fields.reject_unknown_fields(&["Labels", "Role", "Availability"])?;

    let role = parse_role(&fields.text("Role")?)?;
    let labels = fields.labels("Labels")?;
    let availability = parse_availability(&fields.text("Availability")?)?;

    let node = find(backend, reference).await?;
    let request = v1::UpdateNodeRequest {
        force: false,
        reference: node.id.clone(),
        role: Some(role.into()).filter(|desired| *desired != node.role),
        availability: Some(availability.into()).filter(|desired| *desired != node.availability),
        label_rm: removed_keys(&node.labels, &labels),
        label_add: changed_entries(&node.labels, labels),
        expected: Some(expected_version),
    };

    // A role change waits for Raft, which may take longer than an ordinary call.
    let mut nodes = calls::nodes(&backend.calls);
    calls::long_rpc(async move { nodes.update(request).await }).await?;
    empty_response(StatusCode::OK)
}

fn removed_keys(old: &BTreeMap<String, String>, new: &BTreeMap<String, String>) -> Vec<String> {
    old.keys().filter(|key| !new.contains_key(*key)).cloned().collect()
}

fn changed_entries(
    old: &BTreeMap<String, String>,
    mut new: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    new.retain(|key, value| old.get(key) != Some(value));
    new
}

pub(crate) async fn remove(backend: &Backend, reference: &str, query: &Query) -> HttpResult {
    let reference = find(backend, reference).await?.id;
    let request = v1::RemoveNodeRequest { reference, force: query.flag("force") };
    rpc(calls::nodes(&backend.calls).remove(request)).await?;
    empty_response(StatusCode::OK)
}
