//! `coffer secret read` and `coffer exec`: deliver values to a pipe, a file or a local command.

mod prefix;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use coffer_core::name::VariableName;
use coffer_core::secret::fields::{self, FieldName, FieldsError};
use coffer_proto::v1;

use crate::args::{ExecArgs, ReadSecretArgs};
use crate::client::{Client, ReadSecret};
use crate::exit::Failure;
use crate::host::Host;
use crate::human::os_error;
use crate::plaintext::Plaintext;
use crate::{grant, out, private_file};

/// The exit codes that shells use for a command that cannot be run or is not found.
const CODE_CANNOT_RUN: u8 = 126;
const CODE_NOT_FOUND: u8 = 127;

/// An error from delivering a value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum DeliveryError {
    #[error(
        "refusing to print a secret to the terminal; add --show, use a pipe, or write it to a file with -o FILE"
    )]
    Terminal,
    #[error("the value of {0} is not text: write it to a file with -o FILE")]
    NotText(String),
    #[error("cannot read a field of {0}: {1}")]
    Field(String, FieldsError),
    #[error("the variable {0} is specified more than once")]
    Twice(String),
    #[error(
        "the value of {0} contains a NUL byte and cannot be an environment variable; write it to a file with 'coffer secret read -o FILE'"
    )]
    ZeroByte(String),
    #[error("both {1} and {2} would set the variable {0}; rename one, or use a longer prefix")]
    Collision(VariableName, String, String),
}

/// An environment variable for `coffer exec`.
struct Variable {
    name: VariableName,
    /// The secret or field that the value comes from, for error messages.
    source: String,
    value: Plaintext,
}

/// Writes a secret's value to a file or standard output. The check for a terminal happens before
/// the value is fetched, so that a rejected command is not recorded as a read in the audit log.
pub(crate) async fn read(host: &Host, args: &ReadSecretArgs) -> Result<(), Failure> {
    let is_terminal = args.output.is_none() && io::stdout().is_terminal();
    if is_terminal && !args.show {
        return Err(DeliveryError::Terminal.into());
    }
    let mut secret = Client::connect(host).await?.read_secret(&args.secret).await?;
    select(&mut secret, args.field.as_ref())?;
    let value = secret.value.expose();
    match &args.output {
        Some(file) => Ok(private_file::replace(file, value)?),
        None if is_terminal => {
            let text =
                str::from_utf8(value).map_err(|_| DeliveryError::NotText(args.secret.clone()))?;
            Ok(out::line(text.strip_suffix('\n').unwrap_or(text))?)
        }
        None => Ok(out::unbuffered()?.write_all(value)?),
    }
}

/// Replaces this process with the command, with the values in its environment. Returns only on
/// failure.
pub(crate) async fn exec(host: &Host, args: ExecArgs) -> Result<(), Failure> {
    let (variables, secrets): (Vec<_>, Vec<_>) = args.variables.into_iter().unzip();
    let is_duplicate = |name| variables.iter().filter(|other| *other == name).count() > 1;
    if let Some(duplicate) = variables.iter().find(|name| is_duplicate(*name)) {
        return Err(DeliveryError::Twice(duplicate.as_str().to_owned()).into());
    }
    let (secrets, fields): (Vec<_>, Vec<_>) =
        secrets.iter().map(|selection| parse_selection(selection)).collect::<Result<_, _>>()?;
    let client = Client::connect(host).await?;
    let mut env = Vec::new();
    for names in &args.prefixes {
        env.extend(prefix::variables(&client, names).await?);
    }
    let values = client.read_all(&secrets).await?;
    for ((name, mut secret), field) in variables.into_iter().zip(values).zip(&fields) {
        select(&mut secret, field.as_ref())?;
        env.push(Variable { name, source: secret.name.to_string(), value: secret.value });
    }
    let (program, arguments) = args.command.split_first().expect("a command is required");
    let mut command = Command::new(program);
    set_variables(&mut command, &env)?;
    let error = command.args(arguments).exec();
    let is_missing = error.kind() == io::ErrorKind::NotFound;
    let failure =
        Failure::new(format_args!("cannot run {}: {}", program.display(), os_error(&error)));
    Err(failure.with_code(if is_missing { CODE_NOT_FOUND } else { CODE_CANNOT_RUN }))
}

/// Returns a reference to the current version of each secret, and warns about those without one.
pub(super) fn current_versions(secrets: &[v1::Secret]) -> Vec<String> {
    let (skipped, readable): (Vec<_>, Vec<_>) =
        secrets.iter().partition(|secret| secret.is_unreadable);
    for secret in skipped {
        out::error_line(format_args!(
            "skipping {}, which has no current value",
            secret.spec().name
        ));
    }
    readable.iter().map(|secret| format!("{}@current", secret.spec().name)).collect()
}

fn set_variables(command: &mut Command, variables: &[Variable]) -> Result<(), DeliveryError> {
    let mut sources = BTreeMap::new();
    for Variable { name, source, value } in variables {
        if let Some(other) = sources.insert(name.as_str(), source) {
            return Err(DeliveryError::Collision(name.clone(), other.clone(), source.clone()));
        }
        if value.expose().contains(&0) {
            return Err(DeliveryError::ZeroByte(source.clone()));
        }
        command.env(name.as_str(), OsStr::from_bytes(value.expose()));
    }
    Ok(())
}

/// Parses `SECRET[@VERSION][,field=FIELD]`.
fn parse_selection(selection: &str) -> Result<(String, Option<FieldName>), FieldsError> {
    let (secret, field) = grant::split_field(selection);
    Ok((secret.to_owned(), field.map(FieldName::parse).transpose()?))
}

/// Replaces the value with one of its fields, if a field is given.
fn select(secret: &mut ReadSecret, field: Option<&FieldName>) -> Result<(), DeliveryError> {
    let Some(field) = field else { return Ok(()) };
    let object = secret.is_object.then(|| secret.value.expose()).ok_or(FieldsError::Raw);
    let value = object.and_then(|object| fields::select_in(object, field));
    secret.value =
        value.map_err(|error| DeliveryError::Field(secret.name.to_string(), error))?.into();
    Ok(())
}
