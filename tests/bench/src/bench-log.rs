//! Benchmarks durable appends of sealed records to the log, with 1, 8, 64 and 256 callers. The
//! baseline, measured in the same run, is a plain write-and-flush loop on a zero-filled file.

use std::error::Error;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bench::figures::{Latencies, Table, median};
use bench::machine::Meter;
use clap::Parser;
use coffer_os::entropy;
use coffer_storage::dir::RealDir;
use coffer_storage::disk_key::DiskKey;
use coffer_storage::log::{self, LogKey, LogWriter, Position, Record, Submission};
use serde_json::json;
use tokio::runtime::Runtime;

/// The size of the file used for the baseline. Writes wrap around at the end.
const BASELINE_BYTES: u64 = 64 << 20;
/// Each baseline write starts on a new block, as each log batch does.
const BLOCK: u64 = 4096;
/// The number of entries to retain. Older ones are purged, so that segments are recycled as in the
/// daemon.
const RETAINED_ENTRIES: u64 = 65_536;

/// Measures the write-ahead log in isolation.
#[derive(Parser)]
struct Args {
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 2.0)]
    secs: f64,
    /// Number of rounds; the best and median results are reported
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Size of each record, in bytes
    #[arg(long, default_value_t = 1024)]
    size: usize,
    /// Numbers of concurrent callers to test
    #[arg(long, value_delimiter = ',', default_values_t = [1, 8, 64, 256])]
    callers: Vec<usize>,
    /// Number of threads shared by the callers
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Directory for temporary files
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    #[arg(long)]
    json: bool,
}

/// The result of one measurement in one round.
struct Measurement {
    per_second: f64,
    latencies: [f64; 2],
    other_cpu: f64,
}

impl Measurement {
    fn new(mut latencies: Latencies, elapsed: Duration, meter: &Meter) -> Self {
        Self {
            per_second: latencies.count() as f64 / elapsed.as_secs_f64(),
            latencies: latencies.percentiles([0.5, 0.99]),
            other_cpu: meter.usage().other_cpu,
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let args = Args::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(args.threads)
        .enable_all()
        .build()?;
    let dir = args.dir.join(format!("coffer-bench-{}-log", std::process::id()));
    std::fs::create_dir(&dir)?;
    let table = measure(&args, &runtime, &dir);
    std::fs::remove_dir_all(&dir)?;
    table?.print(args.json);
    Ok(())
}

fn measure(args: &Args, runtime: &Runtime, dir: &Path) -> Result<Table, Box<dyn Error>> {
    let baseline_file = create_zeroed_file(&dir.join("bare"))?;
    let mut baseline = Vec::new();
    let mut results: Vec<Vec<Measurement>> = args.callers.iter().map(|_| Vec::new()).collect();
    let secs = Duration::from_secs_f64(args.secs);
    for _ in 0..args.rounds {
        for (callers, rounds) in args.callers.iter().zip(&mut results) {
            baseline.push(measure_baseline(&baseline_file, args.size, secs)?);
            rounds.push(measure_log(runtime, dir, *callers, args.size, secs)?);
        }
    }
    let headings = [
        "measurement",
        "callers",
        "best (ops/s)",
        "median (ops/s)",
        "p50 (us)",
        "p99 (us)",
        "best vs. baseline",
        "median vs. baseline",
        "other CPU (%)",
    ];
    let mut table = Table::new(&headings);
    let baseline_rates =
        (best(&baseline).per_second, median(baseline.iter().map(|round| round.per_second)));
    add_row(&mut table, "baseline: write and flush", 1, &baseline, baseline_rates);
    for (callers, rounds) in args.callers.iter().zip(&results) {
        add_row(&mut table, "log append", *callers, rounds, baseline_rates);
    }
    Ok(table)
}

fn best(rounds: &[Measurement]) -> &Measurement {
    let by_rate = |a: &&Measurement, b: &&Measurement| a.per_second.total_cmp(&b.per_second);
    rounds.iter().max_by(by_rate).expect("at least one round has run")
}

fn add_row(
    table: &mut Table,
    label: &str,
    callers: usize,
    rounds: &[Measurement],
    baseline_rates: (f64, f64),
) {
    let best = best(rounds);
    let median_rate = median(rounds.iter().map(|round| round.per_second));
    let other_cpu = median(rounds.iter().map(|round| round.other_cpu)) * 100.0;
    let [p50, p99] = best.latencies;
    table.add_row(vec![
        json!(label),
        json!(callers),
        json!(best.per_second.round()),
        json!(median_rate.round()),
        json!(p50),
        json!(p99),
        json!(best.per_second / baseline_rates.0),
        json!(median_rate / baseline_rates.1),
        json!(other_cpu),
    ]);
}

/// Creates a zero-filled file with all blocks allocated.
fn create_zeroed_file(path: &Path) -> std::io::Result<File> {
    let file = File::create_new(path)?;
    let zeros = vec![0; 1 << 20];
    for offset in (0..BASELINE_BYTES).step_by(zeros.len()) {
        file.write_all_at(&zeros, offset)?;
    }
    file.sync_all()?;
    Ok(file)
}

fn measure_baseline(file: &File, size: usize, secs: Duration) -> std::io::Result<Measurement> {
    let record = vec![0xa5; size];
    let step = u64::try_from(size).unwrap_or(BLOCK).next_multiple_of(BLOCK);
    let mut latencies = Latencies::default();
    let meter = Meter::start(&[]);
    let start = Instant::now();
    let mut offset = 0;
    while start.elapsed() < secs {
        let sent_at = Instant::now();
        file.write_all_at(&record, offset)?;
        file.sync_data()?;
        latencies.push(sent_at.elapsed());
        offset = (offset + step) % (BASELINE_BYTES - step);
    }
    Ok(Measurement::new(latencies, start.elapsed(), &meter))
}

/// The log writer and the next index, locked together so that entries are submitted in order.
struct Tail {
    writer: LogWriter,
    next: u64,
}

fn measure_log(
    runtime: &Runtime,
    dir: &Path,
    callers: usize,
    size: usize,
    secs: Duration,
) -> Result<Measurement, Box<dyn Error>> {
    let path = dir.join("log");
    std::fs::create_dir(&path)?;
    let disk_key = DiskKey::generate(entropy::fill)?;
    let key = LogKey { context: b"bench".to_vec(), disk_key: Arc::new(disk_key) };
    let on_fault = Box::new(|fault: log::Fault| {
        let cause = fault.source().map_or_else(String::new, ToString::to_string);
        eprintln!("{fault}: {cause}");
        std::process::exit(1);
    });
    let log_dir = Arc::new(RealDir::open(&path)?);
    let salts = Box::new(entropy::random::<32>);
    let (_, writer) = log::open(log_dir, key, log::Options::default(), salts, on_fault)?;
    let tail = Arc::new(Mutex::new(Tail { writer, next: 1 }));
    // Warm up until segments are being recycled.
    runtime.block_on(run_callers(&tail, callers, size, secs.div_f64(4.0)));
    let meter = Meter::start(&[]);
    let start = Instant::now();
    let latencies = runtime.block_on(run_callers(&tail, callers, size, secs));
    let measurement = Measurement::new(latencies, start.elapsed(), &meter);
    drop(tail);
    std::fs::remove_dir_all(&path)?;
    Ok(measurement)
}

/// Runs all callers concurrently, each with one record in flight.
async fn run_callers(
    tail: &Arc<Mutex<Tail>>,
    callers: usize,
    size: usize,
    secs: Duration,
) -> Latencies {
    let end = Instant::now() + secs;
    let callers: Vec<_> =
        (0..callers).map(|_| tokio::spawn(run_caller(Arc::clone(tail), size, end))).collect();
    let mut latencies = Latencies::default();
    for caller in callers {
        latencies.merge(caller.await.expect("the caller task should not panic"));
    }
    latencies
}

async fn run_caller(tail: Arc<Mutex<Tail>>, size: usize, end: Instant) -> Latencies {
    let payload = vec![0xa5; size];
    let mut latencies = Latencies::default();
    loop {
        let sent_at = Instant::now();
        if sent_at >= end {
            return latencies;
        }
        let (sender, flushed) = tokio::sync::oneshot::channel();
        let on_done = Box::new(move |result: std::io::Result<()>| {
            sender.send(result.is_ok()).ok();
        });
        let payload = payload.clone();
        {
            let mut tail = tail.lock().unwrap_or_else(PoisonError::into_inner);
            let index = tail.next;
            let position_at = |index| Position { term: 1, node: 1, index };
            let mut records = vec![Record::Entry(position_at(index), payload)];
            if index.is_multiple_of(RETAINED_ENTRIES) && index > RETAINED_ENTRIES {
                records.push(Record::Purge(position_at(index - RETAINED_ENTRIES)));
            }
            tail.next += 1;
            tail.writer.submit(Submission { records, done: Some(on_done) });
        }
        assert!(flushed.await.unwrap_or(false), "the log failed");
        latencies.push(sent_at.elapsed());
    }
}
