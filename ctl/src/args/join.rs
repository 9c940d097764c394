//! What can be typed to join a swarm.

use clap::Args;

/// How this node joins.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Token for entry into the swarm; '-' reads it from standard input
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) token: String,
    /// Address that other nodes reach this one at (IP or IP:PORT)
    #[arg(long, value_name = "ADDR", default_value = "", hide_default_value = true)]
    pub(crate) advertise_addr: String,
    /// Whether tasks are placed on this node: active, pause, drain
    #[arg(long, value_name = "STATE", default_value = "active")]
    pub(crate) availability: String,
    /// Serve volumes of secrets to this node's Docker Engine, also after restarts
    #[arg(long)]
    pub(crate) volumes: bool,
    /// A manager's address
    #[arg(value_name = "HOST:PORT")]
    pub(crate) remote: String,
}
