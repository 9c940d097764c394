//! Arguments for `coffer cluster init` and `coffer cluster join`.

use clap::Args;

use super::external::{ExternalCa, parse_external};
use super::{ClusterSettingsArgs, IfMissing};

/// Options for creating a cluster.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each bool is a command-line flag")]
pub(crate) struct InitArgs {
    /// Address advertised to other nodes (IP or IP:PORT)
    #[arg(long, value_name = "ADDR", default_value = "", hide_default_value = true)]
    pub(crate) advertise_addr: String,
    /// Recover the cluster from this manager when the others are permanently lost. They will be
    /// rejected if they return
    #[arg(long, conflicts_with_all = ["autolock", "cert_expiry", "task_history_limit", "if_missing"])]
    #[arg(conflicts_with_all = ["api_addr", "api_name", "consul_addr", "dns_addr"])]
    pub(crate) force_new_cluster: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Require the unlock key whenever a manager restarts
    #[arg(long)]
    pub(crate) autolock: bool,
    /// Availability of this node for tasks: active, pause or drain [default: active]
    #[arg(long, value_name = "STATE")]
    #[arg(conflicts_with = "force_new_cluster")]
    pub(crate) availability: Option<String>,
    /// Serve secret volumes to this node's Docker Engine (persists across restarts)
    #[arg(long, conflicts_with = "force_new_cluster")]
    pub(crate) volumes: bool,
    #[command(flatten)]
    pub(crate) settings: ClusterSettingsArgs,
    /// External CA that signs certificates: protocol=cfssl,url=URL,cacert=FILE (repeatable)
    #[arg(long, value_name = "SPEC", value_parser = parse_external)]
    #[arg(conflicts_with_all = ["force_new_cluster", "if_missing"])]
    pub(crate) external_ca: Vec<ExternalCa>,
    #[command(flatten)]
    pub(crate) if_missing: IfMissing,
}

/// Options for joining a cluster.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Join token, or '-' to read it from standard input
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) token: String,
    /// Address advertised to other nodes (IP or IP:PORT)
    #[arg(long, value_name = "ADDR", default_value = "", hide_default_value = true)]
    pub(crate) advertise_addr: String,
    /// Availability of this node for tasks: active, pause or drain [default: active]
    #[arg(long, value_name = "STATE")]
    pub(crate) availability: Option<String>,
    /// Serve secret volumes to this node's Docker Engine (persists across restarts)
    #[arg(long)]
    pub(crate) volumes: bool,
    #[command(flatten)]
    pub(crate) if_missing: IfMissing,
    /// A manager's host name or IP address. The port defaults to 2377
    #[arg(value_name = "HOST[:PORT]")]
    pub(crate) remote: String,
}
