//! Serves health, readiness and metrics over plain HTTP, on loopback addresses only. The output
//! contains numbers and IDs, never names or values.

pub(crate) mod cluster_health;
mod http;
pub(crate) mod page;
mod rotation;
mod text;

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use coffer_core::node::probe::{self, ProbeState, ServingStatus as ServingFacts};
use coffer_manager::Manager;
use coffer_storage::watch::DiskState;
use hyper::StatusCode;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;

use crate::node::{CallError, Daemon};

/// The maximum number of readiness checks that may wait for a read while there is no leader. This
/// is half the server's capacity. Further requests get an immediate response.
const READS_WITHOUT_LEADER_MAX: usize = 8;

/// An error from parsing the metrics address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddrError {
    #[error("expected IP:PORT, such as 127.0.0.1:9238")]
    Form,
    #[error(
        "{0} is not a loopback address: metrics are unauthenticated, so they are only served locally. Use 127.0.0.1 or [::1], or scrape /metrics on the API port with a token"
    )]
    NotLoopback(SocketAddr),
}

/// Parses the metrics address, which must be a loopback address.
pub(crate) fn parse_addr(text: &str) -> Result<SocketAddr, AddrError> {
    let addr: SocketAddr = text.parse().map_err(|_| AddrError::Form)?;
    if addr.ip().is_loopback() { Ok(addr) } else { Err(AddrError::NotLoopback(addr)) }
}

/// A running metrics server.
pub struct MetricsServer {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl MetricsServer {
    /// Starts serving a daemon's metrics.
    pub fn start(listener: TcpListener, daemon: &Arc<Daemon>) -> Self {
        match listener.local_addr() {
            Ok(addr) => tracing::info!(at = %addr, "serving metrics"),
            Err(error) => tracing::warn!(%error, "serving metrics at an unknown address"),
        }
        let (stop, stopped) = oneshot::channel::<()>();
        // Dropping the sender also stops the server.
        let stopped = async move { drop(stopped.await) };
        let task = tokio::spawn(serve(listener, Arc::downgrade(daemon), stopped));
        Self { stop, task }
    }

    /// Stops the server, which then holds no references to the daemon.
    pub async fn stop(self) {
        drop(self.stop);
        // If the task panicked, the panic has already been reported.
        self.task.await.ok();
    }
}

async fn serve(listener: TcpListener, daemon: Weak<Daemon>, stop: impl Future<Output = ()>) {
    let reads = Arc::new(Semaphore::new(READS_WITHOUT_LEADER_MAX));
    let handler = move |path| respond(daemon.upgrade(), path, Arc::clone(&reads));
    http::serve(listener, Arc::new(handler), stop).await;
}

async fn respond(
    daemon: Option<Arc<Daemon>>,
    path: String,
    reads: Arc<Semaphore>,
) -> http::TextResponse {
    let Some(daemon) = daemon else {
        return http::text(StatusCode::SERVICE_UNAVAILABLE, "shutting down\n");
    };

    match path.as_str() {
        "/metrics" => http::metrics(page::render_page(daemon).await),
        "/healthz" => probe_response("alive", &probe::liveness_problems(local_status(&daemon))),
        "/readyz" => {
            let local = local_status(&daemon);
            let manager = daemon.manager().ok();
            // Drop the reference before waiting, so that this request does not delay the daemon's
            // shutdown.
            drop(daemon);

            let status = status_with_read(local, manager, &reads).await;
            probe_response("ready", &probe::readiness_problems(status))
        }
        _ => http::text(StatusCode::NOT_FOUND, "not found: try /healthz, /readyz or /metrics\n"),
    }
}

fn probe_response(state: &str, reasons: &[String]) -> http::TextResponse {
    if reasons.is_empty() {
        return http::text(StatusCode::OK, &format!("{state}\n"));
    }
    http::text(StatusCode::SERVICE_UNAVAILABLE, &format!("not {state}: {}\n", reasons.join("; ")))
}

/// Returns the node's status from local information only, without waiting for other managers.
fn local_status(daemon: &Daemon) -> ProbeState {
    let manager = match daemon.manager() {
        Ok(manager) => manager,
        Err(CallError::Locked) => return ProbeState::Locked,
        Err(_) => return ProbeState::NoCluster,
    };
    let status = manager.consensus().raft_status();
    let disk_stalled_ms = match manager.consensus().disk().state() {
        DiskState::Responsive => None,
        DiskState::Hangs { since } => u64::try_from(since.elapsed().as_millis()).ok(),
    };
    let has_leader = status.leader.is_some() && !status.has_lost_quorum();
    ProbeState::Manager(ServingFacts { disk_stalled_ms, has_leader, is_caught_up: false })
}

/// Refines the status by checking whether a linearizable read succeeds.
async fn status_with_read(
    status: ProbeState,
    manager: Option<Arc<Manager>>,
    reads: &Semaphore,
) -> ProbeState {
    let (ProbeState::Manager(facts), Some(manager)) = (status, manager) else {
        return status;
    };
    let permit = reads.try_acquire();
    if permit.is_err() && !facts.has_leader {
        return status;
    }
    let is_caught_up = manager.can_read().await;
    // A successful read proves that there is a leader, whatever the earlier status said.
    let has_leader = facts.has_leader || is_caught_up;
    ProbeState::Manager(ServingFacts { is_caught_up, has_leader, ..facts })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_are_accepted() {
        for (text, expected) in [
            ("127.0.0.1:9238", true),
            ("127.1.2.3:0", true),
            ("[::1]:9238", true),
            ("0.0.0.0:9238", false),
            ("[::]:9238", false),
            ("10.0.0.1:9238", false),
            ("[::ffff:10.0.0.1]:1", false),
        ] {
            let parsed = parse_addr(text);
            assert_eq!(parsed.is_ok(), expected, "{text}: {parsed:?}");
        }
        assert_eq!(parse_addr("9238"), Err(AddrError::Form));
        let message = parse_addr("0.0.0.0:1").unwrap_err().to_string();
        assert!(
            message.contains("not a loopback address") && message.contains("127.0.0.1"),
            "{message}"
        );
    }
}
