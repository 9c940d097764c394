//! Small pieces of HTML and text that many screens use.

use std::fmt::Display;

use askama::Template;
use askama::filters::HtmlSafe;
use coffer_core::number::saturate;
use coffer_core::time::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

pub(crate) const NS_PER_SEC: i64 = 1_000_000_000;

/// Returns a relative URL. Empty parameters are left out.
pub(crate) fn url(path: &str, parameters: &[(&str, &str)]) -> String {
    let present = parameters.iter().filter(|(_, value)| !value.is_empty());
    let pairs: Vec<_> = present.map(|(key, value)| format!("{key}={}", encode(value))).collect();
    if pairs.is_empty() { path.to_owned() } else { format!("{path}?{}", pairs.join("&")) }
}

/// Encodes the value of a query parameter.
pub(crate) fn encode(value: &str) -> impl Display {
    const ENCODED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'/');
    utf8_percent_encode(value, ENCODED)
}

/// Formats a number with thousands separators.
pub(crate) fn number(value: u64) -> String {
    if value < 1_000 {
        value.to_string()
    } else {
        format!("{},{:03}", number(value / 1_000), value % 1_000)
    }
}

/// Formats a count, such as `1 task` or `1,200 tasks`.
pub(crate) fn count(value: u64, noun: &str) -> String {
    format!("{} {noun}{}", number(value), if value == 1 { "" } else { "s" })
}

/// Formats the length of a list as `count` does.
pub(crate) fn count_of<T>(items: &[T], noun: &str) -> String {
    count(saturate::<u64>(items.len()), noun)
}

/// Formats an approximate duration, such as `3 days`.
pub(crate) fn duration(secs: u64) -> String {
    let units = [(31_536_000, "year"), (86_400, "day"), (3_600, "hour"), (60, "minute")];
    let is_suitable = |(size, _): &(u64, &str)| secs == *size || secs >= 2 * size;
    let (size, unit) = units.into_iter().find(is_suitable).unwrap_or((1, "second"));
    count(secs.saturating_add(size / 2) / size, unit)
}

/// A time relative to now. The script keeps its text up to date.
#[derive(Clone, Template)]
#[template(
    ext = "html",
    source = r#"<time datetime="{{ exact }}" title="{{ exact }}" data-relative>{{ text }}</time>"#
)]
pub(crate) struct Moment {
    exact: String,
    text: String,
}

impl HtmlSafe for Moment {}

impl Moment {
    /// Takes two Unix times in nanoseconds.
    pub(crate) fn new(now: i64, time: i64) -> Self {
        let text = match time.saturating_sub(now) / NS_PER_SEC {
            -9..=0 => "just now".to_owned(),
            secs @ ..0 => format!("{} ago", duration(secs.unsigned_abs())),
            secs => format!("in {}", duration(secs.unsigned_abs())),
        };
        Self { exact: Timestamp::from_nanos(u64::try_from(time).unwrap_or(0)).to_second(), text }
    }
}

/// The color of a status. It is never the only signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    Good,
    Info,
    Warn,
    Bad,
}

impl Tone {
    pub(crate) fn class(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Good => "good",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Bad => "bad",
        }
    }

    pub(crate) fn badge(self, text: impl Into<String>) -> Badge {
        Badge { tone: self, text: text.into() }
    }
}

#[derive(Clone, Template)]
#[template(ext = "html", source = r#"<span class="badge {{ tone.class() }}">{{ text }}</span>"#)]
pub(crate) struct Badge {
    tone: Tone,
    text: String,
}

impl HtmlSafe for Badge {}
