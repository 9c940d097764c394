//! The table of a folder's secrets. The script fills in values, and submits what was edited.

use askama::Template;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use coffer_core::access::Kind;
use coffer_core::environment::Folder;
use coffer_proto::v1;
use serde::{Deserialize, Serialize};

use super::{Pairs, as_text, list_all, parse_folder, preview, read, values_of};
use crate::cluster::Cluster;
use crate::error::ConsoleError;
use crate::input::{Form, Query};
use crate::page::{Page, Section};
use crate::permissions::{Allowed, Permissions};
use crate::screens::list::{Link, Row, crumbs, folder_link};
use crate::show::url;

#[derive(Template)]
#[template(path = "folder/table.html")]
struct TablePage<'a> {
    folder: &'a str,
    title: String,
    crumbs: Vec<Link>,
    subfolders: Vec<Link>,
    rows: Vec<(Row, Allowed)>,
    can_add: bool,
    can_read: bool,
    can_write: bool,
    /// The address of the last change that this console made to the folder.
    last_change: Option<String>,
}

#[derive(Template)]
#[template(path = "folder/import.html")]
struct ImportPage {
    folder: String,
}

#[derive(Deserialize)]
pub(super) struct ImportQuery {
    #[serde(default)]
    folder: String,
}

#[derive(Serialize)]
struct RevealedValue<'a> {
    name: &'a str,
    text: String,
    is_editable: bool,
    /// The secret's version index, which an edit of this value must still match.
    seen: String,
}

/// Returns `None` if the folder has no secrets of its own, or too many entries for one table.
pub(in crate::screens) async fn page(
    cluster: &Cluster,
    folder: &Folder,
    permissions: &Permissions,
) -> Result<Option<Page>, ConsoleError> {
    let folder = folder.as_str();
    let request = v1::ListSecretsRequest {
        folder: Some(folder.into()),
        is_brief: true,
        ..Default::default()
    };
    let listing = list_all(cluster, request).await?;
    let Some(listing) = listing.filter(|listing| !listing.values.is_empty()) else {
        return Ok(None);
    };
    let now = cluster.now();
    let to_row = |secret: &v1::Secret| {
        (Row::new("secret", folder, secret, now), permissions.on(Kind::Secret, &secret.spec().name))
    };
    let rows: Vec<_> = listing.values.iter().map(to_row).collect();
    let mut crumbs = crumbs("secret", folder);
    let body = TablePage {
        folder,
        title: crumbs.pop().map_or_default(|link| link.text),
        crumbs,
        subfolders: listing.folders.iter().map(|path| folder_link("secret", path)).collect(),
        can_add: permissions.on(Kind::Secret, folder).write,
        can_read: rows.iter().any(|(_, allowed)| allowed.read),
        can_write: rows.iter().any(|(_, allowed)| allowed.write),
        rows,
        last_change: cluster.changes.last_in(folder),
    };
    Ok(Some(Page::new(Section::Secrets, folder, &body).outdated_by("secret", listing.index)))
}

pub(super) async fn import(Query(ImportQuery { folder }): Query<ImportQuery>) -> Page {
    Page::new(Section::Secrets, "Paste a .env file", &ImportPage { folder })
}

pub(super) async fn reveal(
    State(cluster): State<Cluster>,
    Form(form): Form<Pairs>,
) -> Result<Response, ConsoleError> {
    let folder = parse_folder(values_of(&form, "folder").next().unwrap_or_default())?;
    let names = values_of(&form, "name").take(super::SECRETS_MAX);
    let values = read(&cluster, names.map(|name| format!("{folder}{name}")).collect()).await?;
    let revealed = values.values().filter_map(|plain| {
        let text = as_text(&plain.value);
        Some(RevealedValue {
            name: folder.relative(&plain.name)?,
            text: text.map_or_else(|| preview(&plain.value), str::to_owned),
            is_editable: text.is_some(),
            seen: plain.version_index.to_string(),
        })
    });
    let json =
        serde_json::to_string(&revealed.collect::<Vec<_>>()).expect("these are plain fields");
    Ok(([(CONTENT_TYPE, "application/json")], json).into_response())
}
