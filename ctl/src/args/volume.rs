//! Arguments for `coffer volume`.

use clap::{Args, Subcommand};
use coffer_core::service::CertificateGrant;

use super::WaitArgs;
use super::cert_grant::{self, ChangeCertGrantArgs};
use crate::grant::{self, GrantRequest};

#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Create a volume of secrets that any container can mount
    ///
    /// The volume is created on all nodes. For Docker, enable the driver on each node with 'coffer
    /// cluster init --volumes', 'join --volumes' or COFFERD_VOLUMES=1. Any container that mounts
    /// the volume can read all of its secrets, as can anyone with access to a node's Docker Engine.
    #[command(
        after_help = "Examples:\n  coffer volume create shop --secret db-password\n  coffer volume create shop --secret db-password --constraint node.labels.tier==web\n\nThen mount it in a Docker Swarm service, or with docker run:\n  docker service create --mount type=volume,volume-driver=coffer,source=shop,target=/run/secrets nginx:1.27"
    )]
    Create(CreateVolumeArgs),
    /// Add or remove a volume's secrets, configs and certificates
    #[command(
        after_help = "Running containers see the change immediately.\n\nExample:\n  coffer volume update shop --secret-rm old --secret-add source=new,target=old"
    )]
    Update(UpdateVolumeArgs),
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
    /// Name of the volume, and of the service that keeps its secrets on the nodes
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Secret to include (same syntax as for services, without env=; repeatable)
    #[arg(long = "secret", value_name = "SECRET", value_parser = grant::parse_for_volume)]
    #[arg(required_unless_present_any = ["configs", "certificates"])]
    pub(crate) secrets: Vec<GrantRequest>,
    /// Config to include alongside the secrets (repeatable)
    #[arg(long = "config", value_name = "CONFIG", value_parser = grant::parse_config)]
    pub(crate) configs: Vec<GrantRequest>,
    /// TLS certificate to include and keep renewed (same syntax as for services, without signal=
    /// and exec=; repeatable)
    #[arg(long = "cert", value_name = "CERT", value_parser = cert_grant::parse)]
    pub(crate) certificates: Vec<CertificateGrant>,
    /// Limit the volume to matching nodes, such as node.labels.tier==web [default: all nodes]
    #[arg(long = "constraint", value_name = "CONSTRAINT")]
    pub(crate) constraints: Vec<String>,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateVolumeArgs {
    /// Add a secret (same syntax as 'create --secret')
    #[arg(long, value_name = "SECRET", value_parser = grant::parse_for_volume)]
    pub(crate) secret_add: Vec<GrantRequest>,
    /// Remove a secret. Applied before --secret-add, so a new secret can reuse its target
    #[arg(long, value_name = "SECRET")]
    pub(crate) secret_rm: Vec<String>,
    /// Add a config
    #[arg(long, value_name = "CONFIG", value_parser = grant::parse_config)]
    pub(crate) config_add: Vec<GrantRequest>,
    /// Remove a config
    #[arg(long, value_name = "CONFIG")]
    pub(crate) config_rm: Vec<String>,
    #[command(flatten)]
    pub(crate) certificates: ChangeCertGrantArgs,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    #[arg(value_name = "VOLUME")]
    pub(crate) reference: String,
}
