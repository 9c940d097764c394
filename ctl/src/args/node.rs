//! The arguments of `coffer node`.

use clap::{Args, Subcommand};

use super::{FilterArgs, ListArgs, ReadArgs, TaskListArgs, parse_time};

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes in the swarm
    #[command(visible_alias = "list", after_help = "Example:\n  coffer node ls")]
    Ls {
        #[command(flatten)]
        list: ListArgs,
        #[command(flatten)]
        filter: FilterArgs,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// List the tasks on nodes
    #[command(after_help = "Example:\n  coffer node ps host-2")]
    Ps {
        #[command(flatten)]
        list: TaskListArgs,
        #[command(flatten)]
        read: ReadArgs,
        /// IDs, unique prefixes of them, host names, or self
        #[arg(value_name = "NODE", default_value = "self")]
        references: Vec<String>,
    },
    /// Show nodes in detail
    #[command(after_help = "Example:\n  coffer node inspect --pretty self")]
    Inspect {
        /// Print the information in a human friendly format
        #[arg(long, conflicts_with = "format")]
        pretty: bool,
        /// Format output: 'json', or a template such as '{{.ID}}'
        #[arg(short, long)]
        format: Option<String>,
        #[command(flatten)]
        read: ReadArgs,
        /// IDs, unique prefixes of them, host names, or self
        #[arg(value_name = "NODE", required = true)]
        references: Vec<String>,
    },
    /// Promote workers to managers
    #[command(after_help = "Example:\n  coffer node promote host-4")]
    Promote {
        #[arg(value_name = "NODE", required = true)]
        references: Vec<String>,
    },
    /// Demote managers to workers
    #[command(after_help = "Example:\n  coffer node demote host-2")]
    Demote {
        #[arg(value_name = "NODE", required = true)]
        references: Vec<String>,
    },
    /// Change a node
    #[command(after_help = "Example:\n  coffer node update --availability drain host-2")]
    Update(UpdateNodeArgs),
    /// Confirm the host name and engine labels of nodes
    ///
    /// A worker names itself. Tasks that read secrets are placed by its host name or engine labels (node.hostname,
    /// engine.labels) only after an operator has confirmed them. Labels that you give yourself
    /// (node.labels) need no confirmation.
    #[command(after_help = "Example:\n  coffer node confirm db-1")]
    Confirm {
        #[arg(value_name = "NODE", required = true)]
        references: Vec<String>,
    },
    /// Rotate the key and certificate of nodes
    ///
    /// Waits for each node in turn, and exits with 1 if one does not renew. A node that is down
    /// renews when it returns.
    #[command(after_help = "Example:\n  coffer node renew host-2")]
    Renew {
        /// Exit immediately instead of waiting for the new certificates
        #[arg(short, long)]
        detach: bool,
        /// IDs, unique prefixes of them, host names, or self
        #[arg(value_name = "NODE", required = true)]
        references: Vec<String>,
    },
    /// Let a node rejoin after its certificate expired, or a worker that lost its files
    ///
    /// A node that was offline rejoins by itself for 30 days after its certificate expired. After that, and for a manager
    /// at once, this says that it is still yours.
    #[command(after_help = "Example:\n  coffer node reenroll host-7")]
    Reenroll(ReenrollArgs),
    /// Remove nodes that are down; they would have to join again
    #[command(visible_alias = "remove", after_help = "Example:\n  coffer node rm host-2")]
    Rm {
        /// Even if the node is not down
        #[arg(short, long)]
        force: bool,
        #[arg(value_name = "NODE", required = true)]
        references: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ReenrollArgs {
    /// How long it may rejoin: 30m, 6h or 7d
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_time)]
    pub(crate) ttl: u64,
    /// Only display the token for a worker that joins again
    #[arg(short, long)]
    pub(crate) quiet: bool,
    #[arg(value_name = "NODE")]
    pub(crate) reference: String,
}

/// How a node changes.
#[derive(Debug, Args)]
pub(crate) struct UpdateNodeArgs {
    /// Whether tasks are placed on it: active, pause, drain
    #[arg(long, value_name = "STATE")]
    pub(crate) availability: Option<String>,
    /// worker or manager
    #[arg(long, value_name = "ROLE")]
    pub(crate) role: Option<String>,
    /// Add or change a label: KEY=VALUE
    #[arg(long, value_name = "LABEL")]
    pub(crate) label_add: Vec<String>,
    /// Remove a label
    #[arg(long, value_name = "KEY")]
    pub(crate) label_rm: Vec<String>,
    /// ID, unique prefix of it, host name, or self
    #[arg(value_name = "NODE")]
    pub(crate) reference: String,
}
