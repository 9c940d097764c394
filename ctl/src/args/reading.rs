//! Arguments for the commands that read secret values.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use coffer_core::access::Names;
use coffer_core::environment::Folder;
use coffer_core::name::VariableName;
use coffer_core::secret::fields::FieldName;

use super::transfer::TransferArgs;
use super::{SharedCommand, parse_filter};

/// The subcommands shared with `coffer config`, plus `read`.
#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    #[command(flatten)]
    Shared(Box<SharedCommand>),
    /// Restore removed secrets with all their versions
    #[command(
        after_help = "Requires the 'write' permission. Fails if the name is in use again.\n\nExamples:\n  coffer secret undelete db-password\n  coffer secret undelete --prefix prod/shop/"
    )]
    Undelete {
        /// Restore all deleted secrets whose names start with PREFIX
        #[arg(long, conflicts_with = "references", value_parser = NonEmptyStringValueParser::new())]
        prefix: Option<String>,
        /// Restore this deleted version of a secret that still exists (requires 'remove')
        #[arg(long, conflicts_with = "prefix", value_name = "NUMBER")]
        version: Option<u32>,
        /// Name or full ID, as shown by 'ls --deleted'. A name selects the most recently removed
        /// secret
        #[arg(value_name = "NAME", required_unless_present = "prefix")]
        references: Vec<String>,
    },
    /// Rename a secret or folder
    #[command(
        after_help = "Grants by name follow the secret and keep their file names, so nothing restarts. A secret that leaves a followed folder is taken from its subscribers.\n\nRequires 'read', 'use' and 'remove' on the secret, and 'write' on the new name.\n\nExample:\n  coffer secret mv db-password prod/shop/db"
    )]
    Mv(TransferArgs),
    /// Copy a secret's current value to a new secret
    #[command(
        after_help = "The value does not leave the managers. Requires 'read' and 'use' on the secret, and 'write' on the new name.\n\nExample:\n  coffer secret cp prod/shop/license staging/shop/license"
    )]
    Cp(TransferArgs),
    /// Write a secret's value to a pipe or file
    #[command(
        visible_alias = "get",
        after_help = "Requires the 'read' permission. Every read is recorded in the audit log.\n\nExamples:\n  coffer secret read db-password | wc -c\n  coffer secret read db-password@previous -o old.txt\n  coffer secret read prod/shop/ --format json | jq keys\n  coffer secret read db-password --show      # print to the terminal"
    )]
    Read(ReadSecretArgs),
    /// Compare two folders
    #[command(
        after_help = "Comparing values requires 'read' on both, and is recorded in the audit log.\n\nExample:\n  coffer secret diff staging/shop/ prod/shop/"
    )]
    Diff(DiffArgs),
}

#[derive(Debug, Args)]
pub(crate) struct DiffArgs {
    /// Compare only the names
    #[arg(long)]
    pub(crate) names: bool,
    /// Print the values that differ
    #[arg(long, conflicts_with = "names")]
    pub(crate) show: bool,
    /// Exit with 1 if the folders differ
    #[arg(long)]
    pub(crate) exit_code: bool,
    /// Format output: 'table', 'table TEMPLATE', 'json', or a template such as '{{.Name}}'
    #[arg(long)]
    pub(crate) format: Option<String>,
    #[arg(value_name = "FIRST/", value_parser = Folder::parse)]
    pub(crate) first: Folder,
    #[arg(value_name = "SECOND/", value_parser = Folder::parse)]
    pub(crate) second: Folder,
}

#[derive(Debug, Args)]
pub(crate) struct ReadSecretArgs {
    /// Write the value to this file, readable only by you (overwrites an existing file)
    #[arg(short, long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
    /// Print the value even if standard output is a terminal
    #[arg(long, conflicts_with = "output")]
    pub(crate) show: bool,
    /// Read only this field of a JSON object
    #[arg(long, value_parser = FieldName::parse)]
    pub(crate) field: Option<FieldName>,
    /// Write a folder as a .env file (the default) or as JSON
    #[arg(long, value_parser = ["env", "json"], conflicts_with = "field")]
    pub(crate) format: Option<String>,
    /// Secret to read, with an optional version number or label, or a folder
    #[arg(value_name = "SECRET[@VERSION]", value_parser = parse_version)]
    pub(crate) secret: String,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Without --prefix or --secret, the folders come from the nearest file .coffer.yml, such as 'folders: [dev/shop/]'. You are asked to approve them whenever they change.\n\nThe command replaces the coffer process, so you get its exit code. The code is 126 if it cannot be run, or 127 if it is not found.\nChild processes inherit the variables, and other processes running as your user can read them.\n\nExamples:\n  coffer exec -e PORT=4000 -- npm start\n  coffer exec --prefix prod/shop/ -- ./server      # prod/shop/api-key becomes API_KEY\n  coffer exec --secret PGPASSWORD=shop-db -- psql -h db shop"
)]
pub(crate) struct ExecArgs {
    /// Set an environment variable to a secret's value (repeatable). Append ,field=FIELD to use
    /// one field of a JSON object
    #[arg(long = "secret", value_name = "VARIABLE=SECRET[@VERSION]")]
    #[arg(value_parser = parse_variable)]
    pub(crate) variables: Vec<(VariableName, String)>,
    /// Set a variable for each secret and field in a folder or under a prefix, or for each field of
    /// one secret. Later ones override earlier ones (repeatable)
    #[arg(long = "prefix", visible_alias = "folder", value_name = "PREFIX", value_parser = parse_prefix)]
    pub(crate) prefixes: Vec<Names>,
    /// Let the folders set these variables, although they can run code
    #[arg(long, value_name = "VARIABLE,...", value_delimiter = ',', value_parser = VariableName::parse)]
    pub(crate) allow: Vec<VariableName>,
    #[command(flatten)]
    pub(crate) overrides: super::service::EnvArgs,
    /// In a systemd unit, use the variables of the credential coffer.env
    #[arg(long, conflicts_with_all = ["prefixes", "variables", "allow"])]
    pub(crate) systemd: bool,
    #[arg(value_name = "COMMAND", last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "The output is an age-encrypted tar archive with one file per secret, holding its current value. To keep labels and older versions too, use 'coffer backup save'.\n\nExamples:\n  coffer export --recipient age1... -o shop.tar.age --filter name=shop-\n  age -d -i key.txt shop.tar.age | tar -x -C DIR && coffer import dir --recursive DIR"
)]
pub(crate) struct ExportArgs {
    #[command(subcommand)]
    pub(crate) command: Option<ExportCommand>,
    /// Public age key to encrypt to (repeatable)
    #[arg(short, long = "recipient", value_name = "KEY", required = true)]
    pub(crate) recipients: Vec<String>,
    /// Write to this file (must not exist) instead of standard output
    #[arg(short, long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
    /// Filter by 'id=PREFIX', 'name=PREFIX', 'label=key' or 'label=key=value'
    #[arg(short, long = "filter", value_name = "KEY=VALUE", value_parser = parse_filter)]
    pub(crate) filters: Vec<(String, String)>,
    /// Secrets or folders to export [default: all that you can see]
    #[arg(value_name = "SECRET", conflicts_with = "filters", value_parser = parse_version)]
    pub(crate) names: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ExportCommand {
    /// Put the current values back into a Compose app's env files
    #[command(
        after_help = "This undoes 'coffer import compose'. Run it in the app's directory, and then recreate the containers. The folder and the volume stay.\n\nExample:\n  coffer export compose && docker compose up -d"
    )]
    Compose(super::ExportComposeArgs),
}

/// An error from parsing a secret reference.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ParseSecretRefError {
    #[error("expected SECRET or SECRET@VERSION, as in db-password@3")]
    Version,
    #[error(
        "expected VARIABLE=SECRET, as in DB_PASSWORD=shop-db; variable names may contain letters, digits and '_'"
    )]
    Variable,
    #[error("expected a prefix such as prod/shop/ or shop-, or the name of one secret")]
    Prefix,
}

/// Parses a prefix into a pattern, so that `prod/shop` cannot select `prod/shopping`.
fn parse_prefix(text: &str) -> Result<Names, ParseSecretRefError> {
    let names = Names::parse(&format!("{text}*")).or_else(|_| Names::parse(text));
    names.ok().filter(|names| !names.is_all()).ok_or(ParseSecretRefError::Prefix)
}

fn parse_version(text: &str) -> Result<String, ParseSecretRefError> {
    let has_parts = if text.contains('/') {
        !text.ends_with('@')
    } else {
        text.split('@').all(|part| !part.is_empty())
    };
    has_parts.then(|| text.to_owned()).ok_or(ParseSecretRefError::Version)
}

fn parse_variable(text: &str) -> Result<(VariableName, String), ParseSecretRefError> {
    let (variable, secret) = text.split_once('=').ok_or(ParseSecretRefError::Variable)?;
    let variable = VariableName::parse(variable).map_err(|_| ParseSecretRefError::Variable)?;
    Ok((variable, parse_version(secret)?))
}
