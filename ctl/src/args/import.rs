//! Arguments for `coffer import`. Values and tokens are never accepted on the command line.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use coffer_core::environment::Folder;

use super::folders::ChangeWaitArgs;
use super::{EngineArgs, VolumePlacementArgs, parse_label};

#[derive(Debug, Subcommand)]
pub(crate) enum ImportCommand {
    /// Move a Compose app's values into Coffer
    #[command(
        after_help = "Run this in the app's directory. It replaces each value in the app's env files with a placeholder, which is filled in when a container starts. It shows what will move and what stays, and asks first. The Compose files are not changed. Run it again after you add or remove a service or a value. To undo it, run 'coffer export compose'.\n\nExamples:\n  coffer import compose --prefix prod/shop/ --dry-run\n  coffer import compose --prefix prod/shop/ && docker compose up -d"
    )]
    Compose(Box<ImportComposeArgs>),
    /// Import each variable in a .env file as a secret
    #[command(
        after_help = "The file is parsed as in Docker Compose, except that variable references are not expanded. The report lists any that it finds. All variables are saved as one change.\n\nExamples:\n  coffer import env --dry-run .env\n  coffer import env --prefix prod/shop/ .env"
    )]
    Env {
        #[command(flatten)]
        import: ImportArgs,
        #[command(flatten)]
        wait: ChangeWaitArgs,
        /// File to import, or '-' for standard input
        #[arg(value_name = "FILE|-")]
        file: PathBuf,
    },
    /// Import each file in a directory as a secret
    #[command(
        after_help = "Skips hidden files, and symlinks that point outside the directory.\n\nExamples:\n  coffer import dir --dry-run ./secrets\n  coffer import dir --label env=prod ./secrets"
    )]
    Dir {
        #[command(flatten)]
        import: ImportArgs,
        /// Also import subdirectories, naming each secret after its relative path
        #[arg(short, long)]
        recursive: bool,
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Import secrets from Docker Swarm
    #[command(
        after_help = "Run this on a Docker Swarm manager. Docker has no command that prints a secret, so this starts an idle service that mounts the secrets on this machine, reads its files as root, and then removes it. Values are never written to disk or logged.\n\nExamples:\n  coffer import docker --dry-run\n  coffer import docker --configs\n  coffer import docker --image alpine:3.20 db-password api-key"
    )]
    Docker(ImportDockerArgs),
    /// Import secrets from a Vault or OpenBao KV engine
    #[command(
        after_help = "Secrets keep their paths, fields, versions and metadata: app/db in the mount 'secret' becomes secret/app/db.\nThe token is read from --token-file, VAULT_TOKEN or ~/.vault-token.\n\nExamples:\n  coffer import vault --dry-run app\n  coffer import vault --address https://vault:8200 --ca ca.pem app/db\n  coffer import vault --mount kv /      # import everything"
    )]
    Vault(ImportVaultArgs),
}

/// Options shared by all import commands.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// Show what would be created without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Rotate existing secrets whose value differs, instead of skipping them
    #[arg(long)]
    pub(crate) rotate: bool,
    /// Prefix to add to every name, such as 'prod/shop/'
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Label to set on new secrets and configs
    #[arg(short, long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Format output: 'table', 'table TEMPLATE', 'json', or a template such as '{{.Name}}:
    /// {{.Result}}'
    #[arg(long)]
    pub(crate) format: Option<String>,
}

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct ImportComposeArgs {
    /// Folder for the app's values, such as 'prod/shop/'
    #[arg(long, value_name = "FOLDER/", value_parser = Folder::parse)]
    pub(crate) prefix: Folder,
    /// Show what would move without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Go on although the cluster has no scheduled backups
    #[arg(long)]
    pub(crate) no_backup: bool,
    /// Replace the values in the folder that differ from those in the files
    #[arg(long)]
    pub(crate) rotate: bool,
    /// Leave this variable in its file (repeatable)
    #[arg(long, value_name = "NAME")]
    pub(crate) keep: Vec<String>,
    /// Do not restart this service when a value changes (repeatable)
    #[arg(long, value_name = "SERVICE")]
    pub(crate) no_restart: Vec<String>,
    /// Name of the app's volume [default: the folder's, as in prod-shop]
    #[arg(long, value_name = "NAME")]
    pub(crate) volume: Option<String>,
    /// Format output: 'table', 'table TEMPLATE', 'json', or a template such as '{{.Name}}:
    /// {{.Result}}'
    #[arg(long)]
    pub(crate) format: Option<String>,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    #[command(flatten)]
    pub(crate) placement: VolumePlacementArgs,
    #[command(flatten)]
    pub(crate) engine: EngineArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ExportComposeArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Write the values even into a file that Git tracks
    #[arg(long)]
    pub(crate) force: bool,
    /// Folder that has the values [default: that of the app's volume]
    #[arg(long, value_name = "FOLDER/", value_parser = Folder::parse)]
    pub(crate) prefix: Option<Folder>,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
}

/// The flags with which Compose selects a project.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProjectArgs {
    /// Compose file, as for 'docker compose' (repeatable)
    #[arg(short, long = "file", value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Project name, as for 'docker compose'
    #[arg(short = 'p', long = "project-name", value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// File to use instead of .env, as for 'docker compose' (repeatable)
    #[arg(long = "env-file", value_name = "FILE")]
    pub(crate) env_files: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct ImportDockerArgs {
    #[command(flatten)]
    pub(crate) import: ImportArgs,
    /// Also import configs
    #[arg(long)]
    pub(crate) configs: bool,
    /// Image for the temporary service that mounts the secrets (must contain 'sleep')
    #[arg(long, default_value = "busybox")]
    pub(crate) image: String,
    /// Docker Engine socket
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
    /// Address of the Vault or OpenBao server
    #[arg(long, value_name = "URL", env = "VAULT_ADDR")]
    #[arg(default_value = "https://127.0.0.1:8200")]
    pub(crate) address: String,
    /// File containing the token, or '-' for standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// CA certificates (PEM) for verifying the server [default: system roots]
    #[arg(long, value_name = "FILE", env = "VAULT_CACERT")]
    pub(crate) ca: Option<PathBuf>,
    /// Namespace, if the server uses namespaces
    #[arg(long, value_name = "PATH", env = "VAULT_NAMESPACE")]
    pub(crate) namespace: Option<String>,
    /// Mount path of the KV engine
    #[arg(long, value_name = "PATH", default_value = "secret")]
    pub(crate) mount: String,
    /// Import paths with characters that Coffer does not allow, writing each as ~XX: R&D/db becomes
    /// R~26D/db
    #[arg(long)]
    pub(crate) escape_names: bool,
    /// Path to import recursively, or '/' for everything
    #[arg(value_name = "PATH")]
    pub(crate) path: String,
}
