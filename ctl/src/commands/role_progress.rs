//! Progress display for role changes. It shows why a promotion, a demotion or a new manager's join
//! has not finished yet.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use crate::client::Client;
use crate::host::Host;
use crate::progress::ProgressLine;

/// How long to wait before showing progress, so that quick changes print nothing.
const PROGRESS_DELAY: Duration = Duration::from_secs(2);
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Runs a call that changes a node's role, and meanwhile shows what it is waiting for.
pub(crate) async fn show<T>(host: &Host, node: &str, call: impl Future<Output = T>) -> T {
    tokio::select! {
        result = Box::pin(call) => result,
        never = Box::pin(print_blockers(host, node)) => match never {},
    }
}

async fn print_blockers(host: &Host, node: &str) -> Infallible {
    let mut progress = ProgressLine::on_stderr();
    sleep(PROGRESS_DELAY).await;
    loop {
        // Ignore errors while polling. The role change call reports its own errors.
        if let Ok(client) = Client::connect(host).await
            && let Ok(node) = client.inspect_node(node).await
            && !node.role_obstacle.is_empty()
        {
            progress
                .show(&format!("in progress on {}: {}", node.hostname, node.role_obstacle))
                .ok();
        }
        sleep(CHECK_EVERY).await;
    }
}
