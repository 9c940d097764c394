//! Shows what a promotion, a demotion or a manager's join is waiting for.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use crate::client::Client;
use crate::host::Host;
use crate::out;

/// A change that finishes within this time shows no progress.
const QUIET_FOR: Duration = Duration::from_secs(2);
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Runs a call that changes a node's role, and meanwhile prints each new obstacle to standard error.
pub(crate) async fn show<T>(host: &Host, node: &str, call: impl Future<Output = T>) -> T {
    tokio::select! {
        result = Box::pin(call) => result,
        never = Box::pin(print_obstacles(host, node)) => match never {},
    }
}

async fn print_obstacles(host: &Host, node: &str) -> Infallible {
    let mut shown = String::new();
    sleep(QUIET_FOR).await;
    loop {
        // The call itself reports errors.
        if let Ok(client) = Client::connect(host).await
            && let Ok(node) = client.inspect_node(node).await
            && !node.role_obstacle.is_empty()
            && node.role_obstacle != shown
        {
            out::error_line(format_args!(
                "in progress on {}: {}",
                node.hostname, node.role_obstacle
            ));
            shown = node.role_obstacle;
        }
        sleep(CHECK_EVERY).await;
    }
}
