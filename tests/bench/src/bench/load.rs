//! A closed-loop load generator, in which each client sends its next request as soon as it gets a
//! response.

use std::time::{Duration, Instant};

use tonic::Status;

use crate::creates::{Creator, Reader};
use crate::etcd::{Getter, Putter};
use crate::figures::Latencies;
use crate::machine::Meter;
use crate::swarm;

/// The warm-up period before measuring starts.
const WARM_UP: Duration = Duration::from_millis(300);

/// A client with one request in flight at a time.
pub trait Client: Send + 'static {
    fn ask(&mut self) -> impl Future<Output = Result<(), Status>> + Send;
}

impl Client for Creator {
    async fn ask(&mut self) -> Result<(), Status> {
        self.create().await
    }
}

impl Client for Reader {
    async fn ask(&mut self) -> Result<(), Status> {
        self.read().await
    }
}

impl Client for Getter {
    async fn ask(&mut self) -> Result<(), Status> {
        self.get().await
    }
}

impl Client for Putter {
    async fn ask(&mut self) -> Result<(), Status> {
        self.put().await
    }
}

impl Client for swarm::Creator {
    async fn ask(&mut self) -> Result<(), Status> {
        self.create().await
    }
}

/// The result of one measurement in one round.
pub struct Measurement {
    pub per_second: f64,
    /// p50 and p99 in microseconds.
    pub latencies: [f64; 2],
    /// Server CPU time per request, in microseconds.
    pub server_us: f64,
    /// The fraction of total CPU used by unrelated processes, from 0 to 1.
    pub other_cpu: f64,
}

/// Returns the number of connections to use for this many clients.
pub fn connection_count(clients: usize) -> usize {
    clients.min(16)
}

/// Runs all clients for `secs`. CPU time is summed over the `server` processes. The `idle`
/// processes belong to the other cluster in the comparison, and do not count as unrelated load.
pub async fn run_load<C: Client>(
    clients: Vec<C>,
    secs: Duration,
    server: &[u32],
    idle: &[u32],
) -> Result<Measurement, Status> {
    let from = Instant::now() + WARM_UP;
    let until = from + secs;
    let tasks: Vec<_> =
        clients.into_iter().map(|client| tokio::spawn(run_client(client, from, until))).collect();
    tokio::time::sleep_until(from.into()).await;
    let pids: Vec<u32> = server.iter().chain(idle).copied().collect();
    let meter = Meter::start(&pids);
    tokio::time::sleep_until(until.into()).await;
    let usage = meter.usage();
    let mut latencies = Latencies::default();
    for task in tasks {
        latencies.merge(task.await.expect("the client task should not panic")?);
    }
    let count = latencies.count() as f64;
    Ok(Measurement {
        per_second: count / secs.as_secs_f64(),
        latencies: latencies.percentiles([0.5, 0.99]),
        server_us: usage.servers[..server.len()].iter().sum::<Duration>().as_secs_f64() * 1e6
            / count.max(1.0),
        other_cpu: usage.other_cpu,
    })
}

/// Runs one client, and returns the latencies of the responses received between `from` and `until`.
async fn run_client<C: Client>(
    mut client: C,
    from: Instant,
    until: Instant,
) -> Result<Latencies, Status> {
    let mut latencies = Latencies::default();
    loop {
        let sent_at = Instant::now();
        if sent_at >= until {
            return Ok(latencies);
        }
        client.ask().await?;
        let received_at = Instant::now();
        if received_at >= from && received_at < until {
            latencies.push(received_at - sent_at);
        }
    }
}
