//! What can be typed about secrets, and in the same words about configs.

use std::ffi::OsString;
use std::num::{NonZeroU8, NonZeroU32, NonZeroU64};
use std::path::PathBuf;

use clap::{ArgAction, ArgGroup, Args, Subcommand};

use super::backup::parse_time;
use super::{FormError, ListArgs, ReadArgs, parse_filter, parse_label};
use crate::limits::PASSWORD_CHARACTERS;

/// Characters of a password whose length is not named.
const LENGTH_DEFAULT: &str = "32";

/// What differs from editing a config.
const EDITED_IN_MEMORY: &str = "Needs the rights 'read' and 'write'. The file is in memory, and is removed afterwards; make sure \
    that your editor keeps no history or backup elsewhere. A value without a newline at its end gets none.\n\n";

#[derive(Debug, Subcommand)]
pub(crate) enum ValueCommand {
    /// Create a secret from a file or standard input as content
    #[command(
        override_usage = "coffer secret create [OPTIONS] SECRET [file|-]\n       \
                          coffer secret create [OPTIONS] --from-dir DIR",
        after_help = "Examples:\n  coffer secret create db-password ./password.txt\n  \
                            pass show db | coffer secret create -l env=prod db-password -\n  \
                            coffer secret create --from-dir ./secrets\n  \
                            coffer secret create db-password --generate      a random password\n  \
                            coffer secret create db-password      asks without showing it"
    )]
    Create(CreateArgs),
    /// List secrets
    #[command(
        visible_alias = "list",
        after_help = "Example:\n  coffer secret ls -f label=env=prod"
    )]
    Ls {
        /// Filter by 'id=...', 'name=...' (how they begin), 'label=key' or 'label=key=value'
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
    #[command(visible_alias = "remove", after_help = "Example:\n  coffer secret rm db-password")]
    Rm {
        #[arg(value_name = "SECRET", required = true)]
        references: Vec<String>,
    },
    /// Give a secret a new value: running tasks read it at once. Several can change together
    #[command(
        override_usage = "coffer secret rotate [OPTIONS] SECRET [file|-]\n       \
                          coffer secret rotate [OPTIONS] SECRET=<file|-> [SECRET=<file|->...]",
        after_help = "Examples:\n  coffer secret rotate db-password ./password.txt\n  \
                      coffer secret rotate db-user=./user db-password=./password.txt\n  \
                      coffer secret rotate db-password --generate 40\n  \
                      coffer secret rotate --activate=false db-password -    waits for 'activate'"
    )]
    Rotate(RotateArgs),
    /// Edit a secret in $VISUAL or $EDITOR (default: vi), and rotate it if it was changed
    #[command(after_help = format!("{EDITED_IN_MEMORY}Example:\n  coffer secret edit db-password"))]
    Edit {
        #[arg(value_name = "SECRET")]
        reference: String,
    },
    /// Activate a version, by default the pending one. Several can change together
    #[command(after_help = "Examples:\n  coffer secret activate db-password\n  \
                            coffer secret activate db-user@4 db-password@blue")]
    Activate {
        /// A version is a number or a label
        #[arg(value_name = "SECRET[@VERSION]", required = true)]
        targets: Vec<String>,
    },
    /// Abort a running canary, or else go back to the previous version. Several can change together
    #[command(after_help = "Example:\n  coffer secret rollback db-user db-password")]
    Rollback {
        /// Wait until every task, container and unit has that version; otherwise name the ones that
        /// lag, and exit with 1
        #[arg(long)]
        wait: bool,
        /// How long to wait for the holders
        #[arg(long, value_name = "TIME", default_value = "5m", value_parser = super::duration::parse)]
        timeout: u64,
        #[arg(value_name = "SECRET", required = true)]
        references: Vec<String>,
    },
    /// List the versions of a secret, the newest first, and which services use them
    #[command(after_help = "Example:\n  coffer secret versions db-password")]
    Versions {
        /// Only display numbers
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
    /// Destroy one version of a secret permanently; refused while tasks use it
    #[command(after_help = "Example:\n  coffer secret destroy --version 3 db-password")]
    Destroy {
        /// Number of the version
        #[arg(long, value_name = "N")]
        version: NonZeroU32,
        /// Even if tasks use the version, which keep it. Does not ask for confirmation
        #[arg(short, long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[arg(value_name = "SECRET")]
        reference: String,
    },
    /// Change the labels of a secret, or how many versions of it are kept
    #[command(after_help = "Example:\n  coffer secret update --label-add env=prod db-password")]
    Update(ChangeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Secret labels
    #[arg(short, long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Fill in the value for each task, as a template of Go: 'golang'
    #[arg(long, value_name = "DRIVER", default_value = "", hide_default_value = true)]
    pub(crate) template_driver: String,
    /// Number of versions to keep [default: the daemon's, 5]
    #[arg(long, value_name = "N")]
    pub(crate) version_limit: Option<NonZeroU32>,
    /// Plugin that provides the value instead of a file
    #[arg(short, long, value_name = "DRIVER", conflicts_with_all = ["file", "from_dir", "generate", "trim_newline"])]
    pub(crate) driver: Option<String>,
    /// How often that is asked again: 90s, 30m, 6h or 1d; another value is the next version [default: never]
    #[arg(long, value_name = "TIME", requires = "driver", value_parser = parse_time)]
    pub(crate) refresh: Option<u64>,
    #[command(flatten)]
    pub(crate) content: ContentArgs,
    /// Create a secret of each regular file in a directory, under the file's name: all or none.
    /// Their IDs come in the order of the names
    #[arg(long, value_name = "DIR", conflicts_with_all = ["name", "file", "generate"])]
    pub(crate) from_dir: Option<PathBuf>,
    /// Name of the secret
    #[arg(value_name = "SECRET", required_unless_present = "from_dir")]
    pub(crate) name: Option<String>,
    /// Where the value is read from; it is never taken from the command line
    #[arg(value_name = "file|-", conflicts_with = "generate")]
    pub(crate) file: Option<PathBuf>,
}

/// How a value is made, or read.
#[derive(Debug, Args)]
pub(crate) struct ContentArgs {
    /// Make a random password of LENGTH letters and digits, 32 if you name none; it is not printed
    #[arg(long, value_name = "LENGTH", num_args = 0..=1, default_missing_value = LENGTH_DEFAULT)]
    #[arg(value_parser = parse_length)]
    pub(crate) generate: Option<usize>,
    /// Leave out a newline at the end of the value, as 'echo' writes it
    #[arg(long, conflicts_with = "generate")]
    pub(crate) trim_newline: bool,
}

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct RotateArgs {
    /// Activate the new versions immediately; 'false' leaves them pending
    #[arg(long, value_name = "true|false", default_value_t = true, default_missing_value = "true")]
    #[arg(num_args = 0..=1, require_equals = true, action = ArgAction::Set)]
    pub(crate) activate: bool,
    /// Give the new versions to N tasks of each service first, and wait. If they stay up for their
    /// service's --update-monitor time, all tasks follow. If one fails, all go back and the exit status is 1
    #[arg(long, value_name = "N", conflicts_with = "activate")]
    pub(crate) canary: Option<NonZeroU8>,
    /// Do not wait for the outcome of the canary
    #[arg(short, long, requires = "canary")]
    pub(crate) detach: bool,
    /// Wait until every task, container and unit has the new version; otherwise name the ones that
    /// lag, and exit with 1
    #[arg(long, conflicts_with_all = ["activate", "detach"])]
    pub(crate) wait: bool,
    /// How long to wait for the canary and the holders
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = super::duration::parse)]
    pub(crate) timeout: u64,
    /// A label of your own for the new versions, such as the date
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) label: String,
    /// Only if the secret is as you saw it: its version index, as 'inspect' shows it
    #[arg(long, value_name = "N")]
    pub(crate) if_version: Option<NonZeroU64>,
    /// Make a new version even if the value has not changed
    #[arg(long)]
    pub(crate) force: bool,
    /// Get the new values from the secrets' drivers
    #[arg(long, conflicts_with_all = ["generate", "trim_newline"])]
    pub(crate) fetch: bool,
    #[command(flatten)]
    pub(crate) content: ContentArgs,
    /// A secret and the file of its new value, or any number of both as SECRET=FILE; '-' once at
    /// most
    #[arg(value_name = "SECRET [file|-]", required = true)]
    pub(crate) typed: Vec<String>,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)
    .args(["labels_add", "labels_rm", "version_limit"])))]
pub(crate) struct ChangeArgs {
    /// Add or replace a label
    #[arg(long = "label-add", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub(crate) labels_add: Vec<(String, String)>,
    /// Remove a label; done before labels are added
    #[arg(long = "label-rm", value_name = "KEY")]
    pub(crate) labels_rm: Vec<String>,
    /// Number of versions to keep
    #[arg(long, value_name = "N")]
    pub(crate) version_limit: Option<NonZeroU32>,
    #[arg(value_name = "SECRET")]
    pub(crate) reference: String,
}

/// How long a password is to be.
fn parse_length(text: &str) -> Result<usize, FormError> {
    let length = text.parse::<usize>().ok();
    length.filter(|length| PASSWORD_CHARACTERS.contains(length)).ok_or(FormError::Length)
}

/// What was typed, with a length for each `--generate` that no number follows: the parser would take a name for it.
pub(super) fn with_default_length(typed: &[OsString]) -> Vec<OsString> {
    let is_number = |word: &OsString| word.as_encoded_bytes().iter().all(u8::is_ascii_digit);
    let flags = typed.iter().take_while(|word| *word != "--").count();
    let word = |(at, word): (usize, &OsString)| {
        if at < flags && word == "--generate" && !typed.get(at + 1).is_some_and(is_number) {
            format!("--generate={LENGTH_DEFAULT}").into()
        } else {
            word.clone()
        }
    };
    typed.iter().enumerate().map(word).collect()
}

/// The words of a secret's help, and what a config's says in their place.
const WORDS: &[(&str, &str)] = &[
    (EDITED_IN_MEMORY, ""),
    // Only secrets are asked for, or made.
    ("\n  coffer secret create db-password      asks without showing it", ""),
    ("\n  coffer secret create db-password --generate      a random password", ""),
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

/// What stands for an object in a usage: these texts have to be static.
const VALUE_NAMES: &[(&str, &str)] = &[
    ("SECRET", "CONFIG"),
    ("SECRET[@VERSION]", "CONFIG[@VERSION]"),
    ("SECRET [file|-]", "CONFIG file|-"),
];

/// Usages that have two forms.
const USAGES: &[(&str, &str)] = &[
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

/// Turns the help of `coffer secret` into that of `coffer config`: nothing else differs.
pub(super) fn speak_of_configs(config: clap::Command) -> clap::Command {
    config.mut_subcommands(|mut verb| {
        if let Some(about) = verb.get_about().map(reworded) {
            verb = verb.about(about);
        }
        if let Some(examples) = verb.get_after_help().map(reworded) {
            verb = verb.after_help(examples);
        }
        if let Some((_, usage)) = USAGES.iter().find(|(name, _)| *name == verb.get_name()) {
            verb = verb.override_usage(*usage);
        }
        verb.mut_args(|mut typed| {
            if let Some(help) = typed.get_help().map(reworded) {
                typed = typed.help(help);
            }
            if typed.get_id() == "generate" {
                typed = typed.hide(true);
            }
            let names = typed.get_value_names().and_then(|names| names.first());
            let named = |(secret, _): &&(&str, &str)| names.is_some_and(|name| name == secret);
            match VALUE_NAMES.iter().find(named) {
                Some((_, config)) => typed.value_name(*config),
                None => typed,
            }
        })
    })
}

fn reworded(text: impl ToString) -> String {
    let words = WORDS.iter();
    words.fold(text.to_string(), |text, (secrets, configs)| text.replace(secrets, configs))
}
