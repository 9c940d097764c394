//! Which running tasks cannot reach a service that they share a network with: a network ends at its node. `docker service ps` has
//! one column for words, that of errors.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::service::ACROSS_NODES;
use coffer_proto::v1;

/// Says so in the error of each such task. `networks` has those of each service, by its ID.
/// `engines` are the nodes that are stock engines: they have no such networks.
pub(crate) fn warn(
    tasks: &mut [v1::Task],
    networks: &BTreeMap<String, Vec<String>>,
    engines: &BTreeSet<String>,
) {
    let networks_of = |task: &v1::Task| {
        networks
            .get(&task.service_id)
            .filter(|_| task.state() == v1::TaskState::Running)
            .into_iter()
            .flatten()
    };
    // By network and service: the nodes where it is found.
    let mut found: BTreeMap<&String, BTreeMap<String, BTreeSet<String>>> = BTreeMap::new();
    for task in tasks.iter() {
        for network in networks_of(task) {
            let nodes = found.entry(network).or_default().entry(task.service_name.clone());
            nodes
                .or_default()
                .extend(Some(task.node_id.clone()).filter(|id| !engines.contains(id)));
        }
    }
    for task in tasks.iter_mut().filter(|task| task.error.is_empty()) {
        let others = networks_of(task).filter_map(|network| found.get(network)).flatten();
        let mut others = others.filter(|(name, _)| **name != task.service_name);
        let Some((name, _)) = others.find(|(_, nodes)| !nodes.contains(&task.node_id)) else {
            continue;
        };
        let why = if engines.contains(&task.node_id) {
            "a Docker Engine that joined as a worker has no networks of services"
        } else {
            "it has no task on this node, and networks do not span nodes"
        };
        task.error = format!("cannot reach {name}: {why}. If they must talk, {ACROSS_NODES}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_told_of_a_service_of_its_network_that_runs_on_other_nodes_alone() {
        let services = [("web", "shop"), ("db", "shop"), ("blog", "other")];
        let services =
            services.map(|(id, network)| (id.to_owned(), vec![network.to_owned()])).into();
        let places = [
            ("web", "a"),
            ("db", "a"),
            ("web", "b"),
            ("blog", "b"),
            ("web", "engine"),
            ("db", "engine"),
        ];
        let mut tasks = places.map(|(service, node)| v1::Task {
            service_id: service.to_owned(),
            service_name: service.to_owned(),
            node_id: node.to_owned(),
            state: v1::TaskState::Running.into(),
            ..v1::Task::default()
        });
        warn(&mut tasks, &services, &["engine".to_owned()].into());
        let told = tasks.each_ref().map(|task| task.error.split(':').next().unwrap());
        assert_eq!(told, ["", "", "cannot reach db", "", "cannot reach db", "cannot reach web"]);
    }
}
