//! Measures how secret creation is affected when 1,000 workers renew their certificates at once,
//! and during a root CA rotation.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bench::Failure;
use bench::agents::{self, WorkerControl};
use bench::creates::Creator;
use bench::daemon::{Daemon, sibling_binary};
use bench::figures::{Latencies, Table};
use clap::Parser;
use coffer_proto::v1::nodes_client::NodesClient;
use coffer_proto::v1::roots_client::RootsClient;
use coffer_proto::v1::swarm_client::SwarmClient;
use coffer_proto::v1::{
    InspectSwarmRequest, JoinTokensRequest, ListNodesRequest, NodeState, RootStatusRequest,
    RotateRootRequest,
};
use rustix::process::setpriority_process;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::sleep;

/// Measures the effect of many nodes on secret creation
#[derive(Parser)]
struct Args {
    /// Number of workers
    #[arg(long, default_value_t = 1_000)]
    nodes: usize,
    /// Number of managers
    #[arg(long, default_value_t = 3)]
    servers: u16,
    /// Number of clients that create secrets continuously
    #[arg(long, default_value_t = 4)]
    clients: usize,
    /// Duration of the idle baseline, in seconds
    #[arg(long, default_value_t = 10.0)]
    secs: f64,
    /// Path to cofferd, if it is not in the same directory as this program
    #[arg(long)]
    cofferd: Option<PathBuf>,
    /// Directory for temporary files
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    #[arg(long)]
    json: bool,
}

fn main() -> Result<(), Failure> {
    let args = Args::parse();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    // Real nodes run on their own machines, so the simulated ones must not take CPU from the
    // managers.
    let worker_runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .on_thread_start(|| {
            setpriority_process(None, 19).ok();
        })
        .enable_all()
        .build()?;
    let table = runtime.block_on(measure(&args, worker_runtime.handle()))?;
    worker_runtime.shutdown_background();
    table.print(args.json);
    Ok(())
}

async fn measure(args: &Args, worker_runtime: &Handle) -> Result<Table, Failure> {
    let program = args.cofferd.clone().unwrap_or_else(|| sibling_binary("cofferd"));
    let managers = Daemon::cluster(&program, &args.dir, args.servers).await?;
    let mut swarm = SwarmClient::new(managers[0].connect().await?);
    let token = swarm.join_tokens(JoinTokensRequest {}).await?.into_inner().worker;
    let roots = swarm.inspect(InspectSwarmRequest {}).await?.into_inner().root_certificate;
    let (control, control_rx) = watch::channel(WorkerControl::default());
    let renewed = Arc::new(AtomicU64::new(0));
    for (_, manager) in (0..args.nodes).zip(managers.iter().cycle()) {
        let addr = manager.addr();
        let token = token.clone();
        let roots = roots.clone();
        worker_runtime.spawn(agents::run_worker(
            addr,
            token,
            roots,
            control_rx.clone(),
            Arc::clone(&renewed),
        ));
        // Stagger the joins, because many would fail if all workers connected at once.
        sleep(Duration::from_millis(2)).await;
    }
    let mut nodes = NodesClient::new(managers[0].connect().await?);
    loop {
        let listed = nodes.list(ListNodesRequest {}).await?.into_inner().nodes;
        let ready = listed.iter().filter(|node| node.state() == NodeState::Ready).count();
        if ready == args.nodes + usize::from(args.servers) {
            break;
        }
        sleep(Duration::from_millis(200)).await;
    }
    let secs = Duration::from_secs_f64(args.secs);
    let mut table = Table::new(&[
        "background activity",
        "duration (s)",
        "creates/s",
        "p50 (ms)",
        "p99 (ms)",
        "p99 vs. idle",
    ]);
    let mut idle_p99 = None;
    let idle = async { Ok(()) };
    measure_during(&mut table, &mut idle_p99, args, &managers, "idle", secs, idle).await?;
    let renewal = async {
        control.send_modify(|state| state.renewals += 1);
        while renewed.load(Ordering::Relaxed) < args.nodes as u64 {
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    };
    measure_during(
        &mut table,
        &mut idle_p99,
        args,
        &managers,
        "all nodes renewing certificates",
        Duration::ZERO,
        renewal,
    )
    .await?;
    let mut roots_client = RootsClient::new(managers[0].connect().await?);
    let rotation = async {
        roots_client.rotate(RotateRootRequest::default()).await?;
        while roots_client.status(RootStatusRequest {}).await?.into_inner().rotation.is_some() {
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    };
    measure_during(
        &mut table,
        &mut idle_p99,
        args,
        &managers,
        "root CA rotation",
        Duration::ZERO,
        rotation,
    )
    .await?;
    Ok(table)
}

/// Creates secrets until `event` has finished and at least `min_duration` has passed, and adds the
/// results to the table.
async fn measure_during(
    table: &mut Table,
    idle_p99: &mut Option<f64>,
    args: &Args,
    managers: &[Daemon],
    label: &str,
    min_duration: Duration,
    event: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let (stop_tx, stop_rx) = watch::channel(false);
    let mut clients = Vec::new();
    for number in 0..args.clients {
        let name = format!("{}-{number}", label.replace(' ', ""));
        let mut creator = Creator::new(managers[0].connect().await?, name, 1, 1_024);
        let stop_rx = stop_rx.clone();
        clients.push(tokio::spawn(async move {
            let mut latencies = Latencies::default();
            while !*stop_rx.borrow() {
                let start = Instant::now();
                creator.create().await?;
                latencies.push(start.elapsed());
            }
            Ok::<_, tonic::Status>(latencies)
        }));
    }
    let start = Instant::now();
    event.await?;
    sleep(min_duration.saturating_sub(start.elapsed())).await;
    stop_tx.send_replace(true);
    let elapsed_secs = start.elapsed().as_secs_f64();
    let mut latencies = Latencies::default();
    for client in clients {
        latencies.merge(client.await??);
    }
    let count = latencies.count() as f64;
    let [p50, p99] = latencies.percentiles([0.5, 0.99]);
    let ratio = idle_p99.map(|idle| p99 / idle);
    idle_p99.get_or_insert(p99);
    let cells = [
        json!(elapsed_secs),
        json!(count / elapsed_secs),
        json!(p50 / 1e3),
        json!(p99 / 1e3),
        json!(ratio),
    ];
    table.add_row([vec![json!(label)], cells.to_vec()].concat());
    Ok(())
}
