//! The body of a request: read whole within bounds, and as JSON.

use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use serde_json::Value;
use tokio::time::timeout;

use crate::refused::Refused;

/// As for every call.
pub(crate) const BYTES_MAX: usize = 4 << 20;
/// For a body of that size over a socket of this machine.
const DEADLINE: Duration = Duration::from_mins(1);
/// A service with all that it may have, and room to spare.
const VALUES_MAX: usize = 100_000;

/// All of it, up to a bound.
pub(crate) async fn all(body: hyper::body::Incoming) -> Result<Bytes, Refused> {
    let all = timeout(DEADLINE, Limited::new(body, BYTES_MAX).collect()).await;
    let all =
        all.map_err(|_| Refused::new(StatusCode::REQUEST_TIMEOUT, "the request did not end"))?;
    let bytes = all.map_err(|_| {
        let text = format!("the request was cut off, or is larger than {BYTES_MAX} bytes");
        Refused::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    })?;
    Ok(bytes.to_bytes())
}

/// How many values a JSON text has at most: each takes some thirty times its bytes, once it is read.
fn values_in(text: &[u8]) -> usize {
    let (mut count, mut is_text, mut is_escaped) = (1_usize, false, false);
    for byte in text {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = is_text,
            b'"' => is_text = !is_text,
            b',' | b'[' | b'{' if !is_text => count = count.saturating_add(1),
            _ => {}
        }
    }
    count
}

/// One JSON value, or none.
pub(crate) fn json(head: &Parts, bytes: &[u8]) -> Result<Value, Refused> {
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    let kind = head.headers.get(CONTENT_TYPE).map(|kind| kind.to_str().unwrap_or("?"));
    let is_json = |kind: &&str| {
        let kind = kind.split(';').next().unwrap_or_default();
        kind.trim().eq_ignore_ascii_case("application/json")
    };
    if let Some(kind) = kind.filter(|kind| !is_json(kind)) {
        return Err(Refused::bad(format!(
            "unsupported Content-Type header ({kind}): must be 'application/json'"
        )));
    }
    if values_in(bytes) > VALUES_MAX {
        return Err(Refused::bad(format!("invalid JSON: more than {VALUES_MAX} values")));
    }
    // What the parser says of a place never quotes what stands there.
    serde_json::from_slice(bytes).map_err(|error| match error.to_string() {
        text if text.starts_with("trailing characters") => {
            Refused::bad("unexpected content after JSON")
        }
        text => Refused::bad(format!("invalid JSON: {text}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_counted_before_they_are_read() {
        for (text, expected) in
            [("", 1), (r#"{"a":1,"b":[2,3]}"#, 5), (r#"{"a":",,[{\",","b":"\\"}"#, 3)]
        {
            assert_eq!(values_in(text.as_bytes()), expected, "{text}");
        }
    }
}
