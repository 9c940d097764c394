//! Arguments for `coffer cert`.

mod acme;
mod authority;
mod profile;

use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use coffer_core::time::parse_duration_secs;
use coffer_pki::workload::{KeyType, Reason};

use super::{FilterArgs, JsonArgs, ListArgs};
pub(crate) use acme::{AcmeCommand, CreateAcmeKeyArgs};
pub(crate) use authority::{AuthorityArgs, AuthorityCommand, RotateAuthorityArgs};
pub(crate) use profile::{ProfileCommand, ProfileSettings, UpdateProfileArgs};

pub(super) const GUIDE: &str = "Give a service a certificate that renews itself, in /run/secrets/web:\n  \
    coffer service create --name web --cert web,signal=HUP nginx:1.27\n\n\
    Issue one by hand:\n  \
    coffer cert profile create shop --dns .shop.example\n  \
    coffer cert issue --profile shop -o tls www.shop.example\n\n\
    Nodes have a separate CA; see 'coffer cluster ca'.";

const USAGES: [&str; 3] = ["server", "client", "both"];

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Generate a key and get a certificate for it
    #[command(
        after_help = "Writes cert.pem, key.pem, both.pem and ca.pem. The key never leaves this machine.\n\
        The certificate is not renewed automatically.\n\nExamples:\n  \
        coffer cert issue -o tls --service web\n  \
        coffer cert issue -o tls --profile shop --ttl 30d www.shop.example 10.0.0.5"
    )]
    Issue(IssueArgs),
    /// Sign a certificate request (CSR)
    #[command(
        after_help = "Prints the certificate and its chain. Without NAME, the names in the request are used.\n\n\
        Example:\n  coffer cert sign --profile shop www.csr > www.pem"
    )]
    Sign {
        /// File with the request as PEM or DER, or - for standard input
        #[arg(value_name = "CSR")]
        file: PathBuf,
        #[command(flatten)]
        request: CertRequestArgs,
        #[command(flatten)]
        format: JsonArgs,
    },
    /// List certificates, in order of expiry
    #[command(visible_alias = "list")]
    #[command(
        after_help = "Examples:\n  coffer cert ls\n  coffer cert ls --all --filter name=www.shop.example"
    )]
    #[command(mut_arg("quiet", |arg| arg.help("Only display serial numbers")))]
    #[command(mut_arg("format", |arg| arg.help(format_help("{{.Serial}}: {{.Names}}"))))]
    Ls {
        /// Include replaced, revoked and expired certificates
        #[arg(short, long)]
        all: bool,
        #[command(flatten)]
        list: ListArgs,
        #[command(flatten)]
        filter: FilterArgs,
    },
    /// Show the details of certificates
    #[command(after_help = "Example:\n  coffer cert inspect 5f3a9c")]
    Inspect {
        /// Format output: 'json', or a template such as '{{.ExpiresAt}}'
        #[arg(short, long)]
        format: Option<String>,
        /// Serial number, or a unique prefix of one
        #[arg(value_name = "SERIAL", required = true)]
        serials: Vec<String>,
    },
    /// Revoke certificates
    #[command(
        after_help = "A task that holds the certificate gets a new one at once. Only programs that check\n\
        the revocation lists ('coffer cert roots --crl') reject the old one.\n\n\
        Example:\n  coffer cert revoke --reason key-compromise 5f3a9c"
    )]
    Revoke {
        /// Reason to publish in the revocation list
        #[arg(long, default_value = "unspecified", value_parser = Reason::ALL.map(Reason::as_str))]
        reason: String,
        /// Revoke a full serial number that has no record, such as one from before a restore
        #[arg(long)]
        unlisted: bool,
        /// Revoke all certificates of 'team PATTERN', 'user NAME', 'service NAME' or 'acme ID', and
        /// free their quota (only for admins over '*')
        #[arg(long, conflicts_with_all = ["serials", "unlisted"])]
        requester: Option<String>,
        /// Do not ask for confirmation on a terminal
        #[arg(short, long)]
        yes: bool,
        /// Serial number, or a unique prefix of one
        #[arg(value_name = "SERIAL", required_unless_present = "requester")]
        serials: Vec<String>,
    },
    /// Print the root certificates that clients should trust
    #[command(
        after_help = "Examples:\n  coffer cert roots > ca.pem\n  coffer cert roots --crl > crl.pem"
    )]
    Roots {
        /// Print the revocation lists instead
        #[arg(long)]
        crl: bool,
        #[command(flatten)]
        format: JsonArgs,
    },
    /// Renew the certificates of a service or volume now
    #[command(after_help = "Example:\n  coffer cert renew web")]
    Renew {
        /// Exit immediately instead of waiting for the tasks to switch
        #[arg(short, long)]
        detach: bool,
        #[arg(value_name = "SERVICE")]
        service: String,
    },
    /// List the certificates that a service's tasks hold
    #[command(
        after_help = "The status is 'behind' until the newest files are in place, then 'delivered', and 'opened' once the program has opened them. It is 'stale' while the program has an older certificate, and 'failing' after an error.\n\nExample:\n  coffer cert ps web"
    )]
    #[command(mut_arg("quiet", |arg| arg.help("Only display serial numbers")))]
    #[command(mut_arg("format", |arg| arg.help(format_help("{{.Task}}: {{.Status}}"))))]
    Ps {
        #[command(flatten)]
        list: ListArgs,
        #[arg(value_name = "SERVICE")]
        service: String,
    },
    /// Manage profiles, which define what certificates may contain
    #[command(subcommand)]
    Profile(ProfileCommand),
    /// Manage the keys of ACME clients, such as certbot and Caddy
    #[command(subcommand)]
    Acme(AcmeCommand),
    /// Show, rotate or import the CA for workloads
    #[command(after_help = "Examples:\n  coffer cert ca\n  coffer cert ca rotate --root")]
    Ca(AuthorityArgs),
}

#[derive(Debug, Args)]
pub(crate) struct IssueArgs {
    /// Directory for the files (created if necessary)
    #[arg(short, long, alias = "out", value_name = "DIR")]
    pub(crate) output: PathBuf,
    /// Replace existing files
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Type of key to generate
    #[arg(long, value_name = "TYPE", default_value = "p256", value_parser = key_types())]
    pub(crate) key: KeyType,
    #[command(flatten)]
    pub(crate) request: CertRequestArgs,
    /// Only display the serial number
    #[arg(short, long, conflicts_with = "format")]
    pub(crate) quiet: bool,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
}

/// The options that `issue` and `sign` share.
#[derive(Debug, Args)]
pub(crate) struct CertRequestArgs {
    /// Profile that allows the names
    #[arg(long, value_name = "PROFILE", default_value = "default")]
    pub(crate) profile: String,
    /// Service name to substitute into the profile's patterns [default: derived from the names]
    #[arg(long, value_name = "SERVICE")]
    pub(crate) service: Option<String>,
    /// Lifetime, such as 24h or 30d [default: the profile's]
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime_secs)]
    pub(crate) ttl: Option<u64>,
    /// Whether the certificate is for a TLS server, a client or both [default: the profile's]
    #[arg(long = "use", value_name = "USE", value_parser = USAGES)]
    pub(crate) usage: Option<String>,
    /// DNS names and IP addresses [default: the profile's exact names]
    #[arg(value_name = "NAME")]
    pub(crate) names: Vec<String>,
}

/// Parses a duration into seconds. It rounds up, because zero selects a profile's default.
fn parse_lifetime_secs(text: &str) -> Result<u64, &'static str> {
    parse_duration_secs(text).ok_or("expected a duration such as 24h or 30d")
}

fn key_types() -> impl TypedValueParser<Value = KeyType> {
    let names = [KeyType::P256, KeyType::P384, KeyType::Ed25519].map(KeyType::as_str);
    PossibleValuesParser::new(names).try_map(|name| KeyType::parse(&name).ok_or("unknown key type"))
}

fn format_help(example: &str) -> String {
    format!("Format output: 'table', 'table TEMPLATE', 'json', or a template such as '{example}'")
}
