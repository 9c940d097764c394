//! The lists of secrets and configs. The manager does the searching and paging.

mod cells;
mod trash;

use askama::Template;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use coffer_core::access::Kind;
use coffer_core::environment::Folder;
use coffer_proto::v1;
use coffer_proto::v1::configs_client::ConfigsClient;
use coffer_proto::v1::secrets_client::SecretsClient;
use serde::Deserialize;

use self::cells::{Due, Tags};
use super::folder;
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::Query;
use crate::page::{Page, Section};
use crate::permissions::Permissions;
use crate::show::{Moment, url};

const PAGE_ROWS: u32 = 50;

/// The values of the `expires` filter that the form offers, and their labels.
const EXPIRY_CHOICES: [(&str, &str); 6] = [
    ("", "Any expiry"),
    ("past", "Expired"),
    ("soon", "Expired or expiring"),
    ("30d", "Within 30 days"),
    ("any", "Has an expiry"),
    ("never", "Never expires"),
];

pub(super) fn routes() -> Router<Cluster> {
    Router::new()
        .route("/secrets", get(secrets))
        .route("/configs", get(configs))
        .route("/deleted", get(trash::list))
        .route("/undelete", post(trash::undelete))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Selection {
    folder: String,
    q: String,
    expires: String,
    after: String,
}

impl Selection {
    /// Returns whether the list shows matches from all folders rather than one folder.
    fn is_search(&self) -> bool {
        !self.q.trim().is_empty() || !self.expires.is_empty()
    }

    fn request(&self) -> v1::ListSecretsRequest {
        let pairs = [("search", self.q.trim()), ("expires", self.expires.as_str())];
        let filters = pairs.into_iter().filter(|(_, value)| !value.is_empty());
        v1::ListSecretsRequest {
            limit: PAGE_ROWS,
            after: self.after.clone(),
            filters: filters
                .map(|(key, value)| v1::Filter { key: key.into(), value: value.into() })
                .collect(),
            folder: (!self.is_search()).then(|| self.prefix()),
            is_brief: true,
            ..Default::default()
        }
    }

    /// Returns the folder with its trailing slash, or nothing for the top level and for a search.
    fn prefix(&self) -> String {
        let path = self.folder.trim_matches('/');
        if path.is_empty() || self.is_search() { String::new() } else { format!("{path}/") }
    }

    fn pager(&self, path: &str, next: &str) -> Pager {
        let Self { folder, q, expires, after } = self;
        let page_url = |after: &str| {
            url(path, &[("folder", folder), ("q", q), ("expires", expires), ("after", after)])
        };
        Pager {
            first: (!after.is_empty()).then(|| page_url("")),
            next: (!next.is_empty()).then(|| page_url(next)),
        }
    }
}

#[derive(Template)]
#[template(path = "list_pager.html")]
struct Pager {
    first: Option<String>,
    next: Option<String>,
}

impl askama::filters::HtmlSafe for Pager {}

pub(super) struct Link {
    pub(super) text: String,
    pub(super) href: String,
}

pub(super) struct Row {
    pub(super) link: Link,
    pub(super) tags: Tags,
    pub(super) version: u32,
    pub(super) version_index: u64,
    pub(super) is_unreadable: bool,
    pub(super) written: Option<Moment>,
    pub(super) rotation: Option<Due>,
    pub(super) expiry: Option<Due>,
}

impl Row {
    pub(super) fn new(kind: &str, prefix: &str, value: &v1::Secret, now: i64) -> Self {
        let v1::SecretSpec { name, labels, .. } = value.spec();
        let text = name.strip_prefix(prefix).unwrap_or(name).to_owned();
        Self {
            link: Link { text, href: url(kind, &[("name", name)]) },
            tags: Tags::new(labels),
            version: value.current,
            version_index: value.version_index,
            is_unreadable: value.is_unreadable,
            written: (value.current_created_at > 0)
                .then(|| Moment::new(now, value.current_created_at)),
            rotation: value.rotation.as_ref().map(|status| Due::rotation(status, now)),
            expiry: value.expiry.and_then(|expiry| Due::expiry(expiry, now)),
        }
    }
}

pub(super) fn folder_link(kind: &str, folder: &str) -> Link {
    let top_level = if kind == "secret" { "Secrets" } else { "Configs" };
    Link {
        text: folder.rsplit('/').nth(1).unwrap_or(top_level).to_owned(),
        href: url(&format!("{kind}s"), &[("folder", folder)]),
    }
}

/// Returns links to the top level and to each folder in a path.
pub(super) fn crumbs(kind: &str, prefix: &str) -> Vec<Link> {
    let ancestors = prefix.match_indices('/').filter_map(|(index, _)| prefix.get(..=index));
    std::iter::once("").chain(ancestors).map(|folder| folder_link(kind, folder)).collect()
}

#[derive(Template)]
#[template(path = "list.html")]
struct ValueList {
    kind: &'static str,
    selection: Selection,
    title: String,
    /// The folders above this one, outermost first.
    crumbs: Vec<Link>,
    prefix: String,
    can_create: bool,
    folders: Vec<Link>,
    rows: Vec<Row>,
    pager: Pager,
    error: Option<ConsoleError>,
}

async fn secrets(
    State(cluster): State<Cluster>,
    Query(selection): Query<Selection>,
) -> Result<Page, ConsoleError> {
    let permissions = Permissions::load(&cluster).await?;
    if let Ok(folder) = Folder::parse(&selection.prefix())
        && selection.after.is_empty()
        && let Some(table) = folder::table(&cluster, &folder, &permissions).await?
    {
        return Ok(table);
    }
    let response = call!(cluster, SecretsClient::list(selection.request())).await;
    render(Kind::Secret, &permissions, selection, response, cluster.now())
}

async fn configs(
    State(cluster): State<Cluster>,
    Query(selection): Query<Selection>,
) -> Result<Page, ConsoleError> {
    let response = call!(cluster, ConfigsClient::list(selection.request())).await;
    let permissions = Permissions::load(&cluster).await?;
    render(Kind::Config, &permissions, selection, response, cluster.now())
}

/// Renders one page of a list of secrets or configs. An invalid search is reported on the page, and
/// any other error in `response` is returned.
fn render(
    kind: Kind,
    permissions: &Permissions,
    selection: Selection,
    response: Result<v1::ListSecretsResponse, ConsoleError>,
    now: i64,
) -> Result<Page, ConsoleError> {
    let (listing, error) = match response {
        // Keep the form, so that the search can be corrected.
        Err(error) if error.status == StatusCode::BAD_REQUEST => {
            (v1::ListSecretsResponse::default(), Some(error))
        }
        response => (response?, None),
    };

    // The folder's name comes from the URL, so show it only if the folder exists.
    let is_empty = listing.values.is_empty() && listing.folders.is_empty();
    let prefix = if is_empty { String::new() } else { selection.prefix() };
    let noun = kind.as_str();
    let mut crumbs = crumbs(noun, &prefix);

    let list = ValueList {
        kind: noun,
        // The last crumb is this folder itself.
        title: crumbs.pop().map_or_default(|link| link.text),
        crumbs,
        can_create: permissions.may_write_any(kind),
        folders: listing.folders.iter().map(|folder| folder_link(noun, folder)).collect(),
        rows: listing.values.iter().map(|value| Row::new(noun, &prefix, value, now)).collect(),
        prefix,
        pager: selection.pager(&format!("{noun}s"), &listing.next),
        selection,
        error,
    };

    let section = if kind == Kind::Config { Section::Configs } else { Section::Secrets };
    let page = Page::new(section, &list.title, &list);
    Ok(match list.error {
        Some(error) => page.with_status(error.status),
        None => page.outdated_by(noun, listing.index),
    })
}
