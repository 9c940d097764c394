//! What can be typed to get the values of secrets out.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use coffer_core::name::VariableName;

use super::{ValueCommand, parse_filter};

/// The verbs that configs have, too, and the one that they need not.
#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    #[command(flatten)]
    Shared(ValueCommand),
    /// Write the value of a secret to a pipe or a file. Needs the right 'read', and is audited
    #[command(after_help = "Examples:\n  coffer secret read db-password | wc -c\n  \
                            coffer secret read db-password@previous -o old.txt\n  \
                            coffer secret read db-password --show      on the screen")]
    Read(ReadSecretArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ReadSecretArgs {
    /// Write it to this file, which only you can read. A file that is there is replaced
    #[arg(short, long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
    /// Show it even if standard output is a terminal
    #[arg(long, conflicts_with = "output")]
    pub(crate) show: bool,
    /// A version is a number or a label
    #[arg(value_name = "SECRET[@VERSION]", value_parser = parse_version)]
    pub(crate) secret: String,
}

#[derive(Debug, Args)]
#[command(
    after_help = "The command takes the place of coffer, and its exit code is its own: 126 if it cannot be run, 127 if it is \
                  not found.\nWhatever it starts inherits the variables, and other processes of your user can read them.\n\n\
                  Example:\n  coffer exec --secret PGPASSWORD=shop-db -- psql -h db shop"
)]
pub(crate) struct ExecArgs {
    /// Set a variable to the value of a secret. May be given more than once
    #[arg(long = "secret", value_name = "VARIABLE=SECRET[@VERSION]", required = true)]
    #[arg(value_parser = parse_variable)]
    pub(crate) variables: Vec<(VariableName, String)>,
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
#[command(
    after_help = "The file is a tar archive with the current value of each secret under its name, encrypted with age. Labels \
                  and older versions are not in it: 'coffer backup save' keeps everything.\n\n\
                  Examples:\n  coffer export --recipient age1... -o shop.tar.age --filter name=shop-\n  \
                  age -d -i key.txt shop.tar.age | tar -x -C DIR && coffer import dir DIR"
)]
pub(crate) struct ExportArgs {
    /// Public key of age that can open the file. May be given more than once
    #[arg(short, long = "recipient", value_name = "KEY", required = true)]
    pub(crate) recipients: Vec<String>,
    /// Write to this file, which must not be there yet, instead of standard output
    #[arg(short, long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
    /// Filter by 'id=...', 'name=...' (how they begin), 'label=key' or 'label=key=value'
    #[arg(short, long = "filter", value_name = "KEY=VALUE", value_parser = parse_filter)]
    pub(crate) filters: Vec<(String, String)>,
    /// Names of secrets [default: all that you may see]
    #[arg(value_name = "SECRET", conflicts_with = "filters", value_parser = parse_version)]
    pub(crate) names: Vec<String>,
}

/// Why a word names no value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ReadFormError {
    #[error("expected SECRET or SECRET@VERSION, as in db-password@3")]
    Version,
    #[error(
        "expected VARIABLE=SECRET, as in DB_PASSWORD=shop-db; a variable has letters, digits and '_'"
    )]
    Variable,
}

fn parse_version(text: &str) -> Result<String, ReadFormError> {
    let has_parts = text.split('@').all(|part| !part.is_empty());
    has_parts.then(|| text.to_owned()).ok_or(ReadFormError::Version)
}

fn parse_variable(text: &str) -> Result<(VariableName, String), ReadFormError> {
    let (variable, secret) = text.split_once('=').ok_or(ReadFormError::Variable)?;
    let variable = VariableName::parse(variable).map_err(|_| ReadFormError::Variable)?;
    Ok((variable, parse_version(secret)?))
}
