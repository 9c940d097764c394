//! Detects running tasks that cannot reach another service on their network, because networks do
//! not span nodes. The warning is reported as the task's error, because that is the only free-text
//! column in `docker service ps`.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::service::ACROSS_NODES;
use coffer_proto::v1;

/// Sets a warning as the error of each affected task. `networks` maps service IDs to their
/// networks. `engines` lists the nodes that are stock Docker Engines, which have no service
/// networks.
pub(crate) fn add_warnings(
    tasks: &mut [v1::Task],
    networks: &BTreeMap<String, Vec<String>>,
    engines: &BTreeSet<String>,
) {
    // Only a running task can reach others, or be reached.
    let networks_of = |task: &v1::Task| match networks.get(&task.service_id) {
        Some(names) if task.state() == v1::TaskState::Running => names.as_slice(),
        _ => &[],
    };

    // The nodes on which each service is reachable, by network and service.
    let mut reachable: BTreeMap<&String, BTreeMap<String, BTreeSet<String>>> = BTreeMap::new();
    for task in tasks.iter() {
        for network in networks_of(task) {
            let services = reachable.entry(network).or_default();
            let nodes = services.entry(task.service_name.clone()).or_default();
            // A task on an engine cannot be reached. Its service still gets an entry, so that the
            // other tasks are warned about it.
            if !engines.contains(&task.node_id) {
                nodes.insert(task.node_id.clone());
            }
        }
    }

    // Warn each task about the first service that shares a network with it, but not its node.
    // A task that already has an error keeps it.
    for task in tasks.iter_mut().filter(|task| task.error.is_empty()) {
        let services = networks_of(task).iter().filter_map(|network| reachable.get(network));
        let unreachable = services
            .flatten()
            .find(|(name, nodes)| **name != task.service_name && !nodes.contains(&task.node_id));
        let Some((peer, _)) = unreachable else { continue };

        let reason = if engines.contains(&task.node_id) {
            "a Docker Engine that joined as a worker does not support service networks"
        } else {
            "it has no task on this node, and networks do not span nodes"
        };
        task.error =
            format!("cannot reach {peer}: {reason}. If they need to communicate, {ACROSS_NODES}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_warns_when_peer_service_runs_only_elsewhere() {
        let services = [("web", "shop"), ("db", "shop"), ("blog", "other")];
        let services =
            services.map(|(id, network)| (id.to_owned(), vec![network.to_owned()])).into();
        let placements = [
            ("web", "a"),
            ("db", "a"),
            ("web", "b"),
            ("blog", "b"),
            ("web", "engine"),
            ("db", "engine"),
        ];
        let mut tasks = placements.map(|(service, node)| v1::Task {
            service_id: service.to_owned(),
            service_name: service.to_owned(),
            node_id: node.to_owned(),
            state: v1::TaskState::Running.into(),
            ..v1::Task::default()
        });
        add_warnings(&mut tasks, &services, &["engine".to_owned()].into());
        let warnings = tasks.each_ref().map(|task| task.error.split(':').next().unwrap());
        assert_eq!(
            warnings,
            ["", "", "cannot reach db", "", "cannot reach db", "cannot reach web"]
        );
    }
}
