//! Builds responses with Consul's headers.

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use serde::Serialize;

/// Returns a JSON response with status 200.
pub(crate) fn json(value: &impl Serialize) -> Response {
    match serde_json::to_vec(value) {
        Ok(body) => build(StatusCode::OK, "application/json", body.into()),
        Err(_) => text(StatusCode::INTERNAL_SERVER_ERROR, "cannot encode the response"),
    }
}

/// Returns bytes that a browser must not interpret.
pub(crate) fn text(status: StatusCode, body: impl Into<Body>) -> Response {
    build(status, "text/plain; charset=utf-8", body.into())
}

/// Adds the headers of a read that can block. Clients would spin on an index of zero.
pub(crate) fn with_index_headers(index: u64, mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert("x-consul-index", index.max(1).into());
    headers.insert("x-consul-knownleader", HeaderValue::from_static("true"));
    headers.insert("x-consul-lastcontact", HeaderValue::from_static("0"));
    response
}

fn build(status: StatusCode, content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
