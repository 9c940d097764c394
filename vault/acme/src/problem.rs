//! Converts gRPC statuses to problem documents (RFC 7807).

use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, LOCATION, RETRY_AFTER};
use axum::response::{IntoResponse, Response};
use coffer_proto::v1;
use prost::Message;
use serde::Serialize;
use tonic::{Code, Status};

use crate::resource::{Identifier, json};

/// A problem document. Empty members are omitted, because certbot cannot parse `null` there.
#[derive(Default, Serialize)]
pub(crate) struct Problem {
    r#type: String,
    detail: String,
    status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    identifier: Option<Box<Identifier>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subproblems: Vec<Self>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    algorithms: Vec<String>,
    #[serde(skip)]
    account: Option<String>,
}

impl Problem {
    pub(crate) fn new(kind: &str, status: u16, detail: &str) -> Self {
        let r#type = format!("urn:ietf:params:acme:error:{kind}");
        Self { r#type, detail: detail.to_owned(), status, ..Self::default() }
    }

    pub(crate) fn malformed(status: StatusCode, detail: &str) -> Self {
        Self::new("malformed", status.as_u16(), detail)
    }

    pub(crate) fn response(&self, base: &str) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let location = self.account.as_ref().map(|id| [(LOCATION, format!("{base}/account/{id}"))]);
        let retry_after = match status {
            StatusCode::TOO_MANY_REQUESTS => Some([(RETRY_AFTER, "60")]),
            StatusCode::SERVICE_UNAVAILABLE => Some([(RETRY_AFTER, "5")]),
            _ => None,
        };
        let content_type = [(CONTENT_TYPE, "application/problem+json")];
        (status, location, retry_after, content_type, json(self)).into_response()
    }
}

impl From<Status> for Problem {
    fn from(error: Status) -> Self {
        // Only the ACME service attaches a problem. Other errors are classified by their code.
        let details = v1::AcmeProblem::decode(error.details()).unwrap_or_default();
        let has_problem = !details.kind.is_empty();
        let attached_status = u16::try_from(details.http_status).unwrap_or(500);
        let (kind, status) = match error.code() {
            _ if has_problem => (details.kind.as_str(), attached_status),
            Code::InvalidArgument | Code::OutOfRange => ("malformed", 400),
            Code::PermissionDenied => ("unauthorized", 403),
            Code::ResourceExhausted => ("rateLimited", 429),
            Code::Unavailable | Code::DeadlineExceeded | Code::Aborted => ("serverInternal", 503),
            _ => ("serverInternal", 500),
        };

        let subproblems = details.subproblems.into_iter().map(|subproblem| Self {
            identifier: subproblem.identifier.map(|name| Box::new(name.into())),
            ..Self::new(&subproblem.kind, status, &subproblem.detail)
        });
        Self {
            subproblems: subproblems.collect(),
            algorithms: details.algorithms,
            account: details.account,
            ..Self::new(kind, status, error.message())
        }
    }
}
