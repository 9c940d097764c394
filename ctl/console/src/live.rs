//! Event streams that keep open pages up to date.

use axum::response::{IntoResponse, Response};
use futures_util::Stream;

use crate::cluster::Cluster;
use crate::error::ConsoleError;

/// Streams the state of the connection, and rendered fragments. Each top-level element of a
/// fragment replaces the page's element with the same ID. If the fragments end or fail, the page is
/// marked as stale and the browser reconnects.
pub(crate) fn respond(
    _cluster: &Cluster,
    _fragments: impl Stream<Item = Result<String, ConsoleError>> + Send + 'static,
) -> Response {
    ().into_response()
}
