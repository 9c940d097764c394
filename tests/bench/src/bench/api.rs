//! Benchmarks the Docker API on Coffer and Swarm, measuring its overhead over gRPC and the time to
//! list many secrets.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::creates::Creator;
use crate::daemon::Daemon;
use crate::engine::Engine;
use crate::figures::{Latencies, Table, median};
use crate::load::{connection_count, run_load};
use crate::swarm::{self, Swarm};

const CLIENTS: usize = 64;
const BYTES: usize = 1_024;
/// The number of list requests to time.
const LIST_REQUESTS: usize = 20;

/// The benchmark's parameters.
pub struct ApiOptions {
    pub secs: f64,
    pub rounds: usize,
    /// The number of secrets to list.
    pub list_size: usize,
}

/// Measures list latency and the creation rate over gRPC and the Docker API, compared with Swarm.
pub async fn measure(
    options: &ApiOptions,
    managers: &[Daemon],
    swarm: &Swarm,
) -> Result<Table, Box<dyn Error>> {
    // Measure listing first, before any other secrets exist.
    let coffer_us = measure_list_latency(&managers[0].socket(), options.list_size).await?;
    let swarm_us = measure_list_latency(&swarm.socket(0), options.list_size).await?;
    let secs = Duration::from_secs_f64(options.secs);
    let server_pids = [managers[0].pid()];
    let idle_pids = swarm.pids();
    let mut rates: [Vec<f64>; 3] = Default::default();
    for round in 0..options.rounds {
        let mut channels = Vec::new();
        for _ in 0..connection_count(CLIENTS) {
            channels.push(managers[0].connect().await?);
        }
        let client = |number: usize| {
            let channel = channels[number % channels.len()].clone();
            Creator::new(channel, format!("g{round}-{number}"), 1, BYTES)
        };
        let clients = (0..CLIENTS).map(client).collect();
        rates[0].push(run_load(clients, secs, &server_pids, &idle_pids).await?.per_second);
        let sockets = [managers[0].socket(), swarm.socket(0)];
        for (socket, rates) in sockets.iter().zip(&mut rates[1..]) {
            let mut clients = Vec::new();
            for number in 0..CLIENTS {
                let name = format!("a{round}-{number}");
                clients.push(swarm::Creator::connect(socket, name, BYTES).await?);
            }
            rates.push(run_load(clients, secs, &server_pids, &idle_pids).await?.per_second);
        }
    }
    let [grpc, api, swarm_api] = rates;
    let ratio = |a: &[f64], b: &[f64]| median(a.iter().zip(b).map(|(a, b)| a / b));
    let mut table = Table::new(&["measurement", "median", "unit", "ratio"]);
    let mut row = |label: &str, value: f64, unit: &str, comparison: Value| {
        table.add_row(vec![json!(label), json!(value), json!(unit), comparison]);
    };
    row("coffer: create over gRPC", median(grpc.clone()), "secrets/s", Value::Null);
    row(
        "coffer: create over the Docker API (ratio to gRPC)",
        median(api.clone()),
        "secrets/s",
        json!(ratio(&api, &grpc)),
    );
    row(
        "swarm: create (ratio of coffer to swarm)",
        median(swarm_api.clone()),
        "secrets/s",
        json!(ratio(&api, &swarm_api)),
    );
    row(
        "coffer: list all secrets (speedup over swarm)",
        coffer_us / 1e3,
        "ms",
        json!(swarm_us / coffer_us),
    );
    row("swarm: list all secrets", swarm_us / 1e3, "ms", Value::Null);
    Ok(table)
}

/// Creates `count` secrets with one label and lists them repeatedly. Returns the median latency in
/// microseconds.
async fn measure_list_latency(socket: &Path, count: usize) -> Result<f64, Box<dyn Error>> {
    let mut engine = Engine::connect(socket).await?;
    for number in 0..count {
        let body = format!(r#"{{"Name":"l-{number}","Labels":{{"listed":""}},"Data":"paWl"}}"#);
        engine.call("POST", "/secrets/create", &body).await?;
    }
    let path = "/secrets?filters=%7B%22label%22%3A%7B%22listed%22%3Atrue%7D%7D";
    let mut latencies = Latencies::default();
    for _ in 0..LIST_REQUESTS {
        let sent_at = Instant::now();
        let listed = engine.call("GET", path, "").await?;
        latencies.push(sent_at.elapsed());
        assert_eq!(listed.as_array().map(Vec::len), Some(count), "all secrets should be listed");
    }
    let [median] = latencies.percentiles([0.5]);
    Ok(median)
}
