//! Measures how secret creation is affected when 1,000 workers renew their certificates at once,
//! and during a root CA rotation.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bench::Failure;
use bench::agents::{self, WorkerControl};
use bench::creates::Creator;
use bench::daemon::{Daemon, sibling};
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
    let elsewhere = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .on_thread_start(|| {
            setpriority_process(None, 19).ok();
        })
        .enable_all()
        .build()?;
    let table = runtime.block_on(measure(&args, elsewhere.handle()))?;
    elsewhere.shutdown_background();
    table.print(args.json);
    Ok(())
}

async fn measure(args: &Args, elsewhere: &Handle) -> Result<Table, Failure> {
    let program = args.cofferd.clone().unwrap_or_else(|| sibling("cofferd"));
    let managers = Daemon::cluster(&program, &args.dir, args.servers).await?;
    let mut swarm = SwarmClient::new(managers[0].connect().await?);
    let token = swarm.join_tokens(JoinTokensRequest {}).await?.into_inner().worker;
    let roots = swarm.inspect(InspectSwarmRequest {}).await?.into_inner().root_certificate;
    let (control, changed) = watch::channel(WorkerControl::default());
    let renewed = Arc::new(AtomicU64::new(0));
    for (_, manager) in (0..args.nodes).zip(managers.iter().cycle()) {
        let addr = manager.addr();
        let token = token.clone();
        let roots = roots.clone();
        elsewhere.spawn(agents::run_worker(
            addr,
            token,
            roots,
            changed.clone(),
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
    let mut quiet_p99 = None;
    let quiet = async { Ok(()) };
    cell(&mut table, &mut quiet_p99, args, &managers, "idle", secs, quiet).await?;
    let renewing = async {
        control.send_modify(|wanted| wanted.renewals += 1);
        while renewed.load(Ordering::Relaxed) < args.nodes as u64 {
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    };
    cell(
        &mut table,
        &mut quiet_p99,
        args,
        &managers,
        "all nodes renewing certificates",
        Duration::ZERO,
        renewing,
    )
    .await?;
    let mut rooting = RootsClient::new(managers[0].connect().await?);
    let rotating = async {
        rooting.rotate(RotateRootRequest::default()).await?;
        while rooting.status(RootStatusRequest {}).await?.into_inner().rotation.is_some() {
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    };
    cell(&mut table, &mut quiet_p99, args, &managers, "root CA rotation", Duration::ZERO, rotating)
        .await?;
    Ok(table)
}

/// Creates secrets until `event` has finished and at least `least` has passed, and adds the results
/// to the table.
async fn cell(
    table: &mut Table,
    quiet_p99: &mut Option<f64>,
    args: &Args,
    managers: &[Daemon],
    what: &str,
    least: Duration,
    event: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let (over, is_over) = watch::channel(false);
    let mut clients = Vec::new();
    for number in 0..args.clients {
        let name = format!("{}-{number}", what.replace(' ', ""));
        let mut creator = Creator::new(managers[0].connect().await?, name, 1, 1_024);
        let is_over = is_over.clone();
        clients.push(tokio::spawn(async move {
            let mut latencies = Latencies::default();
            while !*is_over.borrow() {
                let start = Instant::now();
                creator.create().await?;
                latencies.push(start.elapsed());
            }
            Ok::<_, tonic::Status>(latencies)
        }));
    }
    let start = Instant::now();
    event.await?;
    sleep(least.saturating_sub(start.elapsed())).await;
    over.send_replace(true);
    let took = start.elapsed().as_secs_f64();
    let mut latencies = Latencies::default();
    for client in clients {
        latencies.merge(client.await??);
    }
    let count = latencies.count() as f64;
    let [p50, p99] = latencies.percentiles([0.5, 0.99]);
    let ratio = quiet_p99.map(|quiet| p99 / quiet);
    quiet_p99.get_or_insert(p99);
    let cells =
        [json!(took), json!(count / took), json!(p50 / 1e3), json!(p99 / 1e3), json!(ratio)];
    table.row([vec![json!(what)], cells.to_vec()].concat());
    Ok(())
}
