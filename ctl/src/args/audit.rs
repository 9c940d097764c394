//! Arguments for querying and verifying the audit log.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::JsonArgs;
use super::moment::{self, Moment};

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Without a subcommand, shows records from all managers, oldest first. Records never contain values.\n\nExamples:\n  coffer audit --changes --since 7d\n  coffer audit --object db-password --call remove\n  coffer audit --who alice --since 2026-01-01 --until 2026-02-01\n  coffer audit reads db-password --since 7d"
)]
pub(crate) struct AuditArgs {
    #[command(subcommand)]
    pub(crate) command: Option<AuditCommand>,
    #[command(flatten)]
    pub(crate) query: QueryArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// Summarize who read a secret or config
    ///
    /// Groups reads by version and by reader (people, programs, tasks, containers and units), and
    /// shows who granted the value to a service. Covers all records unless you pass --since, and
    /// reports any gaps in the log.
    #[command(after_help = "Example:\n  coffer audit reads db-password --since 7d")]
    Reads {
        /// Name or ID of the secret or config, even if it has been removed
        name: String,
        /// List the records instead of a summary. Implied by -n, -f and --cursor-file
        #[arg(long)]
        records: bool,
        #[command(flatten)]
        query: QueryArgs,
    },
    /// Show the latest records from this manager only
    #[command(after_help = "Example:\n  coffer audit tail -n 20 -f")]
    Tail(QueryArgs),
    /// Show which processes opened secrets and configs on this node
    #[command(after_help = "Example:\n  coffer audit opens -f")]
    Opens(QueryArgs),
    /// Verify the integrity of every manager's audit log
    #[command(
        after_help = "Detects records that were modified, truncated or pruned too early.\n\nExamples:\n  coffer audit verify\n  coffer audit verify --since \"$(cat checkpoint.txt)\""
    )]
    Verify {
        /// Also verify the logs against earlier output of 'coffer audit checkpoint'
        #[arg(long, value_name = "LINES")]
        since: Vec<String>,
        /// Verify this node's log of opened secrets instead
        #[arg(long, conflicts_with = "since")]
        opens: bool,
        /// Format output: 'json', or a template such as '{{.Hostname}} {{.Log}} {{.Last}}'
        #[arg(long)]
        format: Option<String>,
    },
    /// Print a signed checkpoint for each manager
    #[command(
        after_help = "Store the output outside the cluster. You can use it later to prove that the log has not been rewritten.\n\nExample:\n  coffer audit checkpoint > checkpoint.txt"
    )]
    Checkpoint(JsonArgs),
}

#[derive(Debug, Args)]
pub(crate) struct QueryArgs {
    /// Show records since a timestamp (2026-01-02T15:04:05Z) or relative time (7d). If omitted,
    /// shows the last 100, or all for 'reads'
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    pub(crate) since: Option<Moment>,
    /// Show records up to a timestamp or relative time
    #[arg(long, value_name = "TIME", value_parser = moment::parse, conflicts_with = "follow")]
    pub(crate) until: Option<Moment>,
    /// Filter by identity, 'root', user ID or IP address, or by service for opens (repeatable)
    #[arg(long)]
    pub(crate) who: Vec<String>,
    /// Filter by the name or ID of a secret, config, service or node, even a removed one
    /// (repeatable)
    #[arg(long, value_name = "NAME")]
    pub(crate) object: Vec<String>,
    /// Filter by call (Secrets/Remove), call group (secrets) or verb (remove) (repeatable)
    #[arg(long)]
    pub(crate) call: Vec<String>,
    /// Only show calls that were denied or failed
    #[arg(long, conflicts_with = "changes")]
    pub(crate) refused: bool,
    /// Only show changes (same as --log changes)
    #[arg(long, conflicts_with = "log")]
    pub(crate) changes: bool,
    /// Logs to search: changes, reads (value reads and logins), calls (all other calls), opens
    /// (files opened by tasks)
    #[arg(long, value_delimiter = ',', hide_possible_values = true, value_parser = ["changes", "reads", "calls", "opens"])]
    pub(crate) log: Vec<String>,
    /// Query only this node: a hostname, an ID, or 'self'
    #[arg(long)]
    pub(crate) node: Option<String>,
    /// Show the last N records, or the first N when used with --since or a cursor
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) lines: Option<u32>,
    /// Keep printing new records as they arrive
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Resume from the position saved in this file, if it exists, and save the new position to it
    #[arg(long, value_name = "FILE")]
    pub(crate) cursor_file: Option<PathBuf>,
    /// Format output: 'json', or a template such as '{{.Time}} {{.Who}} {{.Call}} {{.ObjectName}}'
    #[arg(long)]
    pub(crate) format: Option<String>,
}
