//! A folder of secrets as an environment: one table to edit, and a comparison with others.

mod batch;
mod change;
mod compare;
mod draft;
mod review;
mod table;

use std::collections::BTreeMap;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::{get, post};
use coffer_core::environment::Folder;
use coffer_core::limits::READ_VALUES_MAX;
use coffer_proto::v1;
use coffer_proto::v1::secrets_client::SecretsClient;

pub(super) use self::batch::Batch;
pub(super) use self::table::page as table;
use super::secret::incomplete;
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;

/// The most secrets in a table, in one change, or in a folder that is compared.
const SECRETS_MAX: usize = READ_VALUES_MAX;
/// The most plaintext that one request makes the console read.
const READ_BYTES_MAX: usize = 16 << 20;

/// Secrets by their names within a folder.
type Secrets = BTreeMap<String, v1::Secret>;
/// A form or query whose keys can repeat.
type Pairs = Vec<(String, String)>;

pub(super) fn routes() -> Router<Cluster> {
    Router::new()
        .route("/import", get(table::import))
        .route("/reveal-folder", post(table::reveal))
        .route("/review", post(review::review))
        .route("/save", post(review::save))
        .route("/change", get(change::show))
        .route("/live-change", get(change::feed))
        .route("/undo", post(change::undo))
        .route("/compare", get(compare::names).post(compare::values))
}

/// Parses a folder's name as a person types it, with or without the trailing slash.
fn parse_folder(text: &str) -> Result<Folder, ConsoleError> {
    Folder::parse(&format!("{}/", text.trim().trim_matches('/')))
        .map_err(|_| ConsoleError::invalid("Enter a folder such as prod/shop/."))
}

fn values_of<'a>(pairs: &'a Pairs, key: &'a str) -> impl Iterator<Item = &'a str> {
    pairs.iter().filter(move |pair| pair.0 == key).map(|(_, value)| value.as_str())
}

/// Follows a listing to its end. Returns `None` if it has more than `SECRETS_MAX` entries.
async fn list_all(
    cluster: &Cluster,
    mut request: v1::ListSecretsRequest,
) -> Result<Option<v1::ListSecretsResponse>, ConsoleError> {
    request.limit = SECRETS_MAX.try_into().expect("the limit is small");
    let mut all = call!(cluster, SecretsClient::list(request.clone())).await?;
    while !all.next.is_empty() && all.values.len() + all.folders.len() < SECRETS_MAX {
        request.after = all.next;
        let page = call!(cluster, SecretsClient::list(request.clone())).await?;
        all.values.extend(page.values);
        all.folders.extend(page.folders);
        all.next = page.next;
    }
    Ok((all.next.is_empty() && all.values.len() <= SECRETS_MAX).then_some(all))
}

/// Like `list_all`, but returns the secrets by their names in the folder, or else an error.
async fn list_secrets(
    cluster: &Cluster,
    folder: &str,
    request: v1::ListSecretsRequest,
) -> Result<Secrets, ConsoleError> {
    let listing = list_all(cluster, request).await?.ok_or_else(|| {
        let text = format!("{folder} has more than {SECRETS_MAX} entries. Use its subfolders.");
        ConsoleError::invalid(text)
    })?;
    let named = listing
        .values
        .into_iter()
        .filter_map(|secret| Some((secret.spec().name.strip_prefix(folder)?.to_owned(), secret)));
    Ok(named.collect())
}

/// Returns at least those of these names that exist in the folder, with their holders. Only a
/// rename has names in subfolders.
async fn look_up<'a>(
    cluster: &Cluster,
    folder: &str,
    names: impl IntoIterator<Item = &'a String>,
) -> Result<Secrets, ConsoleError> {
    let names = Vec::from_iter(names);
    // One secret can be changed or renamed in a folder of any size.
    if names.len() > 2 {
        let request =
            v1::ListSecretsRequest { folder: Some(folder.to_owned()), ..Default::default() };
        return list_secrets(cluster, folder, request).await;
    }
    let mut secrets = Secrets::new();
    for name in names {
        let full_name = format!("{folder}{name}");
        // A lookup ignores case, but a rename may change nothing else.
        let secret = find(cluster, &full_name).await?;
        let secret = secret.filter(|secret| secret.spec().name == full_name);
        secrets.extend(secret.map(|secret| (name.clone(), secret)));
    }
    Ok(secrets)
}

/// Returns the secret with this name, if there is one.
pub(super) async fn find(
    cluster: &Cluster,
    name: &str,
) -> Result<Option<v1::Secret>, ConsoleError> {
    let request = v1::InspectSecretRequest { reference: name.to_owned() };
    match call!(cluster, SecretsClient::inspect(request)).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => Ok(None),
        response => Ok(response?.value),
    }
}

/// Reads the current values of secrets, and returns them by full name. The cluster audits this, so
/// only the handler of a POST may call it.
pub(super) async fn read(
    cluster: &Cluster,
    names: Vec<String>,
) -> Result<BTreeMap<String, v1::PlainValue>, ConsoleError> {
    let mut values = Vec::new();
    let mut size_bytes = 0;
    while values.len() < names.len() {
        let remaining = names.iter().skip(values.len()).take(READ_VALUES_MAX).cloned();
        let to_read = |reference| v1::ReadValue { reference, version: String::new() };
        let request = v1::ReadValuesRequest { values: remaining.map(to_read).collect() };
        let response = call!(cluster, SecretsClient::read(request)).await?;
        if response.values.is_empty() {
            return Err(incomplete());
        }
        size_bytes += response.values.iter().map(|plain| plain.value.len()).sum::<usize>();
        if size_bytes > READ_BYTES_MAX {
            return Err(ConsoleError::invalid("These values total over 16 MiB. Choose fewer."));
        }
        values.extend(response.values);
    }
    Ok(values.into_iter().map(|plain| (plain.name.clone(), plain)).collect())
}

/// Returns a value as text, unless a browser's text field would alter it.
fn as_text(value: &[u8]) -> Option<&str> {
    let is_altered = |c: char| c.is_control() && !matches!(c, '\t' | '\n');
    str::from_utf8(value).ok().filter(|text| !text.contains(is_altered))
}

/// Formats a value for a table cell.
fn preview(value: &[u8]) -> String {
    const CHARACTERS_MAX: usize = 500;
    let text = match as_text(value) {
        None if value.contains(&b'\r') && value.is_ascii() => {
            return format!("({} bytes, with Windows line ends)", value.len());
        }
        None => return format!("({} bytes that are not plain text)", value.len()),
        Some("") => return "(empty)".to_owned(),
        Some(text) => text,
    };
    let mut shown = text.chars().take(CHARACTERS_MAX).collect::<String>();
    shown.extend((shown.len() < text.len()).then_some('\u{2026}'));
    shown.extend(invisible_part(text).map(|part| format!(" ({part})")));
    shown
}

/// Describes white space around a value, which nobody can see on a page.
fn invisible_part(text: &str) -> Option<&'static str> {
    if text.ends_with('\n') {
        Some("ends with a line break")
    } else if text.ends_with(char::is_whitespace) {
        Some("ends with a space")
    } else {
        text.starts_with(char::is_whitespace).then_some("starts with white space")
    }
}
