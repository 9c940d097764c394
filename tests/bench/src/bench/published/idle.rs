//! The CPU time and memory of a cluster that stores secrets and gets no requests.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{Setup, report, report_median};
use crate::Failure;
use crate::figures::Samples;
use crate::machine::{Meter, memory};
use crate::openbao::Timeouts;
use crate::vault::Cluster;

const FOLDERS: usize = 10;
const SECRETS_PER_FOLDER: usize = 100;
/// How long the clusters get to finish the work that the writes caused.
const SETTLE_TIME: Duration = Duration::from_secs(10);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

pub async fn measure(setup: &Setup) -> Result<(), Failure> {
    let coffer = setup.start_coffer().await?;
    let openbao = setup.start_openbao(Timeouts::Default).await?;
    for servers in [&coffer.servers, &openbao.servers] {
        servers.fill(FOLDERS, SECRETS_PER_FOLDER).await?;
    }
    sleep(SETTLE_TIME).await;

    // Idle clusters do not compete for the machine, so they can share the same minute.
    tokio::join!(watch(setup, "coffer", &coffer), watch(setup, "openbao", &openbao));
    Ok(())
}

async fn watch(setup: &Setup, system: &str, cluster: &impl Cluster) {
    let pids = cluster.pids();
    let mut cpu_percents = Samples::default();
    let mut memory_mib = Samples::default();

    let start = Instant::now();
    let whole_run = Meter::start(&pids);
    while start.elapsed() < setup.duration() {
        let meter = Meter::start(&pids);
        sleep(SAMPLE_INTERVAL).await;
        cpu_percents.push(100.0 * meter.cpu_time().div_duration_f64(SAMPLE_INTERVAL));

        let bytes: u64 = pids.iter().map(|pid| memory(*pid, "RssAnon")).sum();
        memory_mib.push(bytes as f64 / f64::from(1 << 20));
    }

    let mean_percent = 100.0 * whole_run.cpu_time().div_duration_f64(start.elapsed());
    report("idle-cpu", system, mean_percent, &cpu_percents);
    report_median("idle-memory", system, &memory_mib);
}
