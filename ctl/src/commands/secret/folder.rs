//! Commands for whole folders: `diff`, `rm`, and the rollback of a change.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::environment::Folder;
use coffer_core::limits::READ_VALUES_MAX;
use coffer_core::name::Folded;
use coffer_core::secret::Class;
use coffer_proto::v1;

use super::batch::{ABSENT, Batch};
use super::{change, confirm, trash};
use crate::args::DiffArgs;
use crate::args::folders::ChangeWaitArgs;
use crate::client::{Client, Labels, ReadSecret, print_notices};
use crate::commands::read::current_versions;
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::{Column, Format, Listing, Row, shown};
use crate::out;

const DIFF_COLUMNS: &[Column] = &[
    shown("Name", "NAME"),
    shown("Difference", "DIFFERENCE"),
    shown("First", "FIRST").hide_if_empty(),
    shown("Second", "SECOND").hide_if_empty(),
];

/// The flags of `secret rm`.
#[derive(Clone, Copy)]
pub(super) struct RemoveOptions {
    pub(super) purge: bool,
    pub(super) yes: bool,
    pub(super) force: bool,
}

/// Lists the secrets under a prefix, by their full names.
pub(crate) async fn list_prefix(
    client: &Client,
    prefix: &str,
) -> Result<BTreeMap<Folded, v1::Secret>, Failure> {
    let filter = (!prefix.is_empty()).then(|| ("name".to_owned(), prefix.to_owned()));
    let secrets = client.list_secrets(Class::Secret, Vec::from_iter(filter)).await?;
    Ok(secrets.into_iter().map(|secret| (Folded::of(&secret.spec().name), secret)).collect())
}

/// Lists a folder, by the names within it. An empty folder is an error, because it is usually a typo.
pub(crate) async fn list(
    client: &Client,
    folder: &Folder,
) -> Result<BTreeMap<String, v1::Secret>, Failure> {
    let secrets = list_prefix(client, folder.as_str()).await?.into_iter();
    let secrets: BTreeMap<_, _> = secrets
        .filter_map(|(name, secret)| Some((folder.relative(name.as_str())?.to_owned(), secret)))
        .collect();
    match secrets.len() {
        0 => Err(Failure::new(format_args!(
            "the folder {folder} has no secrets that you can see; check it with 'coffer secret ls', or fill it with 'coffer import env'"
        ))),
        1..=READ_VALUES_MAX => Ok(secrets),
        _ => Err(Failure::new(format_args!(
            "{folder} has more than {READ_VALUES_MAX} secrets; use its subfolders"
        ))),
    }
}

pub(super) async fn read(
    client: &Client,
    folder: &Folder,
) -> Result<BTreeMap<String, ReadSecret>, Failure> {
    let listed = list(client, folder).await?.into_values().collect::<Vec<_>>();
    let secrets = client.read_all(&current_versions(&listed)).await?.into_iter();
    Ok(secrets
        .filter_map(|secret| Some((folder.relative(secret.name.as_str())?.to_owned(), secret)))
        .collect())
}

/// Lists the names that only one of two folders has, or that have different values in them.
pub(crate) async fn diff(host: &Host, args: DiffArgs) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), false)?;
    let client = Client::connect(host).await?;
    let first = list(&client, &args.first).await?;
    let second = list(&client, &args.second).await?;

    // Read only the values that are shown or compared. Each read needs permission, and is audited.
    let mut to_read = Vec::new();
    for (name, secret) in first.iter().chain(&second) {
        let is_compared = !args.names && first.contains_key(name) && second.contains_key(name);
        if args.show || is_compared {
            to_read.push(secret.clone());
        }
    }
    let secrets = client.read_all(&current_versions(&to_read)).await.map_err(|error| {
        Failure::from(error).with_note("To compare only the names, pass --names.")
    })?;
    let values: BTreeMap<_, _> =
        secrets.iter().map(|secret| (secret.name.as_str(), secret.value.expose())).collect();

    let mut rows = Vec::new();
    for name in first.keys().chain(second.keys()).collect::<BTreeSet<_>>() {
        // A value is `None` if it was not read, so with `--names` alone no values differ.
        let [first_value, second_value] = [&args.first, &args.second]
            .map(|folder| values.get(format!("{folder}{name}").as_str()).copied());
        let difference = if !first.contains_key(name) {
            format!("missing in {}", args.first)
        } else if !second.contains_key(name) {
            format!("missing in {}", args.second)
        } else if first_value != second_value {
            "values differ".to_owned()
        } else {
            continue;
        };

        let shown = if args.show { [first_value, second_value] } else { [None, None] };
        let mut cells = vec![name.clone(), difference];
        cells.extend(shown.map(|value| value.map_or_default(value_cell)));
        rows.push(Row { cells, labels: Labels::new(), mark: "" });
    }

    if rows.is_empty() && format == Format::Table {
        let text = if args.names { "The names are the same." } else { "The folders are the same." };
        return Ok(out::line(text)?);
    }

    let should_fail = args.exit_code && !rows.is_empty();
    Listing { columns: DIFF_COLUMNS, rows }.print(&format)?;
    if should_fail { Err(Failure::silent(1)) } else { Ok(()) }
}

fn value_cell(value: &[u8]) -> String {
    str::from_utf8(value)
        .map_or_else(|_| "(binary)".to_owned(), |text| text.escape_debug().to_string())
}

/// Runs `secret rm`. A whole folder, or secrets that running programs follow, are removed as one
/// change after a confirmation. Other secrets are removed or purged directly.
pub(super) async fn remove(
    host: &Host,
    references: &[String],
    RemoveOptions { purge, yes, force }: RemoveOptions,
) -> Result<(), Failure> {
    let client = Client::connect(host).await?;

    if let Some(folder) = references.iter().find_map(|text| Folder::parse(text).ok()) {
        if purge || references.len() > 1 {
            return Err(Failure::new("remove a folder on its own, and without --purge"));
        }
        let batch = removal_of(&client, &folder).await?.forced_if(force);
        batch.preview(&client).await?;
        confirm::proceed(host, yes, "this removes a whole folder")?;
        batch.apply(&client, None).await?;
    } else if let Some(batch) = removal_if_followed(&client, references).await? {
        let batch = batch.forced_if(force);
        print_notices(&batch.send(&client, true).await?);
        confirm::proceed(host, yes || force, "this takes secrets from running programs")?;

        // A batch cannot purge, so in that case it served only to warn the user.
        if purge {
            return trash::purge(host, references).await;
        }
        batch.send(&client, false).await?;
        references.iter().try_for_each(out::line)?;
    } else if purge {
        return trash::purge(host, references).await;
    } else {
        change::remove(host, Class::Secret, references).await?;
    }

    trash::explain_recovery(host, references).await;
    Ok(())
}

/// Returns the batch that removes these secrets, or `None` if none is in a followed folder.
async fn removal_if_followed(
    client: &Client,
    references: &[String],
) -> Result<Option<Batch>, Failure> {
    let mut batch = Batch::new("");
    let mut is_followed = false;
    let mut first_error = None;
    for reference in references {
        match client.inspect_secret(Class::Secret, reference).await {
            Ok(secret) => {
                batch.remove(&secret.spec().name, secret.current, secret.version_index);
                is_followed |= !secret.subscribers.is_empty();
            }
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }

    match first_error {
        // Other secrets are removed one by one, and each of them then reports its own error.
        _ if !is_followed => Ok(None),
        Some(error) => Err(error.into()),
        None => Ok(Some(batch)),
    }
}

/// Returns the batch that removes every secret of a folder.
async fn removal_of(client: &Client, folder: &Folder) -> Result<Batch, Failure> {
    let mut batch = Batch::new(folder.as_str());
    for (name, secret) in list(client, folder).await? {
        batch.remove(&name, secret.current, secret.version_index);
    }
    Ok(batch)
}

/// Restores secrets under `prefix` to the versions in `targets`, as one change. Each target is
/// `NAME@VERSION`, where a version of [`ABSENT`] removes the secret. Targets that already hold are
/// skipped, so the command can safely be repeated.
pub(super) async fn roll_back(
    host: &Host,
    prefix: &str,
    targets: &[String],
    force: bool,
    wait: ChangeWaitArgs,
) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let existing = list_prefix(&client, prefix).await?;
    let mut batch = Batch::new(prefix);

    for target in targets {
        let Some((name, number)) = parse_target(target) else {
            let text = format!("expected NAME@NUMBER or NAME@{ABSENT}, but got {target}");
            return Err(Failure::new(text));
        };

        let secret = existing.get(&Folded::of(&format!("{prefix}{name}")));
        let current = secret.map(|secret| secret.current);
        match (number, secret) {
            (Some(number), _) if current != Some(number) => batch.restore(name, number, current),
            (None, Some(secret)) => batch.remove(name, secret.current, secret.version_index),
            // The secret is already as the target asks.
            _ => {}
        }
    }

    batch.mark_as_undo(force);
    if batch.is_empty() {
        return Ok(out::line("These versions are already current.")?);
    }
    batch.preview(&client).await?;
    batch.apply(&client, Some(wait)).await
}

/// Splits `NAME@VERSION`. The number is `None` if the secret should be absent.
fn parse_target(target: &str) -> Option<(&str, Option<u32>)> {
    match target.rsplit_once('@')? {
        (name, ABSENT) => Some((name, None)),
        (name, number) => Some((name, Some(number.parse().ok()?))),
    }
}
