//! What can be typed about stacks.

use clap::{ArgAction, Args, Subcommand, ValueEnum};

use super::{FilterArgs, JsonArgs, ListArgs, TaskListArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum StackCommand {
    /// Deploy a new stack or update an existing stack
    ///
    /// A secret or config whose file changed gets a new version, and running tasks read it at once; all that changed
    /// do so together. If the cluster refuses a change, those before it are taken back.
    #[command(
        visible_alias = "up",
        after_help = "Examples:\n  coffer stack deploy -c stack.yml shop\n  \
                      coffer stack deploy -c stack.yml -c production.yml --prune=services,secrets shop"
    )]
    Deploy(DeployArgs),
    /// Show the final file, after merges and with variables filled in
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
    /// Remove one or more stacks: their services, secrets and configs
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
    /// Path to a Compose file, or '-' to read from standard input; later files go over earlier ones
    #[arg(short, long = "compose-file", value_name = "FILE", required = true)]
    pub(crate) compose_files: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct DeployArgs {
    #[command(flatten)]
    pub(crate) compose: ComposeArgs,
    /// Remove what the files do not name any more: services, and if they are named here secrets and configs that no
    /// service reads
    #[arg(long, value_name = "KIND", value_delimiter = ',', num_args = 0.., require_equals = true)]
    #[arg(default_missing_value = "services")]
    pub(crate) prune: Vec<Prune>,
    /// Exit at once; 'false' waits until all services run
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

/// What is removed once no file names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Prune {
    Services,
    Secrets,
    Configs,
}
