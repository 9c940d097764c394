//! Compares Coffer with etcd, as single nodes or as clusters. It measures durable 1 KiB creates or
//! reads with 1, 64 and 256 clients. The two systems alternate within one run, and both start fresh
//! in each round. etcd's clients always use TLS, and Coffer's do so only with `--remote`.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bench::creates::{Creator, Reader};
use bench::daemon::{Daemon, sibling_binary};
use bench::etcd::{Etcd, Getter, Putter};
use bench::figures::{Table, median};
use bench::load::{Client, Measurement, connection_count, run_load};
use bench::machine;
use bench::session::Session;
use clap::{Parser, ValueEnum};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tonic::Status;

/// The operation to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// Durable creates on the leader
    Create,
    /// Linearizable reads on the leader
    Read,
    /// Linearizable reads on a follower
    ReadFollower,
}

/// Compares managers with etcd.
#[derive(Parser)]
struct Args {
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 3.0)]
    secs: f64,
    /// Number of rounds; the best and median results are reported
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Size of each value, in bytes
    #[arg(long, default_value_t = 1024)]
    size: usize,
    /// Number of managers, and of etcd nodes
    #[arg(long, default_value_t = 1)]
    servers: u16,
    /// Operation to measure
    #[arg(long, value_enum, default_value_t = Workload::Create)]
    what: Workload,
    /// Numbers of concurrent clients to test
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 256])]
    clients: Vec<usize>,
    /// Number of secrets per request; etcd is skipped if this is more than 1
    #[arg(long, default_value_t = 1)]
    batch: usize,
    /// Call Coffer as a developer over TLS, instead of as root on the Unix socket
    #[arg(long)]
    remote: bool,
    /// Measure the memory after storing this many values, instead of a rate
    #[arg(long)]
    memory: Option<usize>,
    /// Number of client threads
    #[arg(long, default_value_t = 2)]
    threads: usize,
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

/// The results of all rounds for one client count.
struct Measurements {
    clients: usize,
    coffer: Vec<Measurement>,
    etcd: Vec<Measurement>,
}

fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(args.threads)
        .enable_all()
        .build()?;
    runtime.block_on(measure(&args))
}

async fn measure(args: &Args) -> Result<(), Box<dyn Error>> {
    let cofferd = args.cofferd.clone().unwrap_or_else(|| sibling_binary("cofferd"));
    let dir = std::path::absolute(&args.dir)?;
    if let Some(values) = args.memory {
        return measure_memory(args, &cofferd, &dir, values).await;
    }
    let program = (args.batch == 1 && !args.alone).then_some(&args.etcd);
    let new_results =
        |clients: &usize| Measurements { clients: *clients, coffer: vec![], etcd: vec![] };
    let mut results: Vec<Measurements> = args.clients.iter().map(new_results).collect();
    for round in 0..args.rounds {
        let (managers, session) = if args.remote {
            let managers = Daemon::cluster_with_api(&cofferd, &dir, args.servers).await?;
            let session = Session::log_in_as_developer(&managers[0]).await?;
            (managers, Some(session))
        } else {
            (Daemon::cluster(&cofferd, &dir, args.servers).await?, None)
        };
        Reader::new(managers[0].connect().await?, READ).create_config(args.size).await?;
        let etcd = match &program {
            Some(program) => Some(Etcd::start(program, &dir, args.servers).await?),
            None => None,
        };
        let measure_coffer = |clients| {
            measure_coffer_load(args, &managers, session.as_ref(), etcd.as_ref(), clients)
        };
        for measurements in &mut results {
            // Alternate which of the two systems is measured first.
            if round % 2 == 0 {
                measurements.coffer.push(measure_coffer(measurements.clients).await?);
            }
            if let Some(etcd) = &etcd {
                measurements
                    .etcd
                    .push(measure_etcd_load(args, etcd, &managers, measurements.clients).await?);
            }
            if round % 2 == 1 {
                measurements.coffer.push(measure_coffer(measurements.clients).await?);
            }
        }
    }
    table(args, &results).print(args.json);
    Ok(())
}

/// Prints the median node's memory. File pages are left out, because the kernel can evict those of
/// etcd's database.
async fn measure_memory(
    args: &Args,
    cofferd: &Path,
    dir: &Path,
    values: usize,
) -> Result<(), Box<dyn Error>> {
    let managers = Daemon::cluster(cofferd, dir, args.servers).await?;
    let etcd = Etcd::start(&args.etcd, dir, args.servers).await?;
    let median_mib = |pids: Vec<u32>| {
        median(pids.into_iter().map(|pid| machine::memory(pid, "RssAnon") as f64 / 1_048_576.0))
    };
    let mut table = Table::new(&["system", "empty (MiB)", "filled (MiB)"]);
    let empty_mib = median_mib(pids(&managers));
    let wire = managers[0].connect().await?;
    fill(values, |prefix| Creator::new(wire.clone(), prefix, 1, args.size)).await?;
    table.add_row(vec![json!("coffer"), json!(empty_mib), json!(median_mib(pids(&managers)))]);
    let empty_mib = median_mib(etcd.pids());
    let wire = etcd.connect().await?;
    fill(values, |prefix| Putter::new(wire.clone(), prefix, args.size)).await?;
    table.add_row(vec![json!("etcd TLS"), json!(empty_mib), json!(median_mib(etcd.pids()))]);
    table.print(args.json);
    Ok(())
}

async fn fill<C: Client>(values: usize, writer: impl Fn(String) -> C) -> Result<(), Status> {
    const WRITERS: usize = 64;
    let mut tasks = JoinSet::new();
    for number in 0..WRITERS {
        let mut writer = writer(format!("m{number}"));
        tasks.spawn(async move {
            for _ in (number..values).step_by(WRITERS) {
                writer.ask().await?;
            }
            Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

/// The name of the value that the read benchmarks fetch.
const READ: &str = "read";

fn pids(managers: &[Daemon]) -> Vec<u32> {
    managers.iter().map(Daemon::pid).collect()
}

async fn measure_coffer_load(
    args: &Args,
    managers: &[Daemon],
    session: Option<&Session>,
    idle_etcd: Option<&Etcd>,
    clients: usize,
) -> Result<Measurement, Box<dyn Error>> {
    let target = usize::from(args.what == Workload::ReadFollower && managers.len() > 1);
    let mut channels = Vec::new();
    for _ in 0..connection_count(clients) {
        channels.push(match session {
            Some(session) => session.connect(&managers[target].api_addr()).await?,
            None => managers[target].connect().await?,
        });
    }
    let channel = |number: usize| channels[number % channels.len()].clone();
    let idle_pids = idle_etcd.map_or_else(Vec::new, Etcd::pids);
    let secs = Duration::from_secs_f64(args.secs);
    let server_pids = pids(managers);
    Ok(if args.what == Workload::Create {
        let client = |number: usize| {
            let prefix = format!("c{clients}-{number}");
            Creator::new(channel(number), prefix, args.batch, args.size)
        };
        run_load((0..clients).map(client).collect(), secs, &server_pids, &idle_pids).await?
    } else {
        let client = |number: usize| Reader::new(channel(number), READ);
        run_load((0..clients).map(client).collect(), secs, &server_pids, &idle_pids).await?
    })
}

async fn measure_etcd_load(
    args: &Args,
    etcd: &Etcd,
    idle_managers: &[Daemon],
    clients: usize,
) -> Result<Measurement, Box<dyn Error>> {
    let to_follower = args.what == Workload::ReadFollower && idle_managers.len() > 1;
    let mut channels = Vec::new();
    for _ in 0..connection_count(clients) {
        channels.push(match to_follower {
            true => etcd.connect_to_follower().await?,
            false => etcd.connect().await?,
        });
    }
    let channel = |number: usize| channels[number % channels.len()].clone();
    let secs = Duration::from_secs_f64(args.secs);
    let server_pids = etcd.pids();
    let idle_pids = pids(idle_managers);
    Ok(if args.what == Workload::Create {
        let client =
            |number: usize| Putter::new(channel(number), format!("c{clients}-{number}"), args.size);
        run_load((0..clients).map(client).collect(), secs, &server_pids, &idle_pids).await?
    } else {
        Putter::new(channel(0), READ.to_owned(), args.size).put().await?;
        let key = format!("{READ}-0");
        let client = |number: usize| Getter::new(channel(number), &key);
        run_load((0..clients).map(client).collect(), secs, &server_pids, &idle_pids).await?
    })
}

fn table(args: &Args, results: &[Measurements]) -> Table {
    let headings = [
        "system",
        "clients",
        "batch size",
        "best (values/s)",
        "median (values/s)",
        "p50 (ms)",
        "p99 (ms)",
        "server CPU per value (us)",
        "best vs. etcd",
        "median vs. etcd",
        "other CPU (%)",
    ];
    let mut table = Table::new(&headings);
    for measurements in results {
        let Measurements { clients, coffer, etcd } = measurements;
        let ratios = (!etcd.is_empty()).then(|| ratios(coffer, etcd));
        table.add_row(row("coffer", *clients, args.batch, coffer, ratios));
        if !etcd.is_empty() {
            table.add_row(row("etcd TLS", *clients, 1, etcd, None));
        }
    }
    table
}

/// Returns the ratio of the best results, and the median of the per-round ratios.
fn ratios(coffer: &[Measurement], etcd: &[Measurement]) -> [f64; 2] {
    let rounds = coffer.iter().zip(etcd).map(|(coffer, etcd)| coffer.per_second / etcd.per_second);
    [best(coffer).per_second / best(etcd).per_second, median(rounds)]
}

fn best(rounds: &[Measurement]) -> &Measurement {
    let by_rate = |a: &&Measurement, b: &&Measurement| a.per_second.total_cmp(&b.per_second);
    rounds.iter().max_by(by_rate).expect("at least one round has run")
}

fn row(
    server: &str,
    clients: usize,
    batch: usize,
    rounds: &[Measurement],
    ratios: Option<[f64; 2]>,
) -> Vec<Value> {
    let batch_size = batch as f64;
    let best = best(rounds);
    let median_rate = median(rounds.iter().map(|round| round.per_second));
    let other_cpu = median(rounds.iter().map(|round| round.other_cpu)) * 100.0;
    let [p50, p99] = best.latencies;
    vec![
        json!(server),
        json!(clients),
        json!(batch),
        json!((best.per_second * batch_size).round()),
        json!((median_rate * batch_size).round()),
        json!(p50 / 1e3),
        json!(p99 / 1e3),
        json!(best.server_us / batch_size),
        json!(ratios.map(|[best, _]| best)),
        json!(ratios.map(|[_, median]| median)),
        json!(other_cpu),
    ]
}
