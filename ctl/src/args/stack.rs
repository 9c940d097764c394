//! Arguments for `coffer stack`.

use clap::{ArgAction, Args, Subcommand, ValueEnum};

use super::{FilterArgs, JsonArgs, ListArgs, TaskListArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum StackCommand {
    /// Deploy a new stack or update an existing stack
    ///
    /// Secrets and configs whose files have changed are rotated together, and running tasks see the
    /// new versions immediately. If the cluster rejects a change, the earlier changes are rolled
    /// back.
    #[command(
        visible_alias = "up",
        after_help = "Examples:\n  coffer stack deploy -c stack.yml shop\n  \
                      coffer stack deploy -c stack.yml -c production.yml --prune=services,secrets shop"
    )]
    Deploy(DeployArgs),
    /// Print the Compose file after merging and interpolation
    #[command(after_help = "Example:\n  coffer stack config -c stack.yml -c production.yml")]
    Config {
        #[command(flatten)]
        files: ComposeArgs,
        #[command(flatten)]
        format: JsonArgs,
    },
    /// List stacks
    #[command(visible_alias = "list", after_help = "Example:\n  coffer stack ls")]
    Ls {
        #[command(flatten)]
        list: ListArgs,
    },
    /// List the tasks in the stack
    #[command(after_help = "Example:\n  coffer stack ps shop")]
    Ps {
        #[command(flatten)]
        list: TaskListArgs,
        #[arg(value_name = "STACK")]
        stack: String,
    },
    /// List the services in the stack
    #[command(after_help = "Example:\n  coffer stack services shop")]
    Services {
        #[command(flatten)]
        list: ListArgs,
        #[command(flatten)]
        filter: FilterArgs,
        #[arg(value_name = "STACK")]
        stack: String,
    },
    /// Remove stacks with their services, secrets and configs
    #[command(
        visible_aliases = ["remove", "down"],
        after_help = "Example:\n  coffer stack rm shop"
    )]
    Rm {
        #[arg(value_name = "STACK", required = true)]
        stacks: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ComposeArgs {
    /// Path to a Compose file, or '-' for standard input. Later files override earlier ones
    #[arg(short, long = "compose-file", value_name = "FILE", required = true)]
    pub(crate) compose_files: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct DeployArgs {
    #[command(flatten)]
    pub(crate) compose: ComposeArgs,
    /// Remove objects that are no longer in the Compose files. Applies to services unless you list
    /// kinds; secrets and configs that are in use are kept
    #[arg(long, value_name = "KIND", value_delimiter = ',', num_args = 0.., require_equals = true)]
    #[arg(default_missing_value = "services")]
    pub(crate) prune: Vec<Prune>,
    /// Exit immediately; 'false' waits until all services are running
    #[arg(short, long, value_name = "true|false", default_value_t = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(action = ArgAction::Set)]
    pub(crate) detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(crate) quiet: bool,
    #[arg(value_name = "STACK")]
    pub(crate) stack: String,
}

/// A kind of object that `--prune` can remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Prune {
    Services,
    Secrets,
    Configs,
}
