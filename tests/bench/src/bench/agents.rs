//! Simulated workers. Each runs a real worker's code for its session, its retries and its
//! certificate, from its own source address. It accepts tasks and values without running anything.

mod host;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coffer_agent::worker::{
    self, Worker, WorkerAddresses, WorkerControl, WorkerFiles, WorkerInfo, maintain_session,
    refresh_managers_loop, renew_certificate_loop,
};
use coffer_agent::{Logs, Values, Work};
use coffer_core::feature::Level;
use coffer_core::id::{ClusterId, NodeId, TaskId};
use coffer_core::node::manager_list::TrustedManagers;
use coffer_core::node::{Availability, Machine, WorkerDescription};
use coffer_core::service::assignment::Assignment;
use coffer_core::service::task::{HeldVersion, TaskState, TaskStatus};
use coffer_core::state::command::TaskReport;
use coffer_core::time::Timestamp;
use coffer_manager::client;
use coffer_manager::client::certificate::ANY_MANAGER;
use coffer_os::entropy;
use coffer_pki::Credentials;
use coffer_pki::csr::KeyAndCsr;
use coffer_proto::v1::cluster_client::ClusterClient;
use coffer_proto::v1::{InspectClusterRequest, JoinTokensRequest};
use coffer_storage::disk_key::DiskKey;
use coffer_storage::node::Membership;
use coffer_tls::{Tls, dial_once, dial_with_chain, joining_client_config};
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::Failure;
use crate::daemon::Daemon;
use crate::machine::now_ns;

const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);
/// The managers accept only a few connections without a certificate.
static JOINS: Semaphore = Semaphore::const_new(32);
const REPORT_RETRY: Duration = Duration::from_millis(200);

/// A value that was a number, and the time in nanoseconds when it arrived.
pub type Observation = (usize, u128);

/// A group of simulated workers, which stop when it is dropped.
pub struct Fleet {
    runtime: Option<Runtime>,
    managers: Vec<String>,
    nodes: Vec<(Arc<Node>, JoinHandle<()>)>,
}

/// One simulated machine.
struct Node {
    address: Ipv4Addr,
    /// The values that were numbers, with the time at which each arrived.
    observations: Mutex<Vec<Observation>>,
    /// When the node last received its assignments, as it does at the start of each session.
    assigned_at_ns: Mutex<Option<u128>>,
}

/// What a node needs to join.
struct Invitation {
    manager: String,
    token: String,
    roots: String,
}

impl Fleet {
    pub fn new(managers: &[Daemon]) -> Result<Self, Failure> {
        host::install();
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        let managers = managers.iter().map(Daemon::addr).collect();
        Ok(Self { runtime: Some(runtime), managers, nodes: Vec::new() })
    }

    /// Adds workers until there are `count`, and waits until each has opened a session.
    pub async fn grow_to(&mut self, manager: &Daemon, count: usize) -> Result<(), Failure> {
        let mut swarm = ClusterClient::new(manager.connect().await?);
        let token = swarm.join_tokens(JoinTokensRequest {}).await?.into_inner().worker;
        let roots = swarm.inspect(InspectClusterRequest {}).await?.into_inner().root_certificate;
        let runtime = self.runtime.as_ref().ok_or("the fleet has stopped")?;

        for number in self.nodes.len()..count {
            let node = Arc::new(Node {
                address: Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + u32::try_from(number)?),
                observations: Mutex::default(),
                assigned_at_ns: Mutex::default(),
            });
            let manager = self.managers[number % self.managers.len()].clone();
            let invitation = Invitation { manager, token: token.clone(), roots: roots.clone() };
            let running = host::ADDRESS.scope(node.address, Arc::clone(&node).run(invitation));
            self.nodes.push((node, runtime.spawn(running)));
        }

        while self.count_absent_since(0) > 0 {
            if self.nodes.iter().any(|(_, task)| task.is_finished()) {
                return Err("a simulated worker could not join".into());
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Returns the number of workers that have not received their assignments since this time.
    pub fn count_absent_since(&self, time_ns: u128) -> usize {
        let times =
            self.nodes.iter().map(|(node, _)| *node.assigned_at_ns.lock().expect("no panics"));
        times.filter(|assigned_at_ns| *assigned_at_ns < Some(time_ns)).count()
    }

    /// Returns the numbers that each worker has received as values.
    pub fn observations(&self) -> Vec<Vec<Observation>> {
        self.nodes
            .iter()
            .map(|(node, _)| node.observations.lock().expect("no panics").clone())
            .collect()
    }

    /// Stops the newest worker without telling the managers.
    pub fn lose_worker(&mut self) {
        self.nodes.pop().inspect(|(_, task)| task.abort());
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Node {
    async fn run(self: Arc<Self>, invitation: Invitation) {
        let worker = &match Box::pin(join(invitation)).await {
            Ok(worker) => worker,
            Err(error) => return eprintln!("cannot join: {error}"),
        };

        let description = WorkerDescription {
            hostname: format!("simulated-{}", self.address),
            engine_version: env!("CARGO_PKG_VERSION").to_owned(),
            level: Level::max_supported(),
            machine: Machine::default(),
        };
        let mut info = WorkerInfo {
            description,
            opens: PathBuf::from("/nonexistent"),
            logs: Logs::default(),
            offers: Arc::default(),
            engine_silent_since: watch::channel(None).1,
        };
        let (_control_tx, mut control) = watch::channel(WorkerControl::Continue);

        tokio::join!(
            maintain_session(worker, &mut info, &mut control),
            renew_certificate_loop(worker),
            refresh_managers_loop(worker),
            self.observe_values(worker),
            report_tasks(worker),
        );
    }

    async fn observe_values(&self, worker: &Worker) {
        let mut works = worker.assigned().works();
        while works.changed().await.is_ok() {
            *self.assigned_at_ns.lock().expect("no panics") = Some(now_ns());
            let numbers = numbers_in(&works.borrow_and_update());

            let mut observations = self.observations.lock().expect("no panics");
            observations.extend(numbers.into_iter().map(|number| (number, now_ns())));
        }
    }
}

fn numbers_in(work: &Work) -> Vec<usize> {
    let Values::Opened(values) = &work.values else { return Vec::new() };
    values
        .values()
        .filter_map(|value| str::from_utf8(value.content.expose()).ok()?.parse().ok())
        .collect()
}

async fn join(Invitation { manager, token, roots }: Invitation) -> Result<Worker, Failure> {
    let _permit = JOINS.acquire().await?;
    let csr = KeyAndCsr::generate(&entropy::source())?;
    let (channel, presented) =
        dial_with_chain(joining_client_config(&roots)?, &manager, ANY_MANAGER).await?;
    let issued =
        client::ca::issue(channel, csr.request.clone(), &token, Availability::Active, None).await?;
    let credentials =
        Credentials { chain: issued.certificate, key: csr.key.expose().to_vec().into(), roots };

    let channel = dial_once(Tls::new(&credentials)?.client(), &manager, ANY_MANAGER).await?;
    let (_, managers) = client::peers::list(channel).await?;

    let files = WorkerFiles {
        dir: Arc::new(host::MemoryDir::default()),
        disk_key: DiskKey::generate(entropy::fill)?,
        membership: Membership {
            cluster: ClusterId::parse(&presented.claim.cluster)?,
            node: NodeId::parse(&issued.node_id)?,
            raft_id: 0,
            recovery_epoch: 0,
        },
        credentials,
        addresses: WorkerAddresses {
            local_addr: String::new(),
            managers: worker::peers(&managers),
        },
        trusted: TrustedManagers { electors: managers.clone(), managers },
    };
    Ok(worker::create_worker(files).await?)
}

/// Reports that each task is in its desired state and has its values, whenever that is news.
async fn report_tasks(worker: &Worker) {
    let mut works = worker.assigned().works();
    let mut sent = Vec::new();
    while works.changed().await.is_ok() {
        let work = Arc::clone(&works.borrow_and_update());
        let reports =
            Vec::from_iter(work.assignments.iter().map(|(id, task)| task_report(*id, task)));
        if reports == sent {
            continue;
        }

        while worker.assigned().report(&reports).await.is_err() {
            sleep(REPORT_RETRY).await;
        }
        sent = reports;
    }
}

fn task_report(id: TaskId, task: &Assignment) -> TaskReport {
    let is_stopping = task.desired.number() > TaskState::Running.number();
    let status = TaskStatus {
        state: if is_stopping { TaskState::Shutdown } else { TaskState::Running },
        at: Timestamp::default(),
        error: String::new(),
        exit_code: None,
        container: None,
    };
    let held = task.values().map(|key| HeldVersion::new(key.object, key.version)).collect();
    TaskReport { task: id, status, held: Some(held), seen: task.seen }
}
