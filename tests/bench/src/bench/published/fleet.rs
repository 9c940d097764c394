//! The time from killing the leader until the last worker has its assignments from the new one.

use std::time::{Duration, Instant};

use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{Setup, report_median};
use crate::Failure;
use crate::agents::Fleet;
use crate::figures::Samples;
use crate::machine::now_ns;
use crate::vault::Cluster as _;

const WORKERS: usize = 1_000;
/// How long the workers get to open their second connections, and to forget their backoff.
const SETTLE_TIME: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(120);

pub async fn measure(setup: &Setup) -> Result<(), Failure> {
    let mut cluster = setup.start_coffer().await?;
    let secret = json!({ "data": { "password": "0" } });
    cluster.servers.post_with_retry(0, "/secret/data/db", secret).await?;

    let manager = &cluster.managers[0];
    manager.coffer(
        "service create -d --name holder --mode global --secret source=secret/db,field=password \
         --constraint node.role==worker -- sleep infinity",
    )?;
    let mut fleet = Fleet::new(&cluster.managers)?;
    timeout(TIMEOUT, fleet.grow_to(manager, WORKERS)).await??;

    sleep(SETTLE_TIME).await;
    let tasks = manager.coffer("service ps -q --filter desired-state=running holder")?;
    if tasks.lines().count() != WORKERS {
        return Err("not every worker has a task".into());
    }

    let mut returns = Samples::default();
    let start = Instant::now();
    loop {
        let leader = cluster.leader().await?;
        let killed_at = Instant::now();
        cluster.kill(leader)?;
        timeout(TIMEOUT, wait_for_return(&fleet)).await?;
        returns.push_ms(killed_at.elapsed());
        if start.elapsed() >= setup.duration() {
            break;
        }

        cluster.start_again(leader).await?;
        sleep(SETTLE_TIME).await;
    }
    report_median("fleet", "coffer", &returns);
    Ok(())
}

async fn wait_for_return(fleet: &Fleet) {
    let lost_at_ns = now_ns();
    while fleet.count_absent_since(lost_at_ns) > 0 {
        sleep(POLL_INTERVAL).await;
    }
}
