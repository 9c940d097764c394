//! Serves `/v1/catalog` and `/v1/health`.

mod shapes;

use std::collections::BTreeMap;

use axum::http::Method;
use axum::response::Response;
use coffer_proto::bound::MESSAGE_MEMORY_BYTES_MAX;
use coffer_proto::v1::catalog_client::CatalogClient;
use coffer_proto::v1::catalog_instances_request::Scope;
use coffer_proto::v1::{CatalogInstancesRequest, CatalogRequest, CatalogResponse};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::request::ApiRequest;
use crate::{Channel, DATACENTER, response};

/// Serves the read-only paths `catalog/...` and `health/...`.
pub(crate) async fn serve(request: ApiRequest, path: &str) -> Result<Response, Failure> {
    request.require(&Method::GET)?;
    let unfiltered_query = request.read_call(CatalogRequest { blocking: request.blocking()? });

    // The last segment is a name, which keeps any further slashes.
    let segments: Vec<_> = path.splitn(3, '/').collect();
    match segments[..] {
        ["catalog", "datacenters"] => Ok(response::json(&[DATACENTER])),
        ["catalog", "services"] => {
            let catalog = client(&request).services(unfiltered_query).await?.into_inner();
            let services: BTreeMap<_, _> =
                catalog.services.into_iter().map(|service| (service.name, service.tags)).collect();
            Ok(response::with_index_headers(catalog.index, response::json(&services)))
        }
        ["catalog", "nodes"] => {
            let catalog = client(&request).nodes(unfiltered_query).await?.into_inner();
            Ok(list(catalog.index, catalog.nodes.iter().map(shapes::node)))
        }
        [_, "service" | "checks", ""] => Err(Failure::invalid("Missing service name")),
        [_, "node", ""] => Err(Failure::invalid("Missing node name")),
        ["health", "state", ""] => Err(Failure::invalid("Missing check state")),
        ["catalog", "service", name] => {
            let catalog = instances(&request, Some(Scope::Service(name.to_owned()))).await?;
            Ok(list(catalog.index, catalog.instances.iter().map(shapes::catalog_entry)))
        }
        ["catalog", "node", name] => node_services(&request, name).await,
        ["health", "service", name] => {
            let catalog = instances(&request, Some(Scope::Service(name.to_owned()))).await?;
            Ok(list(catalog.index, catalog.instances.iter().map(shapes::health_entry)))
        }
        ["health", "checks", name] => {
            checks(&request, Some(Scope::Service(name.to_owned())), "any").await
        }
        ["health", "node", name] => {
            checks(&request, Some(Scope::Node(name.to_owned())), "any").await
        }
        ["health", "state", state] => checks(&request, None, state).await,
        _ => Err(Failure::unknown_path()),
    }
}

/// Responds with a node and its instances by ID, or with `null` if there is no such node.
async fn node_services(request: &ApiRequest, name: &str) -> Result<Response, Failure> {
    let catalog = instances(request, Some(Scope::Node(name.to_owned()))).await?;

    let mut services = BTreeMap::new();
    for (index, instance) in catalog.instances.iter().enumerate() {
        // Teams on one host may use the same ID. No ID contains a tab.
        let id = &instance.id;
        let key = if services.contains_key(id) { format!("{id}\t{index}") } else { id.clone() };
        services.insert(key, shapes::service(instance));
    }

    let node = catalog.nodes.first().map(shapes::node);
    let body = node.map(|node| json!({"Node": node, "Services": services}));
    Ok(response::with_index_headers(catalog.index, response::json(&body)))
}

fn client(request: &ApiRequest) -> CatalogClient<Channel> {
    CatalogClient::new(request.channel.clone()).max_decoding_message_size(MESSAGE_MEMORY_BYTES_MAX)
}

async fn instances(request: &ApiRequest, scope: Option<Scope>) -> Result<CatalogResponse, Failure> {
    let only_passing = match request.param("passing") {
        Some("" | "1" | "t" | "T" | "true" | "True" | "TRUE") => true,
        None | Some("0" | "f" | "F" | "false" | "False" | "FALSE") => false,
        Some(_) => return Err(Failure::invalid("Invalid value for ?passing: expected a boolean")),
    };
    let tags = request.params("tag").map(str::to_owned).collect();
    let query =
        CatalogInstancesRequest { blocking: request.blocking()?, tags, only_passing, scope };
    Ok(client(request).instances(request.read_call(query)).await?.into_inner())
}

async fn checks(
    request: &ApiRequest,
    scope: Option<Scope>,
    state: &str,
) -> Result<Response, Failure> {
    let is_unscoped = scope.is_none();
    let catalog = instances(request, scope).await?;
    // Traefik reloads only if this list differs, and would miss a change of address or port.
    let node_checks = catalog.nodes.iter().map(shapes::node_check).map(|mut check| {
        if let Some(fields) = check.as_object_mut().filter(|_| is_unscoped) {
            fields.insert("ModifyIndex".to_owned(), catalog.index.into());
        }
        check
    });
    let checks = node_checks.chain(catalog.instances.iter().flat_map(shapes::checks));
    let matches = |check: &Value| check.get("Status").is_some_and(|status| status == state);
    Ok(list(catalog.index, checks.filter(|check| state == "any" || matches(check))))
}

/// Encodes an array one item at a time, because a `Value` takes many times the memory of its text.
fn list(index: u64, items: impl Iterator<Item = Value> + Clone) -> Response {
    struct Array<I>(I);
    impl<I: Iterator<Item = Value> + Clone> Serialize for Array<I> {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_seq(self.0.clone())
        }
    }
    response::with_index_headers(index, response::json(&Array(items)))
}
