//! `coffer stack`: manages services together with their secrets and configs.
//!
//! A stack is not stored as an object of its own. Its services, secrets and configs carry a label
//! with the stack's name, which is the same label that the Docker CLI uses.

mod deploy;
mod undo;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

use coffer_core::number::saturate;
use coffer_core::secret::Class;
use coffer_service_spec::Service;
use zeroize::Zeroizing;

use crate::args::{ComposeArgs, JsonArgs, ListArgs, StackCommand};
use crate::client::{Client, Labels};
use crate::commands::service;
use crate::commands::tasks::{self, TaskScope};
use crate::compose::{self, File, STACK_LABEL};
use crate::exit::{self, Failure};
use crate::host::Host;
use crate::human::os_error;
use crate::limits::COMPOSE_BYTES_MAX;
use crate::listing::{Column, Format, Listing, Row, shown};
use crate::{natural_order, out};

/// An error from a stack command.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StackError {
    /// A Compose file cannot be read. The message matches Docker's.
    #[error("open {file}: {reason}")]
    File { file: String, reason: String },
    #[error("nothing found in stack: {0}")]
    Absent(String),
    #[error(
        "{class} {name} already exists with a different template driver, which cannot be changed; rename it in the Compose file"
    )]
    OtherKind { class: Class, name: String },
    #[error("{0} {1} already exists and does not belong to this stack: {2}")]
    Foreign(String, String, &'static str),
    #[error(
        "the Compose files define no services, so --prune would remove them all; to do that, run: coffer stack rm {0}"
    )]
    PruneAll(String),
    #[error("{class} {key}: the environment variable {variable} is not set")]
    NotSet { class: Class, key: String, variable: String },
}

const COLUMNS: &[Column] = &[shown("Name", "NAME"), shown("Services", "SERVICES")];

/// Runs a `coffer stack` subcommand.
pub(crate) async fn run(host: &Host, command: StackCommand) -> Result<(), Failure> {
    match command {
        StackCommand::Deploy(args) => Box::pin(deploy::deploy(host, args)).await,
        StackCommand::Config { files, format } => config(&files, format),
        StackCommand::Ls { list } => show_all(host, &list).await,
        StackCommand::Ps { list, stack } => {
            let services = stack_services(&Client::connect(host).await?, &stack).await?;
            if services.is_empty() {
                return Err(StackError::Absent(stack).into());
            }
            let names: Vec<_> =
                services.into_iter().map(|service| service.spec.name.to_string()).collect();
            tasks::list(host, &list, TaskScope::Services(&names)).await
        }
        StackCommand::Services { list, filter, stack } => {
            let services = stack_services(&Client::connect(host).await?, &stack).await?;
            // As in Docker, an empty stack is an error for `ps` but not for `services`.
            if services.is_empty() {
                out::error_line(format_args!("Nothing found in stack: {stack}"));
                return Ok(());
            }
            service::show(services, &list, &filter)
        }
        StackCommand::Rm { stacks } => remove(host, &stacks).await,
    }
}

/// Returns a stack's services by name, in natural sort order.
async fn stack_services(client: &Client, stack: &str) -> Result<Vec<Service>, Failure> {
    let mut services = client.list_services().await?;
    services.retain(|service| {
        service.spec.labels.as_map().get(STACK_LABEL).is_some_and(|owner| owner == stack)
    });
    services.sort_by(|a, b| natural_order::compare(a.spec.name.as_str(), b.spec.name.as_str()));
    Ok(services)
}

async fn show_all(host: &Host, list: &ListArgs) -> Result<(), Failure> {
    let format = Format::parse(list.format.as_deref(), list.quiet)?;
    let services = Client::connect(host).await?.list_services().await?;

    let mut stacks = BTreeMap::<String, u64>::new();
    for service in services {
        if let Some(stack) = service.spec.labels.as_map().get(STACK_LABEL) {
            *stacks.entry(stack.clone()).or_default() += 1;
        }
    }
    let mut stacks: Vec<_> = stacks.into_iter().collect();
    stacks.sort_by(|(a, _), (b, _)| natural_order::compare(a, b));

    let mut rows = Vec::new();
    for (name, services) in stacks {
        rows.push(Row { cells: vec![name, services.to_string()], labels: Labels::new(), mark: "" });
    }
    Listing { columns: COLUMNS, rows }.print(&format)
}

fn config(args: &ComposeArgs, format: JsonArgs) -> Result<(), Failure> {
    let files = read_files(args)?;
    let (document, warnings) = compose::merge_files(&files, &base_dir(args), &variable, true)?;
    warnings.iter().for_each(out::error_line);
    if format.is_json() {
        return Ok(out::line(document)?);
    }
    Ok(out::text(compose::to_yaml(&document)?)?)
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Returns the first Compose file's directory, which relative paths are resolved against.
fn base_dir(args: &ComposeArgs) -> PathBuf {
    let first = args.compose_files.first().filter(|file| *file != "-").map(Path::new);
    let dir = first.and_then(Path::parent).unwrap_or_else(|| Path::new(""));
    std::env::current_dir().unwrap_or_default().join(dir)
}

fn read_files(args: &ComposeArgs) -> Result<Vec<File>, StackError> {
    let read = |name: &String| {
        let mut text = Zeroizing::new(String::new());
        // Read one extra byte to detect oversized files.
        let bytes_max = saturate::<u64>(COMPOSE_BYTES_MAX + 1);
        let result = if name == "-" {
            std::io::stdin().take(bytes_max).read_to_string(&mut text)
        } else {
            let file = std::fs::File::open(name);
            file.and_then(|file| file.take(bytes_max).read_to_string(&mut text))
        };
        match result {
            Ok(_) => Ok(File { name: name.clone(), text }),
            Err(error) => Err(StackError::File { file: name.clone(), reason: os_error(&error) }),
        }
    };
    args.compose_files.iter().map(read).collect()
}

/// Removes each stack's objects. As in Docker, the services go first, because a secret or config
/// cannot be removed while a service uses it.
///
/// A failed removal does not stop the others, and is reported at the end. A failure to list a
/// stack's objects ends the command at once.
async fn remove(host: &Host, stacks: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let mut errors = Vec::new();
    for stack in stacks {
        let mut is_empty = true;
        for service in stack_services(&client, stack).await? {
            out::progress(format_args!("Removing service {}", service.spec.name))?;
            is_empty = false;
            errors.extend(client.remove_service(&service.id).await.err());
        }

        for class in [Class::Secret, Class::Config] {
            for object in client.list_secrets(class, stack_filter(stack)).await? {
                out::progress(format_args!("Removing {class} {}", object.spec().name))?;
                is_empty = false;
                errors.extend(client.remove_secret(class, &object.id).await.err());
            }
        }

        if is_empty {
            out::error_line(format_args!("Nothing found in stack: {stack}"));
        }
    }
    exit::combine_errors(errors)
}

/// Returns a filter that matches a stack's secrets or configs.
fn stack_filter(stack: &str) -> Vec<(String, String)> {
    vec![("label".to_owned(), format!("{STACK_LABEL}={stack}"))]
}
