//! The code that runs on each simulated machine. It starts the daemon, unlocks it, and runs a
//! client.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coffer_agent::Delivery;
use coffer_core::node::election::ElectionTimeout;
use coffer_daemon::node::{Config, Daemon, Inheritance, UnlockError};
use coffer_manager::{Limits, remove_draft};
use coffer_os::disk_space::Space;
use coffer_os::host_port::{HostPort, ResolvedHosts};
use coffer_storage::log;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::clients;
use crate::stage::{lock, random_below, stage};

/// The maximum time that the operator takes to unlock a manager, in milliseconds.
pub const UNLOCK_MS: u64 = 200;

/// Returns a node's hostname in the simulated network.
pub fn host(node: usize) -> String {
    format!("m{node}")
}

/// Runs the node until the simulation crashes it.
pub async fn run_node(node: usize) -> turmoil::Result {
    let machine = &stage().machines[node];
    if machine.is_daemon_down.load(Ordering::Relaxed) {
        return std::future::pending().await;
    }
    match start(node).await {
        Ok(()) => clients::run_client(node).await,
        Err(error) if machine.is_disk_bad.load(Ordering::Relaxed) => {
            stage().record_event(|| format!("failed to start: {error}"));
            machine.has_ended.store(true, Ordering::Relaxed);
        }
        Err(error) => stage().record_violation(format!("node {node} failed to start: {error}")),
    }
    std::future::pending().await
}

/// Returns an error's text with all its causes.
pub fn error_chain(error: impl std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(next) = cause {
        text += &format!(": {next}");
        cause = next.source();
    }
    text
}

async fn start(node: usize) -> Result<(), String> {
    let config = config(node);
    remove_draft(&config.state_dir).map_err(error_chain)?;
    let daemon = Daemon::start(config, Delivery::in_memory()).await.map_err(error_chain)?;
    *lock(&stage().machines[node].process) = Some((Arc::clone(&daemon), Handle::current()));
    stage().record_event(|| "started".to_owned());
    if daemon.is_locked() {
        sleep(Duration::from_millis(random_below(UNLOCK_MS))).await;
        unlock(&daemon).await?;
    }
    Ok(())
}

/// Tries to unlock the daemon with each unlock key that the operator has saved, newest first.
async fn unlock(daemon: &Daemon) -> Result<(), String> {
    let keys = lock(&stage().unlock_keys).clone();
    for key in keys.into_iter().rev() {
        match daemon.unlock(key.into(), None).await {
            Err(UnlockError::WrongKey) => {}
            // The operator made the node leave in the meantime.
            Err(UnlockError::NotInACluster) => return Ok(()),
            result => return result.map_err(error_chain),
        }
    }
    Err("the node is locked with a key that the operator never saw".to_owned())
}

fn config(node: usize) -> Config {
    // Small limits force frequent segment switches and snapshots.
    let log = log::Options { segment_bytes: 96 << 10, batch_bytes: 32 << 10, keep_bytes: 16 << 10 };
    let limits = Limits {
        memory_budget: 64 << 20,
        prefix_share: 100,
        election_timeout: ElectionTimeout::default(),
        space: Space::watch(PathBuf::from("/")).expect("the root directory exists"),
        log,
        meters: Arc::default(),
        unlock_command: None,
        audit: coffer_audit::Settings::default(),
    };
    let addr = stage().addr(node);
    Config {
        task_data_bytes: 1 << 30,
        starts_tasks: true,
        confiner: coffer_runner::Confiner::default(),
        network_pool: coffer_runner::NetworkPool::parse("10.213.0.0/16").unwrap(),
        state_dir: PathBuf::from("/nowhere"),
        run_dir: PathBuf::from("/nowhere"),
        listen: ([0, 0, 0, 0], addr.port()).into(),
        advertise: Some(addr),
        managers: ResolvedHosts::start(manager_addrs(node).into_iter().map(HostPort::Ip)),
        limits,
        is_rootless: false,
        is_dedicated: false,
        engine: None,
        docker_host: None,
        inheritance: Inheritance::default(),
        volumes: None,
        serve_nodes: coffer_daemon::start::serve_nodes,
    }
}

/// Returns a node's `--manager-addr` values. They are needed only between machines that have both
/// changed their address, because only those can lose track of each other.
fn manager_addrs(node: usize) -> Vec<std::net::SocketAddr> {
    let has_moved = |node: usize| stage().machines[node].moves.load(Ordering::Relaxed) > 0;
    let others = stage().nodes().filter(|other| *other != node && has_moved(*other));
    others.filter(|_| has_moved(node)).map(|other| stage().addr(other)).collect()
}
