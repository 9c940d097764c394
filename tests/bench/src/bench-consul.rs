//! Benchmarks Consul's KV API on three managers against three Consul servers: writes, how fast a
//! write wakes blocked queries, and what they cost while they wait. Needs `openssl`.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bench::Failure;
use bench::consul::ConsulCluster;
use bench::daemon::{Daemon, sibling_binary};
use bench::engine::Engine;
use bench::figures::{Table, median};
use bench::load::{Client, run_load};
use bench::machine::Meter;
use bench::vault::Servers;
use clap::Parser;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Status;

const PORT: u16 = 23_750;
const VALUE_BYTES: usize = 1_024;
/// The number of keys that each client overwrites in turn.
const KEYS_PER_CLIENT: usize = 16;
/// The time that servers get to finish earlier work before their CPU use is measured.
const SETTLE: Duration = Duration::from_secs(1);

/// Measures Consul's API
#[derive(Parser)]
struct Args {
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 3.0)]
    secs: f64,
    /// Number of alternating rounds; medians are reported
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Number of concurrent writers, each with its own connection
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Number of blocked queries, each with its own connection
    #[arg(long, default_value_t = 1_000)]
    watchers: usize,
    /// Path to cofferd, if it is not in the same directory as this program; coffer must be beside
    /// it
    #[arg(long)]
    cofferd: Option<PathBuf>,
    /// Path to Consul's program
    #[arg(long, default_value = bench::packages::CONSUL)]
    consul: PathBuf,
    /// Directory for temporary files
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Measure only the writes on the leader and the time to wake the watchers
    #[arg(long)]
    brief: bool,
    #[arg(long)]
    json: bool,
}

struct Writer {
    connection: Engine,
    number: usize,
    sent: usize,
}

impl Client for Writer {
    async fn ask(&mut self) -> Result<(), Status> {
        self.sent += 1;
        let path = format!("/kv/bench/{}/{}", self.number, self.sent % KEYS_PER_CLIENT);
        Ok(put(&mut self.connection, &path).await?)
    }
}

fn main() -> Result<(), Failure> {
    let mut args = Args::parse();
    args.dir = args.dir.canonicalize()?;
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let program = args.consul.canonicalize()?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let (_managers, coffer) = start(&args).await?;
        let consul = ConsulCluster::start(&program, &args.dir).await?;
        compare(&args, [&coffer, &consul.servers]).await
    })
}

async fn start(args: &Args) -> Result<(Vec<Daemon>, Servers), Failure> {
    let cofferd = args.cofferd.clone().unwrap_or_else(|| sibling_binary("cofferd"));
    let managers = Daemon::cluster_with_api(&cofferd, &args.dir, 3).await?;
    let run = |line: &str| managers[0].coffer(line);
    run(&format!("cluster update --consul-addr {PORT}"))?;
    let mut coffer = Servers::with_ca(&run("cluster api --ca")?)?;
    coffer.token = run("access token create -qy bench --role developer --names consul/*")?;
    (coffer.addrs, coffer.pids) =
        managers.iter().map(|manager| (format!("{}:{PORT}", manager.ip()), manager.pid())).unzip();
    Ok((managers, coffer))
}

async fn compare(args: &Args, systems: [&Servers; 2]) -> Result<(), Failure> {
    for servers in systems {
        for node in 0..servers.addrs.len() {
            servers.retry(node, "PUT", "/kv/watched", "").await?;
        }
    }
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        rounds.push((measure(args, systems[0]).await?, measure(args, systems[1]).await?));
    }
    let mut table = Table::new(&["measurement", "Coffer", "Consul", "ratio", "target"]);
    let rows = [
        ("writes on the leader (ops/s)", ">= 1, aim 3"),
        ("from a write to the last watcher (ms)", "aim 100 ms"),
        ("writes on all nodes (ops/s)", ">= 1, aim 3"),
        ("CPU without watchers (% of a core)", ""),
        ("CPU while they wait (% of a core)", "as without"),
    ];
    for (row, (label, target)) in rows.into_iter().take(rounds[0].0.len()).enumerate() {
        let coffer = median(rounds.iter().map(|round| round.0[row]));
        let consul = median(rounds.iter().map(|round| round.1[row]));
        table.add_row(vec![
            json!(label),
            json!(coffer),
            json!(consul),
            json!(coffer / consul),
            json!(target),
        ]);
    }
    table.print(args.json);
    Ok(())
}

/// Returns one figure for each row of the table.
async fn measure(args: &Args, servers: &Servers) -> Result<Vec<f64>, Failure> {
    if args.brief {
        let (_, wake_ms) = measure_blocking_queries(args, servers).await?;
        return Ok(vec![measure_writes(args, servers, 1).await?, wake_ms]);
    }
    let idle_cpu = cpu_percent(args, servers).await;
    let (waiting_cpu, wake_ms) = measure_blocking_queries(args, servers).await?;
    Ok(vec![
        measure_writes(args, servers, 1).await?,
        wake_ms,
        measure_writes(args, servers, 3).await?,
        idle_cpu,
        waiting_cpu,
    ])
}

/// Returns the writes per second, with the clients spread across the first `nodes` servers.
async fn measure_writes(args: &Args, servers: &Servers, nodes: usize) -> Result<f64, Failure> {
    let mut writers = Vec::new();
    for number in 0..args.clients {
        let mut writer =
            Writer { connection: servers.connect(number % nodes).await?, number, sent: 0 };
        writer.ask().await?;
        writers.push(writer);
    }
    Ok(run_load(writers, Duration::from_secs_f64(args.secs), &servers.pids, &[]).await?.per_second)
}

/// Blocks queries on one key, across all servers. Returns the CPU use while they wait, and the
/// milliseconds from sending a write until the last of them has the new value.
async fn measure_blocking_queries(args: &Args, servers: &Servers) -> Result<(f64, f64), Failure> {
    let mut watchers = JoinSet::new();
    for number in 0..args.watchers {
        let mut connection = servers.connect(number % servers.addrs.len()).await?;
        let before = connection.call("GET", "/kv/watched", "").await?;
        watchers.spawn(async move {
            let path = format!("/kv/watched?index={}", before[0]["ModifyIndex"]);
            let after = connection.call("GET", &path, "").await?;
            assert_ne!(after[0]["Value"], before[0]["Value"], "a watcher returned too early");
            // Keep the connection, so that closing it does not delay the other watchers.
            io::Result::Ok(connection)
        });
    }
    let waiting_cpu = cpu_percent(args, servers).await;
    let mut writer = servers.connect(0).await?;
    let start = Instant::now();
    put(&mut writer, "/kv/watched").await?;
    let _connections = watchers.join_all().await.into_iter().collect::<io::Result<Vec<_>>>()?;
    Ok((waiting_cpu, start.elapsed().as_secs_f64() * 1e3))
}

async fn cpu_percent(args: &Args, servers: &Servers) -> f64 {
    sleep(SETTLE).await;
    let meter = Meter::start(&servers.pids);
    sleep(Duration::from_secs_f64(args.secs)).await;
    meter.usage().servers.iter().sum::<Duration>().as_secs_f64() * 100.0 / args.secs
}

/// Writes a value that the key has not had before, because an identical write is cheaper.
async fn put(connection: &mut Engine, path: &str) -> io::Result<()> {
    let value = format!("{:0VALUE_BYTES$}", bench::reader::now_ns());
    assert_eq!(connection.call("PUT", path, &value).await?, true);
    Ok(())
}
