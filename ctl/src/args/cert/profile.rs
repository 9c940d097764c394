//! Arguments for `coffer cert profile`.

use clap::{Args, Subcommand};

use super::{USAGES, format_help, parse_lifetime_secs};
use crate::args::{IfMissing, ListArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum ProfileCommand {
    /// Create a profile
    #[command(after_help = "Patterns:\n  \
        shop.example     only that name\n  \
        *.shop.example   any name one label below it\n  \
        .shop.example    any name below it\n\
        A pattern may contain {{.Service.Name}}, {{.Task.Slot}} and {{.Node.Hostname}}.\n\n\
        By default, certificates are for servers and last 7 days, or up to 30 on request\n\
        (90 over ACME), and each requester may get 100 per hour.\n\nExamples:\n  \
        coffer cert profile create shop --dns .shop.example --ip 10.0.0.0/24\n  \
        coffer cert profile create db-users --dns '{{.Service.Name}}' --use client --cn service")]
    Create {
        /// DNS names to allow (repeatable)
        #[arg(long, value_name = "PATTERN")]
        dns: Vec<String>,
        /// Address or CIDR network to allow, or 'node' for the address of a task's node
        /// (repeatable)
        #[arg(long, value_name = "ADDRESS")]
        ip: Vec<String>,
        #[command(flatten)]
        settings: ProfileSettings,
        #[command(flatten)]
        if_missing: IfMissing,
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Change a profile
    #[command(
        after_help = "Existing certificates stay valid. A value of 0 or '' restores a setting's default.\n\n\
        Example:\n  coffer cert profile update shop --dns-add shop.example --ttl 24h"
    )]
    Update(UpdateProfileArgs),
    /// List profiles
    #[command(visible_alias = "list", after_help = "Example:\n  coffer cert profile ls")]
    #[command(mut_arg("quiet", |arg| arg.help("Only display names")))]
    #[command(mut_arg("format", |arg| arg.help(format_help("{{.Name}}: {{.Allows}}"))))]
    Ls {
        #[command(flatten)]
        list: ListArgs,
    },
    /// Show the details of profiles
    #[command(after_help = "Example:\n  coffer cert profile inspect default")]
    Inspect {
        /// Format output: 'json', or a template such as '{{.MaxTTL}}'
        #[arg(short, long)]
        format: Option<String>,
        #[arg(value_name = "PROFILE", required = true)]
        names: Vec<String>,
    },
    /// Remove profiles that are not in use
    #[command(visible_alias = "remove")]
    #[command(
        after_help = "Removing 'default' restores its built-in settings.\n\nExample:\n  coffer cert profile rm shop"
    )]
    Rm {
        #[arg(value_name = "PROFILE", required = true)]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct UpdateProfileArgs {
    /// Add a DNS pattern
    #[arg(long, value_name = "PATTERN")]
    pub(crate) dns_add: Vec<String>,
    /// Remove a DNS pattern
    #[arg(long, value_name = "PATTERN")]
    pub(crate) dns_rm: Vec<String>,
    /// Add an address, a CIDR network, or 'node'
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) ip_add: Vec<String>,
    /// Remove an address, a CIDR network, or 'node'
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) ip_rm: Vec<String>,
    #[command(flatten)]
    pub(crate) settings: ProfileSettings,
    #[arg(value_name = "PROFILE")]
    pub(crate) name: String,
}

/// The options that `create` and `update` share.
#[derive(Debug, Args)]
pub(crate) struct ProfileSettings {
    /// Allow wildcard certificates within the patterns
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub(crate) wildcards: Option<bool>,
    /// Whether to allow certificates for TLS servers, clients or both
    #[arg(long = "use", value_name = "USE", value_parser = USAGES)]
    pub(crate) usage: Option<String>,
    /// Lifetime of a certificate, unless another is requested
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime_secs)]
    pub(crate) ttl: Option<u64>,
    /// Longest lifetime that may be requested
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime_secs)]
    pub(crate) max_ttl: Option<u64>,
    /// Common name, for servers that map it to a user: 'first-dns', 'service' or a fixed string
    #[arg(long = "cn", alias = "common-name", value_name = "TEXT")]
    pub(crate) common_name: Option<String>,
    /// Add a SPIFFE ID in this trust domain to service certificates
    #[arg(long, value_name = "DOMAIN")]
    pub(crate) trust_domain: Option<String>,
    /// Number of certificates that one requester may get per hour from each manager
    #[arg(long, value_name = "COUNT")]
    pub(crate) per_hour: Option<u32>,
}
