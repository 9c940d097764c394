//! A secret's expiry in requests, and in the output of `ls` and `inspect`.

use coffer_core::secret::expiry::ExpiryTime;
use coffer_core::time::{Timestamp, format_duration};
use coffer_proto::v1;
use serde_json::{Value, json};

use crate::args::expiry::ExpiryArgs;
use crate::{clock, human};

/// Returns the change that the flags ask for, if any.
pub(super) fn change(args: ExpiryArgs) -> Option<v1::ExpiryChange> {
    let change = v1::ExpiryChange {
        date: args.expires.map(date_ns),
        max_age_secs: args.max_age,
        warn_secs: args.warn_before,
    };
    (change != v1::ExpiryChange::default()).then_some(change)
}

pub(super) fn date_ns(time: ExpiryTime) -> u64 {
    time.resolve(Timestamp::from_nanos(clock::now_ns().try_into().unwrap_or(0))).nanos()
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
