//! Converts tasks to the format of a stock Docker Engine, which does not understand Coffer's
//! extensions.

mod container;
pub(super) mod templates;

use coffer_core::id::{NodeId, TaskId};
use coffer_core::number::saturate;
use coffer_core::secret::Class;
use coffer_core::service::assignment::Assignment;
use coffer_core::service::{Grant, Health, TaskSpec};
use coffer_manager::client::wire::nanos_to_period;
use coffer_proto::swarmkit;

use super::task_message::{task_to, wire_id};

/// Builds a standard SwarmKit task. Each version of a secret or config becomes a separate object,
/// because an engine assumes that values never change. `registry` holds the image pull credentials
/// in the engine's format.
pub(in crate::api) fn task(
    id: TaskId,
    node: NodeId,
    task: &Assignment,
    registry: Option<String>,
) -> swarmkit::Task {
    let container = task.spec.as_deref().map(|spec| container_spec(spec, task, registry));
    let image = task.spec.as_ref().and_then(|spec| spec.image.as_ref());
    let options = image.map(|image| &image.options);
    swarmkit::Task {
        spec: Some(swarmkit::TaskSpec { container, resources: options.map(container::resources) }),
        node_id: node.to_string(),
        networks: options.map_or_default(container::networks),
        endpoint: options.and_then(container::endpoint),
        log_driver: options.and_then(container::log_driver),
        coffer_spec: Vec::new(),
        coffer_versions: Vec::new(),
        coffer_seen: 0,
        coffer_team: String::new(),
        coffer_volume: None,
        ..task_to(id, task)
    }
}

/// Describes a task's container. `registry` holds the credentials for pulling its image.
fn container_spec(
    spec: &TaskSpec,
    task: &Assignment,
    registry: Option<String>,
) -> swarmkit::ContainerSpec {
    let image = spec.image.as_ref();
    let healthcheck = match &spec.health {
        Some(check) => Some(health(check)),
        None if image.is_some_and(|image| image.options.has_no_health_check) => {
            Some(disabled_health_check())
        }
        // The engine then uses the image's health check.
        None => None,
    };

    let base = swarmkit::ContainerSpec {
        image: image.map_or_default(|image| image.reference.as_str().to_owned()),
        command: image.map_or_default(|image| image.entrypoint.clone()),
        args: spec.command.clone(),
        env: spec.env.clone(),
        dir: if spec.workdir.is_root() { String::new() } else { spec.workdir.as_str().to_owned() },
        user: image.map_or_default(|image| image.user.as_str().to_owned()),
        stop_grace_period: Some(nanos_to_period(spec.stop.grace_ns)),
        secrets: references(spec, task, Class::Secret),
        hostname: spec.hostname.as_ref().map_or_default(|name| name.as_str().to_owned()),
        healthcheck,
        stop_signal: spec.stop.signal.to_string(),
        configs: references(spec, task, Class::Config),
        pull_options: registry.map(|registry_auth| swarmkit::PullOptions { registry_auth }),
        ..swarmkit::ContainerSpec::default()
    };

    match image {
        Some(image) => container::add_options(base, &image.options),
        None => base,
    }
}

/// Lists a task's secrets or configs, in the order of the grants. A grant without a version is
/// still listed, so that the engine reports it as missing.
fn references(spec: &TaskSpec, task: &Assignment, class: Class) -> Vec<swarmkit::ValueReference> {
    let grants = spec.grants.iter().zip(&task.versions);
    let files = grants.filter(|(grant, _)| grant.is_file() && grant.class == class);
    files.map(|(grant, version)| reference(grant, version.unwrap_or(0))).collect()
}

fn reference(grant: &Grant, version: u32) -> swarmkit::ValueReference {
    let key = grant.key(version);
    let owner = |id: Option<u32>| id.unwrap_or(0).to_string();
    let file = swarmkit::FileTarget {
        name: grant.target.as_str().to_owned(),
        uid: owner(grant.uid),
        gid: owner(grant.gid),
        mode: grant.mode,
    };
    swarmkit::ValueReference { id: wire_id(key), name: grant.name.to_string(), file: Some(file) }
}

fn disabled_health_check() -> swarmkit::HealthConfig {
    swarmkit::HealthConfig { test: vec!["NONE".to_owned()], ..Default::default() }
}

fn health(health: &Health) -> swarmkit::HealthConfig {
    let test = ["CMD".to_owned()].into_iter().chain(health.test.iter().cloned());
    swarmkit::HealthConfig {
        test: test.collect(),
        interval: Some(nanos_to_period(health.interval_ns)),
        timeout: Some(nanos_to_period(health.timeout_ns)),
        retries: saturate(health.retries),
        start_period: Some(nanos_to_period(health.start_period_ns)),
        start_interval: Some(nanos_to_period(health.start_interval_ns)),
    }
}
