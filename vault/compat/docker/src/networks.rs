//! The subset of `/networks` that services need. A swarm network is only a name, backed by an
//! engine bridge on each node that runs one of its tasks. It exists as long as a service refers to
//! it or it has a placeholder config from `network create`. All other networks belong to the
//! engine.

use std::collections::BTreeMap;

use coffer_core::service::{Attachment, NETWORK_LABEL};
use coffer_core::state::filter::KeyValueFilters;
use coffer_proto::v1;
use coffer_service_spec::request_json::JsonObject;
use futures_util::TryStreamExt as _;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use serde_json::{Value, json};

use crate::calls::{self, rpc};
use crate::http_error::HttpError;
use crate::query::Query;
use crate::response::{HttpResult, created, empty_response, ok};
use crate::{Backend, body, services};

const NO_OVERLAY: &str = "this cluster has no overlay networks: this network is a separate bridge on each node, so its tasks can only reach tasks on the same node";
const NO_ENGINE: &str = "this request needs a Docker Engine, and none is available to you on this node. To create a network for services, use 'docker network create -d overlay'";
/// The label that holds the stack's name on each of its objects.
pub(crate) const STACK: &str = "com.docker.stack.namespace";
const FILTERS: &[&str] = &["label", "name", "id", "driver", "scope", "type", "dangling"];
/// A prefix added to network IDs when a stack's networks are listed. When removing a stack, clients
/// delete these IDs after its services, and therefore its networks, are already gone.
const STACK_ID_PREFIX: &str = "stack.";
/// The name suffix of a network's placeholder config.
const CONFIG_SUFFIX: &str = ".network";

/// A swarm network. Its name is also its ID.
#[derive(Default)]
struct Network {
    labels: BTreeMap<String, String>,
    /// The ID of the network's placeholder config.
    config: Option<String>,
    /// One of the services that use the network.
    used_by: Option<String>,
}

/// Handles requests for swarm networks, and forwards the rest to the engine.
pub(crate) async fn handle(
    backend: &Backend,
    path: &[&str],
    query: &Query,
    request: Request<Incoming>,
) -> HttpResult {
    let method = request.method().clone();
    match (method.as_str(), path) {
        ("GET", [] | [""]) => list(backend, query, request).await,
        ("POST", ["create"]) => {
            let (head, body) = request.into_parts();
            let bytes = body::read_all(body).await?;
            let value = body::parse_json(&head, &bytes)?;
            let fields = JsonObject::from_value(&value)?;

            let is_in_stack = fields.labels("Labels")?.contains_key(STACK);
            let is_for_swarm = is_in_stack
                || fields.text("Driver")? == "overlay"
                || fields.text("Scope")? == "swarm";
            if is_for_swarm {
                return create(backend, fields, is_in_stack).await;
            }

            // The body has been consumed, so rebuild the request for the engine.
            forward(backend, NO_ENGINE, Request::from_parts(head, Full::new(bytes))).await
        }
        // There is nothing to delete, because a stack's network disappears along with its services.
        ("DELETE", [id]) if id.starts_with(STACK_ID_PREFIX) => {
            empty_response(StatusCode::NO_CONTENT)
        }
        // Clients look up every network that a service refers to, so report these predefined
        // networks, which exist on every node.
        ("GET", [name @ ("host" | "bridge" | "none")])
            if query.text("scope") == "swarm" || backend.engine.is_none() =>
        {
            ok(&json!({ "Name": name, "Id": name, "Scope": "swarm", "Driver": name, "Labels": {} }))
        }
        ("GET" | "DELETE", [id]) => {
            let name = id.strip_prefix(STACK_ID_PREFIX).unwrap_or(id);
            match list_best_effort(backend).await?.remove(name) {
                Some(network) if method == "GET" => ok(&to_json(name, name, &network)),
                Some(network) => remove(backend, name, network).await,
                None => forward(backend, &format!("network {id} not found"), request).await,
            }
        }
        _ => forward(backend, NO_ENGINE, request).await,
    }
}

/// Forwards a request to the engine. If there is no engine, fails with the message
/// `no_engine_message`.
async fn forward<B>(backend: &Backend, no_engine_message: &str, request: Request<B>) -> HttpResult
where
    B: hyper::body::Body<Data = hyper::body::Bytes, Error: std::error::Error + Send + Sync>
        + Send
        + 'static,
{
    match &backend.engine {
        Some(engine) => engine.forward(request).await,
        None => Err(HttpError::new(StatusCode::NOT_FOUND, no_engine_message)),
    }
}

/// Lists the swarm networks. If there is an engine, errors are ignored, so that the engine's own
/// networks stay usable while the swarm is unavailable.
async fn list_best_effort(backend: &Backend) -> Result<BTreeMap<String, Network>, HttpError> {
    match fetch_all(backend).await {
        Err(_) if backend.engine.is_some() => Ok(BTreeMap::new()),
        result => result,
    }
}

/// Returns the swarm networks by name: those that services use, and those that were created.
async fn fetch_all(backend: &Backend) -> Result<BTreeMap<String, Network>, HttpError> {
    let mut networks: BTreeMap<String, Network> = BTreeMap::new();
    let mut services = services::stream_all(backend).await?;
    while let Some(service) = services.try_next().await? {
        let stack = service.spec.labels.as_map().get(STACK);
        for Attachment { network: name, .. } in service.spec.task.networks() {
            let network = networks.entry(name.clone()).or_default();
            network.used_by = Some(service.spec.name.to_string());
            // A stack's own networks are named after it, unlike the external ones that it uses.
            if let Some(stack) = stack
                && name.starts_with(&format!("{stack}_"))
            {
                network.labels.insert(STACK.to_owned(), stack.clone());
            }
        }
    }

    // A network that was created outside a stack is recorded as a placeholder config.
    let filters = vec![v1::Filter { key: "label".to_owned(), value: NETWORK_LABEL.to_owned() }];
    let mut request = v1::ListSecretsRequest { filters, plain_only: true, ..Default::default() };
    loop {
        let page = rpc(calls::configs(&backend.calls).list(request.clone())).await?;
        for v1::Secret { id, spec, .. } in page.values {
            let v1::SecretSpec { name, mut labels, .. } = spec.unwrap_or_default();
            let Some(name) = name.strip_suffix(CONFIG_SUFFIX) else { continue };
            labels.remove(NETWORK_LABEL);
            let network = networks.entry(name.to_owned()).or_default();
            network.labels = labels;
            network.config = Some(id);
        }

        if page.next.is_empty() {
            return Ok(networks);
        }
        request.after = page.next;
    }
}

/// Validates a request to create a swarm network, and returns the network's name. Options that a
/// bridge cannot honor are rejected.
fn parse_create_request(fields: JsonObject<'_>) -> Result<String, HttpError> {
    fields.reject_unknown_fields(&[
        "Name",
        "CheckDuplicate",
        "Driver",
        "Scope",
        "Attachable",
        "Labels",
        "Options",
        "IPAM",
        "EnableIPv4",
    ])?;

    let driver = fields.text("Driver")?;
    if !["", "overlay", "bridge"].contains(&driver.as_str()) {
        return Err(HttpError::unsupported(&format!("network driver {driver}")));
    }

    // `encrypted` is safe to accept, because traffic never leaves the node.
    fields.object("Options")?.reject_unknown_fields(&["encrypted"])?;

    // Accept an `IPAM` section only if it asks for nothing but the default driver.
    let ipam = fields.object("IPAM")?;
    let is_default_ipam = ipam.reject_unknown_fields(&["Driver"]).is_ok()
        && ["", "default"].contains(&ipam.text("Driver")?.as_str());
    if !is_default_ipam {
        return Err(HttpError::unsupported("IPAM (network subnets and addresses)"));
    }

    let attachment = Attachment::parse(fields.text("Name")?, Vec::new());
    Ok(attachment.map_err(|error| HttpError::bad_request(error.to_string()))?.network)
}

/// Creates a swarm network. A stack's network needs no placeholder config, because its services are
/// created right afterward.
async fn create(backend: &Backend, fields: JsonObject<'_>, is_in_stack: bool) -> HttpResult {
    let name = parse_create_request(fields)?;
    if !is_in_stack {
        if fetch_all(backend).await?.contains_key(&name) {
            let text = format!("network with name {name} already exists");
            return Err(HttpError::new(StatusCode::CONFLICT, text));
        }

        let mut labels = fields.labels("Labels")?;
        labels.insert(NETWORK_LABEL.to_owned(), name.clone());
        let spec =
            v1::SecretSpec { name: format!("{name}{CONFIG_SUFFIX}"), labels, ..Default::default() };
        let value = format!(
            "Placeholder for network {name}. To remove it, run: docker network rm {name}\n"
        );

        let config = v1::NewValue { spec: Some(spec), value: value.into(), ..Default::default() };
        let request = v1::CreateSecretsRequest { values: vec![config], request_id: Vec::new() };
        rpc(calls::configs(&backend.calls).create(request)).await?;
    }

    created(&json!({ "Id": name, "Warning": NO_OVERLAY }))
}

async fn remove(backend: &Backend, name: &str, network: Network) -> HttpResult {
    if let Some(service) = network.used_by {
        return Err(HttpError::bad_request(format!(
            "network {name} is in use by service {service}"
        )));
    }
    let request = v1::RemoveSecretRequest { reference: network.config.unwrap_or_default() };
    rpc(calls::configs(&backend.calls).remove(request)).await?;
    empty_response(StatusCode::NO_CONTENT)
}

fn to_json(id: &str, name: &str, network: &Network) -> Value {
    json!({ "Name": name, "Id": id, "Scope": "swarm", "Driver": "bridge", "Attachable": true, "Labels": network.labels })
}

fn matches_filters(filters: &KeyValueFilters, name: &str, network: &Network) -> bool {
    let is_dangling = network.used_by.is_none();
    filters.matches_labels("label", &network.labels)
        && filters.matches("name", |part| name.contains(part))
        && filters.matches("id", |start| name.starts_with(start))
        // Also match `overlay`, because scripts filter by the driver they created the network with.
        && filters.matches("driver", |driver| ["bridge", "overlay"].contains(&driver))
        && filters.matches("scope", |scope| scope == "swarm")
        && filters.matches("type", |kind| kind == "custom")
        && filters.matches("dangling", |word| ["true", "1"].contains(&word) == is_dangling)
}

/// Lists the swarm networks and, unless the client asks for a stack's, the engine's own.
async fn list(backend: &Backend, query: &Query, request: Request<Incoming>) -> HttpResult {
    let filters = query.parse_filters(FILTERS)?;
    // Clients select a stack's networks with a filter on its label. That list does not use the
    // engine, so an error from the swarm must not be ignored.
    let is_for_stack = query.text("filters").contains(STACK);
    let networks =
        if is_for_stack { fetch_all(backend).await? } else { list_best_effort(backend).await? };

    let prefix = if is_for_stack { STACK_ID_PREFIX } else { "" };
    let matching =
        networks.iter().filter(|(name, network)| matches_filters(&filters, name, network));
    let mut items: Vec<_> = matching
        .map(|(name, network)| to_json(&format!("{prefix}{name}"), name, network))
        .collect();

    if !is_for_stack && let Some(engine) = &backend.engine {
        // With nothing to add, the engine's response can be passed on as it is.
        if items.is_empty() {
            return engine.forward(request).await;
        }
        let path = request.uri().path_and_query().map_or("/networks", |path| path.as_str());
        let engine_networks = engine.get_json(path).await?;
        for network in engine_networks.as_array().into_iter().flatten() {
            // Skip the bridges that back swarm networks, which are already listed.
            if !network["Labels"][NETWORK_LABEL].is_string() {
                items.push(network.clone());
            }
        }
    }

    ok(&items.into())
}
