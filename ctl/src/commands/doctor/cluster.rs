//! How the cluster stands, if a daemon of this machine says so.

use super::{Finding, Grade};
use crate::client::{Client, StatusResponse};
use crate::commands::status::troubles;
use crate::host::Host;

const WHAT: &str = "cluster";

/// What `coffer status` says. Nothing where no daemon answers (the socket's finding says that) or the node is in no cluster.
pub(super) async fn ask(host: &Host) -> Vec<Finding> {
    let Ok(client) = Client::connect(host).await else { return Vec::new() };
    client.status().await.map_or_else(|_| Vec::new(), |status| judge(&status))
}

fn judge(status: &StatusResponse) -> Vec<Finding> {
    let findings: Vec<_> = troubles(status)
        .into_iter()
        .map(|one| Finding {
            what: WHAT,
            grade: if one.urgent { Grade::Bad } else { Grade::Poor },
            found: one.text,
            cure: one.cure,
        })
        .collect();
    if findings.is_empty() { vec![Finding::fine(WHAT, "healthy")] } else { findings }
}
