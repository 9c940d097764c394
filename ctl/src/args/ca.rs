//! Arguments for `coffer cluster ca`.

use clap::{Args, Subcommand};

use super::{JsonArgs, ListArgs, RootArgs};

/// Arguments for `coffer cluster ca`, which prints the root certificate by default.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct CaArgs {
    #[command(subcommand)]
    pub(crate) command: Option<CaCommand>,
    #[command(flatten)]
    pub(crate) root: RootArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CaCommand {
    /// List issued certificates, or verify the issuance log
    #[command(
        after_help = "Lists certificates oldest first. Each entry includes a digest of all earlier\nentries. --verify checks as much of that chain as this manager has, and exits\nwith 1 if it is broken.\n\nExamples:\n  coffer cluster ca log -n 20\n  coffer cluster ca log --verify"
    )]
    Log(CaLogArgs),
    /// Print the certificate revocation list (CRL) as PEM
    #[command(
        after_help = "The CRL is signed by the root CA and is valid for one week. It is meant for\nexternal systems that trust this root; nodes use the cluster's records instead.\n\nExample:\n  coffer cluster ca crl > crl.pem"
    )]
    Crl(JsonArgs),
    /// Print all trusted root certificates as PEM
    #[command(
        after_help = "The bundle is meant for external systems that trust this cluster's nodes. Refresh\nit regularly, because a rotation starts by adding a second root to it.\n\nExample:\n  coffer cluster ca bundle > roots.pem"
    )]
    Bundle(JsonArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CaLogArgs {
    /// Number of certificates to show [default: 100]
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) lines: Option<u32>,
    /// Only show certificates before this entry number
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) before: Option<u64>,
    /// Check that no record was changed, added or removed
    #[arg(long, conflicts_with_all = ["lines", "before", "quiet"])]
    pub(crate) verify: bool,
    #[command(flatten)]
    pub(crate) list: ListArgs,
}
