//! Compares three Coffer managers with three Docker Swarm managers. It measures durable secret
//! creation on the leader, using small values with 1 and 64 clients, and large values with 4. The
//! two systems alternate within one run, and both start fresh in each round. Needs root, because
//! the Swarm engines run in network namespaces.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bench::creates::Creator;
use bench::daemon::{Daemon, sibling_binary};
use bench::figures::{Table, median};
use bench::load::{Measurement, connection_count, run_load};
use bench::swarm::Swarm;
use bench::{api, rotating};
use clap::Parser;
use serde_json::{Value, json};

/// The client count and value size for each measurement.
const WORKLOADS: [(usize, usize); 3] = [(1, 1_024), (64, 1_024), (4, 500_000)];

/// Compares managers with Docker Swarm.
#[derive(Parser)]
struct Args {
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 2.0)]
    secs: f64,
    /// Number of rounds; the best and median results are reported
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Measure this many password rotations for a running service, instead of secret creation
    #[arg(long)]
    rotations: Option<usize>,
    /// Measure the Docker API instead, using this many secrets for the list benchmark
    #[arg(long)]
    api: Option<usize>,
    /// Number of managers per cluster
    #[arg(long, default_value_t = 3)]
    servers: u16,
    /// Path to cofferd, if it is not in the same directory as this program
    #[arg(long)]
    cofferd: Option<PathBuf>,
    /// Directory with Docker's unpacked Debian packages
    #[arg(long, default_value = bench::packages::ENGINES)]
    engines: PathBuf,
    /// Directory for temporary files
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    #[arg(long)]
    json: bool,
}

/// The results of all rounds for one client count.
#[derive(Default)]
struct Rounds {
    coffer: Vec<Measurement>,
    swarm: Vec<Measurement>,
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
    let engines = std::path::absolute(&args.engines)?;
    if let Some(rotations) = args.rotations {
        return measure_rotation(args, &cofferd, &engines, &dir, rotations).await;
    }
    if let Some(list_size) = args.api {
        let managers = Daemon::cluster(&cofferd, &dir, args.servers).await?;
        let swarm = Swarm::start(&engines, &dir, args.servers).await?;
        let options = api::ApiOptions { secs: args.secs, rounds: args.rounds, list_size };
        api::measure(&options, &managers, &swarm).await?.print(args.json);
        return Ok(());
    }
    let mut rounds: [Rounds; WORKLOADS.len()] = Default::default();
    for round in 0..args.rounds {
        measure_round(args, &cofferd, &engines, &dir, round, &mut rounds).await?;
        eprint!("\rround {} of {}", round + 1, args.rounds);
    }
    eprintln!();
    table(&rounds).print(args.json);
    Ok(())
}

/// Measures password rotation for a running service on both systems.
async fn measure_rotation(
    args: &Args,
    cofferd: &Path,
    engines: &Path,
    dir: &Path,
    rotations: usize,
) -> Result<(), Box<dyn Error>> {
    let managers = Daemon::cluster(cofferd, dir, args.servers).await?;
    let swarm = Swarm::start(engines, dir, args.servers).await?;
    let mut swarm_times = rotating::measure_swarm(&swarm, engines, dir, rotations).await?;
    let mut coffer_times = rotating::measure_coffer(&managers, dir, rotations).await?;
    let quantiles = [0.0, 0.5, 0.99];
    let coffer_times = coffer_times.percentiles(quantiles);
    let swarm_times = swarm_times.percentiles(quantiles);
    let mut table =
        Table::new(&["time until all tasks have the new value", "best", "p50", "p99", "unit"]);
    let ratios = [0, 1, 2].map(|i| swarm_times[i] / coffer_times[i]);
    for (label, values, unit) in [
        ("coffer: secret rotate", coffer_times.map(|us| us / 1e3), "ms"),
        ("swarm: secret create, service update", swarm_times.map(|us| us / 1e3), "ms"),
        ("speedup over swarm", ratios, "x"),
    ] {
        let values = values.map(|value| json!(value));
        table.add_row([vec![json!(label)], values.to_vec(), vec![json!(unit)]].concat());
    }
    table.print(args.json);
    Ok(())
}

async fn measure_round(
    args: &Args,
    cofferd: &Path,
    engines: &Path,
    dir: &Path,
    round: usize,
    rounds: &mut [Rounds],
) -> Result<(), Box<dyn Error>> {
    let managers = Daemon::cluster(cofferd, dir, args.servers).await?;
    let swarm = Swarm::start(engines, dir, args.servers).await?;
    for (results, (clients, value_size)) in rounds.iter_mut().zip(WORKLOADS) {
        // Alternate which of the two systems is measured first.
        for turn in 0..2 {
            if (turn + round).is_multiple_of(2) {
                results
                    .coffer
                    .push(measure_coffer(args, &managers, &swarm, clients, value_size).await?);
            } else {
                results
                    .swarm
                    .push(measure_swarm(args, &swarm, &managers, clients, value_size).await?);
            }
        }
    }
    Ok(())
}

fn pids(managers: &[Daemon]) -> Vec<u32> {
    managers.iter().map(Daemon::pid).collect()
}

async fn measure_coffer(
    args: &Args,
    managers: &[Daemon],
    idle_swarm: &Swarm,
    clients: usize,
    bytes: usize,
) -> Result<Measurement, Box<dyn Error>> {
    let mut channels = Vec::new();
    for _ in 0..connection_count(clients) {
        channels.push(managers[0].connect().await?);
    }
    let client = |number: usize| {
        let channel = channels[number % channels.len()].clone();
        Creator::new(channel, format!("c{clients}-{bytes}-{number}"), 1, bytes)
    };
    let secs = Duration::from_secs_f64(args.secs);
    let clients = (0..clients).map(client).collect();
    Ok(run_load(clients, secs, &pids(managers), &idle_swarm.pids()).await?)
}

async fn measure_swarm(
    args: &Args,
    swarm: &Swarm,
    idle_managers: &[Daemon],
    clients: usize,
    bytes: usize,
) -> Result<Measurement, Box<dyn Error>> {
    let mut creators = Vec::new();
    for number in 0..clients {
        creators.push(swarm.creator(format!("c{clients}-{bytes}-{number}"), bytes).await?);
    }
    let secs = Duration::from_secs_f64(args.secs);
    Ok(run_load(creators, secs, &swarm.pids(), &pids(idle_managers)).await?)
}

fn table(rounds: &[Rounds]) -> Table {
    let mut table = Table::new(&[
        "system",
        "clients",
        "value size (B)",
        "best (secrets/s)",
        "median (secrets/s)",
        "p50 (ms)",
        "p99 (ms)",
        "server CPU per secret (us)",
        "best vs. swarm",
        "median vs. swarm",
        "other CPU (%)",
    ]);
    for (Rounds { coffer, swarm }, workload) in rounds.iter().zip(WORKLOADS) {
        let round_ratios = coffer.iter().zip(swarm).map(|(a, b)| a.per_second / b.per_second);
        let ratios = [best(coffer).per_second / best(swarm).per_second, median(round_ratios)];
        table.add_row(row("coffer", workload, coffer, Some(ratios)));
        table.add_row(row("swarm", workload, swarm, None));
    }
    table
}

fn best(rounds: &[Measurement]) -> &Measurement {
    let by_rate = |a: &&Measurement, b: &&Measurement| a.per_second.total_cmp(&b.per_second);
    rounds.iter().max_by(by_rate).expect("at least one round has run")
}

fn row(
    server: &str,
    (clients, bytes): (usize, usize),
    rounds: &[Measurement],
    ratios: Option<[f64; 2]>,
) -> Vec<Value> {
    let best = best(rounds);
    let [p50, p99] = best.latencies;
    vec![
        json!(server),
        json!(clients),
        json!(bytes),
        json!(best.per_second.round()),
        json!(median(rounds.iter().map(|round| round.per_second)).round()),
        json!(p50 / 1e3),
        json!(p99 / 1e3),
        json!(best.server_us),
        json!(ratios.map(|[best, _]| best)),
        json!(ratios.map(|[_, median]| median)),
        json!(median(rounds.iter().map(|round| round.other_cpu)) * 100.0),
    ]
}
