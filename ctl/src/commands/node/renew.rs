//! `coffer node renew`: requests new certificates and waits for them. The request is stored in the
//! cluster, so it outlives this command.

use std::time::Duration;

use coffer_proto::api;
use coffer_proto::v1::{Node, NodeState, RenewNodeRequest};
use tokio::time::{Instant, sleep};

use crate::client::{CallError, Client};
use crate::exit::{self, Failure};
use crate::host::Host;
use crate::out;

/// How long to wait for a renewal. A connected node takes under a second, and a reconnecting node
/// takes several.
const RENEWAL_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An error from waiting for a renewal.
#[derive(Debug, thiserror::Error)]
enum RenewError {
    #[error("node {0} is down; it will renew its certificate when it returns")]
    Down(String),
    #[error(
        "node {0} did not renew its certificate within {secs} s; the request stays pending. Check cofferd's log on that node",
        secs = RENEWAL_TIMEOUT.as_secs()
    )]
    Timeout(String),
}

/// Renews the nodes' certificates one at a time, and then reports any nodes that did not renew.
pub(crate) async fn renew(host: &Host, detach: bool, references: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let mut errors = Vec::new();
    for reference in references {
        let id = client.inspect_node(reference).await?.id;
        client.call(api::nodes::RENEW, RenewNodeRequest { reference: id.clone() }).await?;
        out::progress(format_args!("Asked node {reference} to renew its certificate."))?;
        if detach {
            continue;
        }
        let node = wait(&client, &id).await?;
        if !node.renewal_pending {
            out::progress(format_args!("Node {reference} has a new certificate."))?;
        } else if node.state() == NodeState::Down {
            errors.push(RenewError::Down(reference.clone()));
        } else {
            errors.push(RenewError::Timeout(reference.clone()));
        }
    }
    exit::combine_errors(errors)
}

/// Polls a node until it has renewed its certificate, it is down, or the timeout expires. Returns
/// the node's latest record.
async fn wait(client: &Client, id: &str) -> Result<Node, CallError> {
    let deadline = Instant::now() + RENEWAL_TIMEOUT;
    loop {
        sleep(POLL_INTERVAL).await;
        let node = client.inspect_node(id).await?;
        if !node.renewal_pending || node.state() == NodeState::Down || Instant::now() >= deadline {
            return Ok(node);
        }
    }
}
