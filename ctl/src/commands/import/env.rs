//! `import env`: imports the variables of a `.env` file as secrets, in one change.

use std::collections::BTreeMap;
use std::path::Path;

use coffer_core::environment::{Folder, is_dangerous, parse_value, variable_for};
use coffer_core::name::{Folded, SecretName};
use coffer_core::words::{quoted, truncated_list};
use coffer_shared::dotenv::{self, Content, DotenvError, Variable};
use zeroize::Zeroizing;

use super::compose::DEFAULT_FILES;
use super::report::{Outcome, Report, Status};
use crate::args::ImportArgs;
use crate::args::folders::ChangeWaitArgs;
use crate::client::{Client, ReadSecret, print_notices};
use crate::commands::secret::batch::Batch;
use crate::commands::secret::folder;
use crate::exit::Failure;
use crate::host::Host;
use crate::human::os_error;
use crate::limits::ENV_FILE_BYTES_MAX;
use crate::listing::Format;
use crate::{out, plaintext};

/// The note for a value that Compose would have expanded.
const UNEXPANDED_NOTE: &str = "'$' was not expanded: check this value";
const COMPOSE_HINT: &str = "this file belongs to a Compose app, and a folder's variables never reach ${NAME} in a Compose file. To move the whole app, use 'coffer import compose'.";
const NAMES_SHOWN: usize = 10;

/// An error from reading a `.env` file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum EnvError {
    #[error("cannot read {file}: {reason}")]
    Unreadable { file: String, reason: String },
    #[error("{0} is larger than {ENV_FILE_BYTES_MAX} bytes")]
    TooLarge(String),
    #[error("{0} is not text")]
    NotText(String),
    #[error("{file}, {reason}; nothing was imported")]
    Syntax { file: String, reason: DotenvError },
}

pub(super) fn read_text(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let file = path.display().to_string();
    let bytes = plaintext::read_file(path, ENV_FILE_BYTES_MAX + 1)
        .map_err(|error| EnvError::Unreadable { file: file.clone(), reason: os_error(&error) })?;
    if bytes.len() > ENV_FILE_BYTES_MAX {
        return Err(EnvError::TooLarge(file).into());
    }
    let text = std::str::from_utf8(&bytes).map_err(|_| EnvError::NotText(file))?;
    Ok(Zeroizing::new(text.to_owned()))
}

/// Imports all of a file's variables, or none if one of them is invalid.
pub(super) async fn import(
    host: &Host,
    args: &ImportArgs,
    wait: ChangeWaitArgs,
    path: &Path,
) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), false)?;
    let variables = dotenv::parse(&read_text(path)?)
        .map_err(|reason| EnvError::Syntax { file: path.display().to_string(), reason })?;
    if variables.is_empty() {
        return Err(Failure::new(format_args!("there is nothing to import in {}", path.display())));
    }

    let client = Client::connect(host).await?;
    let existing = read_existing(&client, args, &variables).await?;
    let (batch, report) = plan(args, &variables, &existing)?;
    let notices =
        if batch.is_empty() { None } else { Some(batch.send(&client, args.dry_run).await?) };

    report.print(&format)?;
    if let Some(notices) = &notices {
        print_notices(notices);
    }
    print_warnings(path, &args.prefix, &variables);

    if format == Format::Table && args.dry_run {
        out::line("This was a dry run: nothing was changed.")?;
    } else if format == Format::Table && !batch.is_empty() {
        match Folder::parse(&args.prefix) {
            // This import has created the folder.
            Ok(folder) if existing.is_empty() => out::line(next_steps(&folder, &variables))?,
            _ => out::line(batch.undo_text())?,
        }
    }

    match notices {
        Some(notices) if !args.dry_run => batch.wait(&client, &notices, wait).await,
        _ => Ok(()),
    }
}

/// Returns the names that are in use, with their values if they may be rotated.
async fn read_existing(
    client: &Client,
    args: &ImportArgs,
    variables: &[Variable],
) -> Result<BTreeMap<Folded, Option<ReadSecret>>, Failure> {
    let listed = folder::list_prefix(client, &args.prefix).await?;
    let mut existing: BTreeMap<_, _> = listed.into_keys().map(|name| (name, None)).collect();

    let references: Vec<_> = variables
        .iter()
        .map(|variable| format!("{}{}", args.prefix, variable.name))
        .filter(|name| args.rotate && existing.contains_key(&Folded::of(name)))
        .map(|name| name + "@current")
        .collect();
    for secret in client.read_all(&references).await? {
        existing.insert(secret.name.folded(), Some(secret));
    }
    Ok(existing)
}

/// Warns about a prefix, values or a file that may not do what the user expects.
fn print_warnings(path: &Path, prefix: &str, variables: &[Variable]) {
    // A prefix such as `prod/shop` probably lacks its final slash, unlike `prod/shop-`.
    if prefix.contains('/') && prefix.ends_with(char::is_alphanumeric) {
        let text = format!("{prefix} is not a folder, because it does not end with '/'");
        out::notice("warning: ", &text);
    }

    let with_references: Vec<_> = variables
        .iter()
        .filter(|variable| variable.value.as_ref().is_some_and(|content| content.has_variable))
        .map(|variable| variable.name.clone())
        .collect();
    if !with_references.is_empty() {
        let names = truncated_list(&with_references, NAMES_SHOWN);
        let problem = format!("programs will get the '$' references in {names} as they are");
        let hint = "Write these values out with 'coffer secret edit' first.";
        out::notice("warning: ", &format!("{problem}. {hint}"));
    }

    let is_stdin = path == Path::new("-");
    if !is_stdin && DEFAULT_FILES.iter().any(|name| path.with_file_name(name).exists()) {
        out::notice("warning: ", COMPOSE_HINT);
    }
}

/// Decides what to do with each variable. `existing` has the names that are in use, with their
/// values if they may be rotated.
fn plan(
    args: &ImportArgs,
    variables: &[Variable],
    existing: &BTreeMap<Folded, Option<ReadSecret>>,
) -> Result<(Batch, Report), Failure> {
    let defined = variables.iter().filter(|variable| variable.value.is_some());
    let last_definitions: BTreeMap<_, _> =
        defined.map(|variable| (&variable.name, variable)).collect();

    let mut batch = Batch::new(&args.prefix);
    batch.labels = args.labels.iter().cloned().collect();
    let mut report = Report::default();
    let mut errors = Vec::new();
    let mut names_by_variable = BTreeMap::new();

    for variable @ Variable { name, line, .. } in variables {
        let source = format!("line {line}");
        let path = format!("{}{name}", args.prefix);
        let content = match content_to_import(variable, &last_definitions, &path) {
            Ok(content) => content,
            Err(reason) => {
                report.add_secret(source, String::new(), Outcome::Skipped.with(reason));
                continue;
            }
        };

        // Two different names can map to the same variable. `twin` is the earlier one.
        let twin = variable_for(name).and_then(|key| names_by_variable.insert(key, name));
        if let Err(reason) = validate(&path, content, twin) {
            errors.push(format!("{source}: {name}: {reason}"));
        }
        let status = add(&mut batch, args, name, content, existing.get(&Folded::of(&path)));
        report.add_secret(source, path, status);
    }

    if !errors.is_empty() {
        return Err(Failure::new(errors.join("\n")).with_note("Nothing was imported."));
    }
    Ok((batch, report))
}

/// Returns the value to store as the secret `path`, or the reason to skip this variable.
fn content_to_import<'a>(
    variable: &'a Variable,
    last_definitions: &BTreeMap<&String, &Variable>,
    path: &str,
) -> Result<&'a Content, String> {
    let name = &variable.name;
    match &variable.value {
        None => Err(format!("{name} takes its value from the environment")),
        Some(_) if name.starts_with("COMPOSE_") => {
            Err(format!("{name} is a setting of Compose, and must stay in the file"))
        }
        Some(_) if !std::ptr::eq(last_definitions[name], variable) => {
            Err(format!("{name} is redefined on line {}", last_definitions[name].line))
        }
        Some(content) if content.text.is_empty() && !path.contains('/') => {
            Err(format!("{name} is empty, which needs a --prefix with a '/'"))
        }
        Some(content) => Ok(content),
    }
}

/// Checks that a variable can become the secret `path`. `twin` is an earlier name in the file that
/// becomes the same variable.
fn validate(path: &str, content: &Content, twin: Option<&String>) -> Result<(), String> {
    SecretName::parse(path).map_err(|error| error.to_string())?;
    parse_value(content.text.as_bytes()).map_err(|error| error.to_string())?;
    twin.map_or(Ok(()), |twin| Err(format!("{twin} sets the same variable")))
}

/// Adds a value to the batch, unless its name is in use and may not be rotated. `existing` is
/// `None` for a new name, and `Some(None)` for a name in use whose value was not read.
fn add(
    batch: &mut Batch,
    args: &ImportArgs,
    name: &str,
    content: &Content,
    existing: Option<&Option<ReadSecret>>,
) -> Status {
    if let Some(None) = existing {
        return Outcome::Exists.with("not changed: pass --rotate to update it");
    }

    let is_changed = batch.set(name, content.text.as_bytes(), existing.and_then(Option::as_ref));
    let outcome = match existing {
        _ if !is_changed => Outcome::Same,
        Some(_) if args.dry_run => Outcome::Differs,
        Some(_) => Outcome::Rotated,
        None if args.dry_run => Outcome::New,
        None => Outcome::Created,
    };

    let mut notes = Vec::new();
    if content.has_variable {
        notes.push(UNEXPANDED_NOTE.to_owned());
    }
    match variable_for(name) {
        None => notes.push("not a valid variable name".to_owned()),
        Some(variable) if is_dangerous(&variable) => {
            notes.push(format!("can run code: needs --allow {variable}"));
        }
        Some(variable) if variable.as_str() != name => {
            notes.push(format!("becomes the variable {variable}"));
        }
        Some(_) => {}
    }
    outcome.with(notes.join("; "))
}

fn next_steps(folder: &Folder, variables: &[Variable]) -> String {
    let defined = variables.iter().filter(|variable| variable.value.is_some());
    let dangerous =
        defined.filter_map(|variable| variable_for(&variable.name)).filter(is_dangerous);
    let names = dangerous.map(|name| name.to_string()).collect::<Vec<_>>().join(",");
    let allow = if names.is_empty() { names } else { format!(" --allow {names}") };
    let folder = quoted(folder);
    format!(
        "To give them to containers or units:\n  coffer volume create NAME --folder {folder} --env{allow}\n\
         To run a command here:\n  coffer exec --folder {folder}{allow} -- COMMAND\n\
         To undo the import:\n  coffer secret rm {folder}"
    )
}
