//! Routes requests to their handlers.

use std::sync::Arc;

use coffer_core::number::saturate;
use coffer_pki::url::percent_decoded;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use hyper::{Request, Response, StatusCode};
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::http_error::HttpError;
use crate::query::Query;
use crate::response::{self, Body, HttpResult};
use crate::secrets::{self, Class};
use crate::version::Versions;
use crate::{
    Backend, body, credentials, events, info, logs, networks, nodes, services, swarm, tasks,
};

pub(crate) type Incoming = Request<hyper::body::Incoming>;

/// The path prefixes that are forwarded to the engine. Any other unknown path returns 404.
const ENGINE_PATHS: &[&str] = &[
    "auth",
    "build",
    "commit",
    "containers",
    "distribution",
    "exec",
    "grpc",
    "images",
    "plugins",
    "session",
    "system",
    "volumes",
];

pub(crate) async fn handle(backend: &Backend, request: Incoming) -> Response<Body> {
    if request.uri().path().starts_with("/v1/") {
        return (backend.vault)(request).await.map(|body| body.map_err(Into::into).boxed_unsync());
    }
    let response = dispatch(backend, request)
        .await
        .and_then(|response| response::charge_quota(backend, response));
    let mut response = response.unwrap_or_else(|error| response::error_response(&error));

    let engine = backend.engine.as_ref();
    let versions = engine.map_or(Versions::SUPPORTED, |engine| engine.known_versions());
    response::add_server_headers(&mut response, versions);
    response
}

/// Splits a version prefix such as `v1.41` off a path. Defaults to the newest version.
fn split_version_prefix<'a>(segments: &'a [&'a str]) -> Result<(u32, &'a [&'a str]), HttpError> {
    let version = segments.first().and_then(|first| first.strip_prefix("v1.")?.parse().ok());
    let Some(version) = version else { return Ok((Versions::SUPPORTED.newest, segments)) };
    Versions::SUPPORTED.require(version)?;
    Ok((version, segments.get(1..).unwrap_or_default()))
}

/// Passes a request to the engine, or to the handler for its method and path.
async fn dispatch(backend: &Backend, request: Incoming) -> HttpResult {
    let uri = request.uri().clone();
    let segments: Vec<&str> = uri.path().trim_start_matches('/').split('/').collect();
    let (version, encoded) = split_version_prefix(&segments)?;
    let decoded: Option<Vec<_>> = encoded.iter().map(|segment| percent_decoded(segment)).collect();
    let path = decoded.ok_or_else(|| HttpError::bad_request("invalid path"))?;
    let route: Vec<&str> = path.iter().map(String::as_str).collect();

    if route.first().is_some_and(|first| ENGINE_PATHS.contains(first)) {
        let engine = backend.engine.as_ref().ok_or_else(HttpError::no_engine)?;
        return engine.forward(request).await;
    }

    let query = Query::parse(uri.query().unwrap_or_default())?;
    // The body's quota stays reserved until the request has been handled.
    let permit = reserve_body(backend, &request)?;

    // The handlers are boxed, so that they do not enlarge the future of every request.
    let method = request.method().clone();
    match (method.as_str(), route.as_slice()) {
        (_, ["networks", rest @ ..]) => {
            let handler = Box::pin(networks::handle(backend, rest, &query, request));
            response::list_within_quota(backend, handler).await
        }
        ("GET" | "HEAD", ["events"]) => Box::pin(events::follow(backend, &query, request)).await,
        // Inspecting a task counts as a list, because it fetches all tasks.
        (
            "GET" | "HEAD",
            ["services" | "tasks" | "secrets" | "configs" | "nodes"] | ["tasks", _],
        ) => {
            let handler = Box::pin(route_read(backend, &route, &query, version));
            response::list_within_quota(backend, handler).await
        }
        ("GET" | "HEAD", _) => Box::pin(route_read(backend, &route, &query, version)).await,
        _ => run_change(backend, request, path, query, version, permit).await,
    }
}

/// Reads a request that changes something, and handles it to completion even if the client
/// disconnects. The `permit` for its body is held until then.
async fn run_change(
    backend: &Backend,
    request: Incoming,
    path: Vec<String>,
    query: Query,
    version: u32,
    permit: OwnedSemaphorePermit,
) -> HttpResult {
    let (head, body) = request.into_parts();
    let body = match head.method.as_str() {
        "POST" => body::parse_json(&head, &body::read_all(body).await?)?,
        _ => Value::Null,
    };
    let registry_auth = credentials::from_headers(&head.headers)?;

    let task_backend = backend.clone();
    let (sender, receiver) = oneshot::channel();
    (backend.protect)(Box::pin(async move {
        let _permit = permit;
        let names: Vec<&str> = path.iter().map(String::as_str).collect();
        let route = (head.method.as_str(), names.as_slice());
        let handler = route_write(&task_backend, route, &query, &body, registry_auth, version);
        // The client may have disconnected.
        sender.send(handler.await).ok();
    }))
    .await;
    receiver.await.expect("a completed change always sends its response")
}

/// Reserves quota for the largest body that a request may have.
fn reserve_body(backend: &Backend, request: &Incoming) -> Result<OwnedSemaphorePermit, HttpError> {
    let bytes = request.body().size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
    let bytes = bytes.unwrap_or(usize::MAX).min(body::BYTES_MAX);
    let kib = saturate::<u32>(bytes.div_ceil(1 << 10));
    let permit = Arc::clone(&backend.quota).try_acquire_many_owned(kib);
    permit.map_err(|_| response::too_many_requests())
}

fn not_found() -> HttpError {
    HttpError::new(StatusCode::NOT_FOUND, "page not found")
}

/// Routes read-only requests. `version` is the minor API version, such as 41 for `v1.41`.
async fn route_read(backend: &Backend, path: &[&str], query: &Query, version: u32) -> HttpResult {
    match path {
        ["_ping"] => Ok(info::ping(backend).await),
        ["version"] => info::version(backend).await,
        ["info"] => info::info(backend).await,
        ["swarm"] => swarm::inspect(backend).await,
        ["swarm", "unlockkey"] => swarm::unlock_key(backend).await,
        ["nodes"] => nodes::list(backend, query).await,
        ["nodes", node] => nodes::inspect(backend, node).await,
        ["services"] => services::list(backend, query).await,
        ["services", service] => services::inspect(backend, service).await,
        ["services", service, "logs"] => logs::service_logs(backend, service, query, version).await,
        ["tasks"] => tasks::list(backend, query).await,
        ["tasks", task] => tasks::inspect(backend, task).await,
        ["tasks", task, "logs"] => logs::task_logs(backend, task, query, version).await,
        ["secrets"] => secrets::list(backend, Class::Secret, query).await,
        ["secrets", secret] => secrets::inspect(backend, Class::Secret, secret).await,
        ["configs"] => secrets::list(backend, Class::Config, query).await,
        ["configs", config] => secrets::inspect(backend, Class::Config, config).await,
        _ => Err(not_found()),
    }
}

/// Routes requests that change something. `route` is the method and the path, and `version` is the
/// minor API version. `registry_auth` holds the registry credentials from the headers.
async fn route_write(
    backend: &Backend,
    route: (&str, &[&str]),
    query: &Query,
    body: &Value,
    registry_auth: Option<Vec<u8>>,
    version: u32,
) -> HttpResult {
    match route {
        ("POST", ["swarm", "init"]) => swarm::init(backend, body).await,
        ("POST", ["swarm", "join"]) => swarm::join(backend, body).await,
        ("POST", ["swarm", "leave"]) => swarm::leave(backend, query).await,
        ("POST", ["swarm", "update"]) => swarm::update(backend, query, body).await,
        ("POST", ["swarm", "unlock"]) => swarm::unlock(backend, body).await,
        ("POST", ["nodes", node, "update"]) => nodes::update(backend, node, query, body).await,
        ("DELETE", ["nodes", node]) => nodes::remove(backend, node, query).await,
        ("POST", ["services", "create"]) => services::create(backend, body, registry_auth).await,
        ("POST", ["services", service, "update"]) => {
            Box::pin(services::update(backend, service, query, body, registry_auth)).await
        }
        ("DELETE", ["services", service]) => services::remove(backend, service).await,
        (method, [collection @ ("secrets" | "configs"), rest @ ..]) => {
            let class = if *collection == "secrets" { Class::Secret } else { Class::Config };
            match (method, rest) {
                ("POST", ["create"]) => secrets::create(backend, class, body, version).await,
                ("POST", [name, "update"]) => {
                    secrets::update(backend, class, name, query, body).await
                }
                ("DELETE", [name]) => secrets::remove(backend, class, name).await,
                _ => Err(not_found()),
            }
        }
        _ => Err(not_found()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_version_defaults_to_the_newest() {
        let split_version = |path: &str| {
            let segments: Vec<&str> = path.split('/').collect();
            split_version_prefix(&segments).map(|(version, rest)| (version, rest.join("/")))
        };
        assert_eq!(split_version("v1.24/secrets"), Ok((24, "secrets".to_owned())));
        assert_eq!(split_version("secrets/v1.24"), Ok((51, "secrets/v1.24".to_owned())));
        assert_eq!(
            split_version("v1.99/secrets").unwrap_err().message,
            "client version 1.99 is too new. Maximum supported API version is 1.51"
        );
        assert!(
            split_version("v1.10/x")
                .unwrap_err()
                .message
                .starts_with("client version 1.10 is too old.")
        );
    }
}
