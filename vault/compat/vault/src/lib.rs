//! Serves the HTTP API of Vault and OpenBao at `/v1/` by translating it to `coffer.v1`.
//!
//! This crate keeps no state and makes no access decisions. The daemon authenticates each request
//! and supplies a channel that carries the caller's identity.

mod auth;
mod body;
mod capabilities;
mod envelope;
mod failure;
mod health;
mod kv;
mod mounts;
mod params;
mod pki;
mod request;
mod route;
#[cfg(test)]
mod tests;
mod times;
mod unsupported;

use std::convert::Infallible;

use axum::extract::Request;
use axum::http::header::CACHE_CONTROL;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use tonic::Status;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;
use zeroize::Zeroizing;

pub use auth::attach_token;
pub use body::BODY_BYTES_MAX;
use failure::Failure;
use request::ApiRequest;
use route::Route;

/// A gRPC service that makes calls on behalf of one client.
pub type Channel = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// Serves a request for a path below `/v1/`.
pub async fn respond(channel: Channel, request: Request) -> Response {
    disable_caching(dispatch(channel, request).await.unwrap_or_else(Failure::into_response))
}

/// Returns the response for a request that the daemon rejected.
pub fn error(status: &Status) -> Response {
    disable_caching(Failure::from(status.clone()).into_response())
}

/// Returns whether a path needs no token. The daemon must serve such a request anonymously.
pub fn is_public(path: &str) -> bool {
    route::decode(path).is_ok_and(|path| Route::of(&path).is_public())
}

/// Removes both token headers and returns the token.
///
/// A malformed credential is returned too, so that the request is rejected instead of being served
/// with the permissions of its connection.
pub fn take_token(headers: &mut HeaderMap) -> Option<Zeroizing<String>> {
    let [vault_header, authorization] = ["x-vault-token", "authorization"].map(|name| {
        let is_ambiguous =
            headers.get_all(name).iter().any(|value| Some(value) != headers.get(name));
        headers
            .remove(name)
            .map(|value| if is_ambiguous { HeaderValue::from_static("") } else { value })
    });
    let vault_header = vault_header.filter(|value| !value.is_empty() || authorization.is_none());
    let token = match &vault_header {
        Some(value) => value.to_str().unwrap_or_default(),
        None => match authorization.as_ref()?.to_str().unwrap_or_default().split_once(' ') {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token,
            _ => "",
        },
    };
    Some(Zeroizing::new(token.trim().to_owned()))
}

async fn dispatch(channel: Channel, request: Request) -> Result<Response, Failure> {
    let path = route::decode(request.uri().path())?;
    let route = Route::of(&path);
    let request = ApiRequest::read(channel, request, route.is_public()).await?;
    // The rare routes are boxed, so that they do not enlarge the future of every read and write.
    match route {
        Route::Auth | Route::Login => Box::pin(auth::serve(request, &path)).await,
        Route::Kv { mount, endpoint, key } => kv::serve(request, mount, endpoint, key).await,
        Route::Status(endpoint) => Box::pin(health::serve(request, endpoint)).await,
        Route::Sys(rest) => Box::pin(serve_sys(request, route::without_slash(rest))).await,
        Route::Sign(role) => Box::pin(pki::sign(request, role)).await,
        Route::Issue(role) => Box::pin(pki::issue(request, role)).await,
        Route::Revoke => Box::pin(pki::revoke(request)).await,
        Route::Authority(file) => Box::pin(pki::download(request, file)).await,
        Route::Unknown { mount, rest } => Box::pin(unsupported::serve(request, mount, rest)).await,
    }
}

async fn serve_sys(request: ApiRequest, path: &str) -> Result<Response, Failure> {
    if let Some(target) = path.strip_prefix("internal/ui/mounts/") {
        return mounts::preflight(request, target).await;
    }
    match route::split(path) {
        ("mounts", "") => Ok(envelope::mirrored_response(&mounts::list(request).await?)),
        ("mounts", rest) => mounts::serve(request, rest).await,
        ("internal", "ui/mounts") => mounts::overview(request).await,
        ("capabilities-self", "") => capabilities::serve(request).await,
        (endpoint, _) => Err(unsupported::sys_endpoint_error(endpoint)),
    }
}

fn disable_caching(mut response: Response) -> Response {
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
