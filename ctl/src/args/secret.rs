//! Arguments shared by `coffer secret` and `coffer config`.

use std::ffi::OsString;
use std::num::{NonZeroU8, NonZeroU32, NonZeroU64};
use std::path::PathBuf;

use clap::{ArgAction, ArgGroup, Args, Subcommand};
use coffer_core::secret::expiry::ExpiryTime;
use coffer_core::secret::fields::FieldName;
use coffer_core::secret::rotation::PASSWORD_CHARACTERS;

use super::expiry::{self, ExpiryArgs};
use super::folders::ChangeWaitArgs;
use super::schedule::{self, ScheduleArgs};
use super::{ListArgs, ParseArgError, ReadArgs, parse_filter, parse_label};

/// The default length of a generated password.
const LENGTH_DEFAULT: &str = "32";

/// The part of the `edit` help that does not apply to configs.
const SECRET_EDIT_HELP: &str = "A folder, such as prod/shop/, opens as a .env file, and is saved as one change.\n\nRequires the 'read' and 'write' permissions. The temporary file is kept in memory and removed afterward, so make sure your editor does not save history or backups elsewhere. If the value had no trailing newline, none is added.\n\n";

/// The part of the `ls` help that does not apply to configs.
const SECRET_LS_HELP: &str = "The filter 'expires=30d' or 'expires=DATE' lists secrets that expire by then. It also accepts 'soon' (those that cause a warning), 'past', 'any' and 'never'.\n\n";

/// The part of the `rm` help that does not apply to configs.
const SECRET_RM_HELP: &str = "A name that ends with '/' removes a whole folder.\n\nThe name is free at once. 'coffer secret undelete' can restore the secret for seven days, or as set by 'coffer cluster update --keep-deleted'.\n\n";

#[derive(Debug, Subcommand)]
pub(crate) enum SharedCommand {
    /// Create a secret from a file or standard input
    #[command(
        override_usage = "coffer secret create [OPTIONS] SECRET [file|-]\n       \
                          coffer secret create [OPTIONS] --from-dir DIR",
        after_help = "Examples:\n  coffer secret create db-password ./password.txt\n  pass show db | coffer secret create -l env=prod db-password -\n  coffer secret create --from-dir ./secrets\n  coffer secret create db-password --generate      # use a random password\n  coffer secret create db-password                 # prompt for the value"
    )]
    Create(CreateArgs),
    /// List secrets
    #[command(
        visible_alias = "list",
        after_help = format!("{SECRET_LS_HELP}Example:\n  coffer secret ls -f label=env=prod")
    )]
    Ls {
        /// Only list names with this prefix, such as 'prod/shop/' (same as --filter name=PREFIX)
        prefix: Option<String>,
        /// List removed secrets that can still be undeleted
        #[arg(long)]
        deleted: bool,
        /// Filter by 'id=PREFIX', 'name=PREFIX', 'search=WORDS', 'label=key' or 'label=key=value'
        #[arg(short, long = "filter", value_name = "KEY=VALUE", value_parser = parse_filter)]
        filters: Vec<(String, String)>,
        #[command(flatten)]
        list: ListArgs,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Display detailed information on one or more secrets
    #[command(after_help = "Example:\n  coffer secret inspect --pretty db-password")]
    Inspect {
        /// Print the information in a human friendly format
        #[arg(long)]
        pretty: bool,
        /// Format output using a template such as '{{.Spec.Name}}'
        #[arg(short, long)]
        format: Option<String>,
        #[command(flatten)]
        read: ReadArgs,
        #[arg(value_name = "SECRET", required = true)]
        references: Vec<String>,
    },
    /// Remove one or more secrets with all their versions
    #[command(visible_alias = "remove", after_help = format!("{SECRET_RM_HELP}Example:\n  coffer secret rm db-password"))]
    Rm {
        /// Destroy the secret now. If it was already removed, destroy the deleted secrets of that
        /// name
        #[arg(long)]
        purge: bool,
        /// Do not ask before removing a folder, or a secret in a followed folder
        #[arg(id = "folder_yes", long = "yes", short = 'y')]
        yes: bool,
        /// Remove it even if a Compose app's containers could not start again without it
        #[arg(id = "folder_force", long = "force")]
        force: bool,
        #[arg(value_name = "SECRET", required = true)]
        references: Vec<String>,
    },
    /// Set a new value for one or more secrets
    #[command(
        override_usage = "coffer secret rotate [OPTIONS] SECRET [file|-]\n       \
                          coffer secret rotate [OPTIONS] SECRET=<file|-> [SECRET=<file|->...]",
        after_help = "Running tasks see the new value immediately. Multiple secrets change atomically.\n\nExamples:\n  coffer secret rotate db-password ./password.txt\n  coffer secret rotate db-user=./user db-password=./password.txt\n  coffer secret rotate db-password --generate 40\n  coffer secret rotate --activate=false db-password -      # activate it later"
    )]
    Rotate(RotateArgs),
    /// Edit a secret, and rotate it if it changed
    #[command(after_help = format!("Uses $VISUAL or $EDITOR, or vi if neither is set.\n\n{SECRET_EDIT_HELP}Example:\n  coffer secret edit db-password"))]
    Edit {
        /// Save the changes to a folder without asking
        #[arg(id = "folder_yes", long = "yes", short = 'y')]
        yes: bool,
        #[command(flatten)]
        wait: ChangeWaitArgs,
        #[arg(value_name = "SECRET")]
        reference: String,
    },
    /// Activate a version (by default, the pending one)
    #[command(
        after_help = "Multiple secrets change atomically.\n\nExamples:\n  coffer secret activate db-password\n  coffer secret activate db-user@4 db-password@blue"
    )]
    Activate {
        /// Secrets to activate, each with an optional version number or label
        #[arg(value_name = "SECRET[@VERSION]", required = true)]
        targets: Vec<String>,
        /// Activate the versions even if they break a volume's template, or were exposed
        #[arg(long)]
        force: bool,
        /// Try the pending versions on N tasks per service first. If one of them fails, the
        /// versions stay pending and the command exits with 1
        #[arg(long, value_name = "N")]
        canary: Option<NonZeroU8>,
        /// Do not wait for the outcome of the canary
        #[arg(short, long, requires = "canary")]
        detach: bool,
        /// Wait until every holder has the version, or with 'opened' until none is stale. Exit with
        /// 1 if one is failing
        #[arg(
            long,
            value_name = "delivered|opened",
            hide_possible_values = true,
            conflicts_with = "detach"
        )]
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "delivered")]
        wait: Option<WaitFor>,
        /// Timeout for --canary and --wait
        #[arg(long, value_name = "TIME", default_value = "5m", value_parser = super::duration::parse)]
        timeout: u64,
    },
    /// Roll back to the previous version, or abort a canary
    #[command(
        after_help = "Each rollback goes one step further back, and skips versions that were rolled back. If a canary is running, it is aborted and the current version is kept. Multiple secrets change atomically.\n\nExample:\n  coffer secret rollback db-user db-password"
    )]
    Rollback(RollbackSecretsArgs),
    /// List a secret's versions and the services that use them
    #[command(
        after_help = "HOLDERS counts tasks, containers and systemd units.\n\nExample:\n  coffer secret versions db-password"
    )]
    Versions {
        /// Only display version numbers
        #[arg(short, long)]
        quiet: bool,
        /// Format output: 'table', 'table TEMPLATE', 'json', or a template such as '{{.Version}}'
        #[arg(long)]
        format: Option<String>,
        #[command(flatten)]
        read: ReadArgs,
        #[arg(value_name = "SECRET")]
        reference: String,
    },
    /// Permanently destroy one version of a secret
    #[command(
        after_help = "Fails if tasks are using the version, unless you pass --force.\n\nExample:\n  coffer secret destroy --version 3 db-password"
    )]
    Destroy {
        /// Version number
        #[arg(long, value_name = "N")]
        version: NonZeroU32,
        /// Destroy the version even if tasks are using it (they keep their copy). Implies --yes
        #[arg(short, long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[arg(value_name = "SECRET")]
        reference: String,
    },
    /// Change a secret's labels or settings
    #[command(override_usage = "coffer secret update [OPTIONS] SECRET")]
    #[command(after_help = "Example:\n  coffer secret update --label-add env=prod db-password")]
    Update(ChangeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RollbackSecretsArgs {
    /// Undo a change to a folder. Each argument is then NAME@VERSION under this prefix, or
    /// NAME@none to remove the secret
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "to")]
    pub(crate) changed_prefix: Option<String>,
    /// The version to go back to, once for each secret. Without a terminal, a rollback that
    /// follows a rollback needs this
    #[arg(long, value_name = "VERSION", value_parser = |text: &str| text.trim_start_matches('v').parse::<u32>())]
    pub(crate) to: Vec<u32>,
    /// Roll back even to a version that a case lists as exposed
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) wait: ChangeWaitArgs,
    #[arg(value_name = "SECRET", required = true)]
    pub(crate) references: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Secret labels
    #[arg(short, long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Template driver: 'golang' renders the value as a Go template for each task
    #[arg(long, value_name = "DRIVER", default_value = "", hide_default_value = true)]
    pub(crate) template_driver: String,
    /// Number of versions to keep [default: 5]
    #[arg(long, value_name = "N")]
    pub(crate) version_limit: Option<NonZeroU32>,
    #[command(flatten)]
    pub(crate) expiry: ExpiryArgs,
    #[command(flatten)]
    pub(crate) content: ContentArgs,
    /// Atomically create one secret per regular file in a directory, named after the file. IDs are
    /// printed in name order
    #[arg(long, value_name = "DIR", conflicts_with_all = ["name", "file", "generate", "schedule", "if_missing"])]
    pub(crate) from_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) if_missing: super::IfMissing,
    /// Name of the secret
    #[arg(value_name = "SECRET", required_unless_present = "from_dir")]
    pub(crate) name: Option<String>,
    /// File containing the value, or '-' for standard input (values are never accepted as
    /// arguments)
    #[arg(value_name = "file|-", conflicts_with = "generate")]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) schedule: ScheduleArgs,
}

/// Options for generating or reading a value.
#[derive(Debug, Args)]
pub(crate) struct ContentArgs {
    /// Generate a random alphanumeric password of LENGTH characters (32 if omitted), without
    /// printing it
    #[arg(long, value_name = "LENGTH", num_args = 0..=1, default_missing_value = LENGTH_DEFAULT)]
    #[arg(value_parser = parse_length)]
    pub(crate) generate: Option<usize>,
    /// Strip a trailing newline from the value, such as the one 'echo' adds
    #[arg(long, conflicts_with = "generate")]
    pub(crate) trim_newline: bool,
    /// Store the value as a JSON object, whose fields can be granted and changed separately
    #[arg(long, conflicts_with_all = ["generate", "trim_newline"])]
    pub(crate) json: bool,
    /// Store the value as this field of a JSON object, keeping any other fields
    #[arg(long, value_parser = FieldName::parse, conflicts_with = "json")]
    pub(crate) field: Option<FieldName>,
}

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each bool is a command-line flag")]
pub(crate) struct RotateArgs {
    /// Activate the new versions immediately; 'false' leaves them pending
    #[arg(long, value_name = "true|false", default_value_t = true, default_missing_value = "true")]
    #[arg(num_args = 0..=1, require_equals = true, action = ArgAction::Set)]
    pub(crate) activate: bool,
    /// Try the new versions on N tasks per service first. If those stay up for the service's
    /// --update-monitor period, all tasks are updated. If one fails, roll back and exit with 1
    #[arg(long, value_name = "N", conflicts_with = "activate")]
    pub(crate) canary: Option<NonZeroU8>,
    /// Do not wait for the outcome of the canary
    #[arg(short, long, requires = "canary")]
    pub(crate) detach: bool,
    /// Wait until every holder has the version, or with 'opened' until none is stale. Exit with 1
    /// if one is failing
    #[arg(long, value_name = "delivered|opened", hide_possible_values = true, conflicts_with_all = ["activate", "detach"])]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "delivered")]
    pub(crate) wait: Option<WaitFor>,
    /// Timeout for --canary and --wait
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = super::duration::parse)]
    pub(crate) timeout: u64,
    /// Custom label for the new versions, such as a date
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) label: String,
    /// When the new values expire: a UTC date, a duration such as 90d, or 'never'. By default,
    /// only JSON objects keep their old date
    #[arg(long, value_name = "DATE|TIME", value_parser = expiry::parse_date)]
    pub(crate) expires: Option<ExpiryTime>,
    /// Rotate only if the secret still has this version index, as shown by 'inspect'
    #[arg(long, value_name = "N")]
    pub(crate) if_version: Option<NonZeroU64>,
    /// Create a new version even if the value has not changed, was exposed, or breaks a volume's
    /// template. For a scheduled round, do not wait for programs that use an older version
    #[arg(long)]
    pub(crate) force: bool,
    /// Remove a field and keep the others (repeatable)
    #[arg(long, value_name = "FIELD", value_parser = FieldName::parse)]
    #[arg(conflicts_with_all = ["generate", "trim_newline", "json", "field"])]
    pub(crate) field_rm: Vec<FieldName>,
    /// With --json, change only the fields in the file. A field set to null is removed
    #[arg(long, requires = "json")]
    pub(crate) merge: bool,
    /// Abandon the round in progress. To start a round, or to retry one now, use --generate
    #[arg(long, help_heading = schedule::HEADING)]
    #[arg(conflicts_with_all = ["ContentArgs", "activate", "canary", "wait", "label", "expires", "if_version", "force", "field_rm"])]
    pub(crate) cancel: bool,
    #[command(flatten)]
    pub(crate) content: ContentArgs,
    /// A secret and a file containing its new value, or any number of SECRET=FILE pairs ('-' can be
    /// used only once)
    #[arg(value_name = "SECRET [file|-]", required = true)]
    pub(crate) typed: Vec<String>,
}

/// The state that `--wait` requires of every holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum WaitFor {
    Delivered,
    Opened,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true).args(expiry::FLAGS)
    .args(["every", "job", "users", "canary", "length", "timeout", "rotate_off"])
    .args(["labels_add", "labels_rm", "version_limit"])))]
pub(crate) struct ChangeArgs {
    /// Add or replace a label
    #[arg(long = "label-add", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) labels_add: Vec<(String, String)>,
    /// Remove a label (applied before --label-add)
    #[arg(long = "label-rm", value_name = "KEY")]
    pub(crate) labels_rm: Vec<String>,
    #[command(flatten)]
    pub(crate) expiry: ExpiryArgs,
    /// Number of versions to keep
    #[arg(long, value_name = "N")]
    pub(crate) version_limit: Option<NonZeroU32>,
    #[arg(value_name = "SECRET")]
    pub(crate) reference: String,
    #[command(flatten)]
    pub(crate) schedule: ScheduleArgs,
    /// Remove the schedule, and abandon its round
    #[arg(long, conflicts_with = "schedule", help_heading = schedule::HEADING)]
    pub(crate) rotate_off: bool,
}

/// Parses a password length.
fn parse_length(text: &str) -> Result<usize, ParseArgError> {
    let length = text.parse::<usize>().ok();
    length.filter(|length| PASSWORD_CHARACTERS.contains(length)).ok_or(ParseArgError::Length)
}

/// Adds the default length to each `--generate` that is not followed by a number. Otherwise clap
/// would parse the secret's name as the length.
pub(super) fn with_default_length(args: &[OsString]) -> Vec<OsString> {
    let is_number = |word: &OsString| word.as_encoded_bytes().iter().all(u8::is_ascii_digit);
    let flags_end = args.iter().take_while(|word| *word != "--").count();
    let add_default = |(index, add_default): (usize, &OsString)| {
        if index < flags_end
            && add_default == "--generate"
            && !args.get(index + 1).is_some_and(is_number)
        {
            format!("--generate={LENGTH_DEFAULT}").into()
        } else {
            add_default.clone()
        }
    };
    args.iter().enumerate().map(add_default).collect()
}

/// Joins `--wait` with a goal that follows it as a separate word. Clap would take that for a name.
pub(super) fn with_joined_goal(args: &[OsString]) -> Vec<OsString> {
    let mut joined: Vec<OsString> = Vec::new();
    for word in args {
        let is_goal = word == "opened" || word == "delivered";
        match joined.last_mut().filter(|last| is_goal && *last == "--wait") {
            Some(flag) => flag.extend(["=".as_ref(), word.as_os_str()]),
            None => joined.push(word.clone()),
        }
    }
    joined
}

/// Replacements that turn the secret help into the config help.
const REPLACEMENTS: &[(&str, &str)] = &[
    (SECRET_EDIT_HELP, ""),
    (SECRET_LS_HELP, ""),
    (SECRET_RM_HELP, ""),
    // Only secrets can be prompted for or generated.
    ("\n  coffer secret create db-password                 # prompt for the value", ""),
    ("\n  coffer secret create db-password --generate      # use a random password", ""),
    ("\n  coffer secret rotate db-password --generate 40", ""),
    ("pass show db |", "sed s/80/8080/ nginx.conf |"),
    ("password.txt", "nginx.conf"),
    ("db-password", "nginx"),
    ("db-user=./user", "sites=./sites.conf"),
    ("db-user", "sites"),
    ("SECRET", "CONFIG"),
    ("Secret", "Config"),
    ("secret", "config"),
];

/// Replacements for value names, which clap requires to be static strings.
const VALUE_NAMES: &[(&str, &str)] = &[
    ("SECRET", "CONFIG"),
    ("SECRET[@VERSION]", "CONFIG[@VERSION]"),
    ("SECRET [file|-]", "CONFIG file|-"),
];

/// Usage strings for the config commands that override theirs.
const USAGES: &[(&str, &str)] = &[
    ("update", "coffer config update [OPTIONS] CONFIG"),
    (
        "create",
        "coffer config create [OPTIONS] CONFIG file|-\n       \
         coffer config create [OPTIONS] --from-dir DIR",
    ),
    (
        "rotate",
        "coffer config rotate [OPTIONS] CONFIG file|-\n       \
         coffer config rotate [OPTIONS] CONFIG=<file|-> [CONFIG=<file|->...]",
    ),
];

/// Rewrites the `coffer secret` help for `coffer config`. The arguments are otherwise identical.
pub(super) fn reword_for_configs(config: clap::Command) -> clap::Command {
    config.mut_subcommands(|mut subcommand| {
        if let Some(about) = subcommand.get_about().map(reword) {
            subcommand = subcommand.about(about);
        }
        if let Some(examples) = subcommand.get_after_help().map(reword) {
            subcommand = subcommand.after_help(examples);
        }
        if let Some((_, usage)) = USAGES.iter().find(|(name, _)| *name == subcommand.get_name()) {
            subcommand = subcommand.override_usage(*usage);
        }

        subcommand.mut_args(reword_arg)
    })
}

fn reword_arg(mut arg: clap::Arg) -> clap::Arg {
    const SECRET_ONLY: &[&str] =
        &["generate", "deleted", "purge", "folder_yes", "folder_force", "changed_prefix"];

    if let Some(help) = arg.get_help().map(reword) {
        arg = arg.help(help);
    }

    let id = arg.get_id().as_str();
    let is_for_schedule = arg.get_help_heading() == Some(schedule::HEADING);
    if SECRET_ONLY.contains(&id) || expiry::FLAGS.contains(&id) || is_for_schedule {
        arg = arg.hide(true);
    }

    let name = arg.get_value_names().and_then(|names| names.first());
    match VALUE_NAMES.iter().find(|(secret, _)| name.is_some_and(|name| name == secret)) {
        Some((_, config)) => arg.value_name(*config),
        None => arg,
    }
}

fn reword(text: impl ToString) -> String {
    let replacements = REPLACEMENTS.iter();
    replacements.fold(text.to_string(), |text, (secrets, configs)| text.replace(secrets, configs))
}
