//! A closed-loop load generator, in which each client sends its next request as soon as it gets a
//! response.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::Failure;
use crate::figures::Samples;

/// The warm-up period before measuring starts.
const WARM_UP: Duration = Duration::from_millis(300);

/// A client with one request in flight at a time.
pub trait Client: Send + 'static {
    fn request(&mut self) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Runs all clients, and returns the latency of each request that began within `duration`. Fails if
/// any request does, so a limit that refuses requests cannot go unnoticed.
pub async fn run_load(clients: Vec<impl Client>, duration: Duration) -> Result<Samples, Failure> {
    let from = Instant::now() + WARM_UP;
    let mut tasks = JoinSet::new();
    for client in clients {
        tasks.spawn(run_client(client, from, from + duration));
    }

    let mut latencies = Samples::default();
    while let Some(result) = tasks.join_next().await {
        latencies.merge(result??);
    }
    Ok(latencies)
}

async fn run_client(
    mut client: impl Client,
    from: Instant,
    until: Instant,
) -> Result<Samples, Failure> {
    let mut latencies = Samples::default();
    loop {
        let sent_at = Instant::now();
        if sent_at >= until {
            return Ok(latencies);
        }
        client.request().await?;
        if sent_at >= from {
            latencies.push_ms(sent_at.elapsed());
        }
    }
}
