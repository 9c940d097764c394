//! Compares write downtime in Coffer and etcd when the leader is killed or stopped gracefully.
//!
//! Clients on the other nodes write continuously, and retry each write after a short timeout. After
//! a kill, we measure from the signal to the next acknowledgment. For a graceful stop, we measure
//! the longest gap between acknowledgments.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bench::daemon::{Daemon, sibling_binary};
use bench::etcd::Etcd;
use bench::failover::{self, FailoverCluster};
use bench::figures::{Table, median};
use bench::probes;
use clap::Parser;
use rustix::process::Signal;
use serde_json::json;

/// Measures leader failover
#[derive(Parser)]
struct Args {
    /// Number of failovers per cluster
    #[arg(long, default_value_t = 50)]
    rounds: usize,
    /// Stop the leader with SIGTERM instead of killing it
    #[arg(long)]
    planned: bool,
    /// Number of managers, and of etcd nodes
    #[arg(long, default_value_t = 3)]
    servers: u16,
    /// Number of clients per node
    #[arg(long, default_value_t = 4)]
    clients: usize,
    /// Path to cofferd, if it is not in the same directory as this program
    #[arg(long)]
    cofferd: Option<PathBuf>,
    /// Path to etcd
    #[arg(long, default_value = bench::packages::ETCD)]
    etcd: PathBuf,
    /// Skip the comparison with etcd
    #[arg(long)]
    alone: bool,
    /// Directory for temporary files
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    #[arg(long)]
    json: bool,
}

fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(measure(&args))
}

async fn measure(args: &Args) -> Result<(), Box<dyn Error>> {
    let cofferd = args.cofferd.clone().unwrap_or_else(|| sibling_binary("cofferd"));
    let dir = std::path::absolute(&args.dir)?;
    let mut managers = Daemon::cluster(&cofferd, &dir, args.servers).await?;
    let mut etcd = match args.alone {
        true => None,
        false => Some(Etcd::start(&args.etcd, &dir, args.servers).await?),
    };
    let mut coffer_gaps = Vec::new();
    let mut etcd_gaps = Vec::new();
    for round in 0..args.rounds {
        coffer_gaps.push(fail_over(args, &mut managers, round).await?);
        if let Some(etcd) = &mut etcd {
            etcd_gaps.push(fail_over(args, etcd, round).await?);
        }
        eprint!("\rround {} of {}", round + 1, args.rounds);
    }
    eprintln!();
    let mut table = Table::new(&["system", "failovers", "best (ms)", "median (ms)", "worst (ms)"]);
    add_row(&mut table, "coffer", &coffer_gaps);
    if etcd.is_some() {
        add_row(&mut table, "etcd TLS", &etcd_gaps);
    }
    table.print(args.json);
    Ok(())
}

/// Triggers one failover, and waits until all nodes are serving again.
async fn fail_over<O: FailoverCluster>(
    args: &Args,
    nodes: &mut O,
    round: usize,
) -> io::Result<Duration> {
    let leader = failover::wait_for_leader(nodes).await?;
    let writers = probes::start(nodes, leader, args.clients, round).await?;
    let signal = if args.planned { Signal::TERM } else { Signal::KILL };
    let stopped_at = writers.wait_until_steady().await?;
    nodes.stop(leader, signal)?;
    let gap = if args.planned {
        writers.longest_gap(stopped_at).await?
    } else {
        writers.time_to_first_write(stopped_at).await?
    };
    drop(writers);
    nodes.start_again(leader).await?;
    probes::wait_until_serving(nodes, round).await?;
    Ok(gap)
}

fn add_row(table: &mut Table, server: &str, gaps: &[Duration]) {
    let ms: Vec<f64> = gaps.iter().map(|gap| gap.as_secs_f64() * 1e3).collect();
    let best = ms.iter().copied().fold(f64::INFINITY, f64::min);
    let worst = ms.iter().copied().fold(0.0, f64::max);
    table.add_row(vec![
        json!(server),
        json!(ms.len()),
        json!(best),
        json!(median(ms)),
        json!(worst),
    ]);
}
