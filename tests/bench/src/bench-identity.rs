//! Benchmarks the PKI: certificate signing compared with raw signatures, issuance in a
//! three-manager cluster, and full handshakes compared with plain rustls.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bench::daemon::{Daemon, sibling_binary};
use bench::figures::{Table, median};
use bench::nodes::{self, Client};
use bench::{Failure, handshakes, machine, signing};
use clap::Parser;
use serde_json::{Value, json};

/// Measures certificate issuance and TLS handshakes
#[derive(Parser)]
struct Args {
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 2.0)]
    secs: f64,
    /// Number of rounds; the best and median results are reported
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Number of managers
    #[arg(long, default_value_t = 3)]
    servers: u16,
    /// Number of connected nodes, and of concurrent handshake clients
    #[arg(long, default_value_t = 64)]
    nodes: usize,
    /// Number of client threads
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Path to cofferd, if it is not in the same directory as this program
    #[arg(long)]
    cofferd: Option<PathBuf>,
    /// Directory for temporary files
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    #[arg(long)]
    json: bool,
    /// Run a plain TLS server with the keys from this file (used internally)
    #[arg(long, hide = true)]
    bare: Option<PathBuf>,
}

fn main() -> Result<(), Failure> {
    let args = Args::parse();
    if let Some(file) = &args.bare {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        return runtime.block_on(handshakes::serve(file));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(args.threads)
        .enable_all()
        .build()?;
    let table = runtime.block_on(measure(&args))?;
    table.print(args.json);
    Ok(())
}

/// The results of one measurement in each round.
#[derive(Default)]
struct Measurement(Vec<f64>);

impl Measurement {
    fn best(&self) -> f64 {
        self.0.iter().copied().fold(0.0, f64::max)
    }

    fn median(&self) -> f64 {
        median(self.0.iter().copied())
    }

    fn row(&self, label: &str, baseline: Option<&Self>) -> Vec<Value> {
        let ratio = |rate: f64, statistic: fn(&Self) -> f64| {
            baseline.map(|baseline| rate / statistic(baseline))
        };
        vec![
            json!(label),
            json!(self.best()),
            json!(self.median()),
            json!(ratio(self.best(), Self::best)),
            json!(ratio(self.median(), Self::median)),
        ]
    }
}

async fn measure(args: &Args) -> Result<Table, Failure> {
    let secs = Duration::from_secs_f64(args.secs);
    let headings = [
        "measurement",
        "best (ops/s)",
        "median (ops/s)",
        "best vs. baseline",
        "median vs. baseline",
    ];
    let mut table = Table::new(&headings);

    let [mut coffer, mut with_parsing, mut bare] = [const { Measurement(Vec::new()) }; 3];
    for _ in 0..args.rounds {
        let rates = tokio::task::spawn_blocking(move || signing::measure(secs)).await??;
        coffer.0.push(rates.certificates);
        with_parsing.0.push(rates.opened);
        bare.0.push(rates.bare);
    }
    table.add_row(coffer.row("sign a CSR, one thread", Some(&bare)));
    table.add_row(with_parsing.row("sign a CSR, parsing the root key each time", Some(&bare)));
    table.add_row(bare.row("baseline: one verification and one signature", None));

    let program = args.cofferd.clone().unwrap_or_else(|| sibling_binary("cofferd"));
    let managers = Daemon::cluster(&program, &args.dir, args.servers).await?;
    let fleet = nodes::join(&managers, args.nodes).await?;
    let mut issued = Measurement::default();
    let mut cpu_us = Vec::new();
    for _ in 0..args.rounds {
        let fresh = nodes::join(&managers, args.nodes).await?;
        let start = Instant::now();
        let meter = machine::Meter::start(&managers.iter().map(Daemon::pid).collect::<Vec<_>>());
        let renewed = nodes::renew(&fresh, secs).await?;
        issued.0.push(renewed as f64 / start.elapsed().as_secs_f64());
        let server_cpu: Duration = meter.usage().servers.iter().sum();
        cpu_us.push(server_cpu.as_secs_f64() * 1e6 / (renewed as f64).max(1.0));
    }
    let label = format!("certificate renewals, {} managers, {} nodes", args.servers, args.nodes);
    table.add_row(issued.row(&label, None));
    table.add_row(vec![
        json!("total manager CPU per certificate (us)"),
        json!(null),
        json!(median(cpu_us)),
        json!(null),
        json!(null),
    ]);
    let mut join_latencies = fleet.joins;
    let [median_us, max_us] = join_latencies.percentiles([0.5, 1.0]);
    table.add_row(vec![
        json!("join latency (ms): median, maximum"),
        json!(median_us / 1e3),
        json!(max_us / 1e3),
        json!(null),
        json!(null),
    ]);

    let [mut coffer, mut bare] = [Measurement::default(), Measurement::default()];
    let client: &Client = &fleet.nodes[0].client;
    let bare_server = handshakes::PlainTlsServer::start(&args.dir)?;
    for _ in 0..args.rounds {
        let count_handshakes = |client, addr| handshakes::count(client, addr, args.nodes, secs);
        coffer.0.push(count_handshakes(client, managers[0].addr()).await? / secs.as_secs_f64());
        let bare_count = count_handshakes(&bare_server.client, bare_server.addr.clone()).await?;
        bare.0.push(bare_count / secs.as_secs_f64());
    }
    table.add_row(coffer.row("mutual TLS handshakes", Some(&bare)));
    table.add_row(bare.row("baseline: mutual TLS handshakes with plain rustls", None));
    Ok(table)
}
