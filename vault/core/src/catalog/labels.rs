//! The service labels that control how tasks appear in the catalog.

use std::num::NonZeroU16;
use std::sync::Arc;

use crate::labels::Labels;

const PORT: &str = "consul.port";
const DRAIN: &str = "consul.drain";

/// Traefik applies a new configuration at most every 2 seconds, and a busy machine adds to that.
const DRAIN_SECS: u64 = 5;
/// Stays below the time after which `coffer status` reports a task as slow to stop.
const DRAIN_SECS_MAX: u64 = 20;

/// An error for a `consul.*` label with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogLabelError {
    #[error("invalid label {PORT}: expected a port number from 1 to 65535")]
    Port,
    #[error("invalid label {DRAIN}: expected whole seconds from 0s to {DRAIN_SECS_MAX}s")]
    Drain,
}

/// Returns the port that the labels select, if any.
pub(crate) fn port(labels: &Labels) -> Result<Option<u16>, CatalogLabelError> {
    let port = labels.as_map().get(PORT).map(|text| text.parse().map(NonZeroU16::get));
    port.transpose().map_err(|_| CatalogLabelError::Port)
}

/// Returns how long a task keeps running after it has turned critical.
pub(crate) fn drain_ns(labels: &Labels) -> Result<u64, CatalogLabelError> {
    let parse = |text: &String| text.strip_suffix('s').unwrap_or(text).parse().ok();
    let secs = labels.as_map().get(DRAIN).map_or(Some(DRAIN_SECS), parse);
    let secs = secs.filter(|secs| *secs <= DRAIN_SECS_MAX).ok_or(CatalogLabelError::Drain)?;
    Ok(secs.saturating_mul(1_000_000_000))
}

/// Converts labels to tags of the form `KEY=VALUE`. A label without a value becomes `KEY`, which
/// can be part of a DNS name.
pub(crate) fn tags(labels: &Labels) -> Arc<[String]> {
    let tag = |(key, value): (&String, &String)| {
        if value.is_empty() { key.clone() } else { format!("{key}={value}") }
    };
    labels.as_map().iter().map(tag).collect()
}
