//! Reads request bodies within size and time limits, and parses them as JSON.

use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use serde_json::Value;
use tokio::time::timeout;

use crate::http_error::HttpError;

/// The maximum size of a request body. The gRPC API has the same limit.
pub(crate) const BYTES_MAX: usize = 4 << 20;
/// The timeout for reading a body. It is long enough for the largest body on a local socket.
const DEADLINE: Duration = Duration::from_mins(1);
/// The maximum number of JSON values in a body. The largest valid service has far fewer.
const VALUES_MAX: usize = 100_000;

/// Reads the whole body, up to the size limit.
pub(crate) async fn read_all(body: hyper::body::Incoming) -> Result<Bytes, HttpError> {
    let collected = timeout(DEADLINE, Limited::new(body, BYTES_MAX).collect()).await;
    let collected = collected.map_err(|_| {
        HttpError::new(StatusCode::REQUEST_TIMEOUT, "timed out reading the request body")
    })?;
    let bytes = collected.map_err(|_| {
        let text = format!("the request body is incomplete or exceeds {BYTES_MAX} bytes");
        HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    })?;
    Ok(bytes.to_bytes())
}

/// Returns an upper bound on the number of values in a JSON text. A parsed value can take about 30
/// times as much memory as its text.
fn estimate_value_count(text: &[u8]) -> usize {
    let mut count = 1_usize;
    let mut in_string = false;
    let mut is_escaped = false;
    for byte in text {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = in_string,
            b'"' => in_string = !in_string,
            b',' | b'[' | b'{' if !in_string => count = count.saturating_add(1),
            _ => {}
        }
    }
    count
}

/// Parses the body as a single JSON value. An empty body becomes `null`.
pub(crate) fn parse_json(head: &Parts, bytes: &[u8]) -> Result<Value, HttpError> {
    if bytes.is_empty() {
        return Ok(Value::Null);
    }

    if let Some(header) = head.headers.get(CONTENT_TYPE) {
        let content_type = header.to_str().unwrap_or("?");
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        if !media_type.eq_ignore_ascii_case("application/json") {
            return Err(HttpError::bad_request(format!(
                "unsupported Content-Type header ({content_type}): must be 'application/json'"
            )));
        }
    }

    if estimate_value_count(bytes) > VALUES_MAX {
        return Err(HttpError::bad_request(format!("invalid JSON: more than {VALUES_MAX} values")));
    }

    // Parser errors give a position but never quote the input, so they are safe to return. Docker
    // has a message of its own for trailing data, which `serde_json` reveals only in its text.
    serde_json::from_slice(bytes).map_err(|error| match error.to_string() {
        text if text.starts_with("trailing characters") => {
            HttpError::bad_request("unexpected content after JSON")
        }
        text => HttpError::bad_request(format!("invalid JSON: {text}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_counted_without_parsing() {
        for (text, expected) in
            [("", 1), (r#"{"a":1,"b":[2,3]}"#, 5), (r#"{"a":",,[{\",","b":"\\"}"#, 3)]
        {
            assert_eq!(estimate_value_count(text.as_bytes()), expected, "{text}");
        }
    }
}
