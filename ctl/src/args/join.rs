//! Arguments for `coffer cluster join`.

use clap::Args;

/// Options for joining a cluster.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Join token, or '-' to read it from standard input
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) token: String,
    /// Address advertised to other nodes (IP or IP:PORT)
    #[arg(long, value_name = "ADDR", default_value = "", hide_default_value = true)]
    pub(crate) advertise_addr: String,
    /// Availability of this node for tasks: active, pause or drain
    #[arg(long, value_name = "STATE", default_value = "active")]
    pub(crate) availability: String,
    /// Serve secret volumes to this node's Docker Engine (persists across restarts)
    #[arg(long)]
    pub(crate) volumes: bool,
    /// A manager's host name or IP address. The port defaults to 2377
    #[arg(value_name = "HOST[:PORT]")]
    pub(crate) remote: String,
}
