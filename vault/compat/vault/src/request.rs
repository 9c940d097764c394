//! Parses the method, headers, query string and body of a request.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};

use crate::auth::CallerToken;
use crate::failure::Failure;
use crate::params::Params;
use crate::{Channel, body};

const MERGE_PATCH: &str = "application/merge-patch+json";
const FORM: &str = "application/x-www-form-urlencoded";

/// The meaning of a request's method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Read,
    Head,
    /// `LIST`, or `GET` with `?list=true`.
    List,
    /// `POST` or `PUT`.
    Write,
    Patch,
    Delete,
}

/// A parsed request, and the channel for the calls that it needs.
pub(crate) struct ApiRequest {
    pub(crate) channel: Channel,
    pub(crate) operation: Operation,
    pub(crate) query: Params,
    pub(crate) body: Params,
    pub(crate) token: Option<Arc<CallerToken>>,
}

impl ApiRequest {
    /// Determines the operation, and parses the query and the body. `is_public` means that the
    /// route needs no token, which lowers the size limit of the body.
    pub(crate) async fn read(
        channel: Channel,
        request: Request,
        is_public: bool,
    ) -> Result<Self, Failure> {
        let (head, body) = request.into_parts();
        refuse_headers(&head.headers)?;

        let mut query = Params::parse_form(head.uri.query().unwrap_or_default().as_bytes())?;
        query.refuse(&["scan"], "list one folder at a time")?;
        query.refuse(&["help"], "see docs/reference/vault-api.md")?;

        let operation = match head.method.as_str() {
            "GET" if query.take_or_default("list")? => Operation::List,
            "GET" => Operation::Read,
            "HEAD" => Operation::Head,
            "LIST" => Operation::List,
            "POST" | "PUT" => Operation::Write,
            "PATCH" if has_type(&head.headers, MERGE_PATCH) => Operation::Patch,
            "PATCH" => {
                let message = format!("PATCH requires Content-Type of {MERGE_PATCH}");
                return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
            }
            "DELETE" => Operation::Delete,
            _ => return Err(Failure::wrong_method()),
        };

        let bytes = body::read(body, is_public).await?;
        let body = Params::parse_body(&bytes, has_type(&head.headers, FORM))?;
        Ok(Self { channel, operation, query, body, token: head.extensions.get().cloned() })
    }

    /// Fails with status 405 unless the request has this operation.
    pub(crate) fn require(&self, operation: Operation) -> Result<(), Failure> {
        if self.operation == operation { Ok(()) } else { Err(Failure::wrong_method()) }
    }
}

/// Refuses headers that are unsafe to ignore: the client would get an unwrapped secret, or a secret
/// from outside its namespace.
fn refuse_headers(headers: &HeaderMap) -> Result<(), Failure> {
    let is_only = |name: &str, allowed: &[&str]| {
        headers.get_all(name).iter().all(|value| allowed.iter().any(|text| value == text))
    };
    if !is_only("x-vault-wrap-ttl", &["", "0", "0s"]) {
        let hint = "remove the X-Vault-Wrap-TTL header or the -wrap-ttl option";
        return Err(Failure::unsupported("response wrapping", hint));
    }
    if !is_only("x-vault-namespace", &["", "/", "root", "root/"]) {
        let hint = "unset VAULT_NAMESPACE, and give each team its own path instead";
        return Err(Failure::unsupported("namespaces", hint));
    }
    Ok(())
}

fn has_type(headers: &HeaderMap, expected: &str) -> bool {
    let value = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    value.is_some_and(|value| value.trim().eq_ignore_ascii_case(expected))
}
