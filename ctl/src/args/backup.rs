//! Arguments for `coffer backup`. Passphrases are never accepted on the command line.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use coffer_core::time::parse_duration_secs;

use super::JsonArgs;
use super::external::{ExternalCa, parse_external};

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Generate a key pair for encrypting backups
    #[command(
        after_help = "Prints the public key, which encrypts backups, and saves the private key, which decrypts them. This command needs no cluster, so run it on your own machine.\n\nExample:\n  coffer backup keygen key.txt\n  coffer backup save --recipient age1... /mnt/coffer-1.age"
    )]
    Keygen {
        /// File for the private key (must not exist), or '-' for standard output
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Save the whole cluster to an encrypted file
    #[command(
        after_help = "Prompts for a passphrase unless you pass a recipient or a passphrase file. The daemon encrypts the backup. Requires root.\n\nExamples:\n  coffer backup save --recipient age1... /mnt/coffer-1.age\n  coffer backup save --recipients-file team.txt - | ssh vault 'cat > coffer-1.age'\n  coffer backup save --passphrase-file /root/backup.pass coffer-1.age"
    )]
    Save(SaveBackupArgs),
    /// Show when and where a backup was made
    #[command(after_help = "Example:\n  coffer backup inspect -i key.txt coffer-1.age")]
    Inspect {
        #[command(flatten)]
        key: BackupKeyArgs,
        /// Format output: 'json'
        #[arg(long)]
        format: Option<String>,
        /// Backup file, or '-' for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Decrypt and verify a backup without restoring it
    #[command(
        after_help = "Needs no daemon, so run it on the machine that has the key.\n\nExample:\n  coffer backup verify -i key.txt coffer-1.age"
    )]
    Verify {
        #[command(flatten)]
        format: JsonArgs,
        #[command(flatten)]
        key: BackupKeyArgs,
        /// Backup file, or '-' for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Restore a cluster or individual secrets from a backup
    #[command(
        after_help = "Without --only, this node must not be part of a cluster. The whole backup is verified before anything is written. This node becomes the only manager, the join tokens are rotated, and other nodes must rejoin.\n\nExamples:\n  coffer backup restore -i key.txt --advertise-addr 10.0.0.1 coffer-1.age\n  coffer backup restore -i key.txt --only db-password coffer-1.age"
    )]
    Restore {
        #[command(flatten)]
        key: BackupKeyArgs,
        /// Address advertised to other nodes (IP or IP:PORT)
        #[arg(long, value_name = "ADDR", default_value = "", hide_default_value = true)]
        advertise_addr: String,
        /// Restore only this secret's value into the running cluster, as a new version (repeatable)
        #[arg(long, value_name = "NAME", conflicts_with = "advertise_addr")]
        only: Vec<String>,
        /// Take over this former manager's labels and volumes [default: the backup's node, if it had
        /// only one]
        #[arg(long, value_name = "NODE", conflicts_with = "only")]
        replace: Option<String>,
        /// Serve secret volumes to this node's Docker Engine, even if the replaced node did not
        #[arg(long, conflicts_with = "only")]
        volumes: bool,
        /// Backup file, or '-' for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// After a restore, let the workers in the backup return
    #[command(
        after_help = "Lists the workers first. Remove any that no longer belong to the cluster with 'coffer node rm'.\n\nExample:\n  coffer backup confirm"
    )]
    Confirm {
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// After a restore, replace the nodes' newer files with the backup's versions
    #[command(
        after_help = "Lists the files first. This also applies to workers that return later.\n\nExample:\n  coffer backup accept"
    )]
    Accept {
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// The key or passphrase that decrypts a backup.
#[derive(Debug, Args)]
pub(crate) struct BackupKeyArgs {
    /// File containing an age identity (AGE-SECRET-KEY-1...), or '-' for standard input
    #[arg(short, long, value_name = "FILE", conflicts_with = "passphrase_file")]
    pub(crate) identity: Option<PathBuf>,
    /// File containing the passphrase, or '-' for standard input. Without this or --identity, you
    /// are prompted
    #[arg(long, value_name = "FILE")]
    pub(crate) passphrase_file: Option<PathBuf>,
}

/// Arguments for `coffer backup save`.
#[derive(Debug, Args)]
pub(crate) struct SaveBackupArgs {
    /// Public key (age1...) to encrypt to (repeatable)
    #[arg(short, long = "recipient", value_name = "KEY", conflicts_with = "passphrase_file")]
    pub(crate) recipients: Vec<String>,
    /// File containing one public key per line, or '-' for standard input
    #[arg(short = 'R', long, value_name = "FILE", conflicts_with = "passphrase_file")]
    pub(crate) recipients_file: Option<PathBuf>,
    /// File containing the passphrase, or '-' for standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) passphrase_file: Option<PathBuf>,
    /// Back up this manager's local copy, which needs no quorum
    #[arg(long)]
    pub(crate) stale: bool,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
    /// Output file (must not exist), or '-' for standard output
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
}

/// Settings shared by `cluster init` and `cluster update`.
#[derive(Debug, Default, Args)]
pub(crate) struct ClusterSettingsArgs {
    /// Validity period for new node certificates, such as 12h or 90d (initially 90d)
    #[arg(long, value_name = "TIME", value_parser = parse_secs)]
    pub(crate) cert_expiry: Option<u64>,
    /// Number of tasks to keep per replica, including the current one: 0 to 100 (initially 5)
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(crate) task_history_limit: Option<i64>,
    /// How long to keep removed secrets for undeletion, such as 30d, or 0 to destroy them at once
    /// (initially 7d). Also applies to secrets that are already deleted
    #[arg(long, value_name = "TIME", value_parser = parse_secs)]
    pub(crate) keep_deleted: Option<u64>,
    /// Address on which every manager serves logins and all the HTTP APIs: IP:PORT (typically
    /// 0.0.0.0:2376), a PORT on its advertised address, or 'none' (initially none)
    #[arg(long, value_name = "ADDR")]
    pub(crate) api_addr: Option<String>,
    /// Host name or IP address that clients use to reach the API port, or 'none' (repeatable;
    /// replaces the current list)
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) api_name: Vec<String>,
    /// Address on which every manager serves Consul's API over TLS: IP:PORT, PORT or 'none'
    /// (initially none). A loopback address may start with http:// to turn TLS off
    #[arg(long, value_name = "ADDR")]
    pub(crate) consul_addr: Option<String>,
    /// Address on which every manager serves DNS for NAME.service.consul, without authentication:
    /// IP:PORT, PORT or 'none' (initially none)
    #[arg(long, value_name = "ADDR")]
    pub(crate) dns_addr: Option<String>,
    /// Load balancers that report their clients' addresses, as NETWORK=proxy-protocol or
    /// NETWORK=x-forwarded-for, or 'none' (repeatable; replaces the current list)
    #[arg(long, value_name = "NETWORK=HOW", value_delimiter = ',')]
    pub(crate) load_balancer: Vec<String>,
    /// Oldest version of TLS for the HTTP APIs and the managers' outbound connections: 1.2 or 1.3
    /// (initially 1.2)
    #[arg(long, value_name = "VERSION")]
    pub(crate) min_tls: Option<String>,
}

impl ClusterSettingsArgs {
    /// Returns whether no setting was specified.
    pub(crate) fn is_empty(&self) -> bool {
        self.cert_expiry.is_none()
            && self.keep_deleted.is_none()
            && self.task_history_limit.is_none()
            && !self.has_api_settings()
    }

    pub(crate) fn has_api_settings(&self) -> bool {
        self.api_addr.is_some()
            || !self.api_name.is_empty()
            || self.consul_addr.is_some()
            || self.dns_addr.is_some()
            || !self.load_balancer.is_empty()
            || self.min_tls.is_some()
    }
}

/// Changes to cluster-wide settings. Omitted settings keep their values.
#[derive(Debug, Args)]
pub(crate) struct UpdateClusterArgs {
    /// Require the unlock key whenever a manager restarts
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub(crate) autolock: Option<bool>,
    #[command(flatten)]
    pub(crate) settings: ClusterSettingsArgs,
    /// Secret with your own PEM certificate chain for the API port, or 'none'. Reloaded when it is
    /// rotated
    #[arg(long, value_name = "SECRET")]
    pub(crate) api_cert: Option<String>,
    /// Secret with the PEM key for --api-cert, unless the key is in the same secret
    #[arg(long, value_name = "SECRET", requires = "api_cert")]
    pub(crate) api_key: Option<String>,
    /// Interval between scheduled backups (30m, 6h, 1d), or 0 to disable them. Requires root
    #[arg(long, value_name = "TIME", value_parser = parse_secs)]
    pub(crate) backup_every: Option<u64>,
    /// Number of scheduled backups to keep
    #[arg(long, value_name = "N")]
    pub(crate) backup_keep: Option<u32>,
    /// Encrypt scheduled backups to this age public key (repeatable; replaces the current list)
    #[arg(long, value_name = "AGE1...")]
    pub(crate) backup_recipient: Vec<String>,
    /// Absolute path of the backup directory on each manager
    #[arg(long, value_name = "DIR")]
    pub(crate) backup_dir: Option<String>,
    /// External CA that signs with the current root: protocol=cfssl,url=URL, or 'none' to have the
    /// managers sign (repeatable; replaces the current list)
    #[arg(long, value_name = "SPEC", value_parser = parse_external)]
    pub(crate) external_ca: Vec<ExternalCa>,
}

impl UpdateClusterArgs {
    /// Returns whether any backup setting was specified.
    pub(crate) fn has_backup_settings(&self) -> bool {
        let Self { backup_every, backup_keep, backup_recipient, backup_dir, .. } = self;
        let has_setting = backup_every.is_some() || backup_keep.is_some() || backup_dir.is_some();
        has_setting || !backup_recipient.is_empty()
    }
}

/// An error from parsing a duration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a duration such as 90s, 30m, 6h or 1d, or 0")]
pub(crate) struct TimeError;

/// Parses a duration such as `6h` into seconds.
pub(super) fn parse_secs(text: &str) -> Result<u64, TimeError> {
    parse_duration_secs(text).ok_or(TimeError)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_requires_number_and_unit() {
        for (text, expected) in [
            ("0", Ok(0)),
            ("90s", Ok(90)),
            ("30m", Ok(1_800)),
            ("6h", Ok(21_600)),
            ("1h30m", Ok(5_400)),
            ("1d", Ok(86_400)),
            ("6", Err(TimeError)),
            ("h", Err(TimeError)),
            ("", Err(TimeError)),
            ("-6h", Err(TimeError)),
            ("+6h", Err(TimeError)),
            ("6\u{e9}", Err(TimeError)),
            ("99999999999999999999d", Err(TimeError)),
        ] {
            assert_eq!(parse_secs(text), expected, "{text:?}");
        }
    }
}
