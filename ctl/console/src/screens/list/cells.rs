//! The table cells that summarize a secret's labels, schedule and expiry.

use std::collections::BTreeMap;

use askama::Template;
use askama::filters::HtmlSafe;
use coffer_proto::v1::{self, RoundStep};

use crate::show::{Badge, Moment, Tone};

/// Limits that keep a row short. An object can have thousands of labels.
const TAGS_MAX: usize = 3;
const TAG_BYTES_MAX: usize = 48;

#[derive(Template)]
#[template(
    ext = "html",
    source = r#"{% for tag in tags %} <span class="tag">{{ tag }}</span>{% endfor %}"#
)]
pub(in crate::screens) struct Tags {
    tags: Vec<String>,
}

impl HtmlSafe for Tags {}

impl Tags {
    pub(super) fn new(labels: &BTreeMap<String, String>) -> Self {
        let to_tag = |(key, value): (&String, &String)| {
            let mut text = if value.is_empty() { key.clone() } else { format!("{key}={value}") };
            if text.len() > TAG_BYTES_MAX {
                text.replace_range(text.floor_char_boundary(TAG_BYTES_MAX).., "\u{2026}");
            }
            text
        };
        let rest = labels.len().saturating_sub(TAGS_MAX);
        let rest = (rest > 0).then(|| format!("+{rest} more"));
        Self { tags: labels.iter().take(TAGS_MAX).map(to_tag).chain(rest).collect() }
    }
}

/// A deadline, with a badge if it needs attention.
#[derive(Template)]
#[template(
    ext = "html",
    source = "{% if let Some(badge) = badge %}{{ badge }} {% endif %}\
              {% if let Some(at) = at %}{{ at }}{% endif %}"
)]
pub(in crate::screens) struct Due {
    badge: Option<Badge>,
    at: Option<Moment>,
}

impl HtmlSafe for Due {}

impl Due {
    pub(super) fn rotation(status: &v1::RotationStatus, now: i64) -> Self {
        let badge = match status.step() {
            _ if status.is_paused => Tone::Warn.badge("Paused"),
            _ if !status.problem.is_empty() => Tone::Bad.badge("Needs attention"),
            RoundStep::Halted => Tone::Bad.badge("Halted"),
            RoundStep::Idle if status.next_at <= now => Tone::Info.badge("Due"),
            RoundStep::Idle => {
                return Self { badge: None, at: Some(Moment::new(now, status.next_at)) };
            }
            _ => Tone::Info.badge("Rotating"),
        };
        Self { badge: Some(badge), at: None }
    }

    pub(super) fn expiry(expiry: v1::Expiry, now: i64) -> Option<Self> {
        let badge = match expiry.expires_at {
            0 => return None,
            expires_at if expires_at <= now => Some(Tone::Bad.badge("Expired")),
            _ => (expiry.warn_at <= now).then(|| Tone::Warn.badge("Soon")),
        };
        Some(Self { badge, at: Some(Moment::new(now, expiry.expires_at)) })
    }
}
