//! A common interface for finding, stopping and restarting the leader of a Coffer or etcd cluster.

use std::io;
use std::time::{Duration, Instant};

use coffer_proto::v1::ListNodesRequest;
use coffer_proto::v1::nodes_client::NodesClient;
use rustix::process::Signal;
use tonic::Status;

use crate::creates::Creator;
use crate::daemon::Daemon;
use crate::etcd::{Etcd, Getter, Putter};
use crate::wire::Wire;

const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(20);
/// The size of each written value, in bytes.
const SIZE: usize = 1024;

/// A client that writes values one at a time.
pub enum Writer {
    Coffer(Creator),
    Etcd(Putter),
}

impl Writer {
    pub async fn write(&mut self) -> Result<(), Status> {
        match self {
            Self::Coffer(creator) => creator.create().await,
            Self::Etcd(putter) => putter.put().await,
        }
    }
}

/// The cluster operations that the failover benchmark needs.
#[allow(async_fn_in_trait, reason = "both implementations are in this file")]
pub trait FailoverCluster {
    fn count(&self) -> usize;

    /// Returns the index of the leader.
    async fn leader(&self) -> io::Result<usize>;

    /// Connects to a running node.
    async fn connect(&self, node: usize) -> io::Result<Wire>;

    fn writer(&self, channel: Wire, prefix: String) -> Writer;

    /// Performs a linearizable read, which blocks until the node has caught up.
    async fn read(&self, channel: Wire) -> Result<(), Status>;

    /// Sends a node a signal to stop it.
    fn stop(&mut self, node: usize, signal: Signal) -> io::Result<()>;

    async fn start_again(&mut self, node: usize) -> io::Result<()>;
}

/// Waits for a leader and returns its index.
pub async fn wait_for_leader(nodes: &impl FailoverCluster) -> io::Result<usize> {
    let started = Instant::now();
    loop {
        match nodes.leader().await {
            Err(_) if started.elapsed() < LEADER_TIMEOUT => tokio::time::sleep(PAUSE).await,
            result => return result,
        }
    }
}

impl FailoverCluster for Vec<Daemon> {
    fn count(&self) -> usize {
        self.len()
    }

    async fn leader(&self) -> io::Result<usize> {
        let mut nodes = NodesClient::new(self[0].connect().await?);
        let list = nodes.list(ListNodesRequest {}).await.map_err(io::Error::other)?.into_inner();
        let is_leader = |node: &&coffer_proto::v1::Node| {
            node.manager.as_ref().is_some_and(|manager| manager.leader)
        };
        let addr = list.nodes.iter().find(is_leader).and_then(|node| node.manager.as_ref());
        let addr = addr.map(|manager| manager.addr.clone()).unwrap_or_default();
        let index = self.iter().position(|daemon| daemon.addr() == addr);
        index.ok_or_else(|| io::Error::other("the cluster has no leader"))
    }

    async fn connect(&self, node: usize) -> io::Result<Wire> {
        self[node].connect().await
    }

    fn writer(&self, channel: Wire, prefix: String) -> Writer {
        Writer::Coffer(Creator::new(channel, prefix, 1, SIZE))
    }

    async fn read(&self, channel: Wire) -> Result<(), Status> {
        NodesClient::new(channel).list(ListNodesRequest {}).await.map(drop)
    }

    fn stop(&mut self, node: usize, signal: Signal) -> io::Result<()> {
        self[node].signal(signal)
    }

    async fn start_again(&mut self, node: usize) -> io::Result<()> {
        self[node].start_again()
    }
}

impl FailoverCluster for Etcd {
    fn count(&self) -> usize {
        self.pids().len()
    }

    async fn leader(&self) -> io::Result<usize> {
        self.find_leader().await
    }

    async fn connect(&self, node: usize) -> io::Result<Wire> {
        self.connect_to(node).await
    }

    fn writer(&self, channel: Wire, prefix: String) -> Writer {
        Writer::Etcd(Putter::new(channel, prefix, SIZE))
    }

    async fn read(&self, channel: Wire) -> Result<(), Status> {
        Getter::new(channel, "none").get().await
    }

    fn stop(&mut self, node: usize, signal: Signal) -> io::Result<()> {
        self.signal(node, signal)
    }

    async fn start_again(&mut self, node: usize) -> io::Result<()> {
        self.restart(node)
    }
}
