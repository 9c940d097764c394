//! Arguments for `coffer service` and `coffer run`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use coffer_core::service::Mode;

use super::cert_grant::{CertGrantArgs, ChangeCertGrantArgs};
use super::container::{ChangeContainerArgs, ContainerArgs};
use super::folders::{FolderArgs, UnfollowArgs};
use super::moment::{self, Moment};
use super::settings::SettingArgs;
use super::word::word_with_help;
use super::words::{self, Words};
use super::{
    FilterArgs, JsonArgs, ListArgs, ParseArgError, ReadArgs, TaskListArgs, duration, parse_label,
};
use crate::environment::{self, EnvFileError};
use crate::grant::{self, GrantRequest};

#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// Create a service with secrets mounted at /run/secrets
    #[command(
        after_help = "Examples:\n  coffer service create --name web --secret db-password -- /srv/web --port 80\n  \
                            coffer service create --name web --secret source=db-password,target=pw,mode=0400 -- /srv/web\n  \
                            coffer service create --name web --secret source=db-password,env=DB_PASSWORD -- /srv/web\n  \
                            coffer service create --name web --secret db-password@3 -- /srv/web\n  \
                            coffer service create --name web --cert web,signal=HUP -- /srv/web\n  \
                            coffer service create --name web --secret db-password nginx:1.27"
    )]
    Create(Box<CreateServiceArgs>),
    /// Update a service, replacing its tasks if necessary
    #[command(after_help = "Examples:\n  coffer service update --env-add LEVEL=debug web\n  \
                            coffer service update --secret-rm old --secret-add source=new,target=old web\n  \
                            coffer service update web -- /srv/web --port 8080\n  \
                            coffer service update --image nginx:1.28 web")]
    Update(Box<UpdateServiceArgs>),
    /// Scale services
    #[command(after_help = "Example:\n  coffer service scale web=3 api=2")]
    Scale {
        #[command(flatten)]
        wait: WaitArgs,
        #[arg(value_name = "SERVICE=REPLICAS", required = true, value_parser = parse_scale)]
        targets: Vec<(String, u64)>,
    },
    /// Roll a service back to its previous specification
    #[command(after_help = "Example:\n  coffer service rollback web")]
    Rollback {
        #[command(flatten)]
        wait: WaitArgs,
        #[arg(value_name = "SERVICE")]
        reference: String,
    },
    /// List services
    #[command(visible_alias = "list", after_help = "Example:\n  coffer service ls")]
    Ls {
        #[command(flatten)]
        list: ListArgs,
        #[command(flatten)]
        filter: FilterArgs,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// List the tasks of one or more services
    #[command(after_help = "Example:\n  coffer service ps web")]
    Ps {
        #[command(flatten)]
        list: TaskListArgs,
        #[command(flatten)]
        read: ReadArgs,
        #[arg(value_name = "SERVICE", required = true)]
        references: Vec<String>,
    },
    /// Display detailed information on one or more services
    #[command(after_help = "Examples:\n  coffer service inspect --pretty web\n  \
                            coffer service inspect -f '{{json .Spec.Mode}}' web")]
    Inspect {
        /// Print the information in a human friendly format
        #[arg(long, conflicts_with = "format")]
        pretty: bool,
        /// Format output using a template such as '{{.Spec.Name}}'
        #[arg(short, long)]
        format: Option<String>,
        #[command(flatten)]
        read: ReadArgs,
        #[arg(value_name = "SERVICE", required = true)]
        references: Vec<String>,
    },
    /// Remove one or more services
    #[command(visible_alias = "remove", after_help = "Example:\n  coffer service rm web")]
    Rm {
        /// Kill tasks without waiting for their stop grace period (root and admins only)
        #[arg(long)]
        kill: bool,
        #[arg(value_name = "SERVICE", required = true)]
        references: Vec<String>,
    },
    /// Kill stopping tasks without waiting for the grace period
    #[command(
        after_help = "Tasks that should be running are not affected. Only root and admins may do this.\nFor a removed service, use the ID shown by 'coffer status'.\n\nExample:\n  coffer service kill web"
    )]
    Kill {
        #[arg(value_name = "SERVICE")]
        reference: String,
    },
    /// Fetch the logs of a service
    #[command(after_help = "Example:\n  coffer service logs --tail 20 -f web")]
    Logs(LogsArgs),
}

const MODES: &[&str] = &[
    "Run --replicas tasks and restart them when they exit",
    "Run one task per node and restart it when it exits",
    "Run --replicas tasks to completion",
    "Run one task per node to completion",
];

/// Help for `--secret`. This is not a doc comment because rustdoc would treat the brackets as
/// links.
const SECRET_HELP: &str = "Secret to expose: NAME, or source=NAME[,field=FIELD][,target=PATH][,uid=U][,gid=G][,mode=0444]. Use NAME@VERSION to pin a version number or follow a label. For commands, add ,env=VARIABLE to also set an environment variable";

#[derive(Debug, Args)]
pub(crate) struct CreateServiceArgs {
    /// Service name [default: generated]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) if_missing: super::IfMissing,
    #[arg(long = "secret", value_name = "SECRET", value_parser = grant::parse, help = SECRET_HELP)]
    pub(crate) secrets: Vec<GrantRequest>,
    #[command(flatten)]
    pub(crate) follow: FolderArgs,
    /// Also give the command the folders' secrets as variables
    #[arg(long, requires = "folders")]
    pub(crate) folder_env: bool,
    /// Config to expose under /run/configs (same syntax as --secret)
    #[arg(long = "config", value_name = "CONFIG", value_parser = grant::parse_config)]
    pub(crate) configs: Vec<GrantRequest>,
    #[command(flatten)]
    pub(crate) certificates: CertGrantArgs,
    /// Service mode [default: replicated]
    #[arg(long, value_name = "MODE", value_parser = word_with_help::<Mode>(MODES))]
    pub(crate) mode: Option<Mode>,
    /// Placement constraint, such as node.labels.disk==ssd or node.role!=manager
    #[arg(long = "constraint", value_name = "CONSTRAINT")]
    pub(crate) constraints: Vec<String>,
    /// Spread tasks across the values of a label, such as spread=node.labels.rack
    #[arg(long = "placement-pref", value_name = "PREFERENCE")]
    pub(crate) preferences: Vec<String>,
    #[command(flatten)]
    pub(crate) settings: SettingArgs,
    #[command(flatten)]
    pub(crate) env: EnvArgs,
    /// Service labels
    #[arg(short, long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) labels: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    /// Override the image's entrypoint
    #[arg(long, value_name = "COMMAND", value_parser = words::parse)]
    pub(crate) entrypoint: Option<Words>,
    #[command(flatten)]
    pub(crate) container: ContainerArgs,
    /// Container image and its arguments (requires cofferd --runner docker), or -- followed by a
    /// command to run directly on the nodes
    #[arg(value_name = "IMAGE [ARG...] | -- COMMAND", required = true, trailing_var_arg = true)]
    pub(crate) words: Vec<String>,
    /// Whether `words` is a command rather than an image.
    #[arg(skip)]
    pub(crate) is_command: bool,
}

impl CreateServiceArgs {
    /// Sets `is_command` by looking for `--` in the raw arguments, because clap consumes the
    /// separator without reporting it.
    pub(super) fn detect_command_separator(&mut self, args: &[OsString]) {
        let separator_index = args.len().checked_sub(self.words.len() + 1);
        self.is_command =
            separator_index.and_then(|index| args.get(index)).is_some_and(|word| word == "--");
    }
}

/// Environment variables for a new task.
#[derive(Debug, Args)]
pub(crate) struct EnvArgs {
    /// Set an environment variable (a bare KEY copies it from your environment)
    #[arg(short, long = "env", value_name = "KEY[=VALUE]")]
    env: Vec<String>,
    /// Read environment variables from a file, one KEY=VALUE or KEY per line (--env takes
    /// precedence)
    #[arg(long = "env-file", value_name = "FILE")]
    files: Vec<PathBuf>,
}

impl EnvArgs {
    /// Reads the env files and returns the merged variables.
    pub(crate) fn resolve(&self) -> Result<Vec<String>, EnvFileError> {
        let mut variables = Vec::new();
        for file in &self.files {
            variables.extend(environment::read(file)?);
        }
        variables.extend(self.env.iter().map(|text| environment::parse_variable(text)));
        Ok(environment::resolve(variables, environment::lookup_env))
    }
}

/// Arguments for `coffer run`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Name of the temporary service that runs the command [default: run-NUMBER]
    #[arg(long)]
    pub(crate) name: Option<String>,
    #[arg(long = "secret", value_name = "SECRET", value_parser = grant::parse, help = SECRET_HELP)]
    pub(crate) secrets: Vec<GrantRequest>,
    /// Config to expose under /run/configs (same syntax as --secret)
    #[arg(long = "config", value_name = "CONFIG", value_parser = grant::parse_config)]
    pub(crate) configs: Vec<GrantRequest>,
    #[command(flatten)]
    pub(crate) certificates: CertGrantArgs,
    /// Run on a node that matches this constraint instead of this node, such as
    /// node.labels.disk==ssd
    #[arg(long = "constraint", value_name = "CONSTRAINT")]
    pub(crate) constraints: Vec<String>,
    #[command(flatten)]
    pub(crate) env: EnvArgs,
    /// Working directory [default: /]
    #[arg(short, long, value_name = "DIR")]
    pub(crate) workdir: Option<String>,
    /// User and group ID to run as [default: a dedicated user]
    #[arg(short, long, value_name = "UID[:GID]")]
    pub(crate) user: Option<String>,
    /// Time to wait after Ctrl-C or SIGTERM before killing the command [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) stop_grace_period: Option<u64>,
    /// Command to run
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    pub(crate) command: Vec<String>,
}

/// Options for waiting until a service converges.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct WaitArgs {
    /// Exit immediately instead of waiting for the service to converge
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

/// Arguments for `coffer service update`.
#[derive(Debug, Args)]
pub(crate) struct UpdateServiceArgs {
    #[command(flatten)]
    pub(crate) follow: FolderArgs,
    #[command(flatten)]
    pub(crate) unfollow: UnfollowArgs,
    /// Also give the command the folders' secrets as variables
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub(crate) folder_env: Option<bool>,
    #[command(flatten)]
    pub(crate) settings: SettingArgs,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    /// Add or change an environment variable (a bare KEY copies it from your environment)
    #[arg(long, value_name = "KEY[=VALUE]")]
    pub(crate) env_add: Vec<String>,
    /// Remove an environment variable
    #[arg(long, value_name = "KEY")]
    pub(crate) env_rm: Vec<String>,
    /// Add or change a label
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) label_add: Vec<(String, String)>,
    /// Remove a label
    #[arg(long, value_name = "KEY")]
    pub(crate) label_rm: Vec<String>,
    /// Add a secret (same syntax as 'create --secret')
    #[arg(long, value_name = "SECRET", value_parser = grant::parse)]
    pub(crate) secret_add: Vec<GrantRequest>,
    /// Remove a secret. Applied before --secret-add, so a new secret can reuse its target
    #[arg(long, value_name = "SECRET")]
    pub(crate) secret_rm: Vec<String>,
    /// Add a config (same syntax as 'create --config')
    #[arg(long, value_name = "CONFIG", value_parser = grant::parse_config)]
    pub(crate) config_add: Vec<GrantRequest>,
    /// Remove a config
    #[arg(long, value_name = "CONFIG")]
    pub(crate) config_rm: Vec<String>,
    #[command(flatten)]
    pub(crate) certificates: ChangeCertGrantArgs,
    /// Shell command to run in the task after a renewal. Applies to each --cert-add, or to all
    /// certificates if none is added ('' removes it)
    #[arg(long, value_name = "COMMAND")]
    pub(crate) cert_exec: Option<String>,
    /// Add a placement constraint, such as node.labels.disk==ssd
    #[arg(long, value_name = "CONSTRAINT")]
    pub(crate) constraint_add: Vec<String>,
    /// Remove a placement constraint (must match exactly as displayed)
    #[arg(long, value_name = "CONSTRAINT")]
    pub(crate) constraint_rm: Vec<String>,
    /// Add a placement preference, such as spread=node.labels.rack
    #[arg(long, value_name = "PREFERENCE")]
    pub(crate) placement_pref_add: Vec<String>,
    /// Remove a placement preference
    #[arg(long, value_name = "PREFERENCE")]
    pub(crate) placement_pref_rm: Vec<String>,
    /// New container image
    #[arg(long, value_name = "IMAGE")]
    pub(crate) image: Option<String>,
    /// Override the image's entrypoint ('' restores it)
    #[arg(long, value_name = "COMMAND", value_parser = words::parse)]
    pub(crate) entrypoint: Option<Words>,
    /// Override the image's arguments ('' restores them)
    #[arg(long, value_name = "ARGS", value_parser = words::parse, conflicts_with = "command")]
    pub(crate) args: Option<Words>,
    #[command(flatten)]
    pub(crate) container: ChangeContainerArgs,
    /// Replace the tasks even if nothing has changed
    #[arg(long)]
    pub(crate) force: bool,
    /// Roll back to the previous specification
    #[arg(long, exclusive = true)]
    pub(crate) rollback: bool,
    #[arg(value_name = "SERVICE")]
    pub(crate) reference: String,
    /// New command for the tasks
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    pub(crate) command: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// Follow log output
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Number of lines to show from the end of each task's logs, or 'all'
    #[arg(short = 'n', long, value_name = "N", default_value = "all", value_parser = parse_tail)]
    pub(crate) tail: Tail,
    /// Show logs since a timestamp (2026-01-02T15:04:05Z) or relative time (42m)
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    pub(crate) since: Option<Moment>,
    /// Do not include task IDs in output
    #[arg(long)]
    pub(crate) no_task_ids: bool,
    /// Show timestamps
    #[arg(short, long)]
    pub(crate) timestamps: bool,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
    #[arg(value_name = "SERVICE")]
    pub(crate) reference: String,
}

/// The number of trailing lines to show, or `None` for all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tail(pub(crate) Option<u32>);

/// Strips defaults from the `service update` help, since omitted flags keep their current values.
pub(super) fn hide_update_defaults(service: clap::Command) -> clap::Command {
    service.mut_subcommand("update", |update| {
        update.mut_args(|flag| {
            let help = flag.get_help().map_or_default(ToString::to_string);
            match help.split_once(" [default: ") {
                Some((before, _)) => flag.help(before.to_owned()),
                None => flag,
            }
        })
    })
}

/// Parses a scale argument such as `web=3`.
fn parse_scale(text: &str) -> Result<(String, u64), ParseArgError> {
    let (service, replicas) = text.split_once('=').ok_or(ParseArgError::Scale)?;
    let replicas = replicas.parse().map_err(|_| ParseArgError::Scale)?;
    Ok((service.to_owned(), replicas))
}

fn parse_tail(text: &str) -> Result<Tail, ParseArgError> {
    match text {
        "all" => Ok(Tail(None)),
        number => number.parse().map(|lines| Tail(Some(lines))).map_err(|_| ParseArgError::Tail),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_accepts_number_or_all() {
        for (text, expected) in [
            ("all", Ok(Tail(None))),
            ("0", Ok(Tail(Some(0)))),
            ("20", Ok(Tail(Some(20)))),
            ("-1", Err(ParseArgError::Tail)),
            ("some", Err(ParseArgError::Tail)),
        ] {
            assert_eq!(parse_tail(text), expected, "tail {text:?}");
        }
    }

    #[test]
    fn scale_requires_service_and_count() {
        assert_eq!(parse_scale("web=3"), Ok(("web".to_owned(), 3)));
        assert_eq!(parse_scale("web"), Err(ParseArgError::Scale));
    }
}
