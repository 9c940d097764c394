//! Computes the catalog from tasks and registrations, and maintains its index.

pub(super) mod registrations;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use super::{Stamp, State};
use crate::access::{Kind, Permissions, Verb};
use crate::catalog::registration::Registration;
use crate::catalog::{CatalogNode, Check, CheckKind, Health, Instance, labels, listing};
use crate::id::NodeId;
use crate::labels::Labels;
use crate::name::Folded;
use crate::service::task::{Task, TaskState};
use crate::service::{Network, Port, Service};

/// Where the catalog lists a task, and how healthy it is.
#[derive(PartialEq)]
struct Endpoint {
    node: CatalogNode,
    port: u16,
    status: Health,
}

impl State {
    /// Returns the index of the last entry that changed the catalog. It is never 0.
    pub fn catalog_index(&self) -> u64 {
        self.catalog_index.max(1)
    }

    /// Returns the instances of a service, healthy or not. The name's case is ignored.
    pub fn instances(&self, name: &str) -> Vec<Instance> {
        let name = Folded::of(name);
        match self.services.by_name(&name) {
            Some(service) => self.task_instances(service).collect(),
            None => self.registered_instances(&name),
        }
    }

    /// Returns the addresses of a service's instances that are not critical and have the tag, if
    /// one is given. It is much cheaper than `instances`, because anonymous DNS clients call it.
    pub fn healthy_addresses(&self, name: &str, tag: Option<&str>) -> Vec<SocketAddr> {
        let name = Folded::of(name);
        let Some(service) = self.services.by_name(&name) else {
            // Registered instances count only while no service has their name.
            let healthy = self.registrations().named(&name).filter(|instance| {
                instance.spec.checks.iter().all(|check| check.status != Health::Critical)
                    && tag.is_none_or(|tag| has_tag(&instance.spec.tags, tag))
            });
            return healthy
                .map(|found| SocketAddr::new(found.address(), found.spec.port))
                .collect();
        };

        // All tasks of a service have the same tags.
        if tag.is_some_and(|tag| !has_tag(&labels::tags(&service.spec.labels), tag)) {
            return Vec::new();
        }
        let endpoints = self.tasks.of_service(service.id).filter_map(|task| self.endpoint(task));
        let healthy = endpoints.filter(|endpoint| endpoint.status != Health::Critical);
        healthy.map(|endpoint| SocketAddr::new(endpoint.node.address, endpoint.port)).collect()
    }

    /// Returns the instances of all services that the caller may see.
    pub fn visible_instances(&self, permissions: &Permissions) -> impl Iterator<Item = Instance> {
        let services = permissions.list(Kind::Service, &self.services, None);
        services
            .flat_map(|service| self.task_instances(service))
            .chain(self.visible_registered_instances(permissions))
    }

    /// Returns the tags of each service that has an instance and that the caller may see.
    pub fn catalog_services(
        &self,
        permissions: &Permissions,
    ) -> BTreeMap<String, BTreeSet<String>> {
        let services = permissions.list(Kind::Service, &self.services, None);
        // All tasks of a service have the same tags.
        let tasks = services.filter_map(|service| self.task_instances(service).next());
        let mut instances: Vec<_> =
            tasks.chain(self.visible_registered_instances(permissions)).collect();
        listing::shrink(&mut instances);
        let mut tags_by_service = BTreeMap::<_, BTreeSet<_>>::new();
        for instance in instances {
            tags_by_service
                .entry(instance.service)
                .or_default()
                .extend(instance.tags.iter().cloned());
        }
        tags_by_service
    }

    /// Returns the cluster's nodes in name order, if the caller may see nodes.
    pub fn catalog_nodes(&self, permissions: &Permissions) -> Vec<CatalogNode> {
        if !permissions.may(Verb::See, Kind::Node, "*") {
            return Vec::new();
        }
        let mut nodes: Vec<_> = self.nodes().filter_map(|node| CatalogNode::of(node)).collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        nodes
    }

    /// Finds a node by ID or hostname, ignoring case. Workers report their own hostnames, so a
    /// confirmed one takes precedence, and one that is still ambiguous matches no node.
    pub fn catalog_node(&self, name: &str) -> Option<CatalogNode> {
        if let Some(node) = NodeId::parse(name).ok().and_then(|id| self.node(id)) {
            return CatalogNode::of(node);
        }
        let matching = self.nodes().filter(|node| node.name().eq_ignore_ascii_case(name));
        let (confirmed, others): (Vec<_>, Vec<_>) =
            matching.partition(|node| node.has_confirmed_hostname());
        match (confirmed.as_slice(), others.as_slice()) {
            ([node], _) | ([], [node]) => CatalogNode::of(node),
            _ => None,
        }
    }

    fn visible_registered_instances(
        &self,
        permissions: &Permissions,
    ) -> impl Iterator<Item = Instance> {
        let names = self.registrations().names().filter(|name| {
            self.services.by_name(name).is_none()
                && permissions.may(Verb::See, Kind::Service, name.as_str())
        });
        names.flat_map(|name| self.registered_instances(name))
    }

    fn registered_instances(&self, name: &Folded) -> Vec<Instance> {
        let mut registrations: Vec<_> = self.registrations().named(name).collect();
        registrations.sort_by_key(|&registration| (registration.agent, &registration.spec.id));
        registrations.into_iter().map(|registration| registered_instance(registration)).collect()
    }

    /// Returns an instance for each of the service's tasks that is in the catalog. Its only check
    /// reports the health of the task and its node.
    fn task_instances(&self, service: &Service) -> impl Iterator<Item = Instance> {
        // The instances share the tags, which are parsed only if there is an instance.
        let mut tags = None;
        self.tasks.of_service(service.id).filter_map(move |task| {
            let Endpoint { node, port, status } = self.endpoint(task)?;
            let service_name = service.spec.name.as_str();
            let check = Check {
                id: format!("service:{}", task.id),
                name: format!("Task {}", task.name(service_name)),
                kind: CheckKind::Task,
                status,
            };
            Some(Instance {
                id: task.id.to_string(),
                service: service_name.to_owned(),
                address: node.address,
                node,
                port,
                tags: Arc::clone(tags.get_or_insert_with(|| labels::tags(&service.spec.labels))),
                meta: Labels::default(),
                checks: vec![check],
            })
        })
    }

    /// Returns `None` for a task that is not in the catalog.
    fn endpoint(&self, task: &Task) -> Option<Endpoint> {
        if task.status.state.has_ended() {
            return None;
        }
        let port = listed_port(self.services.get(task.service.object())?, task)?;
        let node = CatalogNode::of(self.node(task.node)?)?;
        let is_running =
            task.status.state == TaskState::Running && task.desired == TaskState::Running;
        let status = Health::passing_if(is_running).max(node.status);
        Some(Endpoint { node, port, status })
    }

    /// Stores a task, and raises the catalog's index if its instance changed.
    pub(super) fn put_task(&mut self, stamp: &Stamp, task: Task) {
        if self.tasks.get(task.id).and_then(|old| self.endpoint(old)) != self.endpoint(&task) {
            self.catalog_index = stamp.index;
        }
        self.track_task(task);
    }

    /// Raises the catalog's index if a service that is being changed has instances.
    pub(super) fn touch_catalog(&mut self, stamp: &Stamp, service: &Service) {
        let is_listed =
            self.tasks.of_service(service.id).any(|task| listed_port(service, task).is_some());
        if is_listed {
            self.catalog_index = stamp.index;
        }
    }

    /// Returns whether a task that gets this desired state keeps running for now, so that clients
    /// of the catalog can stop sending it requests first.
    pub(crate) fn must_drain(&self, task: &Task, desired: TaskState) -> bool {
        // The node's status does not matter, because a node that is down may return at any moment.
        let is_running = task.desired == TaskState::Running && task.status.state == task.desired;
        let is_serving = || is_running && self.endpoint(task).is_some();
        desired != TaskState::KILL && self.drain_ns(task) > 0 && (task.is_draining || is_serving())
    }

    pub(crate) fn drain_ns(&self, task: &Task) -> u64 {
        let is_served = self.cluster().is_some_and(|cluster| cluster.settings.api.has_discovery());
        let service = self.services.get(task.service.object()).filter(|_| is_served);
        service.and_then(|service| labels::drain_ns(&service.spec.labels).ok()).unwrap_or(0)
    }
}

fn has_tag(tags: &[String], tag: &str) -> bool {
    tags.iter().any(|candidate| candidate.eq_ignore_ascii_case(tag))
}

fn registered_instance(registration: &Registration) -> Instance {
    let spec = &registration.spec;
    let checks = spec.checks.iter().map(|check| Check {
        id: check.id.clone(),
        name: check.name.clone(),
        kind: check.kind(),
        status: check.status,
    });
    Instance {
        id: spec.id.clone(),
        service: spec.service.to_string(),
        node: CatalogNode::at(registration.agent),
        address: registration.address(),
        port: spec.port,
        tags: Arc::clone(&spec.tags),
        meta: spec.meta.clone(),
        checks: checks.collect(),
    }
}

/// Returns the port on its node at which a task is listed.
fn listed_port(service: &Service, task: &Task) -> Option<u16> {
    let selected = labels::port(&service.spec.labels).ok()?;
    let Some(image) = &service.task_spec(task.spec_index)?.image else { return selected };
    let ports = &image.options.ports;
    let port = match selected {
        Some(_) if image.options.network == Network::Host => return selected,
        Some(number) => {
            let by_target = ports.iter().find(|port| port.target == number);
            by_target.or_else(|| ports.iter().find(|port| port.published == number))
        }
        None => ports.first(),
    }?;
    if port.published != 0 {
        return Some(port.published);
    }
    let is_same = |other: &&Port| (other.protocol, other.target) == (port.protocol, port.target);
    let reported = task.status.container.as_ref()?.ports.iter().find(is_same)?;
    Some(reported.published).filter(|number| *number != 0)
}
