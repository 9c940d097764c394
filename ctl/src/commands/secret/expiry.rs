//! A secret's expiry in requests, and in the output of `ls` and `inspect`.

use coffer_core::secret::expiry::ExpiryTime;
use coffer_core::time::{Timestamp, format_duration};
use coffer_proto::v1;
use serde_json::{Value, json};

use crate::args::expiry::ExpiryArgs;
use crate::client::{CallError, Client};
use crate::human;

/// Returns the change that the flags ask for, if any.
pub(super) async fn change(
    client: &Client,
    args: ExpiryArgs,
) -> Result<Option<v1::ExpiryChange>, CallError> {
    let change = v1::ExpiryChange {
        date: date_ns(client, args.expires).await?,
        max_age_secs: args.max_age,
        warn_secs: args.warn_before,
    };
    Ok((change != v1::ExpiryChange::default()).then_some(change))
}

/// Resolves `--expires`. A duration counts from the cluster's time, not from this machine's clock.
pub(super) async fn date_ns(
    client: &Client,
    time: Option<ExpiryTime>,
) -> Result<Option<u64>, CallError> {
    let is_relative = matches!(time, Some(ExpiryTime::In(_)));
    let now_ns = if is_relative { client.who_am_i().await?.now } else { 0 };
    Ok(time.map(|time| time.resolve(Timestamp::from_nanos(now_ns.unsigned_abs())).nanos()))
}

/// Formats the time left, such as `in 3 days`. It is empty if the secret does not expire.
pub(super) fn table_cell(expiry: Option<v1::Expiry>, now: i64) -> String {
    match expiry.unwrap_or_default().expires_at {
        0 => String::new(),
        expires_at if expires_at <= now => {
            format!("expired {}", human::age(now, expires_at).to_lowercase())
        }
        expires_at => {
            format!("in {}", human::duration(expires_at.saturating_sub(now)).to_lowercase())
        }
    }
}

pub(super) fn add_json(object: &mut Value, expiry: Option<v1::Expiry>) {
    let Some(expiry) = expiry else { return };
    let time = |timestamp| (timestamp > 0).then(|| human::rfc3339_seconds(timestamp));
    object["Expiry"] = json!({
        "ExpiresAt": time(expiry.expires_at),
        "WarnAt": time(expiry.warn_at),
        "Date": time(expiry.date),
        "MaxAge": setting(expiry.max_age_secs),
        "WarnBefore": setting(expiry.warn_secs),
    });
}

pub(super) fn pretty_lines(expiry: Option<v1::Expiry>) -> String {
    let expiry = expiry.unwrap_or_default();
    let time = |timestamp| (timestamp > 0).then(|| human::pretty_time(timestamp));
    let lines = [
        ("Expires at:", time(expiry.expires_at)),
        ("Warning from:", time(expiry.warn_at)),
        ("Maximum age:", setting(expiry.max_age_secs)),
    ];
    lines.into_iter().filter_map(|(label, text)| Some(format!("{label:<19}{}\n", text?))).collect()
}

fn setting(secs: u32) -> Option<String> {
    (secs > 0).then(|| format_duration(secs.into()))
}
