//! Builds JSON, text and streaming responses with the headers that Docker clients expect.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use coffer_core::number::saturate;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body as _, Bytes, Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, SERVER};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt as _};

use crate::Backend;
use crate::http_error::HttpError;
use crate::version::Versions;

/// The header that tells clients which API version to use.
const API_VERSION: HeaderName = HeaderName::from_static("api-version");

pub(crate) type Body = UnsyncBoxBody<Bytes, Box<dyn Error + Send + Sync>>;
pub(crate) type HttpResult = Result<Response<Body>, HttpError>;

pub(crate) fn full_body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

pub(crate) fn too_many_requests() -> HttpError {
    let text = "too many large requests in progress: wait for some of them to finish";
    HttpError::new(StatusCode::TOO_MANY_REQUESTS, text)
}

/// The size of each chunk sent to a client.
const CHUNK_BYTES: usize = 64 << 10;

/// Charges a response to the caller's memory quota until the client has read nearly all of it.
/// Streams are exempt, because they are generated on demand.
pub(crate) fn charge_quota(backend: &Backend, response: Response<Body>) -> HttpResult {
    let Some(bytes) = response.body().size_hint().exact() else { return Ok(response) };
    let kib = saturate::<u32>(bytes.div_ceil(1 << 10));
    let permit =
        Arc::clone(&backend.quota).try_acquire_many_owned(kib).map_err(|_| too_many_requests())?;
    Ok(with_permit(response, permit))
}

fn with_permit(response: Response<Body>, permit: OwnedSemaphorePermit) -> Response<Body> {
    response.map(|body| ChunkedBody { body, rest: Bytes::new(), _reserved: permit }.boxed_unsync())
}

/// The memory reserved for one list request, in KiB. It covers a page, its JSON, and data kept from
/// earlier pages.
const LIST_KIB: u32 = 16 << 10;
/// How long a list request waits for the caller's other list requests.
const LIST_QUOTA_TIMEOUT: Duration = Duration::from_secs(20);

/// Builds a list response once the caller's quota allows it, and holds the reservation until the
/// response is sent.
pub(crate) async fn list_within_quota(
    backend: &Backend,
    list: impl Future<Output = HttpResult>,
) -> HttpResult {
    let (response, permit) = with_list_quota(backend, list).await?;
    Ok(with_permit(response, permit))
}

/// Runs `work` after reserving one list's worth of the caller's quota.
pub(crate) async fn with_list_quota<T>(
    backend: &Backend,
    work: impl Future<Output = Result<T, HttpError>>,
) -> Result<(T, OwnedSemaphorePermit), HttpError> {
    let permit =
        timeout(LIST_QUOTA_TIMEOUT, Arc::clone(&backend.lists).acquire_many_owned(LIST_KIB)).await;
    let permit = permit.ok().and_then(Result::ok).ok_or_else(too_many_requests)?;
    Ok((work.await?, permit))
}

/// A response body that is sent in chunks. The server only asks for the next chunk when the
/// previous one has almost been sent.
struct ChunkedBody {
    body: Body,
    rest: Bytes,
    _reserved: OwnedSemaphorePermit,
}

impl hyper::body::Body for ChunkedBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(frame) => return Poll::Ready(Some(Ok(frame))),
                },
                other => return Poll::Ready(other),
            }
        }
        let length = self.rest.len().min(CHUNK_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = saturate::<u64>(self.rest.len());
        let body = self.body.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(body.lower().saturating_add(rest));
        if let Some(upper) = body.upper() {
            hint.set_upper(upper.saturating_add(rest));
        }
        hint
    }
}

/// Builds a response with the given status and content type.
pub(crate) fn build_response(
    status: StatusCode,
    content_type: &'static str,
    body: Body,
) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Builds a JSON response. It ends with a newline, like the output of Go's JSON encoder.
pub(crate) fn json_response(status: StatusCode, value: &Value) -> Response<Body> {
    let mut text = value.to_string();
    text.push('\n');
    build_response(status, "application/json", full_body(text))
}

#[expect(clippy::unnecessary_wraps, reason = "handlers return this value directly")]
pub(crate) fn ok(value: &Value) -> HttpResult {
    Ok(json_response(StatusCode::OK, value))
}

#[expect(clippy::unnecessary_wraps, reason = "handlers return this value directly")]
pub(crate) fn created(value: &Value) -> HttpResult {
    Ok(json_response(StatusCode::CREATED, value))
}

/// Streams a JSON array, which may be too large to hold in memory. Each part is the JSON text of
/// some of its elements.
#[expect(clippy::unnecessary_wraps, reason = "handlers return this value directly")]
pub(crate) fn list(
    parts: impl Stream<Item = Result<Vec<u8>, HttpError>> + Send + 'static,
) -> HttpResult {
    let mut is_first = true;
    let elements = parts.map(move |part| {
        let mut text = part.map_err(|error| error.message)?;
        if !text.is_empty() && !std::mem::take(&mut is_first) {
            text.insert(0, b',');
        }
        Ok(Frame::data(Bytes::from(text)))
    });
    let literal = |text: &'static str| {
        tokio_stream::once(Ok(Frame::data(Bytes::from_static(text.as_bytes()))))
    };
    let frames = literal("[").chain(elements).chain(literal("]\n"));
    Ok(build_response(StatusCode::OK, "application/json", StreamBody::new(frames).boxed_unsync()))
}

/// Returns a response with an empty body.
#[expect(clippy::unnecessary_wraps, reason = "handlers return this value directly")]
pub(crate) fn empty_response(status: StatusCode) -> HttpResult {
    let mut response = Response::new(full_body(Bytes::new()));
    *response.status_mut() = status;
    Ok(response)
}

pub(crate) fn error_response(error: &HttpError) -> Response<Body> {
    json_response(error.status, &json!({ "message": error.message }))
}

/// Adds the server headers that every response carries. A response from the engine keeps its own
/// API version.
pub(crate) fn add_server_headers(response: &mut Response<Body>, versions: Versions) {
    if let Ok(newest) = HeaderValue::from_str(&format!("1.{}", versions.newest)) {
        response.headers_mut().entry(API_VERSION).or_insert(newest);
    }

    let product = concat!("Coffer/", env!("CARGO_PKG_VERSION"), " (linux)");
    let server_headers = [
        (HeaderName::from_static("docker-experimental"), HeaderValue::from_static("false")),
        (HeaderName::from_static("ostype"), HeaderValue::from_static("linux")),
        (SERVER, HeaderValue::from_static(product)),
    ];
    response.headers_mut().extend(server_headers);
}
