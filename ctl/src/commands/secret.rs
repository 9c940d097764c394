//! The subcommands shared by `coffer secret` and `coffer config`.
//!
//! A `Class` argument selects secrets or configs. `secret read` is in the `read` module, because
//! configs have no such subcommand.

pub(crate) mod batch;
mod change;
pub(crate) mod confirm;
mod edit;
mod expiry;
mod fields;
pub(crate) mod folder;
mod holders;
mod inspect;
mod list;
mod newline;
pub(crate) mod rotate;
mod round;
mod schedule;
pub(crate) mod transfer;
pub(crate) mod trash;
mod versions;
mod wait;

use std::num::NonZeroU32;
use std::path::Path;

use coffer_core::environment::Folder;
use coffer_core::name::Folded;
use coffer_core::secret::Class;

use self::change::DestroyOptions;
use self::schedule::NewSchedule;
use crate::args::schedule::ScheduleArgs;
use crate::args::{CreateArgs, ListArgs, RollbackSecretsArgs, SharedCommand};
use crate::client::{Client, CreateOptions};
use crate::commands::if_missing::{Existing, found};
use crate::exit::Failure;
use crate::host::Host;
use crate::out;
use crate::plaintext::Plaintext;

/// A client-side error from a secret or config command.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SecretError {
    #[error("cannot supply extra formatting options to the pretty template")]
    PrettyAndFormat,
    #[error("expected one {0} and its file, or NAME=FILE for each {0} to rotate")]
    RotateForm(Class),
    #[error("'{0}' is not of the form NAME=FILE")]
    RotatePair(String),
    #[error("'-' was passed {0} times, but standard input can supply only one value")]
    StdinTwice(usize),
    #[error("--generate is only for secrets: 'coffer config inspect' would show the password")]
    GeneratedConfig,
    #[error("only secrets can have a rotation schedule")]
    ScheduledConfig,
    #[error("a schedule replaces the field 'password'; pass --field password, or omit --field")]
    ScheduledField,
    #[error("--prefix is only for secrets")]
    ConfigPrefix,
    #[error(
        "to undo a change to {0}, run the command that it printed, or name the secrets. To find them: coffer secret ls {0}"
    )]
    FolderRollback(String),
    #[error("a schedule needs an interval; pass --rotate-every")]
    NoInterval,
    #[error("the value of {0} contains only a newline")]
    OnlyNewline(String),
    #[error("a field must be UTF-8 text: encode the value, for example with base64")]
    BinaryField,
    #[error("--if-version works with only one {0}, because each has its own version index")]
    IfVersionWithSeveral(Class),
    #[error("missing version after '@' in '{0}'; omit the '@' to activate the pending version")]
    VersionMissing(String),
    #[error("key {key} doesn't exist in {class}'s labels")]
    NoLabel { class: Class, key: String },
    #[error(
        "destroying a version requires confirmation, but standard input is not a terminal; pass --yes to confirm"
    )]
    ConfirmationRequired,
    #[error("canceled; nothing was changed")]
    Cancelled,
}

/// Runs a secret or config subcommand.
pub(crate) async fn run(host: &Host, class: Class, command: SharedCommand) -> Result<(), Failure> {
    match command {
        SharedCommand::Create(args) => create(host, class, args).await,
        SharedCommand::Ls { deleted, prefix, mut filters, list, read } => {
            let host = &host.with_consistency(read);
            filters.extend(prefix.map(|prefix| ("name".to_owned(), prefix)));
            if deleted {
                trash::list(host, class, filters, &list).await
            } else {
                list::list(host, class, filters, &list).await
            }
        }
        SharedCommand::Inspect { pretty, format, read, references } => {
            let host = &host.with_consistency(read);
            inspect::inspect(host, class, pretty, format.as_deref(), &references).await
        }
        SharedCommand::Rm { purge, yes, force, references } if class.is_secret() => {
            let options = folder::RemoveOptions { purge, yes, force };
            Box::pin(folder::remove(host, &references, options)).await
        }
        SharedCommand::Rm { references, .. } => change::remove(host, class, &references).await,
        SharedCommand::Rotate(args) if args.cancel => round::cancel(host, class, &args.typed).await,
        SharedCommand::Rotate(args) => rotate::rotate(host, class, args).await,
        SharedCommand::Edit { yes, wait, reference } => match Folder::parse(&reference) {
            Ok(folder) if class.is_secret() => {
                Box::pin(edit::folder::edit(host, &folder, yes, wait)).await
            }
            _ => Box::pin(edit::edit_and_wait(host, class, &reference, wait)).await,
        },
        SharedCommand::Activate { targets, force, canary, detach, wait, timeout } => {
            let goal = wait::Goal { canary: canary.is_some() && !detach, holders: wait };
            change::activate(host, class, &targets, force, canary, goal, timeout).await
        }
        SharedCommand::Rollback(args) => Box::pin(roll_back(host, class, args)).await,
        SharedCommand::Versions { quiet, format, read, reference } => {
            let host = &host.with_consistency(read);
            versions::list(host, class, &ListArgs { quiet, format }, &reference).await
        }
        SharedCommand::Destroy { version, force, yes, reference } => {
            let options = DestroyOptions { yes: yes || force, force };
            change::destroy(host, class, &reference, version, options).await
        }
        SharedCommand::Update(args) => change::update(host, class, args).await,
    }
}

/// Rolls back the named objects, or with `--prefix` undoes a change to a folder.
async fn roll_back(host: &Host, class: Class, args: RollbackSecretsArgs) -> Result<(), Failure> {
    let RollbackSecretsArgs { changed_prefix, to, wait, force, references } = args;
    if let Some(prefix) = changed_prefix {
        class.is_secret().ok_or(SecretError::ConfigPrefix)?;
        return Box::pin(folder::roll_back(host, &prefix, &references, force, wait)).await;
    }

    if let Some(folder) = references.iter().find(|name| name.ends_with('/')) {
        return Err(SecretError::FolderRollback(folder.clone()).into());
    }
    Box::pin(change::roll_back(host, class, &references, to, force, wait.wait, wait.timeout)).await
}

/// Creates one object, or one per file in a directory, and prints the IDs.
async fn create(host: &Host, class: Class, args: CreateArgs) -> Result<(), Failure> {
    let schedule = NewSchedule::parse(class, &args)?;
    let CreateArgs { labels, template_driver, version_limit, from_dir, name, file, .. } = args;
    // The name may be omitted only with `--from-dir`.
    let name = name.unwrap_or_default();

    let mut values = if let Some(length) = args.content.generate {
        vec![(name.clone(), generate(class, args.schedule.length.unwrap_or(length))?)]
    } else {
        let mut values = read_values(class, from_dir.as_deref(), &name, file.as_deref())?;
        if !args.content.json {
            newline::trim_or_warn(&mut values, args.content.trim_newline)?;
        }
        values
    };

    // A schedule that has users stores the first one's name together with the password.
    let user = schedule.as_ref().and_then(|schedule| schedule.first_user.as_deref());
    match user {
        Some(user) => schedule::add_user(&mut values, user)?,
        None => fields::wrap(&mut values, args.content.field.as_ref())?,
    }

    let client = Client::connect(host).await?;
    let options = CreateOptions {
        labels: labels.into_iter().collect(),
        version_limit,
        template_driver,
        expiry: expiry::change(&client, args.expiry).await?,
        is_object: args.content.json || args.content.field.is_some() || user.is_some(),
    };

    // With `--if-missing`, an existing object is compared with the request instead of created.
    let find = async || compare(&client, class, &name, &options, &args.schedule).await;
    let create = async || {
        let ids = client.create_secrets(class, values, &options).await?;
        if let Some(schedule) = schedule {
            schedule.set(&client).await?;
        }
        Ok(ids)
    };
    let ids = args.if_missing.ensure(format!("{class} {name}"), find, create).await?;

    Ok(out::text(ids.into_iter().map(|id| id + "\n").collect::<String>())?)
}

/// Compares the requested settings with those of the object called `name`, or returns `None` if
/// there is none. The value and its expiry date are not compared, because a rotation changes them.
async fn compare(
    client: &Client,
    class: Class,
    name: &str,
    options: &CreateOptions,
    schedule: &ScheduleArgs,
) -> Result<Option<Existing<Vec<String>>>, Failure> {
    // The lookup can also match another object whose ID starts with `name`.
    let candidate = found(client.inspect_secret(class, name).await)?;
    let same_name = candidate.filter(|secret| Folded::of(&secret.spec().name) == Folded::of(name));
    let Some(secret) = same_name else { return Ok(None) };

    let spec = secret.spec();
    let current = secret.versions.iter().find(|version| version.number == secret.current);
    let has_value = current.is_some() && !secret.is_unreadable;
    let is_raw = has_value && current.is_some_and(|version| !version.is_object);
    let version_limit = options.version_limit.map(NonZeroU32::get);
    let stored = secret.expiry.unwrap_or_default();
    let requested = options.expiry.unwrap_or_default();

    // Each entry names a possible difference, and says whether the object matches in that respect.
    let settings = vec![
        ("having no current value", has_value),
        ("having no fields", !(options.is_object && is_raw)),
        ("--label", options.labels.is_empty() || options.labels == spec.labels),
        ("--template-driver", options.template_driver == spec.template_driver),
        ("--version-limit", version_limit.is_none_or(|limit| limit == secret.version_limit)),
        ("--max-age", requested.max_age_secs.is_none_or(|secs| secs == stored.max_age_secs)),
        ("--warn-before", requested.warn_secs.is_none_or(|secs| secs == stored.warn_secs)),
        ("the rotation schedule", schedule::is_satisfied(schedule, secret.rotation.as_ref())),
    ];
    Ok(Some(Existing { result: vec![secret.id], settings }))
}

fn read_values(
    class: Class,
    dir: Option<&Path>,
    name: &str,
    file: Option<&Path>,
) -> Result<Vec<(String, Plaintext)>, Failure> {
    if let Some(dir) = dir {
        return Ok(crate::folder::read(class, dir)?);
    }
    Ok(vec![(name.to_owned(), Plaintext::read_or_prompt(class, name, file)?)])
}

/// Generates a random password. Fails for configs, because `config inspect` would reveal it.
fn generate(class: Class, length: usize) -> Result<Plaintext, SecretError> {
    match class {
        Class::Secret => Ok(Plaintext::generated(length)),
        Class::Config => Err(SecretError::GeneratedConfig),
    }
}
