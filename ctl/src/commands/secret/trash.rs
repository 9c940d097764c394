//! `secret ls --deleted`, `secret undelete` and `secret rm --purge`.

use coffer_core::kv;
use coffer_core::name::Folded;
use coffer_core::secret::Class;
use coffer_core::secret::trash::TRASH_BATCH_MAX;
use coffer_core::words::quoted;
use coffer_proto::api;
use coffer_proto::v1::{
    DeletedSecret, KvMark, KvMarkRequest, RemoveSecretRequest, UndeleteSecretsRequest,
};

use crate::args::ListArgs;
use crate::client::Client;
use crate::commands::for_each;
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::{Column, Format, Listing, Row, hidden, labels_cell, shown};
use crate::{clock, human, natural_order, out};

/// The ID is never shortened or omitted, because only the full ID selects one of several deleted
/// secrets with the same name.
const COLUMNS: &[Column] = &[
    shown("ID", "ID"),
    shown("Name", "NAME"),
    shown("DeletedAt", "DELETED"),
    shown("ExpiresAt", "KEPT UNTIL"),
    hidden("Labels", "LABELS"),
];

pub(super) async fn list(
    host: &Host,
    class: Class,
    filters: Vec<(String, String)>,
    args: &ListArgs,
) -> Result<(), Failure> {
    if !class.is_secret() {
        return Err(Failure::new("--deleted is only for secrets: removed configs are not kept"));
    }
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let mut secrets = Client::connect(host).await?.list_deleted(filters).await?;
    secrets.sort_by(|a, b| natural_order::compare(&a.name, &b.name));
    let now = clock::now_ns();
    let row = |DeletedSecret { id, name, labels, deleted_at, expires_at, .. }| {
        let age = human::age(now, deleted_at);
        let until = human::rfc3339_seconds(expires_at);
        Row { cells: vec![id, name, age, until, labels_cell(&labels)], labels, mark: "" }
    };
    Listing { columns: COLUMNS, rows: secrets.into_iter().map(row).collect() }.print(&format)
}

/// Says for how long the secrets that were just removed can be restored, if the caller may know.
pub(super) async fn explain_recovery(host: &Host, references: &[String]) -> Option<()> {
    let client = Client::connect(host).await.ok()?;
    let first = references.first()?;

    for key in ["name", "id"] {
        let deleted = client.list_deleted(vec![(key.to_owned(), first.clone())]).await.ok()?;
        let Some(secret) = deleted.first() else { continue };

        let period = human::duration(secret.expires_at.saturating_sub(secret.deleted_at));
        let period = period.to_lowercase();

        // A folder's removal has printed its own command, which spares secrets removed earlier.
        if first.ends_with('/') {
            out::error_line(format_args!("You can undo this for {period}."));
        } else {
            let names = references.iter().map(quoted).collect::<Vec<_>>().join(" ");
            out::error_line(format_args!(
                "You can undo this for {period}: coffer secret undelete {names}"
            ));
        }
        return Some(());
    }
    None
}

pub(super) async fn purge(host: &Host, references: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    for_each::run_and_print(references, async |reference| {
        let request = RemoveSecretRequest { reference: reference.to_owned() };
        if client.call(api::secrets::PURGE, request).await?.has_deleted {
            out::error_line(format_args!(
                "Earlier secrets named {reference} can still be undeleted. Repeat the command to destroy them too."
            ));
        }
        Ok(())
    })
    .await
}

/// Restores one version of each secret, all secrets under a prefix or folder, or the named secrets.
pub(crate) async fn undelete(
    host: &Host,
    prefix: Option<String>,
    version: Option<u32>,
    references: &[String],
) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    if let Some(number) = version {
        for reference in references {
            undelete_version(&client, reference, number).await?;
        }
        return Ok(());
    }

    match (prefix, references) {
        (Some(prefix), _) => return undelete_prefix(&client, &prefix).await,
        (None, [folder]) if folder.ends_with('/') => return undelete_prefix(&client, folder).await,
        (None, _) => {}
    }

    for_each::run_and_print(references, async |reference| {
        let references = vec![reference.to_owned()];
        client.call(api::secrets::UNDELETE, UndeleteSecretsRequest { references }).await
    })
    .await
}

/// Restores a version that was deleted through Vault's API.
async fn undelete_version(client: &Client, reference: &str, number: u32) -> Result<(), Failure> {
    let secret = client.inspect_secret(Class::Secret, reference).await?;
    if secret.versions.iter().all(|version| version.number != number) {
        return Err(Failure::new(format_args!(
            "secret '{reference}' has no version {number}; see: coffer secret versions '{reference}'"
        )));
    }

    let path = kv::path_of(&secret.spec().name);
    let request = KvMarkRequest { path, mark: KvMark::Undelete.into(), versions: vec![number] };
    client.call(api::kv::MARK, request).await?;
    Ok(out::line(reference)?)
}

/// Restores the most recently deleted secret of each name with this prefix. Names that are in use
/// again are skipped, and reported as an error once the others are restored.
async fn undelete_prefix(client: &Client, prefix: &str) -> Result<(), Failure> {
    let secrets = client.list_deleted(vec![("name".to_owned(), prefix.to_owned())]).await?;
    if secrets.is_empty() {
        return Err(Failure::new(format_args!(
            "no deleted secret starts with {prefix}; see: coffer secret ls --deleted"
        )));
    }

    // The managers sort the list by name, and each name's secrets from oldest to newest.
    let by_name = secrets.chunk_by(|a, b| Folded::of(&a.name) == Folded::of(&b.name));
    let (conflicting, restorable): (Vec<_>, Vec<_>) =
        by_name.filter_map(<[_]>::last).partition(|secret| secret.is_name_taken);
    for batch in restorable.chunks(TRASH_BATCH_MAX) {
        let references = batch.iter().map(|secret| secret.id.clone()).collect();
        client.call(api::secrets::UNDELETE, UndeleteSecretsRequest { references }).await?;
        batch.iter().try_for_each(|secret| out::progress(&secret.name))?;
    }

    if conflicting.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = conflicting.iter().map(|secret| secret.name.as_str()).collect();
    Err(Failure::new(format_args!(
        "cannot undelete {}: the name is in use. Rename the existing secret first with \
         'coffer secret mv'",
        names.join(", ")
    )))
}
