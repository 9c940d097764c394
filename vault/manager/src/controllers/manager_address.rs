//! Keeps this manager's node record up to date with its address, version and machine details. Raft
//! does not depend on the record, because peers learn a new address from this manager's probes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::node::Node;
use coffer_core::state::command::{Action, ManagerDescription, NodeAction};
use coffer_core::time::Timestamp;
use coffer_os::address;
use coffer_raft::ProposeError;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::manager::{CallError, Manager};

/// The delay between announcement attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The number of probes that may fail to confirm a new address before a warning is logged.
const PROBES: usize = 3;

/// Updates this manager's node record after a restart if its address, version or hostname has
/// changed. An empty address in `configured` keeps the recorded one. Afterward, updates the record
/// whenever the Docker Engine stops or starts responding.
pub async fn announce(
    manager: Arc<Manager>,
    configured: ManagerDescription,
    mut silent_since: watch::Receiver<Option<Timestamp>>,
) {
    let mut has_warned = false;
    while let Some(node) = read_own_record(&manager).await {
        let mut description = configured.clone();
        if description.addr.is_empty() {
            description.addr.clone_from(&node.addr);
        }

        // Record a new address only once a peer has reached this manager there.
        if description.addr != node.addr && !is_reachable(&manager, &description.addr).await {
            if !has_warned {
                warn_of_wrong_address(&manager, &description.addr);
                has_warned = true;
            }
            sleep(RETRY_DELAY).await;
            continue;
        }

        let engine_silent_since = *silent_since.borrow_and_update();
        if let Some(machine) = &mut description.machine {
            machine.engine_silent_since = engine_silent_since;
        }

        if !description.is_recorded_in(&node) {
            let action = Action::Node(NodeAction::DescribeManager(node.id, description));
            if manager.act(action).await.is_err() {
                sleep(RETRY_DELAY).await;
                continue;
            }
        }

        if !wait_for_engine_change(&manager, &mut silent_since).await {
            return;
        }
    }
}

/// Reads this manager's current node record, and retries until that succeeds. Returns `None` if the
/// manager has been removed or is stopping.
async fn read_own_record(manager: &Manager) -> Option<Arc<Node>> {
    loop {
        match manager.read().await {
            Ok(view) => return view.state.node(manager.node_id()).cloned(),
            Err(CallError::Propose(ProposeError::Stopped)) => return None,
            Err(_) => {}
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Waits for the Docker Engine's status to change. Returns `false` if the status can no longer
/// change.
async fn wait_for_engine_change(
    manager: &Manager,
    silent_since: &mut watch::Receiver<Option<Timestamp>>,
) -> bool {
    let mut leadership = manager.consensus().watch_is_leader();
    tokio::select! {
        // This fails immediately on a node without an engine.
        changed = silent_since.changed() => changed.is_ok(),
        // This only completes when consensus stops.
        _ = leadership.wait_for(|_| false) => false,
    }
}

/// Returns whether a peer has confirmed that this manager is reachable at `addr`. If there are no
/// peers, the address is assumed to be correct.
async fn is_reachable(manager: &Manager, addr: &str) -> bool {
    // Probe several times, because a peer verifies a new address in the background and only reports
    // the result in its next reply.
    for _ in 0..PROBES {
        manager.probe_peers().await;
        if manager.peers().is_empty() || manager.probes().is_dialed_at(manager.node_id(), addr) {
            return true;
        }
        sleep(RETRY_DELAY).await;
    }
    false
}

fn warn_of_wrong_address(manager: &Manager, addr: &str) {
    let local_id = manager.node_id();
    match manager.consensus().with_state(|state| state.manager_at(local_id, addr)) {
        Some(other) => tracing::warn!(
            "{addr} is the address of manager {other}. Give each manager its own --advertise-addr"
        ),
        None => tracing::warn!(
            "the other managers cannot reach this manager at {addr}. Check --advertise-addr, and make sure that they can connect to the port"
        ),
    }
}

/// Warns if this manager's recorded address does not belong to any local interface.
pub fn warn_if_address_not_local(manager: &Manager) {
    let view = manager.consensus().view();
    let addr = view.state.node(manager.node_id()).and_then(|node| node.addr.parse().ok());
    if let Some(addr) = addr.filter(|addr: &SocketAddr| !address::is_local(addr.ip())) {
        tracing::warn!(
            %addr,
            "this manager's recorded address does not belong to this machine. If the address has changed, restart the manager with --advertise-addr"
        );
    }
}
