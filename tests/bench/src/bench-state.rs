//! Benchmarks one manager with many secrets: creation rate, memory use, restart time, list latency,
//! and write stalls during snapshots. It also times `State::apply` in isolation.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bench::applying;
use bench::creates::Creator;
use bench::daemon::{Daemon, sibling_binary};
use bench::figures::{Latencies, Table};
use bench::machine::Meter;
use bench::wire::Wire;
use clap::Parser;
use coffer_proto::v1::ListSecretsRequest;
use coffer_proto::v1::secrets_client::SecretsClient;
use rustix::process::Signal;
use serde_json::{Value, json};

/// The number of list requests to time.
const PAGES: usize = 500;
/// How long to stay idle before measuring memory.
const SETTLE: Duration = Duration::from_secs(2);
const MIB: f64 = 1_048_576.0;

/// Measures one manager with many secrets.
#[derive(Parser)]
struct Args {
    /// Number of secrets
    #[arg(long, default_value_t = 100_000)]
    secrets: usize,
    /// Size of each value, in bytes
    #[arg(long, default_value_t = 1024)]
    size: usize,
    /// Number of secrets per request
    #[arg(long, default_value_t = 1_000)]
    batch: usize,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 4)]
    clients: usize,
    /// Number of snapshots to wait for while one client creates secrets
    #[arg(long, default_value_t = 2)]
    snapshots: usize,
    /// Maximum time to wait for the snapshots, in seconds
    #[arg(long, default_value_t = 40.0)]
    patience: f64,
    /// Path to cofferd, if it is not in the same directory as this program
    #[arg(long)]
    cofferd: Option<PathBuf>,
    /// Directory for temporary files
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    #[arg(long)]
    json: bool,
}

/// A table of named results.
struct Report(Table);

impl Report {
    fn add(&mut self, label: &str, value: Value, unit: &str) {
        self.0.add_row(vec![json!(label), value, json!(unit)]);
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse();
    let mut report = Report(Table::new(&["measurement", "value", "unit"]));
    let meter = Meter::start(&[]);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(measure(&args, &mut report))?;
    drop(runtime);
    let client_cpu = meter.usage().client;
    let timings = applying::measure(args.secrets, args.size)?;
    let ns = |time: Duration| json!(time.as_nanos());
    report.add("State::apply of a create", ns(timings.alone), "ns");
    report.add("State::apply, publishing a view every 16 entries", ns(timings.published), "ns");
    report.add("longest snapshot pause", ns(timings.pause), "ns");
    report.add("client CPU time", json!(client_cpu.as_secs_f64()), "s");
    report.0.print(args.json);
    Ok(())
}

async fn measure(args: &Args, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let program = args.cofferd.clone().unwrap_or_else(|| sibling_binary("cofferd"));
    let mut manager = Daemon::init(&program, &std::path::absolute(&args.dir)?).await?;
    tokio::time::sleep(SETTLE).await;
    report_memory(report, &manager, "idle");
    let meter = Meter::start(&[manager.pid()]);
    fill(args, &manager, report).await?;
    report.add("CPU used by other processes", json!(meter.usage().other_cpu * 100.0), "%");
    report.add("daemon CPU time", json!(meter.usage().servers[0].as_secs_f64()), "s");
    report_memory(report, &manager, "right after loading");
    tokio::time::sleep(SETTLE).await;
    report_memory(report, &manager, "idle after loading");
    measure_listing(&manager, report).await?;
    for (signal, signal_name) in [(Signal::TERM, "SIGTERM"), (Signal::KILL, "SIGKILL")] {
        let stopping_at = Instant::now();
        manager.restart(signal)?;
        let started = Instant::now();
        let is_full = list(&mut SecretsClient::new(manager.connect().await?)).await?;
        assert!(is_full, "the secrets should survive a restart");
        let name = format!("shutdown after {signal_name}");
        report.add(&name, json!((started - stopping_at).as_secs_f64() * 1e3), "ms");
        let name = format!("startup to first list response after {signal_name}");
        report.add(&name, json!(started.elapsed().as_secs_f64() * 1e3), "ms");
        report_memory(report, &manager, "after restart");
    }
    measure_snapshot_pauses(args, &manager, report).await
}

fn report_memory(report: &mut Report, manager: &Daemon, phase: &str) {
    for (name, label) in [("VmRSS", "resident memory"), ("VmHWM", "peak resident memory")] {
        let mib = manager.memory(name) as f64 / MIB;
        report.add(&format!("{label}, {phase}"), json!(mib), "MiB");
    }
}

async fn fill(args: &Args, manager: &Daemon, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let requests = args.secrets.div_ceil(args.batch);
    let start = Instant::now();
    let mut tasks = Vec::new();
    for number in 0..args.clients {
        let channel = manager.connect().await?;
        let mut creator = Creator::new(channel, format!("s{number}"), args.batch, args.size);
        let share = requests / args.clients + usize::from(number < requests % args.clients);
        tasks.push(tokio::spawn(async move {
            for _ in 0..share {
                creator.create().await?;
            }
            Ok::<_, tonic::Status>(())
        }));
    }
    for task in tasks {
        task.await??;
    }
    let secrets = (requests * args.batch) as f64;
    report.add("secrets created", json!(secrets), "");
    report.add("creation rate", json!(secrets / start.elapsed().as_secs_f64()), "secrets/s");
    Ok(())
}

/// Requests the first page, and returns whether it is full.
async fn list(client: &mut SecretsClient<Wire>) -> Result<bool, tonic::Status> {
    let request = ListSecretsRequest { limit: 100, ..ListSecretsRequest::default() };
    Ok(client.list(request).await?.into_inner().values.len() == 100)
}

async fn measure_listing(manager: &Daemon, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let mut client = SecretsClient::new(manager.connect().await?);
    let mut latencies = Latencies::default();
    for _ in 0..PAGES {
        let sent_at = Instant::now();
        assert!(list(&mut client).await?, "the first page should be full");
        latencies.push(sent_at.elapsed());
    }
    let [p50, p99] = latencies.percentiles([0.5, 0.99]);
    report.add("list first 100 secrets, p50", json!(p50), "us");
    report.add("list first 100 secrets, p99", json!(p99), "us");
    Ok(())
}

/// Returns the name of the newest finished snapshot, and whether another is being written.
fn snapshot_status(dir: &Path) -> (Option<String>, bool) {
    let entries = std::fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok);
    let names: Vec<_> =
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    let finished = names.iter().filter(|name| name.ends_with(".snap")).max().cloned();
    (finished, names.iter().any(|name| name.ends_with(".new")))
}

/// Creates secrets continuously with one client, and separately reports the requests that overlap a
/// snapshot.
async fn measure_snapshot_pauses(
    args: &Args,
    manager: &Daemon,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let dir = manager.state_dir().join("cluster").join("snapshots");
    // Use larger values than usual, so that one client can fill the log.
    let mut creator = Creator::new(manager.connect().await?, "p".to_owned(), 1, 16 * 1024);
    let mut between_snapshots = Latencies::default();
    let mut during_snapshots = Latencies::default();
    let (mut last, _) = snapshot_status(&dir);
    let mut snapshot_count = 0;
    let start = Instant::now();
    while snapshot_count < args.snapshots && start.elapsed().as_secs_f64() < args.patience {
        let (_, was_writing) = snapshot_status(&dir);
        let sent_at = Instant::now();
        creator.create().await?;
        let elapsed = sent_at.elapsed();
        let (newest, is_writing) = snapshot_status(&dir);
        if was_writing || is_writing || newest != last {
            &mut during_snapshots
        } else {
            &mut between_snapshots
        }
        .push(elapsed);
        snapshot_count += usize::from(newest != last);
        last = newest;
    }
    report.add("snapshots taken while creating 16 KiB secrets", json!(snapshot_count), "");
    for (latencies, phase) in
        [(&mut between_snapshots, "between"), (&mut during_snapshots, "during")]
    {
        report.add(&format!("creates {phase} snapshots"), json!(latencies.count()), "");
        let [p50, p99, longest] = latencies.percentiles([0.5, 0.99, 1.0]);
        for (value, name) in [(p50, "p50"), (p99, "p99"), (longest, "max")] {
            report.add(&format!("create latency {phase} snapshots, {name}"), json!(value), "us");
        }
    }
    Ok(())
}
