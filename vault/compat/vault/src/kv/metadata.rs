//! The metadata of secrets, the settings of mounts, and folder listings.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::Response;
use coffer_core::number::saturate;
use coffer_proto::v1;
use coffer_proto::v1::kv_client::KvClient;
use coffer_proto::v1::mounts_client::MountsClient;
use serde::Serialize;

use super::{Labels, VersionState, clamp, failed_write};
use crate::envelope::{self, Envelope};
use crate::failure::Failure;
use crate::params::Param;
use crate::request::{ApiRequest, Operation};
use crate::{mounts, times};

/// Vault's limits on `custom_metadata`.
const PAIRS_MAX: usize = 64;
const KEY_BYTES_MAX: usize = 128;
const VALUE_BYTES_MAX: usize = 512;
/// The maximum total length of the keys in a listing.
const LISTING_BYTES_MAX: usize = 4 << 20;

#[derive(Serialize)]
struct Settings {
    max_versions: u32,
    cas_required: bool,
    delete_version_after: String,
}

#[derive(Serialize)]
struct Metadata {
    versions: BTreeMap<u32, VersionState>,
    current_version: u32,
    oldest_version: u32,
    created_time: String,
    updated_time: String,
    #[serde(rename = "custom_metadata")]
    labels: Option<Labels>,
    #[serde(flatten)]
    settings: Settings,
}

#[derive(Serialize)]
struct Listing {
    keys: Vec<String>,
}

pub(super) async fn read(request: ApiRequest, path: String) -> Result<Response, Failure> {
    let secret = KvClient::new(request.channel).inspect(v1::KvPath { path }).await?.into_inner();
    let versions = secret.versions.iter();
    let metadata = Metadata {
        versions: versions.map(|version| (version.number, VersionState::of(version))).collect(),
        current_version: secret.current,
        oldest_version: secret.oldest,
        created_time: times::timestamp(secret.created_at),
        updated_time: times::timestamp(secret.updated_at),
        labels: Some(secret.labels).filter(|labels| !labels.is_empty()),
        settings: Settings::of(secret.settings.unwrap_or_default()),
    };
    Ok(Envelope::data(metadata).ok())
}

pub(super) async fn write(mut request: ApiRequest, path: String) -> Result<Response, Failure> {
    let settings = parse_settings(&mut request)?;
    let merge = request.operation == Operation::Patch;
    let mut call =
        v1::KvConfigureRequest { path, settings: Some(settings), merge, ..Default::default() };
    let mut client = KvClient::new(request.channel);
    match request.body.take("custom_metadata")? {
        Some(Some(pairs)) => {
            let (labels, removed) = parse_labels(pairs)?;
            (call.labels, call.label_rm) = (Some(v1::Labels { labels }), removed);
        }
        Some(None) if merge => match client.inspect(v1::KvPath { path: call.path.clone() }).await {
            Ok(secret) => call.label_rm.extend(secret.into_inner().labels.into_keys()),
            Err(status) => return failed_write(status),
        },
        Some(None) | None => {}
    }
    client.configure(call).await.map(|_| envelope::no_content()).or_else(failed_write)
}

/// Lists a folder. Most clients do not page, so a listing is refused rather than truncated.
pub(super) async fn list(mut request: ApiRequest, folder: &str) -> Result<Response, Failure> {
    let start_after: String = request.query.take_or_default("after")?;
    // A limit that is not positive means no limit.
    let limit = request.query.take("limit")?.filter(|limit| *limit > 0);
    let mut remaining = limit.map_or(u32::MAX, clamp);

    let mut client = KvClient::new(request.channel);
    let mut keys = Vec::new();
    let mut key_bytes = 0;
    while remaining > 0 {
        let after = keys.last().unwrap_or(&start_after).clone();
        let call = v1::KvListRequest { folder: folder.to_owned(), after, limit: remaining };
        let page = client.list(call).await?.into_inner();

        key_bytes += page.keys.iter().map(String::len).sum::<usize>();
        if key_bytes > LISTING_BYTES_MAX {
            return Err(Failure::invalid(format!(
                "the keys in this folder exceed {LISTING_BYTES_MAX} bytes: list it in pages with \
                 ?limit=1000&after=KEY"
            )));
        }

        let count = saturate::<u32>(page.keys.len());
        remaining = if page.has_more { remaining.saturating_sub(count) } else { 0 };
        keys.extend(page.keys);
    }

    // As in Vault, an empty folder does not exist.
    if keys.is_empty() {
        return Err(Failure::not_found());
    }
    Ok(Envelope::data(Listing { keys }).ok())
}

pub(super) async fn read_config(request: ApiRequest, mount: &str) -> Result<Response, Failure> {
    let mount = mounts::inspect(request.channel, mount).await?;
    Ok(Envelope::data(Settings::of(mount.settings.unwrap_or_default())).ok())
}

pub(super) async fn write_config(
    mut request: ApiRequest,
    mount: &str,
) -> Result<Response, Failure> {
    let settings = parse_settings(&mut request)?;
    // Other engines have a `config` endpoint too, and their settings must not seem to be accepted.
    if settings == v1::KvSettings::default() && request.body.warning().is_some() {
        let hint = "expected max_versions, cas_required or delete_version_after";
        return Err(Failure::unsupported("these settings", hint));
    }
    let name = mount.to_owned();
    let settings = Some(settings);
    let call = v1::ConfigureMountRequest { name, settings, ..Default::default() };
    MountsClient::new(request.channel).configure(call).await?;
    Ok(envelope::no_content())
}

impl Settings {
    fn of(settings: v1::KvSettings) -> Self {
        Self {
            max_versions: settings.max_versions(),
            cas_required: settings.cas_required(),
            delete_version_after: times::duration(settings.delete_after_secs()),
        }
    }
}

fn parse_settings(request: &mut ApiRequest) -> Result<v1::KvSettings, Failure> {
    let hint = "check-and-set applies only to data";
    // Zero is a valid check-and-set version. The CLI sends -1 when the option is unset.
    if request.body.take::<i64>("metadata_cas")?.is_some_and(|version| version >= 0) {
        return Err(Failure::unsupported("the parameter \"metadata_cas\"", hint));
    }
    request.body.refuse(&["metadata_cas_required"], hint)?;
    let delete_after: Option<Duration> = take_setting(request, "delete_version_after")?;
    Ok(v1::KvSettings {
        max_versions: take_setting(request, "max_versions")?,
        cas_required: take_setting(request, "cas_required")?,
        delete_after_secs: delete_after.map(|after| after.as_secs()),
    })
}

/// Takes one setting. In a patch, `null` restores its default.
fn take_setting<T: Param + Default>(
    request: &mut ApiRequest,
    name: &'static str,
) -> Result<Option<T>, Failure> {
    let value: Option<Option<T>> = request.body.take(name)?;
    let is_patch = request.operation == Operation::Patch;
    Ok(if is_patch { value.map(Option::unwrap_or_default) } else { value.flatten() })
}

/// Splits `custom_metadata` into the labels to set and the keys to remove.
fn parse_labels(pairs: BTreeMap<String, Option<String>>) -> Result<(Labels, Vec<String>), Failure> {
    let is_valid = |text: &str, max| text.len() <= max && !text.contains(char::is_control);
    let mut labels = Labels::new();
    let mut removed = Vec::new();
    for (key, value) in pairs {
        let Some(value) = value else {
            removed.push(key);
            continue;
        };
        if labels.len() == PAIRS_MAX
            || !is_valid(&key, KEY_BYTES_MAX)
            || !is_valid(&value, VALUE_BYTES_MAX)
        {
            return Err(Failure::invalid(format!(
                "custom_metadata validation failed: expected at most {PAIRS_MAX} pairs of printable text, with keys of up to {KEY_BYTES_MAX} bytes and values of up to {VALUE_BYTES_MAX}"
            )));
        }
        labels.insert(key, value);
    }
    Ok((labels, removed))
}
