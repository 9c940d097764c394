//! The cluster health check, which needs a local daemon.

use super::{Finding, Grade};
use crate::client::{Client, StatusResponse};
use crate::commands::status::all_warnings;
use crate::host::Host;

const CHECK: &str = "cluster";

/// Converts the warnings from `coffer status` into findings. Returns no findings if the node is not
/// in a cluster, or if the daemon does not respond (the socket check already reports that).
pub(super) async fn check(host: &Host) -> Vec<Finding> {
    let Ok(client) = Client::connect(host).await else { return Vec::new() };
    client.status().await.map_or_else(|_| Vec::new(), |status| to_findings(&status))
}

pub(super) fn to_findings(status: &StatusResponse) -> Vec<Finding> {
    let findings: Vec<_> = all_warnings(status)
        .into_iter()
        .map(|warning| Finding {
            check: CHECK,
            grade: if warning.urgent { Grade::Bad } else { Grade::Poor },
            message: warning.text,
            hint: warning.hint,
        })
        .collect();
    if findings.is_empty() { vec![Finding::fine(CHECK, "healthy")] } else { findings }
}
