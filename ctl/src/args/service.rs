//! What can be typed about services and their tasks.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use coffer_core::service::Mode;

use super::container::{ChangeContainerArgs, ContainerArgs};
use super::moment::{self, Moment};
use super::settings::SettingArgs;
use super::word::explained;
use super::words::{self, Words};
use super::{
    FilterArgs, FormError, JsonArgs, ListArgs, ReadArgs, TaskListArgs, duration, parse_label,
};
use crate::environment::{self, EnvFileError};
use crate::grant::{self, GrantRequest};

#[derive(Debug, Subcommand)]
pub(crate) enum ServiceCommand {
    /// Create a service: an image or a command whose tasks find their secrets at /run/secrets
    #[command(
        after_help = "Examples:\n  coffer service create --name web --secret db-password -- /srv/web --port 80\n  \
                            coffer service create --name web --secret source=db-password,target=pw,mode=0400 -- /srv/web\n  \
                            coffer service create --name web --secret source=db-password,env=DB_PASSWORD -- /srv/web\n  \
                            coffer service create --name web --secret db-password@3 -- /srv/web\n  \
                            coffer service create --name web --secret db-password nginx:1.27"
    )]
    Create(Box<CreateServiceArgs>),
    /// Change a service: its tasks are replaced where that is needed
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
        wanted: Vec<(String, u64)>,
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
        /// Kill its tasks instead of waiting for their stop period (root and admins only)
        #[arg(long)]
        kill: bool,
        #[arg(value_name = "SERVICE", required = true)]
        references: Vec<String>,
    },
    /// Kill the tasks that are stopping, without waiting for their stop period
    #[command(
        after_help = "Tasks that are meant to run are left alone. Only root and admins may do this.\n\
                            Name a removed service by its ID, which 'coffer status' shows.\n\n\
                            Example:\n  coffer service kill web"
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
    "As many tasks as --replicas, restarted when they end",
    "One task on each node, restarted when it ends",
    "As many tasks as --replicas, each until it has completed",
    "One task on each node, until it has completed",
];

/// Not a comment of the field: the brackets would be links there.
const SECRET_HELP: &str = "Secret for the tasks: its name, or source=NAME[,target=PATH][,uid=U][,gid=G][,mode=0444]; \
     NAME@VERSION pins a version by its number, or follows another label. With ,env=VARIABLE a command finds it in its \
     environment, too";

#[derive(Debug, Args)]
pub(crate) struct CreateServiceArgs {
    /// Service name [default: one is made up]
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(crate) name: String,
    #[arg(long = "secret", value_name = "SECRET", value_parser = grant::parse, help = SECRET_HELP)]
    pub(crate) secrets: Vec<GrantRequest>,
    /// Config for the tasks, below /run/configs; written as a secret is
    #[arg(long = "config", value_name = "CONFIG", value_parser = grant::parse_config)]
    pub(crate) configs: Vec<GrantRequest>,
    /// How many tasks there are, and whether they are meant to end [default: replicated]
    #[arg(long, value_name = "MODE", value_parser = explained::<Mode>(MODES))]
    pub(crate) mode: Option<Mode>,
    /// Where tasks may run, as in node.labels.disk==ssd or node.role!=manager
    #[arg(long = "constraint", value_name = "CONSTRAINT")]
    pub(crate) constraints: Vec<String>,
    /// Spread tasks over the values of a label, as in spread=node.labels.rack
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
    /// What the container starts instead of what its image says
    #[arg(long, value_name = "COMMAND", value_parser = words::parse)]
    pub(crate) entrypoint: Option<Words>,
    #[command(flatten)]
    pub(crate) container: ContainerArgs,
    /// Image of the tasks' containers, on nodes whose cofferd has --runner docker, and its arguments. Behind --: a command of
    /// the nodes themselves
    #[arg(value_name = "IMAGE [ARG...] | -- COMMAND", required = true, trailing_var_arg = true)]
    pub(crate) words: Vec<String>,
    /// Whether they are a command, and no image.
    #[arg(skip)]
    pub(crate) is_command: bool,
}

impl CreateServiceArgs {
    /// Finds out what the words are: a parser takes the `--` before them for its own, and says nothing of it.
    pub(super) fn look_before_words(&mut self, typed: &[OsString]) {
        let before = typed.len().checked_sub(self.words.len() + 1);
        self.is_command = before.and_then(|at| typed.get(at)).is_some_and(|word| word == "--");
    }
}

/// The variables of a new task.
#[derive(Debug, Args)]
pub(crate) struct EnvArgs {
    /// Environment variables; a bare KEY takes the value from here
    #[arg(short, long = "env", value_name = "KEY[=VALUE]")]
    env: Vec<String>,
    /// File with environment variables, KEY=VALUE or KEY in each line; --env counts more
    #[arg(long = "env-file", value_name = "FILE")]
    files: Vec<PathBuf>,
}

impl EnvArgs {
    /// All of them, the files read.
    pub(crate) fn settle(&self) -> Result<Vec<String>, EnvFileError> {
        let mut variables = Vec::new();
        for file in &self.files {
            variables.extend(environment::read(file)?);
        }
        variables.extend(self.env.iter().map(|text| environment::typed(text)));
        Ok(environment::settle(variables, environment::of_caller))
    }
}

/// A command in the foreground.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Name of the temporary service that runs the command [default: run- and a number]
    #[arg(long)]
    pub(crate) name: Option<String>,
    #[arg(long = "secret", value_name = "SECRET", value_parser = grant::parse, help = SECRET_HELP)]
    pub(crate) secrets: Vec<GrantRequest>,
    /// Config for the command, below /run/configs; written as a secret is
    #[arg(long = "config", value_name = "CONFIG", value_parser = grant::parse_config)]
    pub(crate) configs: Vec<GrantRequest>,
    /// Run it on a node that fits instead of on this one, as in node.labels.disk==ssd
    #[arg(long = "constraint", value_name = "CONSTRAINT")]
    pub(crate) constraints: Vec<String>,
    #[command(flatten)]
    pub(crate) env: EnvArgs,
    /// Directory that the command starts in [default: /]
    #[arg(short, long, value_name = "DIR")]
    pub(crate) workdir: Option<String>,
    /// User ID that it runs as, and group ID [default: a user of its own]
    #[arg(short, long, value_name = "UID[:GID]")]
    pub(crate) user: Option<String>,
    /// Time to stop after Ctrl-C before it is killed [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(crate) stop_grace_period: Option<u64>,
    /// The command
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    pub(crate) command: Vec<String>,
}

/// Whether a command waits until a service is what it was told to be.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct WaitArgs {
    /// Exit at once instead of waiting for the service to converge
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

/// How a service changes.
#[derive(Debug, Args)]
pub(crate) struct UpdateServiceArgs {
    #[command(flatten)]
    pub(crate) settings: SettingArgs,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    /// Add or change an environment variable; a bare KEY takes the value from here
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
    /// Grant a secret, as with --secret of create
    #[arg(long, value_name = "SECRET", value_parser = grant::parse)]
    pub(crate) secret_add: Vec<GrantRequest>,
    /// Revoke a secret; done first, so that another one can take its file
    #[arg(long, value_name = "SECRET")]
    pub(crate) secret_rm: Vec<String>,
    /// Grant a config, as with --config of create
    #[arg(long, value_name = "CONFIG", value_parser = grant::parse_config)]
    pub(crate) config_add: Vec<GrantRequest>,
    /// Revoke a config
    #[arg(long, value_name = "CONFIG")]
    pub(crate) config_rm: Vec<String>,
    /// Add a constraint, as in node.labels.disk==ssd
    #[arg(long, value_name = "CONSTRAINT")]
    pub(crate) constraint_add: Vec<String>,
    /// Remove a constraint, written as it is shown
    #[arg(long, value_name = "CONSTRAINT")]
    pub(crate) constraint_rm: Vec<String>,
    /// Add a placement preference, as in spread=node.labels.rack
    #[arg(long, value_name = "PREFERENCE")]
    pub(crate) placement_pref_add: Vec<String>,
    /// Remove a placement preference
    #[arg(long, value_name = "PREFERENCE")]
    pub(crate) placement_pref_rm: Vec<String>,
    /// Another image for the tasks' containers
    #[arg(long, value_name = "IMAGE")]
    pub(crate) image: Option<String>,
    /// What the container starts instead of what its image says; '' for that
    #[arg(long, value_name = "COMMAND", value_parser = words::parse)]
    pub(crate) entrypoint: Option<Words>,
    /// Other arguments of the container; '' for those of the image
    #[arg(long, value_name = "ARGS", value_parser = words::parse, conflicts_with = "command")]
    pub(crate) args: Option<Words>,
    #[command(flatten)]
    pub(crate) container: ChangeContainerArgs,
    /// Replace the tasks even if nothing about them changes
    #[arg(long)]
    pub(crate) force: bool,
    /// Roll back to the previous specification
    #[arg(long, exclusive = true)]
    pub(crate) rollback: bool,
    #[arg(value_name = "SERVICE")]
    pub(crate) reference: String,
    /// Another command for the tasks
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
    /// Only what was written since a moment (2026-01-02T15:04:05Z) or within a time (42m)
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

/// How many of the last lines are asked for; none for all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tail(pub(crate) Option<u32>);

/// An update changes what is named and leaves all else as it is: its help names no defaults.
pub(super) fn hide_defaults_of_updates(service: clap::Command) -> clap::Command {
    service.mut_subcommand("update", |update| {
        update.mut_args(|flag| {
            let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
            match help.split_once(" [default: ") {
                Some((before, _)) => flag.help(before.to_owned()),
                None => flag,
            }
        })
    })
}

/// `web=3`.
fn parse_scale(text: &str) -> Result<(String, u64), FormError> {
    let (service, replicas) = text.split_once('=').ok_or(FormError::Scale)?;
    let replicas = replicas.parse().map_err(|_| FormError::Scale)?;
    Ok((service.to_owned(), replicas))
}

fn parse_tail(text: &str) -> Result<Tail, FormError> {
    match text {
        "all" => Ok(Tail(None)),
        number => number.parse().map(|lines| Tail(Some(lines))).map_err(|_| FormError::Tail),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tail_is_a_number_or_all() {
        for (text, expected) in [
            ("all", Ok(Tail(None))),
            ("0", Ok(Tail(Some(0)))),
            ("20", Ok(Tail(Some(20)))),
            ("-1", Err(FormError::Tail)),
            ("some", Err(FormError::Tail)),
        ] {
            assert_eq!(parse_tail(text), expected, "tail {text:?}");
        }
    }

    #[test]
    fn a_scale_is_a_service_and_a_number() {
        assert_eq!(parse_scale("web=3"), Ok(("web".to_owned(), 3)));
        assert_eq!(parse_scale("web"), Err(FormError::Scale));
    }
}
