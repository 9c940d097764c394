//! The subset of `/networks` that services need. A swarm network is only a name, backed by an
//! engine bridge on each node that runs one of its tasks. It exists as long as a service refers to
//! it or it has a placeholder config from `network create`. All other networks belong to the
//! engine.

use std::collections::BTreeMap;

use coffer_core::service::{Attachment, NETWORK_LABEL};
use coffer_core::state::filter::Pairs;
use coffer_proto::v1;
use coffer_service_spec::given::Given;
use futures_util::TryStreamExt as _;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use serde_json::{Value, json};

use crate::answer::{Answer, created, done, ok};
use crate::calls::{self, ask};
use crate::query::Query;
use crate::refused::Refused;
use crate::{Backend, body, services};

const NO_OVERLAY: &str = "this swarm has no overlay networks: this network is a separate bridge on each node, so its tasks can only reach tasks on the same node";
const NO_ENGINE: &str = "this needs a Docker Engine, and none is available to you on this node. To create a network for services, use 'docker network create -d overlay'";
/// The label that holds the stack's name on each of its objects.
pub(crate) const STACK: &str = "com.docker.stack.namespace";
const FILTERS: &[&str] = &["label", "name", "id", "driver", "scope", "type", "dangling"];
/// A prefix added to IDs only when listing a stack's networks. Clients send these IDs back after
/// the stack is already gone.
const OF_STACK: &str = "stack.";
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
pub(crate) async fn answer(
    backend: &Backend,
    path: &[&str],
    query: &Query,
    request: Request<Incoming>,
) -> Answer {
    let method = request.method().clone();
    match (method.as_str(), path) {
        ("GET", [] | [""]) => list(backend, query, request).await,
        ("POST", ["create"]) => {
            let (head, body) = request.into_parts();
            let bytes = body::all(body).await?;
            let value = body::json(&head, &bytes)?;
            let given = Given::of(&value)?;
            let is_of_stack = given.labels("Labels")?.contains_key(STACK);
            if is_of_stack || given.text("Driver")? == "overlay" || given.text("Scope")? == "swarm"
            {
                return create(backend, given, is_of_stack).await;
            }
            pass(backend, NO_ENGINE, Request::from_parts(head, Full::new(bytes))).await
        }
        // The network disappears along with its stack.
        ("DELETE", [id]) if id.starts_with(OF_STACK) => done(StatusCode::NO_CONTENT),
        // These networks exist on every node. Clients look up each network that they refer to.
        ("GET", [name @ ("host" | "bridge" | "none")])
            if query.text("scope") == "swarm" || backend.engine.is_none() =>
        {
            ok(&json!({ "Name": name, "Id": name, "Scope": "swarm", "Driver": name, "Labels": {} }))
        }
        ("GET" | "DELETE", [id]) => {
            let name = id.strip_prefix(OF_STACK).unwrap_or(id);
            match all_beside_engine(backend).await?.remove(name) {
                Some(network) if method == "GET" => ok(&shown(name, name, &network)),
                Some(network) => remove(backend, name, network).await,
                None => pass(backend, &format!("network {id} not found"), request).await,
            }
        }
        _ => pass(backend, NO_ENGINE, request).await,
    }
}

/// Forwards a request to the engine. If there is no engine, fails with the message `without`.
async fn pass<B>(backend: &Backend, without: &str, request: Request<B>) -> Answer
where
    B: hyper::body::Body<Data = hyper::body::Bytes, Error: std::error::Error + Send + Sync>
        + Send
        + 'static,
{
    match &backend.engine {
        Some(engine) => engine.pass(request).await,
        None => Err(Refused::new(StatusCode::NOT_FOUND, without)),
    }
}

/// Lists the swarm networks. If there is an engine, errors are ignored so that its networks stay
/// usable while the swarm is unavailable.
async fn all_beside_engine(backend: &Backend) -> Result<BTreeMap<String, Network>, Refused> {
    match all(backend).await {
        Err(_) if backend.engine.is_some() => Ok(BTreeMap::new()),
        all => all,
    }
}

async fn all(backend: &Backend) -> Result<BTreeMap<String, Network>, Refused> {
    let mut all: BTreeMap<String, Network> = BTreeMap::new();
    let mut services = services::all(backend).await?;
    while let Some(service) = services.try_next().await? {
        let stack = service.spec.labels.as_map().get(STACK);
        for Attachment { network: name, .. } in service.spec.task.networks() {
            let network = all.entry(name.clone()).or_default();
            network.used_by = Some(service.spec.name.to_string());
            let own = stack.filter(|stack| name.starts_with(&format!("{stack}_")));
            network.labels.extend(own.map(|stack| (STACK.to_owned(), stack.clone())));
        }
    }
    let filters = vec![v1::Filter { key: "label".to_owned(), value: NETWORK_LABEL.to_owned() }];
    let mut after = Some(String::new());
    while let Some(from) = after {
        let request = v1::ListValuesRequest { limit: 0, after: from, filters: filters.clone() };
        let page = ask(calls::configs(&backend.calls).list(request)).await?;
        for v1::Value { id, spec, .. } in page.values {
            let v1::ValueSpec { name, mut labels, .. } = spec.unwrap_or_default();
            let Some(name) = name.strip_suffix(CONFIG_SUFFIX) else { continue };
            labels.remove(NETWORK_LABEL);
            let network = all.entry(name.to_owned()).or_default();
            (network.labels, network.config) = (labels, Some(id));
        }
        after = Some(page.next).filter(|next| !next.is_empty());
    }
    Ok(all)
}

/// Returns the network's name, rejecting any options that a bridge cannot honor.
fn parse_name(given: Given<'_>) -> Result<String, Refused> {
    given.only(&[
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
    let driver = given.text("Driver")?;
    if !["", "overlay", "bridge"].contains(&driver.as_str()) {
        return Err(Refused::unsupported(&format!("network driver {driver}")));
    }
    // `encrypted` is safe to accept, because traffic never leaves the node.
    given.object("Options")?.only(&["encrypted"])?;
    let ipam = given.object("IPAM")?;
    if ipam.only(&["Driver"]).is_err() || !["", "default"].contains(&ipam.text("Driver")?.as_str())
    {
        return Err(Refused::unsupported("IPAM (network subnets and addresses)"));
    }
    let named = Attachment::parse(given.text("Name")?, Vec::new());
    Ok(named.map_err(|error| Refused::bad(error.to_string()))?.network)
}

/// Creates a swarm network. A stack's network needs no placeholder config, because its services are
/// created right afterward.
async fn create(backend: &Backend, given: Given<'_>, is_of_stack: bool) -> Answer {
    let name = parse_name(given)?;
    if !is_of_stack {
        if all(backend).await?.contains_key(&name) {
            let text = format!("network with name {name} already exists");
            return Err(Refused::new(StatusCode::CONFLICT, text));
        }
        let mut labels = given.labels("Labels")?;
        labels.insert(NETWORK_LABEL.to_owned(), name.clone());
        let spec =
            v1::ValueSpec { name: format!("{name}{CONFIG_SUFFIX}"), labels, ..Default::default() };
        let value = format!("Placeholder for network {name}. To remove it, run: docker network rm {name}\n");
        let values = vec![v1::NewValue { spec: Some(spec), value: value.into(), version_limit: 0 }];
        let request = v1::CreateValuesRequest { values, request_id: Vec::new() };
        ask(calls::configs(&backend.calls).create(request)).await?;
    }
    created(&json!({ "Id": name, "Warning": NO_OVERLAY }))
}

async fn remove(backend: &Backend, name: &str, network: Network) -> Answer {
    if let Some(service) = network.used_by {
        return Err(Refused::bad(format!("network {name} is in use by service {service}")));
    }
    let request = v1::RemoveValueRequest { reference: network.config.unwrap_or_default() };
    ask(calls::configs(&backend.calls).remove(request)).await?;
    done(StatusCode::NO_CONTENT)
}

fn shown(id: &str, name: &str, network: &Network) -> Value {
    json!({ "Name": name, "Id": id, "Scope": "swarm", "Driver": "bridge", "Attachable": true, "Labels": network.labels })
}

fn fits(wanted: &Pairs, name: &str, network: &Network) -> bool {
    let is_dangling = network.used_by.is_none();
    wanted.admits_labels("label", &network.labels)
        && wanted.admits("name", |part| name.contains(part))
        && wanted.admits("id", |start| name.starts_with(start))
        // Also match `overlay`, because scripts filter by the driver they created the network with.
        && wanted.admits("driver", |driver| ["bridge", "overlay"].contains(&driver))
        && wanted.admits("scope", |scope| scope == "swarm")
        && wanted.admits("type", |kind| kind == "custom")
        && wanted.admits("dangling", |word| ["true", "1"].contains(&word) == is_dangling)
}

async fn list(backend: &Backend, query: &Query, request: Request<Incoming>) -> Answer {
    let wanted = query.wanted(FILTERS)?;
    let is_for_stack = query.text("filters").contains(STACK);
    let all = if is_for_stack { all(backend).await? } else { all_beside_engine(backend).await? };
    let prefix = if is_for_stack { OF_STACK } else { "" };
    let own = all.iter().filter(|(name, network)| fits(&wanted, name, network));
    let mut listed: Vec<_> =
        own.map(|(name, network)| shown(&format!("{prefix}{name}"), name, network)).collect();
    if let Some(engine) = backend.engine.as_ref().filter(|_| !is_for_stack) {
        if listed.is_empty() {
            return engine.pass(request).await;
        }
        let path = request.uri().path_and_query().map_or("/networks", |path| path.as_str());
        let theirs = engine.ask(path).await?;
        // Skip the bridges that back swarm networks, which are already listed.
        let is_other = |one: &&Value| !one["Labels"][NETWORK_LABEL].is_string();
        listed.extend(theirs.as_array().into_iter().flatten().filter(is_other).cloned());
    }
    ok(&listed.into())
}
