//! Measures three managers with many workers that all hold one secret. It fails if a worker is
//! marked down, if a task is replaced, if a rotation's cost grows faster than the cluster, or if
//! a thousand workers are slow to return to a new leader.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bench::Failure;
use bench::agents::Fleet;
use bench::daemon::{Daemon, Mode, Scratch, sibling_binary, wait_for_leader};
use bench::engine::Engine;
use bench::figures::{Table, median};
use bench::machine::{Meter, now_ns, raise_file_limit};
use clap::Parser;
use coffer_proto::v1::roots_client::RootsClient;
use coffer_proto::v1::{RootStatusRequest, RotateRootRequest};
use rustix::process::Signal;
use serde_json::json;
use tokio::time::sleep;

#[global_allocator]
static ALLOCATOR: coffer_memory::WipingAllocator = coffer_memory::WipingAllocator;

const IDLE_TIME: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(300);
/// How much more a rotation may cost per holder than in the smallest cluster, to allow for noise.
const GROWTH_MAX: f64 = 1.5;
/// Up to this many workers must return within the following times after the leader is lost.
const QUICK_WORKERS_MAX: usize = 1_000;
const RETURN_AFTER_KILL_SECS_MAX: f64 = 5.0;
const RETURN_AFTER_POWER_CUT_SECS_MAX: f64 = 15.0;

/// Measures three managers with many workers
#[derive(Parser)]
struct Args {
    /// The numbers of workers at which to measure, in ascending order
    #[arg(long, value_delimiter = ',', default_value = "1000,4500")]
    workers: Vec<usize>,
    /// Run real daemons, half with a task and half with a mounted volume (needs root)
    #[arg(long)]
    real: bool,
    /// Number of rotations at each size
    #[arg(long, default_value_t = 10)]
    rotations: usize,
    /// Path to cofferd, if it is not in the same directory as this program; coffer must be beside
    /// it
    #[arg(long)]
    cofferd: Option<PathBuf>,
    /// Directory for temporary files, which tasks must be able to reach
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    #[arg(long)]
    json: bool,
}

struct Cluster {
    cofferd: PathBuf,
    /// The directory of each mounted volume.
    volumes: Vec<PathBuf>,
    real: Vec<Daemon>,
    simulated: Fleet,
    /// The leader is first.
    managers: Vec<Daemon>,
    scratch: Scratch,
    /// The secret's value.
    value: usize,
}

/// The results at one size.
#[derive(Default)]
struct Figures {
    idle_percent: f64,
    leader_mib: f64,
    delivered_secs: Option<f64>,
    confirmed_secs: f64,
    worst_secs: f64,
    rotation_cpu_ms: f64,
    return_after_kill_secs: Option<f64>,
    return_after_power_cut_secs: Option<f64>,
    restart_secs: Option<f64>,
    root_rotation_secs: Option<f64>,
}

fn main() -> Result<(), Failure> {
    let mut args = Args::parse();
    args.dir = args.dir.canonicalize()?;
    raise_file_limit()?;
    let mut table = Table::new(&[
        "workers",
        "idle CPU (%)",
        "leader (MiB)",
        "delivered (s)",
        "--wait (s)",
        "worst (s)",
        "CPU (ms)",
        "leader killed (s)",
        "power cut (s)",
        "all restarted (s)",
        "root CA (s)",
    ]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(measure(&args, &mut table));
    table.print(args.json);
    result
}

async fn measure(args: &Args, table: &mut Table) -> Result<(), Failure> {
    let mut cluster = Cluster::start(args).await?;
    let mut smallest_cost = None;
    for &workers in &args.workers {
        timed("the workers join and start", cluster.grow_to(args, workers)).await?;
        let tasks = cluster.task_ids()?;
        let mut figures = cluster.measure_steady_state(args.rotations).await?;
        let recovered = cluster.measure_disruptions(&mut figures).await;
        table.add_row(vec![
            json!(workers),
            json!(figures.idle_percent),
            json!(figures.leader_mib),
            json!(figures.delivered_secs),
            json!(figures.confirmed_secs),
            json!(figures.worst_secs),
            json!(figures.rotation_cpu_ms),
            json!(figures.return_after_kill_secs),
            json!(figures.return_after_power_cut_secs),
            json!(figures.restart_secs),
            json!(figures.root_rotation_secs),
        ]);
        recovered?;
        let replaced = tasks.symmetric_difference(&cluster.task_ids()?).count();
        let marked_down = cluster.times_marked_down();
        if replaced + marked_down > 0 {
            return Err(format!("{marked_down} marked down, {replaced} tasks changed").into());
        }
        let is_slow = figures.return_after_kill_secs > Some(RETURN_AFTER_KILL_SECS_MAX)
            || figures.return_after_power_cut_secs > Some(RETURN_AFTER_POWER_CUT_SECS_MAX);
        if is_slow && workers <= QUICK_WORKERS_MAX {
            return Err(format!("{workers} workers took too long to return").into());
        }

        let cost = figures.rotation_cpu_ms / workers as f64;
        let growth = cost / *smallest_cost.get_or_insert(cost);
        if growth > GROWTH_MAX {
            return Err(format!("a rotation costs {growth:.1} times as much per holder").into());
        }
    }
    // This proves that the check above can fail.
    timed("a lost worker is marked down", cluster.lose_worker()).await.map(drop)
}

/// Runs one step, reports it, and returns its duration in seconds.
async fn timed(
    description: &str,
    step: impl Future<Output = Result<(), Failure>>,
) -> Result<f64, Failure> {
    let start = Instant::now();
    let result = tokio::time::timeout(TIMEOUT, step).await;
    result.map_err(|_| format!("timed out while {description}"))??;
    eprintln!("{description}: {:.1?}", start.elapsed());
    Ok(start.elapsed().as_secs_f64())
}

impl Cluster {
    async fn start(args: &Args) -> Result<Self, Failure> {
        let cofferd = args.cofferd.clone().unwrap_or_else(|| sibling_binary("cofferd"));
        let managers = Daemon::cluster(&cofferd, &args.dir, 3, Mode::Large).await?;
        let cluster = Self {
            cofferd,
            volumes: Vec::new(),
            real: Vec::new(),
            simulated: Fleet::new(&managers)?,
            managers,
            scratch: Scratch::new(&args.dir, "values")?,
            value: 0,
        };
        cluster.coffer(&format!("secret create password {}", cluster.value_file()?.display()))?;
        cluster.coffer(
            "service create -d --name holder --mode global --secret password --constraint \
             node.role==worker --constraint node.labels.holds!=volume -- sleep infinity",
        )?;
        cluster.coffer(
            "volume create -dq holder-files --secret password --constraint \
             node.labels.holds==volume",
        )?;
        Ok(cluster)
    }

    fn coffer(&self, line: &str) -> Result<String, Failure> {
        self.managers[0].coffer(line)
    }

    fn value_file(&self) -> Result<PathBuf, Failure> {
        let path = self.scratch.path().join("value");
        fs::write(&path, self.value.to_string())?;
        Ok(path)
    }

    async fn grow_to(&mut self, args: &Args, count: usize) -> Result<(), Failure> {
        if !args.real {
            self.simulated.grow_to(&self.managers[0], count).await?;
        }
        while args.real && self.real.len() < count {
            let number = u16::try_from(self.managers.len() + self.real.len())?;
            let has_volume = number % 2 == 0;
            let mode = if has_volume { Mode::VolumeHost } else { Mode::Large };
            let worker = Daemon::start(&self.cofferd, &args.dir, number, mode)?;
            let id = worker.join(&self.managers[0], false).await?;
            if has_volume {
                serve_empty_engine(&worker.engine_socket())?;
                self.coffer(&format!("node update --label-add holds=volume {id}"))?;
                self.volumes.push(mount_volume(&worker).await);
            }
            self.real.push(worker);
        }
        while self.task_ids()?.len() != count - self.volumes.len() {
            sleep(Duration::from_millis(500)).await;
        }
        self.rotate().await
    }

    /// Returns the IDs of the tasks that should be running.
    fn task_ids(&self) -> Result<BTreeSet<String>, Failure> {
        let ids = self.coffer("service ps -q --filter desired-state=running holder")?;
        Ok(ids.lines().map(str::to_owned).collect())
    }

    fn times_marked_down(&self) -> usize {
        self.managers.iter().map(|manager| manager.log().matches("status=Down").count()).sum()
    }

    /// Rotates the secret, and checks that every holder has it when `--wait` returns.
    async fn rotate(&mut self) -> Result<(), Failure> {
        self.value += 1;
        self.coffer(&format!(
            "secret rotate --wait --timeout 290s password {}",
            self.value_file()?.display()
        ))?;
        for volume in &self.volumes {
            if fs::read_to_string(volume.join("password"))? != self.value.to_string() {
                return Err(format!("{} has an old value", volume.display()).into());
            }
        }
        Ok(())
    }

    /// Returns when the last simulated worker received the current value, if there are any.
    fn last_delivery_ns(&self) -> Result<Option<u128>, Failure> {
        let mut last_ns = None;
        for observations in self.simulated.observations() {
            let current = observations.into_iter().find(|(value, _)| *value == self.value);
            last_ns = last_ns.max(Some(current.ok_or("a worker has an old value")?.1));
        }
        Ok(last_ns)
    }

    async fn measure_steady_state(&mut self, rotations: usize) -> Result<Figures, Failure> {
        let pids = Vec::from_iter(self.managers.iter().map(Daemon::pid));
        sleep(IDLE_TIME / 2).await;
        let meter = Meter::start(&pids);
        sleep(IDLE_TIME).await;
        let idle_share = meter.cpu_time().as_secs_f64() / IDLE_TIME.as_secs_f64();

        let meter = Meter::start(&pids);
        let start = Instant::now();
        let mut delivered = Vec::new();
        let mut confirmed = Vec::new();
        for _ in 0..rotations {
            let start_ns = now_ns();
            let secs_until = |end_ns: u128| end_ns.saturating_sub(start_ns) as f64 / 1e9;
            self.rotate().await?;
            confirmed.push(secs_until(now_ns()));
            delivered.extend(self.last_delivery_ns()?.map(secs_until));
            sleep(Duration::from_millis(500)).await;
        }
        let rotating_secs =
            meter.cpu_time().as_secs_f64() - idle_share * start.elapsed().as_secs_f64();
        Ok(Figures {
            idle_percent: idle_share * 100.0,
            leader_mib: (self.managers[0].memory("RssAnon") >> 20) as f64,
            delivered_secs: (!delivered.is_empty()).then(|| median(delivered)),
            worst_secs: confirmed.iter().copied().fold(0.0, f64::max),
            confirmed_secs: median(confirmed),
            rotation_cpu_ms: rotating_secs * 1e3 / rotations as f64,
            ..Figures::default()
        })
    }

    async fn measure_disruptions(&mut self, figures: &mut Figures) -> Result<(), Failure> {
        figures.return_after_kill_secs =
            Some(timed("the leader is killed", self.lose_leader(Signal::KILL)).await?);
        self.restart_managers(1).await?;

        // Let the workers open their second connections, and forget their backoff.
        sleep(IDLE_TIME).await;

        // A frozen process closes no connection and answers nothing, like a machine without power.
        figures.return_after_power_cut_secs =
            Some(timed("the leader loses power", self.lose_leader(Signal::STOP)).await?);
        self.restart_managers(1).await?;

        sleep(IDLE_TIME).await;
        figures.restart_secs = Some(timed("all managers restart", self.restart_managers(3)).await?);
        figures.root_rotation_secs = Some(timed("the root CA rotates", self.rotate_root()).await?);
        self.rotate().await
    }

    /// Signals the leader, and waits until every worker has a session with its successor.
    async fn lose_leader(&mut self, signal: Signal) -> Result<(), Failure> {
        let sessions_before = Vec::from_iter(self.real.iter().map(session_count));
        self.managers[0].signal(signal)?;
        let lost_at_ns = now_ns();

        while self.simulated.count_absent_since(lost_at_ns) > 0 {
            sleep(Duration::from_millis(50)).await;
        }
        for (worker, count) in self.real.iter().zip(sessions_before) {
            while session_count(worker) == count {
                sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }

    /// Kills and restarts the first managers, and waits until a rotation has reached every holder.
    async fn restart_managers(&mut self, count: usize) -> Result<(), Failure> {
        let killed = &mut self.managers[..count];
        killed.iter().try_for_each(|manager| manager.signal(Signal::KILL))?;
        killed.iter_mut().try_for_each(Daemon::start_again)?;

        wait_for_leader(&self.managers).await?;
        self.rotate().await?;
        let leader = wait_for_leader(&self.managers).await?;
        self.managers.swap(0, leader);
        self.last_delivery_ns().map(drop)
    }

    async fn rotate_root(&self) -> Result<(), Failure> {
        let mut roots = RootsClient::new(self.managers[0].connect().await?);
        roots.rotate(RotateRootRequest::default()).await?;
        while roots.status(RootStatusRequest {}).await?.into_inner().rotation.is_some() {
            sleep(Duration::from_millis(500)).await;
        }
        Ok(())
    }

    async fn lose_worker(&mut self) -> Result<(), Failure> {
        self.simulated.lose_worker();
        self.real.last().map(|worker| worker.signal(Signal::KILL)).transpose()?;
        while self.times_marked_down() == 0 {
            sleep(Duration::from_millis(500)).await;
        }
        Ok(())
    }
}

fn session_count(worker: &Daemon) -> usize {
    worker.log().matches("opened a session").count()
}

/// Stands in for a Docker Engine without containers. A node that cannot ask its engine would keep
/// `--wait` from returning, and a hundred real engines do not fit on one machine.
fn serve_empty_engine(socket: &Path) -> io::Result<()> {
    let listener = UnixListener::bind(socket)?;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head = BufReader::new(&stream).lines().map_while(Result::ok);
            head.take_while(|line| !line.is_empty()).for_each(drop);
            stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n[]").ok();
        }
    });
    Ok(())
}

/// Mounts the volume as a Docker Engine would, once the worker has it.
async fn mount_volume(worker: &Daemon) -> PathBuf {
    let body = json!({ "Name": "holder-files" }).to_string();
    loop {
        let mount = async {
            let driver = Engine::connect(&worker.plugin_socket()).await.ok()?;
            let mut driver = driver.for_api("/VolumeDriver.", String::new());
            driver.call("POST", "Create", &body).await.ok()?;
            let response = driver.call("POST", "Mount", &body).await.ok()?;
            Some(Path::new(response["Mountpoint"].as_str()?).to_owned())
        };
        match mount.await.filter(|path| path.is_absolute()) {
            Some(path) => return path,
            None => sleep(Duration::from_millis(50)).await,
        }
    }
}
