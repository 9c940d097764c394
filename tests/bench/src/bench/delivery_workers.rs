//! Simulated workers that accept tasks and secrets without running anything, and report when each
//! value arrives.

use std::time::Duration;

use coffer_proto::swarmkit;
use coffer_proto::swarmkit::assignment::Item;
use coffer_proto::swarmkit::dispatcher_client::DispatcherClient;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::Failure;
use crate::agents::{LEADER, dial, issue};
use crate::reader::{Observation, now_ns};
use crate::wire::Wire;

/// Joins a worker, and reports each value and its arrival time, tagged with `number`.
pub async fn run_worker(
    addr: String,
    token: String,
    roots: String,
    number: usize,
    observations: mpsc::UnboundedSender<(usize, Observation)>,
) -> Result<(), Failure> {
    let identity = issue(&addr, &token, &roots, None).await?;
    let origin = format!("https://{LEADER}").parse()?;
    let mut client =
        DispatcherClient::new(Wire::handshake(dial(&addr, &identity).await?, &origin).await?);
    let trust_root = roots.into_bytes();
    let description = swarmkit::NodeDescription {
        hostname: "bench".to_owned(),
        tls_info: Some(swarmkit::NodeTlsInfo { trust_root }),
        coffer_level: 6,
        ..swarmkit::NodeDescription::default()
    };
    let request =
        swarmkit::SessionRequest { description: Some(description), session_id: String::new() };
    let mut messages = client.session(request).await?.into_inner();
    let session_id =
        messages.message().await?.ok_or("the manager did not open a session")?.session_id;
    let request = swarmkit::AssignmentsRequest { session_id: session_id.clone() };
    let mut assignments = client.assignments(request).await?.into_inner();
    let mut next_heartbeat = Instant::now() + Duration::from_secs(5);
    loop {
        tokio::select! {
            message = assignments.message() => {
                let message = message?.ok_or("the session ended")?;
                let arrived_ns = now_ns();
                let mut updates = Vec::new();
                for change in message.changes {
                    match change.assignment.and_then(|assignment| assignment.item) {
                        // A secret without a spec is being removed, so it has no value to report.
                        Some(Item::Secret(value)) => {
                            let Some(swarmkit::SecretSpec { data, .. }) = value.spec else { continue };
                            observations.send((number, (String::from_utf8(data)?.parse()?, arrived_ns))).ok();
                        }
                        Some(Item::Task(task)) => updates.push(running_status(&task)),
                        Some(Item::Config(_)) | None => {}
                    }
                }
                let session_id = session_id.clone();
                client.update_task_status(swarmkit::UpdateTaskStatusRequest { session_id, updates, coffer_holders: None }).await?;
            }
            message = messages.message() => drop(message?.ok_or("the session ended")?),
            () = sleep_until(next_heartbeat) => {
                let beat = swarmkit::HeartbeatRequest { session_id: session_id.clone(), ..Default::default() };
                client.heartbeat(beat).await?;
                next_heartbeat = Instant::now() + Duration::from_secs(5);
            }
        }
    }
}

fn running_status(task: &swarmkit::Task) -> swarmkit::TaskStatusUpdate {
    swarmkit::TaskStatusUpdate {
        task_id: task.id.clone(),
        status: Some(swarmkit::TaskStatus { state: 512, ..Default::default() }),
        coffer_held: Vec::new(),
        coffer_seen: task.coffer_seen,
    }
}
