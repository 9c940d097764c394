//! Tracks whether the cluster is reachable. All tabs share one call, which ends after the last tab
//! has closed.

use std::time::Duration;

use coffer_proto::v1::monitor_client::MonitorClient;
use coffer_proto::v1::{MonitorHeartbeat, MonitorRequest};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::cluster::{Channel, Cluster, no_response};
use crate::error::ConsoleError;

/// How long a manager may be silent before pages are marked as stale.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(1_500);
/// How long a manager may be silent or without a majority before the next one is tried.
const FAILOVER_AFTER: Duration = Duration::from_secs(10);
/// The delay after a failed call doubles between these limits, because every call is audited.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(10);
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long the call outlives the last tab, so that following a link does not start a new one.
const LINGER: Duration = Duration::from_secs(5);

const NO_MAJORITY: &str =
    "This manager cannot reach a majority of the managers. To see why, run: coffer status";

/// The state of the connection to the cluster.
#[derive(Clone, Default)]
pub(crate) struct Health {
    /// The number of calls that have failed or been replaced.
    pub(crate) reconnects: u64,
    /// The latest heartbeat, or why there is none. `None` while the first call starts.
    pub(crate) latest: Option<Result<MonitorHeartbeat, ConsoleError>>,
}

impl Health {
    pub(crate) fn heartbeat(&self) -> Option<&MonitorHeartbeat> {
        self.latest.as_ref()?.as_ref().ok()
    }
}

/// The publisher of the connection's health, while any tab is open.
#[derive(Default)]
pub(crate) struct Monitor(Mutex<Option<watch::Sender<Health>>>);

impl Monitor {
    /// Returns the user's name if it is known without a call.
    pub(crate) fn identity(&self) -> Option<String> {
        Some(self.0.lock().as_ref()?.borrow().heartbeat()?.identity.clone())
    }

    /// Waits until no tab is open, and then removes the publisher.
    async fn remove_when_unused(&self, health: &watch::Sender<Health>) {
        loop {
            health.closed().await;
            sleep(LINGER).await;
            if self.0.lock().take_if(|health| health.is_closed()).is_some() {
                return;
            }
        }
    }
}

pub(crate) fn subscribe(cluster: &Cluster) -> watch::Receiver<Health> {
    let mut publisher = cluster.monitor.0.lock();
    if let Some(health) = &*publisher {
        return health.subscribe();
    }
    let cluster = cluster.clone();
    let (health, receiver) = watch::channel(Health::default());
    *publisher = Some(health.clone());
    tokio::spawn(async move {
        loop {
            tokio::select! {
                () = cluster.monitor.remove_when_unused(&health) => return,
                () = wait_for_login_change(&cluster) => health.send_modify(|health| {
                    *health = Health { reconnects: health.reconnects + 1, latest: None };
                }),
                () = stay_connected(&cluster, &health) => {}
            }
        }
    });
    receiver
}

async fn wait_for_login_change(cluster: &Cluster) {
    let before = cluster.environment.logged_in_at();
    while cluster.environment.logged_in_at() == before {
        sleep(LOGIN_CHECK_INTERVAL).await;
    }
}

async fn stay_connected(cluster: &Cluster, health: &watch::Sender<Health>) {
    let mut delay = RETRY_MIN;
    loop {
        let (error, next_delay) = match cluster.channel().await {
            Ok(channel) => {
                let outcome = Box::pin(publish_heartbeats(channel, health, &mut delay)).await;
                (outcome.err().unwrap_or_else(no_response), RETRY_MAX.min(delay * 2))
            }
            Err(error) => (error, RETRY_MIN * 2),
        };
        cluster.disconnect();
        health.send_modify(|health| {
            *health = Health { reconnects: health.reconnects + 1, latest: Some(Err(error.into())) };
        });
        sleep(std::mem::replace(&mut delay, next_delay)).await;
    }
}

/// Publishes the heartbeats of one call. Resets the retry delay once the call works.
async fn publish_heartbeats(
    channel: Channel,
    health: &watch::Sender<Health>,
    delay: &mut Duration,
) -> Result<(), Status> {
    let mut client = MonitorClient::new(channel);
    let response = timeout(FAILOVER_AFTER, client.heartbeats(MonitorRequest {})).await;
    let mut heartbeats = response.map_err(|_| no_response())??.into_inner();

    let mut healthy_at = Instant::now();
    loop {
        let latest = match timeout(SILENCE_MAX, heartbeats.message()).await.ok().transpose()? {
            Some(Some(heartbeat)) if heartbeat.has_majority => Ok(heartbeat),
            Some(Some(_)) => Err(Status::unavailable(NO_MAJORITY)),
            Some(None) => return Ok(()),
            None => Err(no_response()),
        };
        *delay = RETRY_MIN;

        if latest.is_ok() {
            healthy_at = Instant::now();
        } else if healthy_at.elapsed() > FAILOVER_AFTER {
            return latest.map(drop);
        }

        health.send_modify(|health| health.latest = Some(latest.map_err(ConsoleError::from)));
    }
}
