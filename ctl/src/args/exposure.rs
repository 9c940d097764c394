//! Arguments for `coffer exposure`.

use clap::{Args, Subcommand};

use super::ListArgs;
use super::moment::{self, Moment};

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    arg_required_else_help = true,
    after_help = "Lists the values that a subject could have obtained and that may still work, and what it created. Exits with 0 if nothing is left to do, and otherwise with 2.\n\n\
    Examples:\n  coffer exposure bob\n  coffer exposure node:web-1 --since 30d\n  coffer exposure open bob --reason 'left the company'\n  coffer exposure case:1 --format json"
)]
pub(crate) struct ExposureArgs {
    #[command(subcommand)]
    pub(crate) command: Option<ExposureCommand>,
    /// An identity, token:ID, node:NAME, SECRET@VERSION, or case:NUMBER
    #[arg(required = true)]
    pub(crate) subject: Option<String>,
    /// Ignore access that ended before this date (2026-01-02) or relative time (30d)
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    pub(crate) since: Option<Moment>,
    /// Only display the names of the open items
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Format output: 'table', 'table TEMPLATE', 'json', or a template such as '{{.Item}}
    /// {{.State}}'
    #[arg(long)]
    pub(crate) format: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ExposureCommand {
    /// Cut a subject's access, and open a case that tracks the rest
    #[command(
        after_help = "Suspends an identity and blocks its logins, removes a token, or removes a node and ends its join token. Tokens and invitations that it created stop working, and its services and volumes get no new versions until someone adopts them.\n\n\
        Examples:\n  coffer exposure open node:web-1 --reason stolen\n  coffer exposure open prod/shop/STRIPE_KEY@3 --reason 'pasted in a chat'"
    )]
    Open {
        /// An identity, token:ID, node:NAME, or SECRET@VERSION
        subject: String,
        /// Ignore access that ended before this date (2026-01-02) or relative time (30d)
        #[arg(long, value_name = "TIME", value_parser = moment::parse)]
        since: Option<Moment>,
        /// What happened, for the auditor's report
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// List cases
    #[command(visible_alias = "list", after_help = "Example:\n  coffer exposure ls")]
    Ls(ListArgs),
    /// Keep what the subject created, once you have reviewed it
    #[command(
        after_help = "You become its author, and it is no longer frozen. The subject has seen the tokens that it created, so replace those instead if you can.\n\nExample:\n  coffer exposure adopt case:1 volume:shop 'binding:*'"
    )]
    Adopt(ItemArgs),
    /// Run the rounds that disable exposed passwords, and replace certificates
    #[command(
        after_help = "Only secrets with a rotation schedule are rotated. The rounds go on if you interrupt this.\n\nExample:\n  coffer exposure rotate case:1"
    )]
    Rotate(RotateArgs),
    /// Confirm that the old values were revoked at their issuer
    #[command(after_help = "Example:\n  coffer exposure confirm case:1 prod/shop/STRIPE_KEY")]
    Confirm {
        #[command(flatten)]
        items: ItemArgs,
        /// A remark for the auditor's report
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Close items without revoking them
    #[command(after_help = "Example:\n  coffer exposure accept case:1 dev/ --reason 'test data'")]
    Accept {
        #[command(flatten)]
        items: ItemArgs,
        /// Why this is acceptable, for the auditor's report
        #[arg(long, value_name = "TEXT")]
        reason: String,
    },
    /// Take back a confirmation or an acceptance
    #[command(after_help = "Example:\n  coffer exposure reopen case:1 prod/shop/SMTP_PASSWORD")]
    Reopen(ItemArgs),
    /// Stop counting every value as exposed because of a restore
    #[command(
        after_help = "Example:\n  coffer exposure accept-gap --reason 'no access was granted that night'"
    )]
    AcceptGap {
        /// Why this is acceptable. Every later report shows it
        #[arg(long, value_name = "TEXT")]
        reason: String,
    },
    /// Remove a case and its report, and end its freezes
    #[command(
        visible_alias = "remove",
        after_help = "This does not restore the subject's own access.\n\nExample:\n  coffer exposure rm case:1"
    )]
    Rm {
        /// case:NUMBER, or the case's subject
        case: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ItemArgs {
    /// case:NUMBER, or the case's subject
    pub(crate) case: String,
    /// Names from the report, folders, or prefixes that end in '*'
    #[arg(value_name = "ITEM", required = true)]
    pub(crate) items: Vec<String>,
    /// Do not ask before closing the items that a folder or prefix matches
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// case:NUMBER, or the case's subject
    pub(crate) case: String,
    /// Names from the report, folders, or prefixes that end in '*'
    #[arg(value_name = "ITEM", default_value = "*")]
    pub(crate) items: Vec<String>,
    /// Wait only 15 seconds for programs that still use an old version. They may break
    #[arg(long)]
    pub(crate) force: bool,
    /// Do not ask before leaving frozen services and volumes behind
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Do not wait for the rounds
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// How long to wait for the rounds
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = super::duration::parse)]
    pub(crate) timeout: u64,
}
