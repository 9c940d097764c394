//! HTTPS requests to issuers, and query-string helpers.

use coffer_pki::jwt::quoted;
use coffer_pki::url::HttpsUrl;
use hyper::header::{HOST, USER_AGENT};
use hyper::http::request::Builder;
use serde_json::Value;
use tokio_rustls::TlsConnector;

use crate::http::{self, HttpResponse};
use crate::tls;

/// An error from a request to an issuer. It includes only the host, since the URL's query may
/// contain a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot log in through {host}: {reason}")]
pub(super) struct WebError {
    host: String,
    reason: String,
}

impl WebError {
    fn at(url: &HttpsUrl, reason: impl std::fmt::Display) -> Self {
        Self { host: url.authority().to_owned(), reason: reason.to_string() }
    }
}

/// Sends a request, treating any unsuccessful status as an error.
pub(super) async fn send(
    url: &HttpsUrl,
    tls: &TlsConnector,
    request: Builder,
    body: String,
) -> Result<HttpResponse, WebError> {
    let request =
        request.uri(url.target()).header(HOST, url.authority()).header(USER_AGENT, http::AGENT);
    let request = request.body(body).map_err(|error| WebError::at(url, error))?;
    let connecting = tls::connect(tls, url.host(), url.port());
    let response = Box::pin(http::send(connecting, request)).await;
    let response = response.map_err(|error| WebError::at(url, error))?;
    if response.status.is_success() {
        return Ok(response);
    }
    let details = ["error", "error_description"].map(|name| field(url, &response, name));
    let details: Vec<_> = details.iter().flatten().map(|text| quoted(text)).collect();
    let reason = format!("the server returned {} {}", response.status, details.join(" "));
    Err(WebError::at(url, reason.trim_end()))
}

/// Returns a string field from a JSON response.
pub(super) fn field(
    url: &HttpsUrl,
    response: &HttpResponse,
    name: &str,
) -> Result<String, WebError> {
    let mut body: Value = serde_json::from_str(response.text()).unwrap_or_default();
    match body.get_mut(name).map(Value::take) {
        Some(Value::String(text)) => Ok(text),
        _ => Err(WebError::at(url, format_args!("the response has no '{name}'"))),
    }
}

/// Appends parameters to a URL's query string.
pub(super) fn with_query(url: &str, query: &str) -> String {
    format!("{url}{}{query}", if url.contains('?') { '&' } else { '?' })
}

/// Returns the decoded value of a query parameter.
pub(super) fn form_field(query: &str, name: &str) -> Option<String> {
    let value = query.split('&').find_map(|field| field.strip_prefix(name)?.strip_prefix('='))?;
    coffer_pki::url::percent_decoded(&value.replace('+', " "))
}
