//! Arguments for rotating the swarm's root CA.

use std::path::PathBuf;

use clap::Args;

use super::JsonArgs;
use super::backup::parse_secs;
use super::external::{ExternalCa, parse_external};

/// Flags that start, abort or inspect a root CA rotation.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each bool is a command-line flag")]
pub(crate) struct RootArgs {
    /// Rotate the root CA. Generates a new one unless you pass --ca-cert and --ca-key
    #[arg(long, conflicts_with_all = ["abort", "status", "format"])]
    pub(crate) rotate: bool,
    /// Abort the current rotation
    #[arg(long, conflicts_with_all = ["status", "format"])]
    pub(crate) abort: bool,
    /// Show the progress of the current rotation
    #[arg(long)]
    pub(crate) status: bool,
    /// Path to the new root certificate, in PEM
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_cert: Option<PathBuf>,
    /// Path to the new root's key, in PKCS #8 PEM (optional with an external CA)
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_key: Option<PathBuf>,
    /// Validity period for new node certificates, such as 12h or 90d
    #[arg(long, value_name = "TIME", value_parser = parse_secs)]
    pub(crate) cert_expiry: Option<u64>,
    /// External CA that signs with the --ca-cert root: protocol=cfssl,url=URL (repeatable)
    #[arg(long, value_name = "SPEC", value_parser = parse_external)]
    pub(crate) external_ca: Vec<ExternalCa>,
    /// Exit immediately instead of waiting for the rotation to finish
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Also wait for nodes that are down
    #[arg(long)]
    pub(crate) wait_for_all: bool,
    /// Stop trusting the old root immediately, without waiting for all nodes. Use this if its key
    /// has leaked
    #[arg(long, conflicts_with = "wait_for_all")]
    pub(crate) compromised: bool,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
}

impl RootArgs {
    /// Returns the first flag that requires `--rotate` but was passed without it.
    pub(crate) fn needs_rotate(&self) -> Option<&'static str> {
        let flags = [
            ("ca-cert", self.ca_cert.is_some()),
            ("ca-key", self.ca_key.is_some()),
            ("cert-expiry", self.cert_expiry.is_some()),
            ("external-ca", !self.external_ca.is_empty()),
            ("wait-for-all", self.wait_for_all),
            ("compromised", self.compromised),
        ];
        let flag = flags.into_iter().find(|(_, is_set)| *is_set);
        flag.map(|(flag, _)| flag).filter(|_| !self.rotate)
    }
}
