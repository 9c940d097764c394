//! What can be typed to move secrets in from elsewhere. Neither a value nor a token is typed here.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::parse_label;

#[derive(Debug, Subcommand)]
pub(crate) enum ImportCommand {
    /// Import the variables of an .env file, each as a secret of its name
    #[command(
        after_help = "The file is read as Docker Compose reads it, but variables in values are not filled in: the report names them.\n\n\
                      Examples:\n  coffer import env --dry-run .env\n  \
                      coffer import env --prefix shop- .env"
    )]
    Env {
        #[command(flatten)]
        import: ImportArgs,
        /// The file; '-' for standard input
        #[arg(value_name = "FILE|-")]
        file: PathBuf,
    },
    /// Import the files of a directory, each as a secret of its name
    #[command(
        after_help = "Hidden files, directories, and links that lead out of the directory are skipped.\n\n\
                      Examples:\n  coffer import dir --dry-run ./secrets\n  \
                      coffer import dir --label env=prod ./secrets"
    )]
    Dir {
        #[command(flatten)]
        import: ImportArgs,
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Import the secrets of a Docker Swarm that this machine is a manager of
    #[command(
        after_help = "No command of Docker shows a secret. So this starts a service on this machine that mounts them and does \
                      nothing, reads its files as root, and removes it. No value is written to a disk or a log.\n\n\
                      Examples:\n  coffer import docker --dry-run\n  \
                      coffer import docker --configs\n  \
                      coffer import docker --image alpine:3.20 db-password api-key"
    )]
    Docker(ImportDockerArgs),
    /// Import secrets of Vault or OpenBao: each key of its KV engine as a secret of its own
    #[command(
        after_help = "Names are made of the path and the key: 'password' of app/db becomes app-db-password.\n\
                      The token is read from --token-file, VAULT_TOKEN or ~/.vault-token.\n\n\
                      Examples:\n  coffer import vault --dry-run app\n  \
                      coffer import vault --address https://vault:8200 --ca ca.pem app/db\n  \
                      coffer import vault --mount kv /      everything"
    )]
    Vault(ImportVaultArgs),
}

/// What all of them have.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// Show what would be created, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Give secrets that exist a new version if their value differs; without it they are left alone
    #[arg(long)]
    pub(crate) rotate: bool,
    /// Begin all names with this, as in 'shop-'
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Label of what is created
    #[arg(short, long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Format output: 'table', 'table TEMPLATE', 'json', or a template such as '{{.Name}}: {{.Result}}'
    #[arg(long)]
    pub(crate) format: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ImportDockerArgs {
    #[command(flatten)]
    pub(crate) import: ImportArgs,
    /// Import configs, too
    #[arg(long)]
    pub(crate) configs: bool,
    /// Image with the program 'sleep' for the service that mounts the secrets
    #[arg(long, default_value = "busybox")]
    pub(crate) image: String,
    /// Socket of the Docker Engine
    #[arg(long, value_name = "URL", env = "DOCKER_HOST")]
    #[arg(default_value = "unix:///var/run/docker.sock")]
    pub(crate) docker_host: String,
    /// Names of secrets and configs [default: all]
    #[arg(value_name = "NAME")]
    pub(crate) names: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ImportVaultArgs {
    #[command(flatten)]
    pub(crate) import: ImportArgs,
    /// Where Vault or OpenBao is
    #[arg(long, value_name = "URL", env = "VAULT_ADDR")]
    #[arg(default_value = "https://127.0.0.1:8200")]
    pub(crate) address: String,
    /// File with the token; '-' for standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Certificates (PEM) that its certificate is checked with [default: the system's]
    #[arg(long, value_name = "FILE", env = "VAULT_CACERT")]
    pub(crate) ca: Option<PathBuf>,
    /// Namespace, where it has them
    #[arg(long, value_name = "PATH", env = "VAULT_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// Where the KV engine is mounted
    #[arg(long, value_name = "PATH", default_value = "secret")]
    pub(crate) mount: String,
    /// A secret in it, and all below it; '/' for everything
    #[arg(value_name = "PATH")]
    pub(crate) path: String,
}
