//! The JSON messages that the webhook sends. `docs/how-to/webhook.md` describes them.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};
use serde_json::{Value, json};

use crate::access::RequestedGrant;
use crate::id::{ClusterId, ObjectId};
use crate::time::{Timestamp, format_duration};

/// The maximum length of a message's text before it is escaped. Chat services reject long messages.
const TEXT_BYTES_MAX: usize = 2_000;

/// A message. Its ID is a digest of its body, so every attempt and every leader uses the same one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    id: Arc<str>,
    body: Arc<str>,
}

impl Message {
    /// Wraps a stored body.
    pub fn from_body(body: &str) -> Self {
        Self { id: format!("msg_{}", digest([body])).into(), body: body.into() }
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    pub fn body(&self) -> &str {
        &self.body
    }

    /// Creates the message of `coffer webhook test`.
    pub fn test(cluster: ClusterId, time: Timestamp) -> Self {
        Self::new(cluster, time, "test", "This is a test of the webhook.", &json!({}))
    }

    pub(crate) fn access_requested(
        cluster: ClusterId,
        time: Timestamp,
        id: ObjectId,
        requested: &RequestedGrant,
    ) -> Self {
        let RequestedGrant { identity, role, names, duration_secs, reason } = requested;
        let duration = format_duration(*duration_secs);
        let reason = reason.as_str();
        let text = format!(
            "{identity} requests the {role} role over '{names}' for {duration}\nReason: {reason}\nTo approve it: coffer access approve {id}"
        );
        let data = json!({
            "request": id.as_str(),
            "identity": identity.as_str(),
            "role": role.to_string(),
            "names": names.as_str(),
            "duration_seconds": duration_secs,
            "reason": reason,
        });
        Self::new(cluster, time, "access.requested", &text, &data)
    }

    pub(crate) fn rotation_failed(
        cluster: ClusterId,
        time: Timestamp,
        secret: &str,
        reason: &str,
    ) -> Self {
        let text = format!("Secret {secret} could not be rotated: {}", one_line(reason));
        let data = json!({ "secret": secret, "reason": one_line(reason) });
        Self::new(cluster, time, "rotation.failed", &text, &data)
    }

    pub(super) fn new(
        cluster: ClusterId,
        time: Timestamp,
        kind: &str,
        text: &str,
        data: &Value,
    ) -> Self {
        let cluster = cluster.to_string();
        let body = json!({
            "type": kind,
            "timestamp": time.to_string(),
            "cluster": cluster,
            "text": format!("[Coffer {cluster:.8}] {}", escape_markup(truncate_text(text))),
            "mrkdwn": false,
            "data": data,
        });
        Self::from_body(&body.to_string())
    }
}

/// Returns a 128-bit digest of the lines, in hexadecimal.
pub(super) fn digest<'a>(lines: impl IntoIterator<Item = &'a str>) -> String {
    let mut context = Context::new(&SHA256);
    for line in lines {
        context.update(line.as_bytes());
        context.update(b"\n");
    }
    format!("{:.32}", HEXLOWER.encode(context.finish().as_ref()))
}

/// Truncates text and removes its line breaks, so that it cannot imitate another message.
pub(super) fn one_line(text: &str) -> String {
    truncate_text(text).replace(char::is_control, " ")
}

fn truncate_text(text: &str) -> &str {
    text.split_at(text.floor_char_boundary(TEXT_BYTES_MAX)).0
}

/// Keeps a team's text from mentioning people or disguising a link. Slack uses angle brackets for
/// both, and services that imitate it use `@name` and Markdown.
fn escape_markup(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        match c {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '@' if !escaped.ends_with(char::is_alphanumeric) => escaped.push_str("@\u{200b}"),
            '(' if escaped.ends_with(']') => escaped.push_str(" ("),
            _ => escaped.push(c),
        }
    }
    escaped
}
