//! Arguments for `coffer volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use coffer_core::service::CertificateGrant;

use super::IfMissing;
use super::cert_grant::{self, ChangeCertGrantArgs};
use super::folders::{FolderArgs, UnfollowArgs};
use crate::grant::{self, GrantRequest};

#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Create a volume of secrets for containers and systemd units
    ///
    /// Choose its nodes with --node, --constraint or --all-nodes, unless the cluster has only one.
    /// Anyone with root or Docker access on one of them can read the volume. For Docker, enable the
    /// driver there with 'coffer cluster init --volumes', 'join --volumes' or COFFERD_VOLUMES=1.
    /// For Podman, run 'coffer volume setup-podman'.
    #[command(
        after_help = "Examples:\n  coffer volume create shop --folder prod/shop/ --env --node web-1\n  coffer volume create shop --secret db-password\n  coffer volume create shop --secret db-password --constraint node.labels.tier==web\n\nThen mount it in a Docker Swarm service, or with docker run:\n  docker service create --mount type=volume,volume-driver=coffer,source=shop,target=/run/secrets nginx:1.27\n\nFor variables, a Swarm service also needs:\n  --init --mount type=bind,source=/usr/bin/coffer-init,target=/sbin/docker-init,readonly\na Podman container needs:\n  --init --init-path /usr/bin/coffer-init\nand a systemd unit needs:\n  LoadCredential=coffer.env:/run/coffer/credentials.sock\n  ExecStart=coffer exec --systemd -- COMMAND"
    )]
    Create(CreateVolumeArgs),
    /// Change a volume's files or nodes
    #[command(
        after_help = "Running containers see the change immediately. --node, --constraint and --all-nodes replace the whole placement; --node-add and --node-rm change a list of nodes.\n\nExample:\n  coffer volume update shop --secret-rm old --secret-add source=new,target=old"
    )]
    Update(UpdateVolumeArgs),
    /// Show a volume's files, its placement, and its state on each node
    #[command(after_help = "Example:\n  coffer volume inspect --pretty shop")]
    Inspect {
        /// Print a readable summary instead of JSON
        #[arg(long, conflicts_with = "format")]
        pretty: bool,
        /// Format output: 'json', or a template such as '{{.State}}'
        #[arg(short, long)]
        format: Option<String>,
        #[arg(value_name = "VOLUME", required = true)]
        references: Vec<String>,
    },
    /// Take a volume's files from nodes that its placement no longer includes
    #[command(
        after_help = "Such a node keeps the files for its containers and units. This removes them at once.\n\nExample:\n  coffer volume evict shop host-3"
    )]
    Evict {
        #[arg(value_name = "VOLUME")]
        reference: String,
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,
    },
    /// Let this host's Docker Engine give containers their variables
    #[command(
        after_help = "Shows the change, adds the runtime 'coffer' to the engine's settings, and reloads them. The default runtime stays, and nothing restarts. Requires root.\n\nExamples:\n  coffer volume setup-docker\n  coffer volume setup-docker --remove"
    )]
    SetupDocker(SetupDockerArgs),
    /// Let this host's rootful Podman mount volumes
    #[command(
        after_help = "Shows the change, adds the volume driver 'coffer' to Podman's settings, and enables podman.socket, through which Coffer finds and restarts the containers. No container restarts. Requires root.\n\nExamples:\n  coffer volume setup-podman\n  coffer volume setup-podman --remove"
    )]
    SetupPodman(SetupArgs),
    /// List volumes
    #[command(visible_alias = "list", after_help = "Example:\n  coffer volume ls")]
    Ls {
        /// Only display names
        #[arg(short, long)]
        quiet: bool,
        /// Format output: 'table', 'table TEMPLATE', 'json', or a template such as '{{.Name}}:
        /// {{.Secrets}}'
        #[arg(long)]
        format: Option<String>,
    },
    /// List the containers and systemd units that use volumes
    #[command(
        after_help = "Also shows which secret versions each one has.\n\nExamples:\n  coffer volume ps\n  coffer volume ps shop"
    )]
    Ps {
        /// Format output: 'table', 'table TEMPLATE', 'json', or a template such as '{{.Node}}:
        /// {{.Name}}'
        #[arg(long)]
        format: Option<String>,
        /// Only show users of these volumes
        #[arg(value_name = "VOLUME")]
        references: Vec<String>,
    },
    /// Remove volumes and withdraw their secrets from all nodes
    #[command(visible_alias = "remove", after_help = "Example:\n  coffer volume rm shop")]
    Rm {
        /// Remove the volume even if it is in use, or a node cannot report whether it is
        #[arg(short, long)]
        force: bool,
        #[arg(value_name = "VOLUME", required = true)]
        references: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateVolumeArgs {
    /// Name of the volume. A systemd unit reads the volume that has its name
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Secret to include (same syntax as for services; repeatable)
    #[arg(long = "secret", value_name = "SECRET", value_parser = grant::parse)]
    #[arg(required_unless_present_any = ["configs", "certificates", "ca", "folders"])]
    pub(crate) secrets: Vec<GrantRequest>,
    #[command(flatten)]
    pub(crate) follow: FolderArgs,
    /// Make the secrets, or the fields of a --secret, into environment variables when a container or
    /// unit starts
    #[arg(long)]
    pub(crate) env: bool,
    /// Config to include alongside the secrets (repeatable)
    #[arg(long = "config", value_name = "CONFIG", value_parser = grant::parse_config)]
    pub(crate) configs: Vec<GrantRequest>,
    /// TLS certificate to include and keep renewed (same syntax as for services, without signal=
    /// and exec=; repeatable)
    #[arg(long = "cert", value_name = "CERT", value_parser = cert_grant::parse)]
    pub(crate) certificates: Vec<CertificateGrant>,
    /// Include the workload roots as ca.pem, for a client that needs no certificate of its own
    #[arg(long)]
    pub(crate) ca: bool,
    #[command(flatten)]
    pub(crate) placement: VolumePlacementArgs,
    #[command(flatten)]
    pub(crate) if_missing: IfMissing,
    #[command(flatten)]
    pub(crate) wait: VolumeWaitArgs,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateVolumeArgs {
    /// Add a secret (same syntax as 'create --secret')
    #[arg(long, value_name = "SECRET", value_parser = grant::parse)]
    pub(crate) secret_add: Vec<GrantRequest>,
    /// Remove a secret. Applied before --secret-add, so a new secret can reuse its target
    #[arg(long, value_name = "SECRET")]
    pub(crate) secret_rm: Vec<String>,
    #[command(flatten)]
    pub(crate) follow: FolderArgs,
    #[command(flatten)]
    pub(crate) unfollow: UnfollowArgs,
    /// Make the secrets, or the fields of a --secret, into environment variables when a container or
    /// unit starts
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub(crate) env: Option<bool>,
    /// Add a config
    #[arg(long, value_name = "CONFIG", value_parser = grant::parse_config)]
    pub(crate) config_add: Vec<GrantRequest>,
    /// Remove a config
    #[arg(long, value_name = "CONFIG")]
    pub(crate) config_rm: Vec<String>,
    #[command(flatten)]
    pub(crate) certificates: ChangeCertGrantArgs,
    /// Add the workload roots as ca.pem, or remove them with --ca=false
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub(crate) ca: Option<bool>,
    #[command(flatten)]
    pub(crate) placement: VolumePlacementArgs,
    /// Add a node to those that have the volume: a host name, an ID or 'self' (repeatable)
    #[arg(long, value_name = "NODE", conflicts_with = "VolumePlacementArgs")]
    pub(crate) node_add: Vec<String>,
    /// Take the volume from a node (repeatable)
    #[arg(long, value_name = "NODE", conflicts_with = "VolumePlacementArgs")]
    pub(crate) node_rm: Vec<String>,
    /// Go on restarting healthy containers and units, although others are failing
    #[arg(long)]
    pub(crate) skip_failing: bool,
    /// Stop trying to start the stopped container or unit with this name, and forget its failure
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) leave_stopped: Option<String>,
    /// Take the volume from nodes that use it. They keep their files, but get no new versions
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) wait: VolumeWaitArgs,
    #[arg(value_name = "VOLUME")]
    pub(crate) reference: String,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct VolumePlacementArgs {
    /// Put the volume on this node: a host name, an ID or 'self' (repeatable)
    #[arg(long = "node", value_name = "NODE", conflicts_with = "constraints")]
    pub(crate) nodes: Vec<String>,
    /// Put the volume on the nodes that match, such as node.labels.tier==web (repeatable)
    #[arg(long = "constraint", value_name = "CONSTRAINT")]
    pub(crate) constraints: Vec<String>,
    /// Put the volume on every node, including those that join later
    #[arg(long, conflicts_with_all = ["nodes", "constraints"])]
    pub(crate) all_nodes: bool,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct VolumeWaitArgs {
    /// Exit immediately instead of waiting until the nodes have the files
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SetupArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Only show the change
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
    /// Take Coffer out of the engine's settings
    #[arg(long)]
    pub(crate) remove: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SetupDockerArgs {
    #[command(flatten)]
    pub(crate) setup: SetupArgs,
    #[command(flatten)]
    pub(crate) engine: EngineArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct EngineArgs {
    /// Docker Engine's settings
    #[arg(long, value_name = "FILE", default_value = "/etc/docker/daemon.json")]
    pub(crate) config_file: PathBuf,
    /// The file that holds Docker Engine's process ID
    #[arg(long, value_name = "FILE", default_value = "/var/run/docker.pid")]
    pub(crate) pid_file: PathBuf,
}
