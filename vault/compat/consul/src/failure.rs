//! Error responses, and the conversion from gRPC statuses.

use axum::http::StatusCode;
use axum::response::Response;
use coffer_proto::ErrorReason;
use tonic::{Code, Status};

use crate::response;

/// An error response, which Consul sends as plain text.
#[derive(Debug)]
pub(crate) struct Failure {
    status: StatusCode,
    message: String,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Returns an error that names an unsupported Consul feature. `hint` says what to do instead.
    pub(crate) fn unsupported(feature: &str, hint: &str) -> Self {
        Self::invalid(format!("Coffer does not support {feature}: {hint}"))
    }

    pub(crate) fn unknown_path() -> Self {
        let message = "Coffer does not serve this path: see docs/compat/consul-api.md";
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn into_response(self) -> Response {
        response::text(self.status, self.message)
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let text = status.message();
        let http_status = match status.code() {
            // This node is no longer a serving manager.
            _ if ErrorReason::of(&status).is_some_and(ErrorReason::is_wrong_role) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            // Clients look for the first words of these two messages.
            Code::Unauthenticated => {
                let message = "ACL not found: send a valid token from 'coffer access token create'";
                return Self::new(StatusCode::FORBIDDEN, message);
            }
            Code::PermissionDenied => {
                return Self::new(StatusCode::FORBIDDEN, format!("Permission denied: {text}"));
            }
            Code::InvalidArgument => StatusCode::BAD_REQUEST,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::FailedPrecondition | Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
            Code::OutOfRange => StatusCode::PAYLOAD_TOO_LARGE,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            // The change may still be applied, whereas 503 promises that it was not.
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(http_status, text)
    }
}
