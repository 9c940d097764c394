//! Error responses, and the conversion from gRPC statuses. No message may quote a request body.

use axum::http::StatusCode;
use axum::response::Response;
use coffer_proto::ErrorReason;
use serde::Serialize;
use tonic::{Code, Status};

use crate::envelope;

/// An error response.
#[derive(Debug, Serialize)]
pub(crate) struct Failure {
    #[serde(skip)]
    status: StatusCode,
    errors: Vec<String>,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, errors: vec![message.into()] }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Reports that nothing is stored at a path. Clients ignore the text of a 404, so no other
    /// problem may use this status.
    pub(crate) fn not_found() -> Self {
        Self { status: StatusCode::NOT_FOUND, errors: Vec::new() }
    }

    /// Returns an error that names an unsupported Vault feature. `hint` says what to do instead.
    pub(crate) fn unsupported(feature: &str, hint: &str) -> Self {
        Self::invalid(format!("Coffer does not support {feature}: {hint}"))
    }

    pub(crate) fn wrong_method() -> Self {
        let message = "1 error occurred:\n\t* unsupported operation\n\n";
        Self::new(StatusCode::METHOD_NOT_ALLOWED, message)
    }

    pub(crate) fn into_response(self) -> Response {
        envelope::json(self.status, &self)
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let text = status.message();
        let reason = ErrorReason::of(&status);
        let is_locked = reason == Some(ErrorReason::Locked);
        let is_not_serving = reason.is_some_and(ErrorReason::is_wrong_role);

        // A node that is not a serving manager is unavailable, whatever the gRPC code. The literal
        // messages are copied from Vault.
        let (http_status, message) = match status.code() {
            _ if is_locked => (StatusCode::SERVICE_UNAVAILABLE, "Vault is sealed"),
            _ if is_not_serving => (StatusCode::SERVICE_UNAVAILABLE, text),
            Code::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, text),
            Code::NotFound => return Self::not_found(),
            Code::Unauthenticated => (StatusCode::FORBIDDEN, "permission denied"),
            Code::PermissionDenied => {
                (StatusCode::FORBIDDEN, "1 error occurred:\n\t* permission denied\n\n")
            }
            Code::InvalidArgument | Code::FailedPrecondition | Code::AlreadyExists => {
                (StatusCode::BAD_REQUEST, text)
            }
            Code::OutOfRange => (StatusCode::PAYLOAD_TOO_LARGE, text),
            Code::ResourceExhausted => (StatusCode::TOO_MANY_REQUESTS, text),
            Code::Unimplemented => (StatusCode::NOT_IMPLEMENTED, text),
            // The change may still be applied, whereas 503 promises that it was not.
            Code::DeadlineExceeded => (StatusCode::GATEWAY_TIMEOUT, text),
            _ => (StatusCode::INTERNAL_SERVER_ERROR, text),
        };
        Self::new(http_status, message)
    }
}
