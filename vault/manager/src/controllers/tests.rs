//! Tests for the controller driver.

use coffer_core::node::election::ElectionTimeout;
use coffer_os::disk_space::Space;
use coffer_storage::log;

use super::*;
use crate::manager::{ClusterInitOptions, Limits, init_cluster};

/// A controller that fails a given number of times and then succeeds.
struct Failing(u32);

#[derive(Debug, thiserror::Error)]
#[error("not yet")]
struct NotYet;

impl Controller for Failing {
    const NAME: &'static str = "failing";
    const RETRY: Duration = Duration::from_millis(1);
    type Watched = u64;
    type Error = NotYet;

    fn watched(&self, state: &State) -> u64 {
        state.workload_index()
    }

    async fn step(
        &mut self,
        _manager: &Arc<Manager>,
        _view: &View,
        _is_leader: bool,
    ) -> Result<Next, NotYet> {
        match self.0.checked_sub(1) {
            Some(remaining) => self.0 = remaining,
            None => return Ok(Next::Within(Duration::from_mins(1))),
        }
        Err(NotYet)
    }
}

#[tokio::test]
async fn controller_retries_until_success_and_stops_with_consensus() {
    let dir = coffer_testkit::temp_dir();
    let space = Space::watch(dir.path().to_owned()).unwrap();
    let log = log::Options { segment_bytes: 1 << 20, ..log::Options::default() };
    let limits = Limits {
        election_timeout: ElectionTimeout::default(),
        memory_budget: 1 << 20,
        prefix_share: 100,
        space,
        log,
        meters: Arc::default(),
        unlock_command: None,
        audit: coffer_audit::Settings::default(),
    };
    let options = ClusterInitOptions {
        hostname: "h".into(),
        addr: "192.0.2.1:2377".into(),
        ..ClusterInitOptions::default()
    };
    let manager = Arc::new(init_cluster(dir.path(), options, limits).await.unwrap());
    let task = tokio::spawn(run(Failing(3), Arc::clone(&manager)));
    let status = || manager.controllers().all().remove("failing").unwrap_or_default();
    let succeeded = async {
        while status().succeeded_at.is_none() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(30), succeeded).await.unwrap();
    let latest = status();
    assert_eq!((latest.failures, latest.failed.unwrap().1.as_str()), (0, "not yet"));
    assert!(latest.next_at > latest.succeeded_at, "the next run is scheduled");
    manager.consensus().stop().await;
    timeout(Duration::from_secs(30), task).await.expect("the controller should stop").unwrap();
}
