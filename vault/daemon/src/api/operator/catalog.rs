//! The `Catalog` service.

use coffer_core::access::{Kind, Permissions, RequiredPermission, Verb};
use coffer_core::catalog::{CatalogNode, Health, Instance, listing};
use coffer_core::state::State;
use coffer_proto::v1;
use coffer_proto::v1::catalog_instances_request::Scope;
use tonic::{Request, Response, Status};

use crate::api::Reply;
use crate::api::blocking::Topic;
use crate::api::enums::ToWire as _;
use crate::api::errors::OrStatus as _;
use crate::node::Daemon;

impl v1::catalog_server::Catalog for Daemon {
    async fn services(
        &self,
        request: Request<v1::CatalogRequest>,
    ) -> Reply<v1::CatalogServicesResponse> {
        let blocking = request.get_ref().blocking;
        let index_of = index_for(Kind::Service);
        let (_, view, permissions) =
            self.blocking_view(&request, blocking, Topic::Catalog, index_of).await?;
        let services = view.state.catalog_services(&permissions).into_iter();
        let services = services
            .map(|(name, tags)| v1::CatalogService { name, tags: tags.into_iter().collect() })
            .collect();
        let index = view.state.catalog_index();
        Ok(Response::new(v1::CatalogServicesResponse { index, services }))
    }

    async fn instances(
        &self,
        request: Request<v1::CatalogInstancesRequest>,
    ) -> Reply<v1::CatalogResponse> {
        let query = request.get_ref();
        // Permissions are checked whenever the query wakes, because they can change while it waits.
        let index_of = |state: &State, permissions: &Permissions| match &query.scope {
            Some(Scope::Service(name)) => {
                let required =
                    RequiredPermission::new(Verb::See, Kind::Service, name.to_ascii_lowercase());
                permissions.require(&required).or_status().map(|()| state.catalog_index())
            }
            Some(Scope::Node(_)) => index_for(Kind::Node)(state, permissions),
            None => index_for(Kind::Service)(state, permissions),
        };
        let (_, view, permissions) =
            self.blocking_view(&request, query.blocking, Topic::Catalog, index_of).await?;

        let (nodes, mut instances) = select(&view.state, &permissions, query.scope.as_ref());
        instances.retain(|instance| !query.only_passing || instance.health() == Health::Passing);
        listing::retain_tagged(&mut instances, &query.tags);

        // Make the listing fit in a response: by dropping instances if it is for a single service,
        // and by dropping tags and metadata otherwise.
        if matches!(query.scope, Some(Scope::Service(_))) {
            listing::truncate(&mut instances);
        } else {
            listing::shrink(&mut instances);
        }

        Ok(response(&view.state, nodes, instances))
    }

    async fn nodes(&self, request: Request<v1::CatalogRequest>) -> Reply<v1::CatalogResponse> {
        let blocking = request.get_ref().blocking;
        let index_of = index_for(Kind::Node);
        let (_, view, permissions) =
            self.blocking_view(&request, blocking, Topic::Catalog, index_of).await?;
        Ok(response(&view.state, view.state.catalog_nodes(&permissions), Vec::new()))
    }
}

/// Returns a function that gives the catalog's index to callers who may see objects of this kind.
fn index_for(kind: Kind) -> impl Fn(&State, &Permissions) -> Result<u64, Status> {
    move |state, permissions| {
        permissions.require_some(Verb::See, kind).or_status().map(|()| state.catalog_index())
    }
}

/// Returns the nodes and the instances in a query's scope.
fn select(
    state: &State,
    permissions: &Permissions,
    scope: Option<&Scope>,
) -> (Vec<CatalogNode>, Vec<Instance>) {
    match scope {
        Some(Scope::Service(name)) => (Vec::new(), state.instances(name)),
        Some(Scope::Node(name)) => {
            let node = name.parse().ok().map(CatalogNode::at).or_else(|| state.catalog_node(name));
            let visible = state.visible_instances(permissions);
            let instances: Vec<_> =
                visible.filter(|instance| Some(&instance.node) == node.as_ref()).collect();
            let node = node.filter(|node| node.id.is_some() || !instances.is_empty());
            (node.into_iter().collect(), instances)
        }
        None => (state.catalog_nodes(permissions), state.visible_instances(permissions).collect()),
    }
}

fn response(
    state: &State,
    nodes: Vec<CatalogNode>,
    instances: Vec<Instance>,
) -> Response<v1::CatalogResponse> {
    Response::new(v1::CatalogResponse {
        index: state.catalog_index(),
        nodes: nodes.into_iter().map(encode_node).collect(),
        instances: instances.into_iter().map(encode_instance).collect(),
    })
}

fn encode_node(node: CatalogNode) -> v1::CatalogNode {
    v1::CatalogNode {
        // Traefik tells instances apart by their own ID and their node's, so it must not be empty.
        id: node.id.map_or_else(|| node.name.clone(), |id| id.to_string()),
        name: node.name,
        address: node.address.to_string(),
        status: node.status.to_wire(),
    }
}

fn encode_instance(instance: Instance) -> v1::CatalogInstance {
    let checks = instance.checks.into_iter().map(|check| v1::CatalogCheck {
        id: check.id,
        name: check.name,
        kind: check.kind.to_wire(),
        status: check.status.to_wire(),
    });
    v1::CatalogInstance {
        id: instance.id,
        service: instance.service,
        node: Some(encode_node(instance.node)),
        address: instance.address.to_string(),
        port: instance.port.into(),
        tags: instance.tags.to_vec(),
        meta: instance.meta.as_map().clone(),
        checks: checks.collect(),
    }
}
