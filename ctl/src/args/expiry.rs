//! The flags that set when a secret expires.

use clap::Args;
use coffer_core::secret::expiry::ExpiryTime;
use coffer_core::time::{Timestamp, parse_duration_secs};

/// The IDs of the flags, which configs do not support.
pub(super) const FLAGS: [&str; 3] = ["expires", "max_age", "warn_before"];

/// An error from parsing an expiry flag.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExpiryArgError {
    #[error(
        "expected a UTC date such as 2030-01-31 or 2030-01-31T12:00:00Z, a duration such as 90d, or 'never'"
    )]
    Date,
    #[error("expected a duration from 1s to {max}d, such as 12h or 90d, or '{0}'", max = u32::MAX / 86_400)]
    Duration(&'static str),
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ExpiryArgs {
    /// When this value expires: a UTC date, a duration such as 90d, or 'never'. Expiry only causes
    /// a warning
    #[arg(long, value_name = "DATE|TIME", value_parser = parse_date)]
    pub(crate) expires: Option<ExpiryTime>,
    /// Age at which each version expires, such as 90d, or 'none'
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_secs(text, "none"))]
    pub(crate) max_age: Option<u32>,
    /// Warn this long before the expiry. 'default' is 14d, or a quarter of --max-age if less
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_secs(text, "default"))]
    pub(crate) warn_before: Option<u32>,
}

/// Parses `--expires`. The API represents `never` as zero.
pub(super) fn parse_date(text: &str) -> Result<ExpiryTime, ExpiryArgError> {
    if text == "never" {
        return Ok(ExpiryTime::At(Timestamp::default()));
    }
    ExpiryTime::parse(text).ok_or(ExpiryArgError::Date)
}

/// Parses a duration, or returns 0 for the word that clears the setting.
fn parse_secs(text: &str, unset: &'static str) -> Result<u32, ExpiryArgError> {
    if text == unset {
        return Ok(0);
    }
    let secs = parse_duration_secs(text).and_then(|secs| u32::try_from(secs).ok());
    secs.filter(|secs| *secs > 0).ok_or(ExpiryArgError::Duration(unset))
}
