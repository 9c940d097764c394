//! `coffer secret read` and `coffer exec`: deliver values to a pipe, a file or a local command.

mod prefix;
mod project;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use coffer_core::access::Names;
use coffer_core::environment::{
    CREDENTIAL, Folder, VALUE_BYTES_MAX, has_dangerous_value, is_dangerous, parse_value,
};
use coffer_core::name::VariableName;
use coffer_core::secret::Class;
use coffer_core::secret::fields::{self, FieldName, FieldsError};
use coffer_core::words::truncated_list;
use coffer_proto::v1;
use coffer_shared::variables::decode_variables;
use coffer_shared::{dotenv, private_file};

use crate::args::{ExecArgs, ReadSecretArgs};
use crate::client::{Client, ReadSecret};
use crate::exit::Failure;
use crate::host::{Host, HostSelection};
use crate::human::os_error;
use crate::plaintext::Plaintext;
use crate::{context, grant, out};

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
    #[error(
        "the value of {0} is too large for an environment variable; write it to a file with 'coffer secret read -o FILE'"
    )]
    TooLarge(String),
    #[error(
        "refusing to set {0}, because anyone who can write to its folder could run code on this machine; to accept that, pass --allow {0}"
    )]
    Dangerous(String),
    #[error(
        "--format is only for a folder, such as prod/shop/, and --field is only for one secret"
    )]
    Format,
    #[error(
        "this unit has no credential {CREDENTIAL}; add LoadCredential={CREDENTIAL}:/run/coffer/credentials.sock"
    )]
    NoCredential,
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

    let client = Client::connect(host).await?;
    // `--field` applies only to one secret, and `--format` only to a folder.
    let content = match Folder::parse(&args.secret) {
        Ok(folder) if args.field.is_none() => {
            read_folder(&client, &folder, args.format.as_deref()).await?
        }
        Err(_) if args.format.is_none() => {
            let mut secret = client.read_secret(&args.secret).await?;
            select(&mut secret, args.field.as_ref())?;
            secret.value
        }
        _ => return Err(DeliveryError::Format.into()),
    };

    let value = content.expose();
    match &args.output {
        Some(file) => Ok(private_file::replace(file, value)?),
        None if is_terminal => {
            // A terminal gets only text, and `out::line` adds the final newline back.
            let text =
                str::from_utf8(value).map_err(|_| DeliveryError::NotText(args.secret.clone()))?;
            Ok(out::line(text.strip_suffix('\n').unwrap_or(text))?)
        }
        None => Ok(out::unbuffered()?.write_all(value)?),
    }
}

/// Returns a folder's secrets as a `.env` file, or as a JSON object.
async fn read_folder(
    client: &Client,
    folder: &Folder,
    format: Option<&str>,
) -> Result<Plaintext, Failure> {
    let variables = prefix::variables(client, &Names::parse(&format!("{folder}*"))?).await?;
    warn_about_configs(client, vec![("name".to_owned(), folder.to_string())]).await;

    let mut values = BTreeMap::new();
    for Variable { name, source, value } in &variables {
        let text = parse_value(value.expose()).map_err(|reason| {
            Failure::new(format_args!("{source} cannot be a variable: {reason}"))
        })?;
        values.insert(name.as_str(), text);
    }
    let mut text = String::new();
    if format == Some("json") {
        text = serde_json::to_string_pretty(&values)? + "\n";
    } else {
        for (name, value) in values {
            dotenv::append(&mut text, name, value);
        }
    }
    Ok(Plaintext::from_response(text.into_bytes()))
}

/// Replaces this process with the command, with the values in its environment. Returns only on
/// failure.
pub(crate) async fn exec(selection: &HostSelection, args: ExecArgs) -> Result<(), Failure> {
    let entries = args.overrides.resolve()?;
    let overrides: BTreeMap<_, _> =
        entries.iter().filter_map(|entry| entry.split_once('=')).collect();

    let (program, arguments) = args.command.split_first().expect("a command is required");
    let mut command = Command::new(program);
    if args.systemd {
        // systemd has already fetched the variables, and passes them as a credential.
        let dir = context::env_dir("CREDENTIALS_DIRECTORY").ok_or(DeliveryError::NoCredential)?;
        let json = std::fs::read(dir.join(CREDENTIAL)).map_err(|_| DeliveryError::NoCredential)?;
        command.envs(decode_variables(&json).map_err(Failure::new)?.unwrap_or_default());
    } else {
        let variables = fetch_variables(&selection.host()?, &args, &overrides).await?;
        for Variable { name, source, value } in variables {
            // A zero byte would end the variable's value.
            if value.expose().contains(&0) {
                return Err(DeliveryError::ZeroByte(source).into());
            }
            if value.size_bytes() > VALUE_BYTES_MAX {
                return Err(DeliveryError::TooLarge(source).into());
            }
            command.env(name.as_str(), OsStr::from_bytes(value.expose()));
        }
    }

    // The overrides are set last, so that they win.
    let error = command.envs(overrides).args(arguments).exec();
    let code =
        if error.kind() == io::ErrorKind::NotFound { CODE_NOT_FOUND } else { CODE_CANNOT_RUN };
    let message = format!("cannot run {}: {}", program.display(), os_error(&error));
    Err(Failure::new(message).with_code(code))
}

/// Returns the variables of the selected folders, followed by those that were named one by one.
/// A folder's variable is left out if `overrides` sets it.
async fn fetch_variables(
    host: &Host,
    args: &ExecArgs,
    overrides: &BTreeMap<&str, &str>,
) -> Result<Vec<Variable>, Failure> {
    let (names, selections): (Vec<_>, Vec<_>) = args.variables.iter().cloned().unzip();
    for name in &names {
        if names.iter().filter(|other| *other == name).count() > 1 {
            return Err(DeliveryError::Twice(name.as_str().to_owned()).into());
        }
    }

    let (references, fields): (Vec<_>, Vec<_>) =
        selections.iter().map(|selection| parse_selection(selection)).collect::<Result<_, _>>()?;

    // Without any flags, use the folders that the user has approved for this project.
    let has_flags = !args.prefixes.is_empty() || !names.is_empty();
    let prefixes = if has_flags { args.prefixes.clone() } else { project::approved_folders(host)? };

    let client = Client::connect(host).await?;

    // If two folders set the same variable, the later one wins.
    let mut from_folders = BTreeMap::new();
    for pattern in &prefixes {
        for variable in prefix::variables(&client, pattern).await? {
            from_folders.insert(variable.name.clone(), variable);
        }
    }

    // Drop the variables that the user sets explicitly first, so that they cannot be refused.
    from_folders.retain(|name, _| !names.contains(name) && !overrides.contains_key(name.as_str()));
    let mut variables: Vec<_> = from_folders.into_values().collect();
    refuse_dangerous(&variables, &args.allow)?;

    let secrets = client.read_all(&references).await?;
    for ((name, mut secret), field) in names.into_iter().zip(secrets).zip(&fields) {
        select(&mut secret, field.as_ref())?;
        variables.push(Variable { name, source: secret.name.to_string(), value: secret.value });
    }
    Ok(variables)
}

/// Rejects the variables that could run code, because anyone who can write to a folder chooses its
/// names.
fn refuse_dangerous(variables: &[Variable], allowed: &[VariableName]) -> Result<(), DeliveryError> {
    let mut refused = Vec::new();
    for Variable { name, value, .. } in variables {
        let can_run_code = is_dangerous(name) || has_dangerous_value(name, value.expose());
        if can_run_code && !allowed.contains(name) {
            refused.push(name.as_str());
        }
    }

    if refused.is_empty() { Ok(()) } else { Err(DeliveryError::Dangerous(refused.join(","))) }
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

/// Names the configs that match these filters, since a read or an export has only secrets.
pub(super) async fn warn_about_configs(client: &Client, filters: Vec<(String, String)>) {
    // The caller may have no permission to list them.
    let configs = client.list_secrets(Class::Config, filters).await.unwrap_or_default();
    let names: Vec<_> = configs.iter().map(|config| config.spec().name.clone()).collect();
    if !names.is_empty() {
        out::notice("warning: ", &format!("configs are left out: {}", truncated_list(&names, 10)));
    }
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
