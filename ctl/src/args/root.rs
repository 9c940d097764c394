//! What can be said of the swarm's root.

use std::path::PathBuf;

use clap::Args;

use super::JsonArgs;
use super::backup::parse_time;
use super::external::{ExternalCa, parse_external};

/// Whether the root is shown, changed, or not changed after all.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is one flag of the command line")]
pub(crate) struct RootArgs {
    /// Rotate the root: make a new one, or take that of --ca-cert and --ca-key
    #[arg(long, conflicts_with_all = ["abort", "status", "format"])]
    pub(crate) rotate: bool,
    /// Abort the current rotation
    #[arg(long, conflicts_with_all = ["status", "format"])]
    pub(crate) abort: bool,
    /// Show how far the rotation is
    #[arg(long)]
    pub(crate) status: bool,
    /// Path to the new root certificate, in PEM
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_cert: Option<PathBuf>,
    /// Path to its key: PKCS #8 in PEM. An external CA may keep it
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_key: Option<PathBuf>,
    /// Validity of new node certificates: 12h or 90d
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub(crate) cert_expiry: Option<u64>,
    /// Who signs by the root of --ca-cert: protocol=cfssl,url=URL. May be given more than once
    #[arg(long, value_name = "SPEC", value_parser = parse_external)]
    pub(crate) external_ca: Vec<ExternalCa>,
    /// Exit immediately instead of waiting until it is done
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Wait for nodes that are down, too
    #[arg(long)]
    pub(crate) wait_for_all: bool,
    /// The old root's key has leaked: stop trusting it immediately, without waiting for all nodes
    #[arg(long, conflicts_with = "wait_for_all")]
    pub(crate) compromised: bool,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
}

impl RootArgs {
    /// A flag that means something only together with --rotate, if one was given.
    pub(crate) fn needs_rotate(&self) -> Option<&'static str> {
        let given = [
            ("ca-cert", self.ca_cert.is_some()),
            ("ca-key", self.ca_key.is_some()),
            ("cert-expiry", self.cert_expiry.is_some()),
            ("external-ca", !self.external_ca.is_empty()),
            ("wait-for-all", self.wait_for_all),
            ("compromised", self.compromised),
        ];
        let flag = given.into_iter().find(|(_, is_given)| *is_given);
        flag.map(|(flag, _)| flag).filter(|_| !self.rotate)
    }
}
