//! The benchmarks in docs/notes/performance.md. Each starts new clusters with default limits, and
//! prints its rows as lines of JSON for `tests/bench/compare`.

pub mod app_starts;
pub mod failover;
pub mod fleet;
pub mod idle;
pub mod rotation;
pub mod writes;

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use crate::Failure;
use crate::figures::Samples;
use crate::openbao::{OpenBaoCluster, Timeouts};
use crate::vault::CofferCluster;

/// What every benchmark needs. All paths are absolute.
#[derive(clap::Args)]
pub struct Setup {
    /// Duration of each measurement, in seconds
    #[arg(long)]
    secs: u64,
    /// Path to cofferd; coffer must be beside it
    #[arg(long)]
    cofferd: PathBuf,
    /// Path to OpenBao's program
    #[arg(long)]
    bao: PathBuf,
    /// Directory with the unpacked packages of Docker Engine and BusyBox
    #[arg(long)]
    docker: PathBuf,
    /// Directory for temporary files
    #[arg(long)]
    dir: PathBuf,
}

impl Setup {
    fn duration(&self) -> Duration {
        Duration::from_secs(self.secs)
    }

    async fn start_coffer(&self) -> Result<CofferCluster, Failure> {
        CofferCluster::start(&self.cofferd, &self.dir).await
    }

    async fn start_openbao(&self, timeouts: Timeouts) -> Result<OpenBaoCluster, Failure> {
        OpenBaoCluster::start(&self.bao, &self.dir, timeouts).await
    }

    /// Prints the rate of a load, with the p99 of its latencies.
    fn report_rate(&self, row: &str, system: &str, latencies: &Samples) {
        report(row, system, latencies.count() as f64 / self.secs as f64, latencies);
    }
}

/// Prints one system's result in a row that `tests/bench/publish` knows.
fn report(row: &str, system: &str, result: f64, samples: &Samples) {
    let line = json!({
        "row": row,
        "system": system,
        "result": result,
        "p99": samples.percentile(99),
        "samples": samples.count(),
    });
    println!("{line}");
}

fn report_median(row: &str, system: &str, samples: &Samples) {
    report(row, system, samples.percentile(50), samples);
}
