//! Fuzz targets for Vault's API. Requests go through the whole adapter, up to its first call.

use std::future::ready;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use axum::body::{Body, to_bytes};
use axum::http::Request;
use coffer_core::access::{Call, CallRule};
use tonic::Status;

/// A word in the corpus's bodies that no response may contain.
const SECRET: &str = "hunter2";
const WRITES: [(&str, &str); 10] = [
    ("POST", "secret/data/a"),
    ("PATCH", "secret/metadata/a"),
    ("POST", "secret/destroy/a"),
    ("POST", "secret/config"),
    ("POST", "sys/mounts/a"),
    ("POST", "pki/sign/a"),
    ("POST", "pki/revoke"),
    ("POST", "auth/a/login"),
    ("POST", "auth/token/create"),
    ("POST", "auth/token/renew-self"),
];

/// Fuzzes paths and query strings.
pub fn vault_path(data: &[u8]) {
    for method in ["GET", "LIST", "POST", "DELETE"] {
        send(method, data, br#"{"data":{},"versions":[1]}"#);
    }
}

/// Fuzzes bodies. An error must not quote them.
pub fn vault_body(data: &[u8]) {
    for (method, path) in WRITES {
        let error = send(method, path.as_bytes(), data).expect("the path is valid");
        assert!(!error.contains(SECRET), "{path}: {error}");
    }
}

/// Sends a request while the cluster is unavailable, and returns the response's body. Returns
/// `None` if the HTTP server would have rejected the path.
fn send(method: &str, path: &[u8], body: &[u8]) -> Option<String> {
    let kind = if method == "PATCH" { "merge-patch+json" } else { "x-www-form-urlencoded" };
    let request = Request::builder()
        .method(method)
        .uri([b"/v1/", path].concat())
        .header("content-type", format!("application/{kind}"))
        .body(Body::from(body.to_vec()))
        .ok()?;
    let is_public = coffer_compat_vault::is_public(request.uri().path());
    let cluster = tower::service_fn(move |call: Request<tonic::body::Body>| {
        let rule = Call::from_path(call.uri().path()).map(Call::rule);
        assert_eq!(rule == Some(CallRule::Login), is_public, "{}", call.uri());
        ready(Ok(Status::unavailable("no leader").into_http()))
    });
    let response = poll_once(coffer_compat_vault::respond(
        coffer_compat_vault::Channel::new(cluster),
        request,
    ));
    let status = response.status();
    assert!(!status.is_redirection() && ![404, 500].contains(&status.as_u16()), "{status}");
    let bytes = poll_once(to_bytes(response.into_body(), 16 << 10)).expect("errors are short");
    Some(String::from_utf8(bytes.into()).expect("responses are UTF-8"))
}

fn poll_once<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the adapter has nothing to wait for"),
    }
}
