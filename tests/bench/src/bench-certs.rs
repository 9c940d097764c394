//! Benchmarks workload certificates on three managers: how fast a renewal reaches tasks, what a
//! wave of signing costs other writers, and the signing rate compared with node certificates and
//! OpenBao.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use bench::creates::Creator;
use bench::daemon::{Daemon, sibling_binary};
use bench::figures::{Table, median};
use bench::load::{Client, run_load};
use bench::openbao::OpenBao;
use bench::wire::Wire;
use bench::{Failure, nodes, renewing};
use clap::Parser;
use coffer_pki::workload::{KeyType, NewKey};
use coffer_proto::spec::CertificateGrant;
use coffer_proto::v1::cert_profiles_client::CertProfilesClient;
use coffer_proto::v1::certs_client::CertsClient;
use coffer_proto::v1::{CertProfile, PutCertProfileRequest, SignCertRequest};
use ring::rand::SystemRandom;
use serde_json::json;
use tokio::task::JoinSet;
use tonic::Status;

const PROFILE: &str = "bench";
const DOMAIN: &str = "bench.example";

/// Measures signing and renewing workload certificates
#[derive(Parser)]
struct Args {
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 3.0)]
    secs: f64,
    /// Number of alternating rounds; medians are reported
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Number of concurrent signing clients, each with its own connection
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Number of certificates on record before the wave
    #[arg(long, default_value_t = 10_000)]
    records: usize,
    /// Certificates per second during the wave; 17 replaces 10,000 in ten minutes
    #[arg(long, default_value_t = 17)]
    wave: u32,
    /// Number of renewals under running tasks, for each kind of key
    #[arg(long, default_value_t = 200)]
    renewals: usize,
    /// Path to cofferd, if it is not in the same directory as this program
    #[arg(long)]
    cofferd: Option<PathBuf>,
    /// Path to OpenBao's program
    #[arg(long, default_value = bench::packages::OPENBAO)]
    bao: PathBuf,
    /// Directory for temporary files, which tasks must be able to reach
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    #[arg(long)]
    json: bool,
    /// Run as a task that logs to this directory (used internally)
    #[arg(long, hide = true)]
    follow: Option<PathBuf>,
}

/// A client that sends the same signing request repeatedly.
#[derive(Clone)]
struct Signer {
    client: CertsClient<Wire>,
    csr: String,
    name: String,
}

impl Client for Signer {
    async fn ask(&mut self) -> Result<(), Status> {
        let csr = self.csr.clone().into_bytes();
        let names = vec![self.name.clone()];
        let request = SignCertRequest { profile: PROFILE.into(), csr, names, ..Default::default() };
        self.client.sign(request).await.map(drop)
    }
}

struct Bench {
    args: Args,
    managers: Vec<Daemon>,
    /// Clients that are spread across the managers, as the nodes are.
    signers: Vec<Signer>,
    table: Table,
}

fn main() -> Result<(), Failure> {
    let mut args = Args::parse();
    if let Some(out_dir) = &args.follow {
        return renewing::log_new_certificates(out_dir);
    }
    args.dir = args.dir.canonicalize()?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let mut bench = Bench::start(args).await?;
        bench.measure_renewals().await?;
        bench.measure_renewal_wave().await?;
        bench.measure_signing().await?;
        bench.table.print(bench.args.json);
        Ok(())
    })
}

impl Bench {
    async fn start(args: Args) -> Result<Self, Failure> {
        let program = args.cofferd.clone().unwrap_or_else(|| sibling_binary("cofferd"));
        let managers = Daemon::cluster(&program, &args.dir, 3).await?;
        let name = PROFILE.into();
        let dns = vec![format!(".{DOMAIN}")];
        let profile = Some(CertProfile { name, dns, per_hour: 10_000, ..Default::default() });
        let mut profiles = CertProfilesClient::new(managers[0].connect().await?);
        profiles.put(PutCertProfileRequest { profile, expected: None }).await?;
        let mut signers = Vec::new();
        for (number, manager) in (0..args.clients).zip(managers.iter().cycle()) {
            let csr = NewKey::generate(KeyType::P256, &SystemRandom::new())?.csr;
            let client = CertsClient::new(manager.connect().await?);
            signers.push(Signer { client, csr, name: format!("host-{number}.{DOMAIN}") });
        }
        let table = Table::new(&["measurement", "result", "baseline", "ratio", "target"]);
        Ok(Self { args, managers, signers, table })
    }

    async fn measure_renewals(&mut self) -> Result<(), Failure> {
        for (per, kind) in [(0, "service"), (1, "task")] {
            let dns = vec![format!("web.{DOMAIN}")];
            let grant =
                CertificateGrant { profile: PROFILE.into(), dns, per, ..Default::default() };
            let measurement =
                renewing::measure(&self.managers, &self.args.dir, grant, self.args.renewals);
            let [p99_us] = measurement.await?.percentiles([0.99]);
            let label = format!("renewal to the last of 3 files, per={kind}, p99 (ms)");
            self.table.add_row(vec![
                json!(label),
                json!(p99_us / 1e3),
                json!(null),
                json!(null),
                json!("<= 50"),
            ]);
        }
        Ok(())
    }

    async fn measure_renewal_wave(&mut self) -> Result<(), Failure> {
        let mut tasks = JoinSet::new();
        for mut signer in self.signers.clone() {
            let count = self.args.records.div_ceil(self.args.clients);
            tasks.spawn(async move {
                for _ in 0..count {
                    signer.ask().await?;
                }
                Ok::<_, Status>(())
            });
        }
        tasks.join_all().await.into_iter().collect::<Result<(), _>>()?;
        let mut rounds = Vec::new();
        for round in 0..self.args.rounds {
            let baseline_ms = self.creation_p99_ms(format!("alone-{round}")).await?;
            tokio::select! {
                wave_ms = self.creation_p99_ms(format!("wave-{round}")) => rounds.push((wave_ms?, baseline_ms)),
                error = self.sign_steadily() => return Err(error.into()),
            }
        }
        let label =
            format!("secret creation beside {} certificates/s vs. alone, p99 (ms)", self.args.wave);
        self.compare(&label, &rounds, "<= 2");
        Ok(())
    }

    async fn creation_p99_ms(&self, prefix: String) -> Result<f64, Failure> {
        let creator = Creator::new(self.managers[0].connect().await?, prefix, 1, 64);
        Ok(run_load(vec![creator], self.time(), &[], &[]).await?.latencies[1] / 1e3)
    }

    /// Signs at the wave's rate, however long each response takes, until a request fails.
    async fn sign_steadily(&self) -> Status {
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / self.args.wave);
        let mut requests = JoinSet::new();
        for mut signer in self.signers.iter().cycle().cloned() {
            ticks.tick().await;
            requests.spawn(async move { signer.ask().await });
            if let Some(Ok(Err(error))) = requests.try_join_next() {
                return error;
            }
        }
        Status::invalid_argument("--clients must be at least 1")
    }

    async fn measure_signing(&mut self) -> Result<(), Failure> {
        let duration = self.time();
        let bao = OpenBao::start(&self.args.bao, &self.args.dir, DOMAIN).await?;
        let pids: Vec<_> = self.managers.iter().map(Daemon::pid).collect();
        let [mut vs_nodes, mut vs_bao, mut cpu] = [const { Vec::new() }; 3];
        for _ in 0..self.args.rounds {
            let fleet = nodes::join(&self.managers, self.args.clients).await?;
            let start = Instant::now();
            let node_rate =
                nodes::renew(&fleet, duration).await? as f64 / start.elapsed().as_secs_f64();
            let coffer = run_load(self.signers.clone(), duration, &pids, &[]).await?;
            let mut clients = Vec::new();
            for Signer { csr, name, .. } in &self.signers {
                clients.push(bao.signer(csr, name).await?);
            }
            let openbao = run_load(clients, duration, &[bao.pid()], &[]).await?;
            vs_nodes.push((coffer.per_second, node_rate));
            vs_bao.push((coffer.per_second, openbao.per_second));
            cpu.push((coffer.server_us, openbao.server_us));
        }
        self.compare("signing vs. node certificates (ops/s)", &vs_nodes, ">= 0.8");
        self.compare("signing vs. one OpenBao node (ops/s)", &vs_bao, "> 1, aim 5");
        self.compare("server CPU per certificate vs. OpenBao (us)", &cpu, "");
        Ok(())
    }

    fn time(&self) -> Duration {
        Duration::from_secs_f64(self.args.secs)
    }

    /// Adds a row with the medians of each round's result, baseline and ratio.
    fn compare(&mut self, label: &str, rounds: &[(f64, f64)], target: &str) {
        let median_of = |metric: fn(&(f64, f64)) -> f64| json!(median(rounds.iter().map(metric)));
        let result = median_of(|round| round.0);
        let baseline = median_of(|round| round.1);
        let ratio = median_of(|(result, baseline)| result / baseline);
        self.table.add_row(vec![json!(label), result, baseline, ratio, json!(target)]);
    }
}
