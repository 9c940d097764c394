//! Command-line definitions. This module checks only syntax; `commands` does the work.

mod access;
mod amount;
mod audit;
mod backup;
mod ca;
pub(crate) mod cert;
pub(crate) mod cert_grant;
pub(crate) mod console;
mod container;
mod container_values;
mod duration;
pub(crate) mod expiry;
pub(crate) mod exposure;
mod external;
pub(crate) mod folders;
mod groups;
mod if_missing;
mod import;
mod join;
mod login;
mod moment;
mod node;
mod policy;
mod reading;
mod root;
pub(crate) mod schedule;
mod secret;
mod service;
mod settings;
mod stack;
mod stream;
mod token;
pub(crate) mod transfer;
mod unsupported;
mod volume;
pub(crate) mod webhook;
mod word;
mod words;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use coffer_core::secret::rotation::PASSWORD_CHARACTERS;

use crate::host::{self, FlagValue, HostSelection, ReadConsistency};
pub(crate) use access::{
    AccessCommand, BindingArgs, EndArgs, GrantArgs, GroupCommand, InviteArgs, PermissionArgs,
    UpdateIdentityArgs, trust,
};
pub(crate) use amount::{parse_bytes, parse_cpus, parse_ratio};
pub(crate) use audit::{AuditArgs, AuditCommand, QueryArgs};
use backup::parse_secs;
pub(crate) use backup::{
    BackupCommand, BackupKeyArgs, ClusterSettingsArgs, SaveBackupArgs, UpdateClusterArgs,
};
pub(crate) use ca::{CaArgs, CaCommand, CaLogArgs};
pub(crate) use container::Registry;
pub(crate) use container_values::{normalize_capability, parse_port};
pub(crate) use duration::parse as parse_duration;
pub(crate) use external::ExternalCa;
pub(crate) use if_missing::IfMissing;
pub(crate) use import::{
    ExportComposeArgs, ImportArgs, ImportCommand, ImportComposeArgs, ImportDockerArgs,
    ImportVaultArgs, ProjectArgs,
};
pub(crate) use join::{InitArgs, JoinArgs};
pub(crate) use login::{CanIArgs, ContextCommand, LoginArgs, LoginCommand};
pub(crate) use node::{NodeCommand, ReenrollArgs, UpdateNodeArgs};
pub(crate) use policy::{PolicyCommand, RequestArgs, RequestCommand};
pub(crate) use reading::{
    DiffArgs, ExecArgs, ExportArgs, ExportCommand, ReadSecretArgs, SecretCommand,
};
pub(crate) use root::RootArgs;
pub(crate) use secret::{
    ChangeArgs, CreateArgs, RollbackSecretsArgs, RotateArgs, SharedCommand, WaitFor,
};
pub(crate) use service::{
    CreateServiceArgs, LogsArgs, RunArgs, ServiceCommand, UpdateServiceArgs, WaitArgs,
};
pub(crate) use settings::SettingArgs;
pub(crate) use stack::{ComposeArgs, DeployArgs, Prune, StackCommand};
pub(crate) use stream::{EventsArgs, Since};
pub(crate) use token::{CreateTokenArgs, JoinTokenArgs, TokenCommand};
pub(crate) use volume::{
    CreateVolumeArgs, EngineArgs, SetupArgs, SetupDockerArgs, UpdateVolumeArgs, VolumeCommand,
    VolumePlacementArgs, VolumeWaitArgs,
};
pub(crate) use words::{Words, parse as parse_words};

/// A clustered vault that delivers secrets to your services
#[derive(Debug, Parser)]
#[command(name = "coffer", version, max_term_width = 100)]
#[command(
    after_help = "Getting started:\n  coffer dev             Take a tour on a temporary cluster\n  coffer access --help   Learn how to give a colleague or a CI pipeline access\n"
)]
struct Cli {
    /// Daemon socket to connect to
    #[arg(short = 'H', long, global = true, value_name = "URL", env = "COFFER_HOST")]
    #[arg(default_value = host::DEFAULT, hide_default_value = false, display_order = 900)]
    host: String,
    /// Context to use (overrides 'coffer context use')
    #[arg(long, global = true, value_name = "CONTEXT", env = "COFFER_CONTEXT")]
    #[arg(display_order = 901)]
    context: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Manage this node's cluster
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// The same as 'coffer cluster', with Docker's wording
    #[command(subcommand, hide = true)]
    Swarm(ClusterCommand),
    /// Manage secrets
    #[command(subcommand, alias = "secrets")]
    Secret(SecretCommand),
    /// Manage configs (non-sensitive values)
    #[command(subcommand)]
    Config(SharedCommand),
    /// Manage TLS certificates for services and other programs
    #[command(subcommand, after_help = cert::GUIDE)]
    Cert(cert::CertCommand),
    /// Import secrets from a Compose app, files, Docker Swarm or Vault
    #[command(subcommand)]
    Import(ImportCommand),
    /// Export secrets to an encrypted archive, or back to a Compose app
    Export(ExportArgs),
    /// Run a local command with secrets in its environment
    Exec(ExecArgs),
    /// Manage identities, groups and permissions
    #[command(subcommand, after_help = access::GUIDE)]
    Access(AccessCommand),
    #[command(flatten)]
    Session(LoginCommand),
    /// Manage nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Manage the commands and containers that Coffer runs
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Manage stacks defined in Compose files
    #[command(subcommand)]
    Stack(StackCommand),
    /// Manage secret volumes for containers run outside Coffer
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Run a one-off command on a node, with secrets as files
    #[command(
        after_help = "Runs the command on this node and waits for it to finish. With a remote context, it runs on the manager you are connected to, not on your machine.\n\nInput, output and signals pass through unchanged, and are not logged. The command gets pipes, and nothing that you type: run interactive programs with 'coffer exec'. A pipe or file is read ahead, so add </dev/null inside a loop that reads its own input.\n\nExits with the command's exit code, or with 125 if Coffer could not start it or lost some of its output.\n\nExamples:\n  coffer run --secret db-password -- sh -c 'wc -c /run/secrets/db-password'\n  coffer run --secret source=db-password,env=PGPASSWORD -- pg_dump -h db shop | gzip >shop.gz"
    )]
    Run(Box<RunArgs>),
    /// Stream events from the cluster
    Events(EventsArgs),
    /// Search and verify the audit log
    Audit(Box<AuditArgs>),
    /// List what a person, token or node had, and replace it
    Exposure(Box<exposure::ExposureArgs>),
    /// Save, verify and restore encrypted backups
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Send warnings and access requests to a webhook
    #[command(subcommand)]
    Webhook(webhook::WebhookCommand),
    /// Show cluster health and how to fix any problems
    #[command(
        after_help = "Exits with 2 if a problem is urgent (marked !!), and with 0 otherwise.\n\nExample:\n  coffer status"
    )]
    Status(StatusArgs),
    /// Check this machine for setup problems
    #[command(
        after_help = "Checks the kernel, FUSE, resource limits, swap, clock, disk, port and file permissions. No daemon is required; if one is running, its cluster's health is shown too. Some checks require root.\nExits with 1 if a check fails, and with 0 otherwise.\n\nExamples:\n  coffer doctor\n  coffer doctor --production --ignore audit-sink"
    )]
    Doctor(DoctorArgs),
    /// Open the web console
    Console(console::ConsoleArgs),
    /// Try Coffer on a temporary single-node cluster
    Dev(DevArgs),
    /// Print the completion script for a shell
    #[command(
        after_help = "Examples:\n  coffer completion bash > /etc/bash_completion.d/coffer\n  \
                      coffer completion zsh > ~/.zfunc/_coffer\n  \
                      coffer completion fish > ~/.config/fish/completions/coffer.fish"
    )]
    Completion { shell: Shell },
    /// Print completions for a partial command line
    #[command(hide = true, after_help = "Example:\n  coffer complete -- secret r")]
    Complete {
        #[arg(value_name = "WORD", last = true)]
        typed: Vec<String>,
    },
    /// Write man pages for all commands to a directory
    #[command(hide = true, after_help = "Example:\n  coffer man /tmp/pages")]
    Man {
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Show the version
    #[command(after_help = "Example:\n  coffer version")]
    Version {
        /// Exit with 1 unless the daemon responds
        #[arg(long)]
        check: bool,
        #[command(flatten)]
        format: JsonArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Show the background controllers and their errors
    #[arg(long)]
    pub(crate) controllers: bool,
    /// Also show Raft's terms and indexes
    #[arg(long)]
    pub(crate) verbose: bool,
    /// Format output: 'json'
    #[arg(long)]
    pub(crate) format: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct LeaveArgs {
    /// Leave even if this node is a manager
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Do not ask, even if containers or units use this node's volumes
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct UnlockKeyArgs {
    /// Only display the key
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Rotate the key. Only managers that were offline still use the old one
    #[arg(long)]
    pub(crate) rotate: bool,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
}

/// The `--format` flag of commands that print either text or JSON.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct JsonArgs {
    /// Format output: 'json'
    #[arg(long, hide_possible_values = true)]
    format: Option<OutputFormat>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    Json,
}

impl JsonArgs {
    pub(crate) fn is_json(self) -> bool {
        self.format == Some(OutputFormat::Json)
    }
}

/// A shell that has a completion script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Initialize a cluster with this node as its first manager
    #[command(after_help = "Example:\n  coffer cluster init --advertise-addr 10.0.0.1")]
    Init(Box<InitArgs>),
    /// Join a cluster as a node
    #[command(after_help = "Example:\n  coffer cluster join --token SWMTKN-1-... 10.0.0.1:2377")]
    Join(JoinArgs),
    /// Show, rotate or create join tokens
    #[command(after_help = "Examples:\n  coffer cluster join-token worker\n  \
                      coffer cluster join-token create --role manager --ttl 1h --uses 2")]
    JoinToken(JoinTokenArgs),
    /// Leave the cluster
    #[command(
        after_help = "Stops this node's tasks, empties its volumes (after asking, if they are in use) and deletes its cluster data. The state directory keeps opens/ (the log of which process opened which secret), volumes/ (the names of volumes that still exist in a Docker Engine), restarts.json (the containers and units that used them), serve-volumes (if the volume driver is on) and lock. Stop cofferd before deleting those.\n\nExample:\n  coffer cluster leave --force"
    )]
    Leave(LeaveArgs),
    /// Update cluster-wide settings
    #[command(arg_required_else_help = true)]
    #[command(after_help = "Examples:\n  coffer cluster update --autolock=true\n  \
                      coffer cluster update --api-addr 0.0.0.0:2376\n  \
                      coffer cluster update --backup-every 6h --backup-recipient age1... --backup-dir /var/backups/coffer")]
    Update(UpdateClusterArgs),
    /// Show the API port's settings, and where each manager listens
    #[command(
        after_help = "Examples:\n  coffer cluster api\n  coffer cluster api --ca > api-ca.pem"
    )]
    Api {
        /// Only display the CA certificate that HTTPS clients of the port must trust
        #[arg(long, conflicts_with = "format")]
        ca: bool,
        #[command(flatten)]
        format: JsonArgs,
    },
    /// Show the cluster's time, set it back after the clocks were wrong, or end a hold
    #[command(
        after_help = "After a jump in time or an outage of more than a day, scheduled rotations and deletions by age are on hold for 24 hours.\n\nExamples:\n  coffer cluster time\n  coffer cluster time --set-back"
    )]
    Time(TimeArgs),
    /// Show the unlock key, and activate it if it is pending
    #[command(after_help = "Example:\n  coffer cluster unlock-key --rotate")]
    UnlockKey(UnlockKeyArgs),
    /// Unlock this manager
    #[command(
        after_help = "Prompts for the unlock key, or reads it from standard input.\n\nExample:\n  coffer cluster unlock"
    )]
    Unlock,
    /// Manage the root CA and list its certificates
    #[command(
        after_help = "Examples:\n  coffer cluster ca > root.pem\n  coffer cluster ca --rotate\n  \
                      coffer cluster ca log --verify\n  coffer cluster ca crl > crl.pem"
    )]
    Ca(CaArgs),
    /// Rotate the data key and re-encrypt all values
    #[command(after_help = "Example:\n  coffer cluster rotate-keys")]
    RotateKeys {
        /// Exit immediately instead of waiting for the rotation to finish
        #[arg(short, long)]
        detach: bool,
    },
}

/// Output options for list commands.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only display IDs
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Format output: 'table', 'table TEMPLATE', 'json', or a template such as '{{.ID}}: {{.Name}}'
    #[arg(long)]
    pub(crate) format: Option<String>,
}

/// Filter options for list commands.
#[derive(Debug, Args)]
pub(crate) struct FilterArgs {
    /// Filter the output (an unknown key prints the supported keys)
    #[arg(short, long = "filter", value_name = "KEY=VALUE", value_parser = parse_filter)]
    pub(crate) filters: Vec<(String, String)>,
}

/// Options for task lists.
#[derive(Debug, Args)]
pub(crate) struct TaskListArgs {
    #[command(flatten)]
    pub(crate) list: ListArgs,
    #[command(flatten)]
    pub(crate) filter: FilterArgs,
    /// Do not truncate output
    #[arg(long)]
    pub(crate) no_trunc: bool,
}

/// Read consistency options.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ReadArgs {
    /// Read this manager's local copy, which may be stale but needs no quorum
    #[arg(long)]
    pub(crate) stale: bool,
    /// Read this manager's local copy once it has caught up to this log index
    #[arg(long, value_name = "INDEX", conflicts_with = "stale")]
    pub(crate) at_least: Option<u64>,
}

impl From<ReadArgs> for ReadConsistency {
    fn from(args: ReadArgs) -> Self {
        match (args.stale, args.at_least) {
            (true, _) => Self::Stale,
            (false, Some(index)) => Self::AtLeast(index),
            (false, None) => Self::Newest,
        }
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  coffer dev\n  coffer dev --exit      # exit after the demo")]
pub(crate) struct DevArgs {
    /// Exit after the demo instead of running until Ctrl-C
    #[arg(long, visible_alias = "once")]
    pub(crate) exit: bool,
}

pub(crate) const PRODUCTION_CHECKS: [&str; 8] = [
    "autolock",
    "managers",
    "backups",
    "audit-sink",
    "manager-tasks",
    "socket-group",
    "volumes",
    "cluster",
];

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Check whether the cluster is ready for production, instead of checking this machine
    #[arg(long)]
    pub(crate) production: bool,
    /// Skip a check of --production (repeatable)
    #[arg(long, value_name = "NAME", requires = "production", value_parser = PRODUCTION_CHECKS)]
    pub(crate) ignore: Vec<String>,
    /// The daemon's state directory
    #[arg(long, value_name = "DIR", default_value = "/var/lib/coffer")]
    pub(crate) state_dir: PathBuf,
    /// The daemon's node port
    #[arg(long, value_name = "IP:PORT", default_value = "0.0.0.0:2377")]
    pub(crate) listen_addr: SocketAddr,
    /// Format output: 'json'
    #[arg(long)]
    pub(crate) format: Option<String>,
    /// Only measure disk flush latency, printing one sample per line
    #[arg(long, hide = true)]
    pub(crate) time_flushes: bool,
}

/// An error from parsing a command-line value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ParseArgError {
    #[error("bad format of filter (expected name=value)")]
    Filter,
    #[error("invalid label '': the key is missing")]
    Label,
    #[error("expected a number of lines, or 'all'")]
    Tail,
    #[error("expected a duration such as 500ms, 10s, 1m30s or 2h")]
    Duration,
    #[error("expected a UTC timestamp such as 2026-01-02T15:04:05Z, or a duration such as 42m")]
    Moment,
    #[error(
        "expected an index, a UTC timestamp such as 2026-01-02T15:04:05Z, or a duration such as 42m"
    )]
    Since,
    #[error("expected a number from 0 to 1 with at most three decimal places")]
    Ratio,
    #[error("invalid scale specifier: expected SERVICE=REPLICAS, as in web=3")]
    Scale,
    #[error("unterminated quote or trailing backslash")]
    Words,
    #[error("expected a size such as 512m, 1.5g or 1048576")]
    Bytes,
    #[error("expected a number of CPUs such as 0.5 or 2")]
    Cpus,
    #[error(
        "expected a length from {} to {}",
        PASSWORD_CHARACTERS.start(),
        PASSWORD_CHARACTERS.end()
    )]
    Length,
}

/// Parses `key=value`. A bare key gets an empty value.
fn parse_label(text: &str) -> Result<(String, String), ParseArgError> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    if key.is_empty() { Err(ParseArgError::Label) } else { Ok((key.to_owned(), value.to_owned())) }
}

fn parse_filter(text: &str) -> Result<(String, String), ParseArgError> {
    let (key, value) = text.split_once('=').ok_or(ParseArgError::Filter)?;
    Ok((key.trim().to_lowercase(), value.trim().to_owned()))
}

/// Builds the full command tree, including its help text.
pub(crate) fn command() -> clap::Command {
    let command = groups::group_commands(add_delete_alias(Cli::command()));
    let command = command.mut_subcommand("config", secret::reword_for_configs);
    let command = command.mut_subcommand("secret", unsupported::add_secret_flags);
    let command = command.mut_subcommand("service", unsupported::add_service_flags);
    let command = command.mut_subcommand("service", service::hide_update_defaults);
    let command = command.mut_subcommand("cluster", unsupported::add_cluster_flags);
    let command = command.mut_subcommand("swarm", unsupported::add_cluster_flags);
    command.mut_subcommand("stack", unsupported::add_stack_flags)
}

/// Lets `delete` stand for every `rm`.
fn add_delete_alias(command: clap::Command) -> clap::Command {
    if command.get_name() == "rm" {
        command.alias("delete")
    } else {
        command.mut_subcommands(add_delete_alias)
    }
}

/// Returns a flag's value along with its source. An empty environment variable counts as unset.
fn flag_source(matches: &ArgMatches, flag: &str, word: String) -> FlagValue {
    match matches.value_source(flag) {
        Some(ValueSource::CommandLine) => FlagValue::FromFlag(word),
        Some(ValueSource::EnvVariable) if !word.is_empty() => FlagValue::FromEnv(word),
        _ => FlagValue::Unset,
    }
}

/// Parses the command line into a command and the daemon to send it to. Clap also reports `--help`
/// as an error.
pub(crate) fn parse(
    args: impl IntoIterator<Item = OsString>,
) -> Result<(Command, HostSelection), clap::Error> {
    let args: Vec<OsString> = args.into_iter().collect();

    // The joined form is wrong if the two words belong to a program that Coffer is to run.
    let joined = Some(secret::with_joined_goal(&args)).filter(|joined| *joined != args);
    let joined = joined.and_then(|joined| match_args(&joined).ok()).filter(has_wait_goal);
    let matches = joined.map_or_else(|| match_args(&args), Ok)?;

    let mut cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command()))?;
    if let Command::Service(ServiceCommand::Create(create_args)) = &mut cli.command {
        create_args.detect_command_separator(&args);
    }
    let context = flag_source(&matches, "context", cli.context.unwrap_or_default());
    Ok((cli.command, HostSelection::new(flag_source(&matches, "host", cli.host), context)))
}

fn match_args(args: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let matches = command().try_get_matches_from(args);
    matches.or_else(|_| command().try_get_matches_from(secret::with_default_length(args)))
}

fn has_wait_goal(matches: &ArgMatches) -> bool {
    match matches.subcommand() {
        Some((_, matches)) => has_wait_goal(matches),
        None => matches!(matches.try_get_one::<WaitFor>("wait"), Ok(Some(_))),
    }
}

/// The arguments of `coffer cluster time`.
#[derive(Debug, clap::Args)]
pub(crate) struct TimeArgs {
    /// Set the cluster's time back to the managers' clocks, after listing the credentials that will
    /// work again
    #[arg(long, conflicts_with_all = ["end_hold", "format"])]
    pub(crate) set_back: bool,
    /// Confirm that the date is right, and resume scheduled rotations and deletions by age
    #[arg(long, conflicts_with = "format")]
    pub(crate) end_hold: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) format: JsonArgs,
}

#[cfg(test)]
mod tests {
    use coffer_core::limits::{PAGE_DEFAULT, VERSIONS_KEPT_DEFAULT};

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        command().debug_assert();
    }

    #[test]
    fn every_command_has_an_example() {
        let mut pending = vec![command()];
        while let Some(command) = pending.pop() {
            let is_leaf = !command.has_subcommands();
            assert!(!is_leaf || command.get_after_help().is_some(), "{}", command.get_name());
            pending.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn config_help_does_not_mention_secrets() {
        let mut config = command().find_subcommand("config").cloned().unwrap();
        assert_eq!(config.get_subcommands().count(), 11);
        for subcommand in config.get_subcommands_mut() {
            let help = subcommand.render_long_help().to_string().to_lowercase();
            assert!(help.contains("config") && !help.contains("secret"), "{help}");
        }
    }

    #[test]
    fn service_update_help_shows_no_defaults() {
        let mut service = command().find_subcommand("service").cloned().unwrap();
        for (subcommand, expected) in [("create", true), ("update", false)] {
            let subcommand = service.find_subcommand_mut(subcommand).unwrap();
            let help = subcommand.render_long_help().to_string();
            assert!(help.contains("Number of tasks"), "{help}");
            assert_eq!(help.contains("[default: "), expected, "{help}");
        }
    }

    /// Returns every command and subcommand.
    fn all_commands() -> Vec<clap::Command> {
        let mut commands = vec![command()];
        let mut index = 0;
        while let Some(subcommand) = commands.get(index).cloned() {
            commands.extend(subcommand.get_subcommands().cloned());
            index += 1;
        }
        commands
    }

    /// Returns the defaults that are written by hand in the help text. Defaults that clap prints
    /// need no check, because they are the values that clap uses.
    fn written_defaults(subcommand: &clap::Command) -> Vec<(&clap::Arg, String)> {
        let defaults = subcommand.get_arguments().filter_map(|arg| {
            let help = arg.get_help()?.to_string();
            let (_, default) = help.split_once("[default: ")?;
            Some((arg, default.to_owned()))
        });
        defaults.collect()
    }

    #[test]
    fn defaults_in_help_match_actual_defaults() {
        let mut count = 0;
        for mut subcommand in all_commands() {
            let help = subcommand.render_long_help().to_string();
            let is_update = subcommand.get_name() == "update";
            assert!(
                !is_update || !help.contains("[default: "),
                "update commands have no defaults: {help}"
            );
            for (arg, default) in written_defaults(&subcommand) {
                // A flag's implied value, which applies only when the flag is passed without one,
                // must not be documented as a default.
                let needs_value = arg.get_num_args().is_none_or(|count| count.min_values() > 0);
                assert!(needs_value, "{} has no default: {help}", arg.get_id());
                let expected = match arg.get_id().as_str() {
                    "version_limit" => format!("{VERSIONS_KEPT_DEFAULT}]"),
                    "lines" => format!("{PAGE_DEFAULT}]"),
                    _ => default.clone(),
                };
                assert_eq!(default, expected, "{help}");
                count += 1;
            }
        }
        assert!(count > 30, "found only {count} defaults");
    }

    #[test]
    fn parses_label_pair_or_bare_key() {
        let pair = |key: &str, value: &str| Ok((key.to_owned(), value.to_owned()));
        for (text, expected) in [
            ("a=b", pair("a", "b")),
            ("a=b=c", pair("a", "b=c")),
            ("a", pair("a", "")),
            ("=b", Err(ParseArgError::Label)),
        ] {
            assert_eq!(parse_label(text), expected, "label {text:?}");
        }
    }

    #[test]
    fn flags_after_the_command_belong_to_the_task() {
        for (args, is_command) in [
            (&["coffer", "service", "create", "--name", "n", "--", "sh", "-d", "--"][..], true),
            (&["coffer", "service", "create", "--name", "n", "sh", "-d", "--"][..], false),
            (&["coffer", "service", "create", "--name", "n", "-d", "sh", "-d", "--"][..], false),
        ] {
            let (command, _) = parse(args.iter().map(OsString::from)).unwrap();
            let Command::Service(ServiceCommand::Create(create_args)) = command else {
                panic!("{args:?} should parse as service create");
            };
            let expected = (["sh", "-d", "--"].map(str::to_owned).to_vec(), is_command);
            assert_eq!((create_args.words, create_args.is_command), expected, "{args:?}");
        }
    }
}
