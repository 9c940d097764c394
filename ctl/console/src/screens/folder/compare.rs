//! Folders side by side. A link compares only names; values are read for a POST.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use axum::extract::State;
use axum::http::header::REFRESH;
use axum::response::{IntoResponse, Response};
use coffer_core::access::Kind;
use coffer_proto::v1;
use coffer_proto::v1::secrets_client::SecretsClient;
use futures_util::future::{join_all, try_join, try_join_all};

use super::{Pairs, Secrets, list_secrets, parse_folder, preview, read, values_of};
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::{Form, Query};
use crate::page::{Page, Section};
use crate::permissions::Permissions;
use crate::screens::list::Link;
use crate::screens::secret::SHOWN_SECS;
use crate::show::{Badge, Tone, url};

const FOLDERS_MAX: usize = 4;
const SUGGESTIONS_MAX: u32 = 12;

/// How much a comparison reveals.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    Names,
    Differences,
    Values,
}

#[derive(Template)]
#[template(path = "folder/compare.html")]
struct ComparePage {
    /// The folders as they were typed.
    inputs: Vec<String>,
    depth: Depth,
    comparison: Comparison,
    suggestions: Vec<Link>,
    error: Option<ConsoleError>,
}

#[derive(Default)]
struct Comparison {
    folders: Vec<String>,
    /// The folders in which the user sees no secret.
    empty_folders: Vec<String>,
    rows: Vec<Row>,
    can_read: bool,
}

struct Row {
    name: String,
    is_incomplete: bool,
    is_different: bool,
    cells: Vec<Cell>,
}

struct Cell {
    status: Badge,
    value: Option<String>,
    /// The folders whose value can be copied here.
    copies: Vec<Link>,
}

pub(super) async fn names(State(cluster): State<Cluster>, Query(query): Query<Pairs>) -> Page {
    page(&cluster, &query, Depth::Names).await
}

pub(super) async fn values(State(cluster): State<Cluster>, Form(form): Form<Pairs>) -> Response {
    if values_of(&form, "show").next().is_none() {
        return page(&cluster, &form, Depth::Differences).await.into_response();
    }
    let refresh = format!("{SHOWN_SECS}; url={}", address(values_of(&form, "folder")));
    ([(REFRESH, refresh)], page(&cluster, &form, Depth::Values).await).into_response()
}

fn address<'a>(folders: impl IntoIterator<Item = &'a str>) -> String {
    url("compare", &folders.into_iter().map(|folder| ("folder", folder)).collect::<Vec<_>>())
}

async fn page(cluster: &Cluster, pairs: &Pairs, depth: Depth) -> Page {
    let inputs = values_of(pairs, "folder").filter(|text| !text.trim().is_empty());
    let mut inputs = inputs.map(str::to_owned).collect::<Vec<_>>();
    let (comparison, error) = match Comparison::load(cluster, &inputs, depth).await {
        Ok(comparison) => (comparison, None),
        Err(error) => (Comparison::default(), Some(error)),
    };
    let is_choosing = error.is_none() && comparison.folders.len() < 2;
    let suggestions =
        if is_choosing { suggest(cluster, comparison.folders.first()).await } else { Vec::new() };
    inputs.resize(FOLDERS_MAX, String::new());
    let status = error.as_ref().map_or_default(|error| error.status);
    let body = ComparePage { inputs, depth, comparison, suggestions, error };
    Page::new(Section::Secrets, "Compare folders", &body).with_status(status)
}

impl Comparison {
    /// Compares the folders that the user typed, reading as many values as `depth` requires. With
    /// fewer than two folders, there are no rows.
    async fn load(
        cluster: &Cluster,
        inputs: &[String],
        depth: Depth,
    ) -> Result<Self, ConsoleError> {
        let folders = parse_folders(inputs)?;
        if folders.len() < 2 {
            return Ok(Self { folders, ..Self::default() });
        }

        let requests = try_join_all(folders.iter().map(|folder| {
            let filters = vec![v1::Filter { key: "name".into(), value: folder.clone() }];
            let request = v1::ListSecretsRequest { filters, is_brief: true, ..Default::default() };
            list_secrets(cluster, folder, request)
        }));
        let (listings, permissions) = try_join(requests, Permissions::load(cluster)).await?;

        // Every read is audited, so read only the values that are shown or can be compared.
        let mut compared = Vec::new();
        for (name, secret) in listings.iter().flatten() {
            let is_needed = depth == Depth::Values || is_shared(&listings, name);
            if is_needed && !secret.is_unreadable {
                compared.push(secret.spec().name.clone());
            }
        }

        let can_read = compared.iter().all(|name| permissions.on(Kind::Secret, name).read);
        let values =
            if depth == Depth::Names { BTreeMap::new() } else { read(cluster, compared).await? };

        let table = Table { folders: &folders, listings: &listings, values, permissions, depth };
        let names = listings.iter().flat_map(BTreeMap::keys).collect::<BTreeSet<_>>();
        let mut rows = names.into_iter().map(|name| table.row(name)).collect::<Vec<_>>();
        // Missing secrets come first, followed by those that differ.
        rows.sort_by_key(|row| (!row.is_incomplete, !row.is_different));

        let empty = folders.iter().zip(&listings).filter(|(_, listing)| listing.is_empty());
        let empty_folders = empty.map(|(folder, _)| folder.clone()).collect();
        Ok(Self { folders, empty_folders, rows, can_read })
    }

    fn incomplete_count(&self) -> usize {
        self.rows.iter().filter(|row| row.is_incomplete).count()
    }

    fn different_count(&self) -> usize {
        self.rows.iter().filter(|row| row.is_different).count()
    }
}

/// Validates the folders that the user typed, and drops those that are repeated.
fn parse_folders(inputs: &[String]) -> Result<Vec<String>, ConsoleError> {
    if inputs.len() > FOLDERS_MAX {
        return Err(ConsoleError::invalid(format!("Choose at most {FOLDERS_MAX} folders.")));
    }

    let mut folders = Vec::new();
    for input in inputs {
        let folder = parse_folder(input)?.to_string();
        if !folders.contains(&folder) {
            folders.push(folder);
        }
    }
    Ok(folders)
}

/// The inputs from which the rows are made.
struct Table<'a> {
    folders: &'a [String],
    /// The secrets in each of `folders`, in the same order.
    listings: &'a [Secrets],
    values: BTreeMap<String, v1::PlainValue>,
    permissions: Permissions,
    depth: Depth,
}

impl Table<'_> {
    /// Builds the row for one name, with a cell for each folder.
    fn row(&self, name: &str) -> Row {
        // If only names are compared, every folder is a source, so their number proves nothing.
        let sources = self.sources(name);
        let is_different = self.depth != Depth::Names && sources.len() > 1;

        let mut row =
            Row { name: name.to_owned(), is_incomplete: false, is_different, cells: Vec::new() };
        for (folder, listing) in self.folders.iter().zip(self.listings) {
            let path = format!("{folder}{name}");
            let secret = listing.get(name);
            // A secret that the user may not see is never listed, so it may well exist.
            let is_missing = secret.is_none() && self.permissions.may_see(Kind::Secret, &path);
            row.is_incomplete |= is_missing;

            // Folders that have the same value get the same letter.
            let group = self.group(&sources, folder, name);
            let letter = group.and_then(|index| ('A'..).nth(index));
            let status = match (secret, letter) {
                (None, _) if is_missing => Tone::Bad.badge("Missing"),
                (None, _) => Tone::Plain.badge("Hidden from you"),
                (Some(secret), _) if secret.is_unreadable => Tone::Warn.badge("No value"),
                (_, Some(letter)) if is_different => Tone::Warn.badge(format!("Value {letter}")),
                (_, Some(_)) if is_shared(self.listings, name) => Tone::Good.badge("Same"),
                _ => Tone::Plain.badge("Set"),
            };

            // Offer to copy each of the values that this folder does not have.
            let mut copies = Vec::new();
            let lacks_a_value = secret.is_none() || is_different;
            if lacks_a_value && self.permissions.on(Kind::Secret, &path).write {
                let others = sources.iter().enumerate().filter(|(index, _)| Some(*index) != group);
                copies.extend(others.filter_map(|(_, source)| self.copy_link(source, name, &path)));
            }

            let is_shown = self.depth == Depth::Values;
            let value = if is_shown { self.value(folder, name).map(preview) } else { None };
            row.cells.push(Cell { status, value, copies });
        }
        row
    }

    /// Returns one folder for each distinct value, or every folder if the values are not known.
    fn sources(&self, name: &str) -> Vec<&str> {
        let mut sources = Vec::new();
        for (folder, listing) in self.folders.iter().zip(self.listings) {
            let has_value = listing.get(name).is_some_and(|secret| !secret.is_unreadable);
            if has_value && self.group(&sources, folder, name).is_none() {
                sources.push(folder.as_str());
            }
        }
        sources
    }

    /// Returns the index of the source that is known to have the same value as `folder`.
    fn group(&self, sources: &[&str], folder: &str, name: &str) -> Option<usize> {
        let value = self.value(folder, name)?;
        sources.iter().position(|source| self.value(source, name) == Some(value))
    }

    fn value(&self, folder: &str, name: &str) -> Option<&[u8]> {
        self.values.get(&format!("{folder}{name}")).map(|plain| plain.value.as_slice())
    }

    /// Returns a link that copies a secret of `folder` to `target`, if the user may read it.
    fn copy_link(&self, folder: &str, name: &str, target: &str) -> Option<Link> {
        let source = format!("{folder}{name}");
        self.permissions.on(Kind::Secret, &source).read.then(|| Link {
            text: folder.to_owned(),
            href: url("copy", &[("source", &source), ("target", target)]),
        })
    }
}

fn is_shared(listings: &[Secrets], name: &str) -> bool {
    listings.iter().filter(|listing| listing.contains_key(name)).count() > 1
}

/// Suggests what to compare a folder with: the same path in other top-level folders, as in
/// `staging/shop/` for `prod/shop/`, and then its neighbors.
async fn suggest(cluster: &Cluster, chosen: Option<&String>) -> Vec<Link> {
    let chosen = chosen.map_or("", String::as_str);
    let mut folders = list(cluster, "", SUGGESTIONS_MAX).await.folders;

    if let Some((_, path)) = chosen.split_once('/').filter(|(_, path)| !path.is_empty()) {
        let candidates = folders.drain(..).map(|top| format!("{top}{path}")).collect::<Vec<_>>();
        let listings = join_all(candidates.iter().map(|folder| list(cluster, folder, 1))).await;
        for (folder, listing) in candidates.into_iter().zip(listings) {
            if !listing.values.is_empty() || !listing.folders.is_empty() {
                folders.push(folder);
            }
        }

        let parent = chosen.trim_end_matches('/').trim_end_matches(|c| c != '/');
        folders.extend(list(cluster, parent, SUGGESTIONS_MAX).await.folders);
    }

    folders.retain(|folder| folder != chosen);
    folders.into_iter().map(|text| Link { href: address([chosen, &text]), text }).collect()
}

/// Lists the start of a folder. An error only means that there are fewer suggestions.
async fn list(cluster: &Cluster, folder: &str, limit: u32) -> v1::ListSecretsResponse {
    let folder = Some(folder.to_owned());
    let request = v1::ListSecretsRequest { folder, limit, is_brief: true, ..Default::default() };
    call!(cluster, SecretsClient::list(request)).await.unwrap_or_default()
}
