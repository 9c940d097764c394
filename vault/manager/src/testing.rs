//! Helpers that create a manager for unit tests.

use std::path::Path;

use coffer_core::id::NodeId;
use coffer_core::node::election::ElectionTimeout;
use coffer_core::node::raft_peer::RaftPeer;
use coffer_core::node::{KeyPin, Node, NodeStatus, Role};
use coffer_core::state::command::{Action, NodeAction};
use coffer_os::disk_space::Space;
use coffer_os::entropy;
use coffer_storage::log;
use coffer_testkit::TestDir;
use futures_util::future::join_all;

use crate::manager::{ClusterInitOptions, Limits, Manager, init_cluster};

/// Returns small resource limits, with a memory budget of 1 MiB.
pub(crate) fn limits(path: &Path) -> Limits {
    let space = Space::watch(path.to_owned()).unwrap();
    let log =
        log::Options { segment_bytes: 256 << 10, batch_bytes: 64 << 10, ..log::Options::default() };
    Limits {
        memory_budget: 1 << 20,
        prefix_share: 100,
        election_timeout: ElectionTimeout::default(),
        space,
        log,
        meters: std::sync::Arc::default(),
        unlock_command: None,
        audit: coffer_audit::Settings::default(),
    }
}

/// Creates a cluster with a single manager.
pub(crate) async fn manager(dir: &TestDir) -> Manager {
    let options = ClusterInitOptions {
        hostname: "h".into(),
        addr: "192.0.2.1:2377".into(),
        ..ClusterInitOptions::default()
    };
    init_cluster(dir.path(), options, limits(dir.path())).await.unwrap()
}

/// Adds the records of workers that are ready, but have no session.
pub(crate) async fn add_workers(manager: &Manager, count: usize) -> Vec<NodeId> {
    let state = manager.consensus().view().state;
    let model = state.node(manager.node_id()).unwrap();

    let admissions = (0..count).map(async |_| {
        let id = NodeId::from_entropy(entropy::random());
        let worker = Node {
            id,
            role: Role::Worker,
            status: NodeStatus::Ready,
            pins: vec![KeyPin(entropy::random())],
            raft_peer: RaftPeer::default(),
            ..Node::clone(model)
        };
        manager.act(Action::Node(NodeAction::Admit(Box::new(worker)))).await.unwrap();
        id
    });
    join_all(admissions).await
}
