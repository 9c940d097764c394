//! The time from killing the leader until one of the other nodes acknowledges a write.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use super::{Setup, report_median};
use crate::Failure;
use crate::figures::Samples;
use crate::openbao::Timeouts;
use crate::vault::{Cluster, NODES, Servers, secret_body};

/// The time between attempts to write, and so the precision of the result.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(50);
/// How long the restarted node gets to catch up before the next leader is killed.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(60);

pub async fn measure(setup: &Setup) -> Result<(), Failure> {
    let coffer_outages = measure_outages(setup, setup.start_coffer().await?).await?;

    for (row, timeouts) in [("failover", Timeouts::Default), ("failover-tuned", Timeouts::Short)] {
        let outages = measure_outages(setup, setup.start_openbao(timeouts).await?).await?;
        report_median(row, "coffer", &coffer_outages);
        report_median(row, "openbao", &outages);
    }
    Ok(())
}

async fn measure_outages(setup: &Setup, mut cluster: impl Cluster) -> Result<Samples, Failure> {
    let mut outages = Samples::default();
    let start = Instant::now();
    loop {
        let leader = cluster.leader().await?;
        let survivors = Vec::from_iter((0..NODES).filter(|node| *node != leader));

        let killed_at = Instant::now();
        cluster.kill(leader)?;
        timeout(TIMEOUT, write_through(cluster.servers(), &survivors)).await?;
        outages.push_ms(killed_at.elapsed());
        if start.elapsed() >= setup.duration() {
            return Ok(outages);
        }

        cluster.start_again(leader).await?;
        timeout(TIMEOUT, write_through(cluster.servers(), &[leader])).await?;
        sleep(SETTLE_TIME).await;
    }
}

/// Sends writes to these nodes in turn until one succeeds. An attempt does not wait for earlier
/// ones, so it does not matter whether a node without a leader refuses a write or holds it.
async fn write_through(servers: &Servers, nodes: &[usize]) {
    let mut attempts = JoinSet::new();
    let mut ticks = interval(ATTEMPT_INTERVAL);
    let mut sent = 0;
    loop {
        tokio::select! {
            Some(result) = attempts.join_next() => match result {
                Ok(Ok(_)) => return,
                _ => continue,
            },
            _ = ticks.tick() => {}
        }

        let servers = servers.clone();
        let node = nodes[sent % nodes.len()];
        attempts.spawn(async move {
            let mut connection = servers.connect(node).await?;
            connection.call("POST", "/secret/data/probe", &secret_body(sent)).await
        });
        sent += 1;
    }
}
