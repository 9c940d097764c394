//! Health, readiness and metrics over plain HTTP, for those who watch this node from this node: the listener
//! takes loopback addresses alone. What it tells is in numbers and IDs; no name and no value.

pub(crate) mod cluster_health;
mod http;
mod page;
mod text;

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use coffer_core::node::probe::{self, Serving as ServingFacts, Standing};
use coffer_manager::Manager;
use coffer_storage::watch::DiskState;
use hyper::StatusCode;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;

use crate::node::{CallError, Daemon};

/// Readiness reads at one time while no leader is known: half of all answers. Further requests are told at once.
const READS_WITHOUT_LEADER_MAX: usize = 8;

/// A metrics address that is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddrError {
    #[error("expected IP:PORT, such as 127.0.0.1:9238")]
    Form,
    #[error(
        "{0} is no loopback address: the metrics are served to this node alone, without a password. Use 127.0.0.1, or [::1]"
    )]
    NotLoopback(SocketAddr),
}

/// The address that was typed: of this node alone.
pub(crate) fn parse_addr(text: &str) -> Result<SocketAddr, AddrError> {
    let addr: SocketAddr = text.parse().map_err(|_| AddrError::Form)?;
    if addr.ip().is_loopback() { Ok(addr) } else { Err(AddrError::NotLoopback(addr)) }
}

/// Being served.
pub struct Serving {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Serving {
    /// Serves a daemon until it is stopped.
    pub fn start(listener: TcpListener, daemon: &Arc<Daemon>) -> Self {
        match listener.local_addr() {
            Ok(at) => tracing::info!(%at, "metrics are served"),
            Err(error) => tracing::warn!(%error, "metrics are served at an unknown address"),
        }
        let (stop, stopped) = oneshot::channel::<()>();
        // A sender that is gone says the same.
        let stopped = async move { drop(stopped.await) };
        let task = tokio::spawn(serve(listener, Arc::downgrade(daemon), stopped));
        Self { stop, task }
    }

    /// Ends it. Afterwards nothing here has a hold on the daemon.
    pub async fn stop(self) {
        drop(self.stop);
        // A panic there was reported where it happened.
        self.task.await.ok();
    }
}

async fn serve(listener: TcpListener, daemon: Weak<Daemon>, stop: impl Future<Output = ()>) {
    let reads = Arc::new(Semaphore::new(READS_WITHOUT_LEADER_MAX));
    let answer = move |path: String| {
        let (daemon, reads) = (daemon.upgrade(), Arc::clone(&reads));
        async move {
            match (daemon, path.as_str()) {
                (None, _) => http::text(StatusCode::SERVICE_UNAVAILABLE, "ending\n"),
                (Some(daemon), "/metrics") => http::metrics(page::page(daemon).await),
                (Some(daemon), "/healthz") => told("alive", &probe::unhealthy(look(&daemon))),
                (Some(daemon), "/readyz") => {
                    let (standing, manager) = (look(&daemon), daemon.manager().ok());
                    // Nobody waits here with a hold on the daemon.
                    drop(daemon);
                    told("ready", &probe::unready(look_closely(standing, manager, &reads).await))
                }
                (Some(_), _) => {
                    http::text(StatusCode::NOT_FOUND, "there are /healthz, /readyz and /metrics\n")
                }
            }
        }
    };
    http::serve(listener, Arc::new(answer), stop).await;
}

fn told(word: &str, reasons: &[String]) -> http::Answer {
    if reasons.is_empty() {
        return http::text(StatusCode::OK, &format!("{word}\n"));
    }
    http::text(StatusCode::SERVICE_UNAVAILABLE, &format!("not {word}: {}\n", reasons.join("; ")))
}

/// What is known at once.
fn look(daemon: &Daemon) -> Standing {
    let manager = match daemon.manager() {
        Ok(manager) => manager,
        Err(CallError::Locked) => return Standing::Locked,
        Err(_) => return Standing::Outside,
    };
    let standing = manager.consensus().standing();
    let disk_hangs_ms = match manager.consensus().disk().state() {
        DiskState::Answers => None,
        DiskState::Hangs { since } => u64::try_from(since.elapsed().as_millis()).ok(),
    };
    let has_leader = standing.leader.is_some() && !standing.has_lost_quorum();
    Standing::Manager(ServingFacts { disk_hangs_ms, has_leader, is_caught_up: false })
}

/// The same, and whether a read goes through.
async fn look_closely(
    standing: Standing,
    manager: Option<Arc<Manager>>,
    reads: &Semaphore,
) -> Standing {
    let (Standing::Manager(serving), Some(manager)) = (standing, manager) else { return standing };
    let permit = reads.try_acquire();
    if permit.is_err() && !serving.has_leader {
        return standing;
    }
    let is_caught_up = manager.can_read().await;
    // Whoever answered for the read leads, whatever was heard of him before.
    let has_leader = serving.has_leader || is_caught_up;
    Standing::Manager(ServingFacts { is_caught_up, has_leader, ..serving })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loopback_address_is_taken() {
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
        let said = parse_addr("0.0.0.0:1").unwrap_err().to_string();
        assert!(said.contains("no loopback address") && said.contains("127.0.0.1"), "{said}");
    }
}
