//! Says which nodes have a volume and do not serve it to Docker. That is no error: units of systemd read it all the same.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::timeout;
use vault_core::volume::NOT_SERVED;

use crate::client::CallError;
use crate::client::Client;
use crate::objects::LogLine;
use crate::out;

/// How long a hint may hold up a command: a node may not answer.
const PATIENCE: Duration = Duration::from_secs(2);

/// Nodes that the hint names.
const NODES_NAMED_MAX: usize = 5;

/// Whether the last line of a volume's task says so.
pub(super) fn is_said_by(line: &LogLine) -> bool {
    line.line == NOT_SERVED.as_bytes()
}

/// Asks the nodes of these volumes, and names those that say so in time, with the cure.
pub(super) async fn tell(client: &Client, volume_ids: &[&str]) {
    let mut nodes = BTreeSet::new();
    let ask = async {
        for id in volume_ids {
            add_nodes(client, id, &mut nodes).await.ok();
        }
    };
    timeout(PATIENCE, Box::pin(ask)).await.ok();
    if !nodes.is_empty() {
        out::error_line(hint(&nodes));
    }
}

async fn add_nodes(
    client: &Client,
    id: &str,
    nodes: &mut BTreeSet<String>,
) -> Result<(), CallError> {
    let tasks = client.tasks(id).await?;
    let runs = |id: &str| tasks.iter().any(|task| task.id == id && !task.state.has_ended());
    let mut lines = client.logs(id, false, Some(1), 0).await?;
    while let Some(line) = lines.next().await? {
        if is_said_by(&line) && runs(&line.task_id) {
            nodes.insert(out::printable(&line.hostname));
        }
    }
    Ok(())
}

fn hint(nodes: &BTreeSet<String>) -> String {
    let named: Vec<&str> = nodes.iter().take(NODES_NAMED_MAX).map(String::as_str).collect();
    let more = match nodes.len().saturating_sub(NODES_NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!(
        "Docker cannot mount volumes on {}{more}: there, put COFFERD_VOLUMES=1 into /etc/default/coffer \
         and run 'systemctl restart coffer'. Units of systemd do not need that.",
        named.join(", ")
    )
}
