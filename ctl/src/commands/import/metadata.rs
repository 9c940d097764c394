//! Parses the settings and version lists of a KV version 2 engine. They contain no secret values.

use std::collections::BTreeMap;

use coffer_core::limits::VERSIONS_KEPT_MAX;
use coffer_core::secret::VersionLimit;
use coffer_core::time::Timestamp;
use coffer_proto::v1;
use serde::Deserialize;

use crate::args::parse_duration;
use crate::client::Labels;

#[derive(Deserialize)]
struct Envelope<T> {
    data: T,
}

/// The settings of a mount or a secret.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Settings {
    max_versions: u32,
    cas_required: bool,
    delete_version_after: Option<String>,
}

#[derive(Deserialize)]
struct Metadata {
    current_version: u32,
    #[serde(rename = "custom_metadata")]
    labels: Option<Labels>,
    versions: BTreeMap<u32, Version>,
}

#[derive(Deserialize)]
struct Version {
    created_time: String,
    deletion_time: String,
    destroyed: bool,
}

impl Settings {
    pub(super) fn parse(response: &str) -> Option<Self> {
        serde_json::from_str(response).ok().map(|Envelope { data }| data)
    }

    fn delete_after_secs(&self) -> Option<u64> {
        // A negative duration turns deletion off.
        let text = self.delete_version_after.as_deref().filter(|text| !text.starts_with('-'));
        Some(parse_duration(text.unwrap_or("0")).ok()?.div_ceil(1_000_000_000))
    }
}

impl Version {
    fn convert(&self, number: u32, now_ns: i64) -> Option<v1::KvVersion> {
        let created_at = parse_time_ns(&self.created_time)?;
        let deleted_at = parse_time_ns(&self.deletion_time)?;
        let is_destroyed = self.destroyed;
        // A deletion may be scheduled for the future.
        let is_readable = !is_destroyed && (deleted_at == 0 || deleted_at > now_ns);
        Some(v1::KvVersion { number, created_at, deleted_at, is_destroyed, is_readable })
    }
}

/// Parses a secret's metadata. The mount's settings become the secret's own, because changing the
/// destination mount would affect secrets that are not being imported.
///
/// Returns `None` if the response is malformed.
pub(super) fn parse(response: &str, mount: &Settings, now_ns: i64) -> Option<v1::KvMetadata> {
    let Envelope::<Metadata> { data } = serde_json::from_str(response).ok()?;
    let secret = Settings::parse(response)?;

    // A limit of 0 selects the default, and is kept if all the versions fit. Otherwise, raise the
    // limit to fit them, since it may have been lowered or the mount's may be unknown.
    let limit = secret.max_versions.max(mount.max_versions);
    let count = u32::try_from(data.versions.len()).ok()?;
    let keeps_default = limit == 0 && count <= VersionLimit::PATH_DEFAULT.versions();

    // A lifetime of 0 means that none is set. If both are set, the shorter one applies.
    let lifetimes = [secret.delete_after_secs()?, mount.delete_after_secs()?];
    let settings = v1::KvSettings {
        max_versions: Some(if keeps_default { 0 } else { limit.max(count).min(VERSIONS_KEPT_MAX) }),
        cas_required: Some(secret.cas_required || mount.cas_required),
        delete_after_secs: Some(lifetimes.into_iter().filter(|secs| *secs > 0).min().unwrap_or(0)),
    };

    let versions = data.versions.iter().map(|(number, version)| version.convert(*number, now_ns));
    Some(v1::KvMetadata {
        versions: versions.collect::<Option<_>>()?,
        current: data.current_version,
        settings: Some(settings),
        labels: data.labels.unwrap_or_default(),
        ..Default::default()
    })
}

/// Parses a UTC time with up to nine fractional digits. The empty string means "never", or 0.
fn parse_time_ns(text: &str) -> Option<i64> {
    if text.is_empty() {
        return Some(0);
    }
    let text = text.strip_suffix('Z')?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let fraction = format!("{fraction:0<9.9}").parse().ok()?;
    Timestamp::parse(seconds)?.plus(fraction).nanos().try_into().ok()
}
