//! Successful responses, and the envelope that Vault puts around most of them.

use std::hash::{BuildHasher as _, RandomState};

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use serde::Serialize;

/// Vault's response envelope. Strict clients need every field, and `()` is written as `null`.
#[derive(Serialize)]
pub(crate) struct Envelope<D, A> {
    request_id: String,
    lease_id: &'static str,
    renewable: bool,
    lease_duration: u32,
    data: D,
    wrap_info: (),
    warnings: Option<Vec<String>>,
    auth: A,
}

impl<D: Serialize> Envelope<D, ()> {
    pub(crate) fn data(data: D) -> Self {
        Self::new(data, ())
    }
}

impl<A: Serialize> Envelope<(), A> {
    pub(crate) fn auth(auth: A) -> Self {
        Self::new((), auth)
    }
}

impl<D: Serialize, A: Serialize> Envelope<D, A> {
    fn new(data: D, auth: A) -> Self {
        // The ID only has to differ between responses. It need not be unpredictable.
        let hasher = RandomState::new();
        Self {
            request_id: uuid(hasher.hash_one(0), hasher.hash_one(1)),
            lease_id: "",
            renewable: false,
            lease_duration: 0,
            data,
            wrap_info: (),
            warnings: None,
            auth,
        }
    }

    pub(crate) fn with_lease(self, secs: u32) -> Self {
        Self { lease_duration: secs, ..self }
    }

    pub(crate) fn with_warning(mut self, warning: Option<String>) -> Self {
        if let Some(warning) = warning {
            self.warnings.get_or_insert_default().push(warning);
        }
        self
    }

    /// Responds with status 200.
    pub(crate) fn ok(&self) -> Response {
        json(StatusCode::OK, self)
    }
}

/// Responds with an envelope that repeats the fields of `data` at the top level, as parts of `sys/`
/// do for older clients.
pub(crate) fn mirrored_response(data: &impl Serialize) -> Response {
    let mut merged = serde_json::Map::new();
    // The envelope comes last, so that its fields win if a name is in both.
    for part in [serde_json::to_value(data), serde_json::to_value(Envelope::data(data))] {
        if let Ok(serde_json::Value::Object(fields)) = part {
            merged.extend(fields);
        }
    }
    json(StatusCode::OK, &merged)
}

pub(crate) fn no_content() -> Response {
    StatusCode::NO_CONTENT.into_response()
}

pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Response {
    // Most responses fit, which saves copying and wiping several smaller buffers.
    let mut text = Vec::with_capacity(2 << 10);
    serde_json::to_writer(&mut text, value).expect("every response type can be written as JSON");
    text.push(b'\n');
    // hvac discards error messages if the type has a charset.
    let headers = [(CONTENT_TYPE, HeaderValue::from_static("application/json"))];
    (status, headers, Body::from(text)).into_response()
}

/// Formats 128 bits as a UUID.
pub(crate) fn uuid(high: u64, low: u64) -> String {
    let mut text = format!("{high:016x}{low:016x}");
    for position in [20, 16, 12, 8] {
        text.insert(position, '-');
    }
    text
}
