//! What can be typed about volumes.

use clap::{Args, Subcommand};

use super::WaitArgs;
use crate::grant::{self, GrantRequest};

#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Create a volume on all nodes: secrets that any container can mount
    ///
    /// For Docker, the nodes need the driver: 'coffer swarm init --volumes', 'join --volumes', or COFFERD_VOLUMES=1. Every container that mounts the volume reads all of it, and so can whoever may use a
    /// node's Docker Engine.
    #[command(after_help = "Examples:\n  coffer volume create shop --secret db-password\n  \
                            coffer volume create shop --secret db-password --constraint node.labels.tier==web\n\n\
                            And in a Docker Swarm, or with docker run:\n  \
                            docker service create --mount type=volume,volume-driver=coffer,source=shop,target=/run/secrets nginx:1.27")]
    Create(CreateVolumeArgs),
    /// Change what a volume has; running containers see it at once
    #[command(
        after_help = "Example:\n  coffer volume update shop --secret-rm old --secret-add source=new,target=old"
    )]
    Update(UpdateVolumeArgs),
    /// List volumes
    #[command(visible_alias = "list", after_help = "Example:\n  coffer volume ls")]
    Ls {
        /// Only display names
        #[arg(short, long)]
        quiet: bool,
        /// Format output: 'table', 'table TEMPLATE', 'json', or a template such as '{{.Name}}: {{.Secrets}}'
        #[arg(long)]
        format: Option<String>,
    },
    /// List the running containers and systemd units that use volumes, and the versions that they hold
    #[command(after_help = "Examples:\n  coffer volume ps\n  coffer volume ps shop")]
    Ps {
        /// Format output: 'table', 'table TEMPLATE', 'json', or a template such as '{{.Node}}: {{.Name}}'
        #[arg(long)]
        format: Option<String>,
        /// Only these
        #[arg(value_name = "VOLUME")]
        references: Vec<String>,
    },
    /// Remove volumes: their secrets are taken away on all nodes
    #[command(visible_alias = "remove", after_help = "Example:\n  coffer volume rm shop")]
    Rm {
        /// Even if containers or units use it, or a node cannot tell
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
    /// Secret in the volume, written as for a service but without env=; may be given again
    #[arg(long = "secret", value_name = "SECRET", value_parser = grant::parse_for_volume)]
    #[arg(required_unless_present = "configs")]
    pub(crate) secrets: Vec<GrantRequest>,
    /// Config in the volume, beside the secrets; may be given again
    #[arg(long = "config", value_name = "CONFIG", value_parser = grant::parse_config)]
    pub(crate) configs: Vec<GrantRequest>,
    /// Only these nodes, as in node.labels.tier==web [default: all]
    #[arg(long = "constraint", value_name = "CONSTRAINT")]
    pub(crate) constraints: Vec<String>,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateVolumeArgs {
    /// Add a secret, as with --secret of create
    #[arg(long, value_name = "SECRET", value_parser = grant::parse_for_volume)]
    pub(crate) secret_add: Vec<GrantRequest>,
    /// Remove a secret; done first, so that another one can take its file
    #[arg(long, value_name = "SECRET")]
    pub(crate) secret_rm: Vec<String>,
    /// Add a config
    #[arg(long, value_name = "CONFIG", value_parser = grant::parse_config)]
    pub(crate) config_add: Vec<GrantRequest>,
    /// Remove a config
    #[arg(long, value_name = "CONFIG")]
    pub(crate) config_rm: Vec<String>,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    #[arg(value_name = "VOLUME")]
    pub(crate) reference: String,
}
