//! Arguments for `coffer cert acme`.

use clap::{Args, Subcommand};

use super::{format_help, parse_lifetime_secs};
use crate::args::{IfMissing, JsonArgs, ListArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum AcmeCommand {
    /// Create a key that ACME clients can register with
    #[command(
        after_help = "Accounts get the names that both the key and its profile allow, without challenges. They\n\
        keep working until the key, or the login, token or permission that created it, is removed.\n\n\
        Example:\n  coffer cert acme create --profile shop --dns www.shop.example"
    )]
    Create(CreateAcmeKeyArgs),
    /// List ACME keys
    #[command(visible_alias = "list", after_help = "Example:\n  coffer cert acme ls")]
    #[command(mut_arg("format", |arg| arg.help(format_help("{{.ID}}: {{.Status}}"))))]
    Ls {
        #[command(flatten)]
        list: ListArgs,
    },
    /// Let the accounts of revoked or restored keys work again
    #[command(after_help = "Only for admins over '*'. The key accepts no new accounts.\n\n\
        Example:\n  coffer cert acme resume 7k2m9x4q1w8e5r3t6y0u2i4o6")]
    Resume {
        /// Key ID, as listed by 'coffer cert acme ls'
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
    },
    /// Remove ACME keys and their accounts
    #[command(visible_alias = "remove")]
    #[command(
        after_help = "Certificates that were already issued stay valid; see 'coffer cert revoke'.\n\n\
        Example:\n  coffer cert acme rm 7k2m9x4q1w8e5r3t6y0u2i4o6"
    )]
    Rm {
        /// Key ID, as listed by 'coffer cert acme ls'
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CreateAcmeKeyArgs {
    /// Profile that allows the names
    #[arg(long, value_name = "PROFILE", default_value = "default")]
    pub(crate) profile: String,
    /// Service name to fill into the profile's patterns [default: derived from the names]
    #[arg(long, value_name = "SERVICE")]
    pub(crate) service: Option<String>,
    /// Allow NAME, any name below .NAME, or one label below *.NAME
    #[arg(long, value_name = "PATTERN", required_unless_present = "ip")]
    pub(crate) dns: Vec<String>,
    /// Allow an IP address or a network
    #[arg(long, value_name = "CIDR")]
    pub(crate) ip: Vec<String>,
    /// Number of accounts that may register
    #[arg(long, value_name = "N", default_value = "1")]
    pub(crate) uses: u32,
    /// How long the key accepts new accounts
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = parse_lifetime_secs)]
    pub(crate) ttl: u64,
    #[command(flatten)]
    pub(crate) if_missing: IfMissing,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
}
