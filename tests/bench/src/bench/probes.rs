//! Clients that write continuously during a failover and record when each write is acknowledged.

use std::io;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::failover::{FailoverCluster, Writer};

/// The timeout after which a write is abandoned and retried.
const WRITE_TIMEOUT: Duration = Duration::from_millis(250);
/// The delay after a rejected write.
const PAUSE: Duration = Duration::from_millis(5);
/// The number of acknowledgments to wait for before stopping the leader.
const SETTLED: usize = 100;
/// How long to watch for gaps after a planned failover.
const OBSERVATION_WINDOW: Duration = Duration::from_secs(2);
/// The overall timeout for any wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A set of running writers, which stop when it is dropped.
pub struct Writers {
    _tasks: JoinSet<()>,
    acks: tokio::sync::Mutex<UnboundedReceiver<Instant>>,
}

/// Starts `writers_per_node` writers on every node except `excluded_node`.
pub async fn start<O: FailoverCluster>(
    nodes: &O,
    excluded_node: usize,
    writers_per_node: usize,
    round: usize,
) -> io::Result<Writers> {
    let (sender, acks) = unbounded_channel();
    let mut tasks = JoinSet::new();
    for node in (0..nodes.count()).filter(|node| *node != excluded_node) {
        for number in 0..writers_per_node {
            let prefix = format!("r{round}-{node}-{number}");
            let writer = nodes.writer(nodes.connect(node).await?, prefix);
            tasks.spawn(write(writer, sender.clone()));
        }
    }
    Ok(Writers { _tasks: tasks, acks: acks.into() })
}

async fn write(mut writer: Writer, sender: UnboundedSender<Instant>) {
    loop {
        match timeout(WRITE_TIMEOUT, writer.write()).await {
            Ok(Ok(())) => drop(sender.send(Instant::now())),
            Ok(Err(_)) => tokio::time::sleep(PAUSE).await,
            Err(_) => {}
        }
    }
}

impl Writers {
    async fn next(&self) -> io::Result<Instant> {
        let mut acks = self.acks.lock().await;
        let ack = timeout(WAIT_TIMEOUT, acks.recv())
            .await
            .map_err(|_| io::Error::other("no write was acknowledged in time"))?;
        ack.ok_or_else(|| io::Error::other("all writers have stopped"))
    }

    /// Waits until writes are flowing, and returns the current time.
    pub async fn wait_until_steady(&self) -> io::Result<Instant> {
        for _ in 0..SETTLED {
            self.next().await?;
        }
        Ok(Instant::now())
    }

    /// Returns the time from `start` to the first write acknowledged by a new leader.
    pub async fn time_to_first_write(&self, start: Instant) -> io::Result<Duration> {
        // Acknowledgments that were in flight when the leader was killed may still arrive, so wait
        // for the first one that follows a gap.
        let mut last = start;
        loop {
            let ack = self.next().await?;
            if ack.duration_since(last) > Duration::from_millis(50) {
                return Ok(ack.duration_since(start));
            }
            last = last.max(ack);
            if last.duration_since(start) > OBSERVATION_WINDOW {
                return Ok(Duration::ZERO);
            }
        }
    }

    /// Returns the longest gap between acknowledgments shortly after `start`.
    pub async fn longest_gap(&self, start: Instant) -> io::Result<Duration> {
        let mut last = start;
        let mut longest = Duration::ZERO;
        loop {
            let ack = self.next().await?;
            longest = longest.max(ack.saturating_duration_since(last));
            last = last.max(ack);
            if last.duration_since(start) > OBSERVATION_WINDOW {
                return Ok(longest);
            }
        }
    }
}

/// Waits until each node acknowledges a write and is up to date.
pub async fn wait_until_serving<O: FailoverCluster>(nodes: &O, round: usize) -> io::Result<()> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    for node in 0..nodes.count() {
        let mut attempt = 0;
        loop {
            attempt += 1;
            let probe = async {
                let channel = nodes.connect(node).await?;
                let prefix = format!("s{round}-{node}-{attempt}");
                let mut writer = nodes.writer(channel.clone(), prefix);
                writer.write().await.map_err(io::Error::other)?;
                nodes.read(channel).await.map_err(io::Error::other)
            };
            match timeout(Duration::from_secs(2), probe).await {
                Ok(Ok(())) => break,
                _ if Instant::now() > deadline => {
                    return Err(io::Error::other(format!(
                        "node {node} is no longer serving requests"
                    )));
                }
                _ => tokio::time::sleep(PAUSE).await,
            }
        }
    }
    Ok(())
}
