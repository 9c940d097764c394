//! Benchmarks Vault's API on three managers: reads and writes compared with three OpenBao nodes,
//! listing a folder, and how fast a write reaches running tasks. Needs `openssl` for OpenBao's
//! certificate.
//!
//! `--full-store` measures something else: a team's writes in a full store and in an empty one.
//! So does `--app-starts`: applications that connect, log in and read their secrets.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use bench::app_starts::{self, AppStarter, SECRETS_PER_APP};
use bench::daemon::{Daemon, Mode, Scratch, sibling_binary};
use bench::engine::Engine;
use bench::figures::{Latencies, Table, median};
use bench::load::{Client, Measurement, run_load};
use bench::reader::{self, now_ns};
use bench::renewing::{self, last_switch_ns};
use bench::vault::{OpenBaoCluster, Servers};
use bench::{Failure, packages, slow_disk};
use clap::Parser;
use coffer_core::limits::MEMORY_BYTES_DEFAULT;
use serde_json::json;
use tokio::task::JoinSet;
use tonic::Status;

const VALUE_BYTES: usize = 1_024;
/// The size of the values that fill the store.
const FILLER_BYTES: usize = 400_000;
/// The number of secrets that each client reads or overwrites in turn.
const PATHS_PER_CLIENT: usize = 16;
/// The numbers of nodes that the clients are spread across.
const PLACEMENTS: [(usize, &str); 2] = [(1, "on the leader"), (3, "on all nodes")];

/// Measures Vault's API
#[derive(Parser)]
struct Args {
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 3.0)]
    secs: f64,
    /// Number of alternating rounds; medians are reported
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Number of concurrent clients, each with its own connection
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Number of paths to add before listing, in one folder per client
    #[arg(long, default_value_t = 100_000)]
    paths: usize,
    /// Number of samples for each latency
    #[arg(long, default_value_t = 100)]
    samples: usize,
    /// Path to cofferd, if it is not in the same directory as this program; coffer must be beside
    /// it
    #[arg(long)]
    cofferd: Option<PathBuf>,
    /// Path to OpenBao's program
    #[arg(long, default_value = bench::packages::OPENBAO)]
    bao: PathBuf,
    /// Compare the throughput with this earlier cofferd, instead of with OpenBao
    #[arg(long)]
    before: Option<PathBuf>,
    /// Measure only the throughput rows whose names contain this text
    #[arg(long, default_value = "")]
    only: String,
    /// Directory for temporary files, which tasks must be able to reach
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Measure only the throughput on the leader
    #[arg(long)]
    brief: bool,
    /// Measure only a team's writes once it has this many secrets and the store is over a quarter
    /// full, compared with an empty store
    #[arg(long, value_name = "SECRETS")]
    full_store: Option<usize>,
    /// Measure only applications that connect, log in with AppRole and read 20 secrets
    #[arg(long, conflicts_with_all = ["full_store", "before"])]
    app_starts: bool,
    /// Number of identities that the applications use in turn
    #[arg(long, default_value_t = 200)]
    identities: usize,
    /// Number of sets of 20 secrets. An identity reads each set only once
    #[arg(long, default_value_t = 50)]
    sets: usize,
    /// Add this many milliseconds to every flush of both systems; needs strace
    #[arg(long, conflicts_with = "before", requires = "app_starts")]
    flush_ms: Option<u64>,
    /// The memory budget for --full-store and --app-starts, in bytes
    #[arg(long, default_value_t = MEMORY_BYTES_DEFAULT)]
    memory_budget: u64,
    #[arg(long)]
    json: bool,
    /// Run as a task that logs to this directory (used internally)
    #[arg(long, hide = true)]
    follow: Option<String>,
}

/// The requests of a group of clients, each of which cycles through its own paths below `folder`.
#[derive(Clone)]
struct Workload {
    method: &'static str,
    folder: String,
    paths: usize,
    clients: usize,
    /// Whether each request has a new connection, as in a script.
    reconnects: bool,
    prefers_p384: bool,
}

struct KvClient {
    servers: Servers,
    node: usize,
    connection: Option<Engine>,
    workload: Workload,
    body: String,
    sent: usize,
}

impl Client for KvClient {
    async fn ask(&mut self) -> Result<(), Status> {
        self.sent += 1;
        let path =
            format!("/secret/data/{}/{}", self.workload.folder, self.sent % self.workload.paths);
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.servers.connect(self.node).await?,
        };
        connection.call(self.workload.method, &path, &self.body).await?;
        self.connection = (!self.workload.reconnects).then_some(connection);
        Ok(())
    }
}

struct Bench {
    args: Args,
    managers: Vec<Daemon>,
    servers: Servers,
    table: Table,
}

fn main() -> Result<(), Failure> {
    let mut args = Args::parse();
    if let Some(out_dir) = args.follow {
        return reader::run(&["follow".into(), out_dir]);
    }
    args.dir = args.dir.canonicalize()?;
    let mut bao = std::path::absolute(&args.bao)?;

    let scripts = Scratch::new(&args.dir, "scripts")?;
    if let Some(flush_ms) = args.flush_ms {
        args.cofferd = Some(slow_disk::wrap_cofferd(&args.cofferd(), flush_ms, scripts.path())?);
        bao = slow_disk::wrap(&bao, flush_ms, scripts.path())?;
    }

    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut bench = Bench::start(args).await?;
        if let Some(secrets) = bench.args.full_store {
            bench.measure_full_store(secrets).await?;
        } else if bench.args.app_starts {
            bench.measure_app_starts(&bao).await?;
        } else if bench.args.brief {
            bench.measure_throughput(&bao, &PLACEMENTS[..1]).await?;
        } else {
            bench.measure_delivery(&bao).await?;
            bench.measure_throughput(&bao, &PLACEMENTS).await?;
            bench.measure_listing().await?;
        }
        bench.table.print(bench.args.json);
        Ok(())
    })
}

impl Args {
    fn cofferd(&self) -> PathBuf {
        self.cofferd.clone().unwrap_or_else(|| sibling_binary("cofferd"))
    }

    fn mode(&self) -> Mode {
        if self.full_store.is_some() || self.app_starts {
            Mode::WithLimits(self.memory_budget)
        } else {
            Mode::WithApi
        }
    }
}

async fn start_coffer(
    cofferd: &Path,
    args: &Args,
    numbers: Range<u16>,
) -> Result<(Vec<Daemon>, Servers), Failure> {
    let managers = Daemon::cluster_of(cofferd, &args.dir, numbers, args.mode()).await?;
    let run = |line| managers[0].coffer(line);
    let token = run("access token create -qy bench --role developer --names secret/*")?;
    let mut servers = Servers::with_ca(&run("cluster api --ca")?)?;
    servers.token = token;
    (servers.addrs, servers.pids) =
        managers.iter().map(|manager| (manager.api_addr(), manager.pid())).unzip();
    Ok((managers, servers))
}

impl Bench {
    async fn start(args: Args) -> Result<Self, Failure> {
        let (managers, servers) = start_coffer(&args.cofferd(), &args, 0..3).await?;
        let other = match (args.full_store, &args.before) {
            (Some(_), _) => "empty store",
            (None, Some(_)) => "before",
            (None, None) => "OpenBao",
        };
        let table = Table::new(&[
            "measurement",
            "Coffer",
            other,
            "ratio",
            "target",
            "Coffer's CPU (us)",
            "the other's CPU (us)",
            "CPU ratio",
        ]);
        Ok(Self { args, managers, servers, table })
    }

    /// Times writes until the last of three tasks has read the new value.
    async fn measure_delivery(&mut self, bao: &Path) -> Result<(), Failure> {
        let scratch = Scratch::new(&self.args.dir, "delivery")?;
        let [task, out_dir, ca] = ["task", "out", "ca.pem"].map(|name| scratch.path().join(name));
        fs::copy(std::env::current_exe()?, &task)?;
        fs::create_dir(&out_dir)?;
        for (path, mode) in [(scratch.path(), 0o755), (&task, 0o755), (&out_dir, 0o777)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
        }
        let run = |line: &str| self.managers[0].coffer(line);
        fs::write(&ca, run("cluster api --ca")?)?;
        let put = || {
            self.servers.post_with_retry(
                0,
                "/secret/data/live",
                json!({ "data": { "now": now_ns().to_string() } }),
            )
        };
        put().await?;
        let service = "--name reader --mode global --secret source=secret/live,field=now";
        run(&format!(
            "service create -d {service} -- {} --follow={}",
            task.display(),
            out_dir.display()
        ))?;
        let last_seen_ns = |start_ns| last_switch_ns(&out_dir, self.managers.len(), start_ns);
        last_seen_ns(0).await?;
        tokio::time::sleep(renewing::SETTLE).await;
        let [mut from_request, mut from_launch, mut from_exit] = <[Latencies; 3]>::default();
        let between = |from: u128, to: u128| Duration::from_nanos(to.saturating_sub(from) as u64);
        for _ in 0..self.args.samples {
            let start_ns = now_ns();
            put().await?;
            from_request.push(between(start_ns, last_seen_ns(start_ns).await?));
            let mut command = Command::new(bao);
            let start_ns = now_ns();
            command.env_clear().env("BAO_ADDR", format!("https://{}", self.servers.addrs[0]));
            command.env("BAO_CACERT", &ca).env("BAO_TOKEN", &self.servers.token);
            packages::run(command.args(["kv", "put", "secret/live", &format!("now={start_ns}")]))?;
            let exit_ns = now_ns();
            let end_ns = last_seen_ns(start_ns).await?;
            from_launch.push(between(start_ns, end_ns));
            from_exit.push(between(exit_ns, end_ns));
        }
        run("service rm reader")?;
        self.add_latency_row("connect and write, to the last of 3 files", from_request, "<= 50");
        self.add_latency_row("exit of bao kv put to the last of 3 files", from_exit, "<= 50");
        self.add_latency_row("launch of bao kv put to the last of 3 files", from_launch, "");
        Ok(())
    }

    async fn measure_throughput(
        &mut self,
        bao: &Path,
        placements: &[(usize, &str)],
    ) -> Result<(), Failure> {
        if let Some(before) = &self.args.before {
            let (_managers, servers) = start_coffer(before, &self.args, 3..6).await?;
            return self.compare_throughput(&servers, placements).await;
        }
        let cluster = OpenBaoCluster::start(bao, &self.args.dir).await?;
        self.compare_throughput(&cluster.servers, placements).await
    }

    async fn compare_throughput(
        &mut self,
        other: &Servers,
        placements: &[(usize, &str)],
    ) -> Result<(), Failure> {
        let reads = self.workload("GET", "read", PATHS_PER_CLIENT);
        let writes = self.workload("POST", "rewritten", PATHS_PER_CLIENT);
        for servers in [&self.servers, other] {
            for node in 0..servers.addrs.len() {
                servers
                    .post_with_retry(node, "/secret/data/ready", json!({ "data": { "a": "b" } }))
                    .await?;
            }
            self.fill(servers, &Workload { method: "POST", ..reads.clone() }).await?;
            self.fill(servers, &writes).await?;
        }
        let script = Workload { reconnects: true, ..reads.clone() };
        let rows = [
            ("reads", reads.clone(), "aim 12"),
            ("reads, 1 client,", Workload { clients: 1, ..reads }, "aim 4"),
            ("reads, a new connection each,", script.clone(), "aim 3"),
            ("the same, preferring P-384,", Workload { prefers_p384: true, ..script }, "aim 3"),
            ("new versions", writes.clone(), "aim 10"),
            ("new versions, 1 client,", Workload { clients: 1, ..writes }, "aim 5"),
            ("new paths", self.workload("POST", "", usize::MAX), "aim 10"),
        ];
        for &(nodes, placement) in placements {
            for (label, workload, target) in &rows {
                let label = format!("{label} {placement} (ops/s)");
                if label.contains(&self.args.only) {
                    let figures = self.measure_pairs(other, nodes, workload.clone()).await?;
                    self.add_comparison_row(&label, figures, target);
                }
            }
        }
        Ok(())
    }

    /// Compares a team's writes with those in an empty store. A team's quota is checked only once
    /// the whole store exceeds it.
    async fn measure_full_store(&mut self, secrets: usize) -> Result<(), Failure> {
        let (_managers, empty) = start_coffer(&self.args.cofferd(), &self.args, 3..6).await?;
        for servers in [&self.servers, &empty] {
            servers
                .post_with_retry(0, "/secret/data/ready", json!({ "data": { "a": "b" } }))
                .await?;
        }
        let many = self.workload("POST", "many", secrets.div_ceil(self.args.clients));
        self.fill(&self.servers, &many).await?;

        // A caller without a quota adds large values outside the team, up to a quarter of the
        // budget. The team's own secrets come on top of that.
        let mut admin = self.servers.clone();
        admin.token =
            self.managers[0].coffer("access token create -qy filler --role developer --names *")?;
        let body = json!({ "data": { "value": "x".repeat(FILLER_BYTES) } }).to_string();
        for number in 0..(self.args.memory_budget / 4).div_ceil(FILLER_BYTES as u64) {
            admin.connect(0).await?.call("POST", &format!("/filler/data/{number}"), &body).await?;
        }

        let writes = self.workload("POST", "rewritten", PATHS_PER_CLIENT);
        for (label, workload) in [
            ("new versions, 1 client", Workload { clients: 1, ..writes.clone() }),
            ("new versions", writes),
        ] {
            let figures = self.measure_pairs(&empty, 1, workload).await?;
            let label = format!("{label}, beside {secrets} secrets (ops/s)");
            self.add_comparison_row(&label, figures, ">= 0.5");
        }
        Ok(())
    }

    async fn measure_app_starts(&mut self, bao: &Path) -> Result<(), Failure> {
        let Args { identities, sets, .. } = self.args;
        let cluster = OpenBaoCluster::start(bao, &self.args.dir).await?;
        let secrets = Workload {
            clients: SECRETS_PER_APP,
            ..self.workload("POST", app_starts::FOLDER, sets)
        };
        for servers in [&self.servers, &cluster.servers] {
            servers
                .post_with_retry(0, "/secret/data/ready", json!({ "data": { "a": "b" } }))
                .await?;
            self.fill(servers, &secrets).await?;
        }
        let ours = AppStarter::for_coffer(&self.managers[0], &self.servers, identities, sets)?;
        let theirs = AppStarter::for_openbao(&cluster, identities, sets).await?;

        let duration = Duration::from_secs_f64(self.args.secs);
        for (clients, label, target) in [(1, "1 client", "aim 2"), (16, "16 clients", "aim 3")] {
            let mut rounds = Vec::new();
            for _ in 0..self.args.rounds {
                let ours =
                    run_load(vec![ours.clone(); clients], duration, ours.pids(), &[]).await?;
                let theirs =
                    run_load(vec![theirs.clone(); clients], duration, theirs.pids(), &[]).await?;
                rounds.push(compare(&ours, &theirs));
            }
            let label = format!("connect, log in and read 20 secrets, {label} (starts/s)");
            self.add_comparison_row(&label, medians(&rounds), target);
        }
        Ok(())
    }

    fn add_comparison_row(&mut self, label: &str, figures: [f64; 6], target: &str) {
        let mut cells = figures.map(|figure| json!(figure)).to_vec();
        cells.insert(3, json!(target));
        cells.insert(0, json!(label));
        self.table.add_row(cells);
    }

    /// Returns the medians of both rates and their ratio, and then the same for the CPU time.
    async fn measure_pairs(
        &self,
        other: &Servers,
        nodes: usize,
        mut workload: Workload,
    ) -> Result<[f64; 6], Failure> {
        let duration = Duration::from_secs_f64(self.args.secs);
        let mut rounds = Vec::new();
        for round in 0..self.args.rounds {
            if workload.paths == usize::MAX {
                workload.folder = format!("new-{nodes}-{round}");
            }
            let run = async |servers: &Servers| {
                let servers =
                    if workload.prefers_p384 { &servers.preferring_p384()? } else { servers };
                let clients = new_clients(servers, nodes, &workload);
                Ok::<_, Failure>(run_load(clients, duration, &servers.pids, &[]).await?)
            };
            let ours = run(&self.servers).await?;
            let theirs = run(other).await?;
            rounds.push(compare(&ours, &theirs));
        }
        Ok(medians(&rounds))
    }

    fn workload(&self, method: &'static str, folder: &str, paths: usize) -> Workload {
        let clients = self.args.clients;
        Workload {
            method,
            folder: folder.to_owned(),
            paths,
            clients,
            reconnects: false,
            prefers_p384: false,
        }
    }

    async fn measure_listing(&mut self) -> Result<(), Failure> {
        let paths = self.args.paths.div_ceil(self.args.clients);
        self.fill(&self.servers, &self.workload("POST", "many", paths)).await?;
        let mut connection = self.servers.connect(0).await?;
        for (path, count, kind) in [
            ("/secret/metadata/many/", self.args.clients, "folders"),
            ("/secret/metadata/many/0/", paths, "secrets"),
        ] {
            let mut latencies = Latencies::default();
            for _ in 0..self.args.samples {
                let start = Instant::now();
                let listed = connection.call("LIST", path, "").await?;
                latencies.push(start.elapsed());
                assert_eq!(listed["data"]["keys"].as_array().map(Vec::len), Some(count));
            }
            self.add_latency_row(&format!("list a folder of {count} {kind}"), latencies, "< 10");
        }
        Ok(())
    }

    /// Writes every path of a workload once.
    async fn fill(&self, servers: &Servers, workload: &Workload) -> Result<(), Failure> {
        // Reconnect for each batch, because Coffer closes a connection after a minute.
        const BATCH: usize = 200;
        for sent in (0..workload.paths).step_by(BATCH) {
            let mut tasks = JoinSet::new();
            for mut client in new_clients(servers, 1, workload) {
                client.sent = sent;
                tasks.spawn(async move {
                    while client.sent < client.workload.paths.min(sent + BATCH) {
                        client.ask().await?;
                    }
                    Ok::<_, Status>(())
                });
            }
            tasks.join_all().await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    fn add_latency_row(&mut self, label: &str, mut latencies: Latencies, target: &str) {
        let [p99_us] = latencies.percentiles([0.99]);
        let label = format!("{label}, p99 (ms)");
        self.table.add_row(vec![
            json!(label),
            json!(p99_us / 1e3),
            json!(null),
            json!(null),
            json!(target),
            json!(null),
            json!(null),
            json!(null),
        ]);
    }
}

/// Returns both rates and their ratio, and then the same for the CPU time.
fn compare(ours: &Measurement, theirs: &Measurement) -> [f64; 6] {
    [
        ours.per_second,
        theirs.per_second,
        ours.per_second / theirs.per_second,
        ours.server_us,
        theirs.server_us,
        ours.server_us / theirs.server_us,
    ]
}

fn medians(rounds: &[[f64; 6]]) -> [f64; 6] {
    std::array::from_fn(|column| median(rounds.iter().map(|round| round[column])))
}

/// Returns a workload's clients, spread across the first `nodes` servers.
fn new_clients(servers: &Servers, nodes: usize, workload: &Workload) -> Vec<KvClient> {
    let value = json!({ "data": { "password": "x".repeat(VALUE_BYTES) } });
    let new_client = |number| KvClient {
        servers: servers.clone(),
        node: number % nodes,
        connection: None,
        workload: Workload { folder: format!("{}/{number}", workload.folder), ..*workload },
        body: if workload.method == "GET" { String::new() } else { value.to_string() },
        sent: 0,
    };
    (0..workload.clients).map(new_client).collect()
}
