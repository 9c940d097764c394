//! What can be typed to ask the audit log, and to check it.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::JsonArgs;
use super::moment::{self, Moment};

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Without a command: the records of all managers, oldest first. Values are never in them.\n\n\
                  Examples:\n  coffer audit --changes --since 7d\n  \
                  coffer audit --object db-password --call remove\n  \
                  coffer audit --who alice --since 2026-01-01 --until 2026-02-01\n  \
                  coffer audit reads db-password --since 7d"
)]
pub(crate) struct AuditArgs {
    #[command(subcommand)]
    pub(crate) command: Option<AuditCommand>,
    #[command(flatten)]
    pub(crate) query: QueryArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// Summarize who read a secret or config, by reader and version: people, programs, tasks,
    /// containers and units; and who gave it to a service
    ///
    /// Covers all records unless you pass --since, and says what could not be recorded.
    #[command(after_help = "Example:\n  coffer audit reads db-password --since 7d")]
    Reads {
        /// Its name or ID; it may have been removed since
        name: String,
        /// List the records instead of a summary. Implied by -n, -f and --cursor-file
        #[arg(long)]
        records: bool,
        #[command(flatten)]
        query: QueryArgs,
    },
    /// Show the last records of this manager alone
    #[command(after_help = "Example:\n  coffer audit tail -n 20 -f")]
    Tail(QueryArgs),
    /// Show which processes opened secrets and configs on this node, worker or manager
    #[command(after_help = "Example:\n  coffer audit opens -f")]
    Opens(QueryArgs),
    /// Check that no manager's records were changed, cut off or dropped too early
    #[command(
        after_help = "Examples:\n  coffer audit verify\n  coffer audit verify --since \"$(cat checkpoint.txt)\""
    )]
    Verify {
        /// Also check that all is still as it was at these lines of 'coffer audit checkpoint'
        #[arg(long, value_name = "LINES")]
        since: Vec<String>,
        /// Check this node's records of opened secrets instead
        #[arg(long, conflicts_with = "since")]
        opens: bool,
        /// Format output: 'json', or a template such as '{{.Hostname}} {{.Log}} {{.Last}}'
        #[arg(long)]
        format: Option<String>,
    },
    /// Print a signed line for each manager. Keep them elsewhere: they show later that nothing was rewritten
    #[command(after_help = "Example:\n  coffer audit checkpoint > checkpoint.txt")]
    Checkpoint(JsonArgs),
}

#[derive(Debug, Args)]
pub(crate) struct QueryArgs {
    /// Show all records within a time (7d) or since a moment (2026-01-02T15:04:05Z). Without it, the last 100; for 'reads', all
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    pub(crate) since: Option<Moment>,
    /// Leave out what is newer than a time or moment
    #[arg(long, value_name = "TIME", value_parser = moment::parse, conflicts_with = "follow")]
    pub(crate) until: Option<Moment>,
    /// Only of an identity, 'root', a user ID or an IP address; for opens, of a service. May be given again
    #[arg(long)]
    pub(crate) who: Vec<String>,
    /// Only about a secret, config, service or node, by name or ID; also one that was removed. May be given again
    #[arg(long, value_name = "NAME")]
    pub(crate) object: Vec<String>,
    /// Only a call (Secrets/Remove), a group of calls (secrets) or a verb (remove). May be given again
    #[arg(long)]
    pub(crate) call: Vec<String>,
    /// Only what was refused or failed
    #[arg(long, conflicts_with = "changes")]
    pub(crate) refused: bool,
    /// Only what changed something: the same as --log changes
    #[arg(long, conflicts_with = "log")]
    pub(crate) changes: bool,
    /// Which logs to read: changes, reads (of values, and logins), calls (all others), opens (by tasks)
    #[arg(long, value_delimiter = ',', hide_possible_values = true, value_parser = ["changes", "reads", "calls", "opens"])]
    pub(crate) log: Vec<String>,
    /// Ask only this node: a host name, an ID, or 'self'
    #[arg(long)]
    pub(crate) node: Option<String>,
    /// Show the last N records; with --since or a cursor, the first N
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) lines: Option<u32>,
    /// Go on with the records that come
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Go on behind the position in this file, if it exists, and keep the new position there
    #[arg(long, value_name = "FILE")]
    pub(crate) cursor_file: Option<PathBuf>,
    /// Format output: 'json', or a template such as '{{.Time}} {{.Who}} {{.Call}} {{.ObjectName}}'
    #[arg(long)]
    pub(crate) format: Option<String>,
}
