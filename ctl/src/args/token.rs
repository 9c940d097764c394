//! Arguments for `coffer cluster join-token`.

use std::num::NonZeroU32;

use clap::{Args, Subcommand};

use super::backup::parse_secs;
use super::{IfMissing, JsonArgs, ListArgs};

/// Arguments for showing or rotating a default join token, or a subcommand for additional tokens.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct JoinTokenArgs {
    #[command(subcommand)]
    pub(crate) command: Option<TokenCommand>,
    /// Only display the token
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Rotate the token, invalidating the old one
    #[arg(long)]
    pub(crate) rotate: bool,
    /// worker or manager
    #[arg(value_name = "worker|manager", required = true)]
    pub(crate) role: Option<String>,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a time- or use-limited join token (shown only once)
    #[command(
        after_help = "Examples:\n  coffer cluster join-token create --role manager --ttl 1h --uses 1\n  \
                      coffer cluster join-token create --role worker --ttl 0 -q"
    )]
    Create(CreateTokenArgs),
    /// List tokens made with 'create'
    #[command(
        visible_alias = "list",
        after_help = "Tokens remain listed for a week after they stop working.\n\nExample:\n  coffer cluster join-token ls"
    )]
    Ls(ListArgs),
    /// Revoke tokens (nodes that already joined are not affected)
    #[command(after_help = "Example:\n  coffer cluster join-token revoke 3k2j")]
    Revoke {
        /// Token IDs or unique ID prefixes
        #[arg(value_name = "TOKEN", required = true)]
        references: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateTokenArgs {
    /// Role of joining nodes: worker or manager
    #[arg(long, value_name = "ROLE")]
    pub(crate) role: String,
    /// Token lifetime, such as 90s, 30m, 6h or 1d; 0 for no expiry
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_secs)]
    pub(crate) ttl: u64,
    /// Maximum number of nodes that can join with the token [default: no limit]
    #[arg(long, value_name = "N")]
    pub(crate) uses: Option<NonZeroU32>,
    #[command(flatten)]
    pub(crate) if_missing: IfMissing,
    /// Only display the token
    #[arg(short, long)]
    pub(crate) quiet: bool,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
}
