//! Errors, which replace either a whole page or one of its sections.

use std::error::Error as _;

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use coffer_proto::ErrorReason;
use tonic::{Code, Status};

use crate::page::{Page, Section};

/// An error as the user sees it. In a template, it renders as a notice.
#[derive(Clone, Debug, Template)]
#[template(path = "error.html")]
pub(crate) struct ConsoleError {
    pub(crate) status: StatusCode,
    pub(crate) title: &'static str,
    pub(crate) message: String,
    reason: Option<ErrorReason>,
}

impl askama::filters::HtmlSafe for ConsoleError {}

impl ConsoleError {
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Status::invalid_argument(message).into()
    }

    /// Rewords a failed version check, for which the cluster uses Docker's message.
    pub(crate) fn explain_conflict(self, noun: &str) -> Self {
        if self.reason != Some(ErrorReason::Conflict) {
            return self;
        }
        let text =
            format!("The {noun} changed after you opened this form. Check it and try again.");
        Status::aborted(text).into()
    }

    pub(crate) fn needs_login(&self) -> bool {
        self.status == StatusCode::UNAUTHORIZED
    }

    /// Returns whether a new connection or a new login may help.
    pub(crate) fn is_temporary(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE || self.needs_login()
    }

    pub(crate) fn is_forbidden(&self) -> bool {
        self.status == StatusCode::FORBIDDEN
    }
}

impl From<Status> for ConsoleError {
    fn from(error: Status) -> Self {
        // Only transport errors have a source. Their text describes HTTP/2 internals.
        if error.source().is_some() {
            let message = "The connection to the manager was lost. Check cofferd and the network.";
            return Status::unavailable(message).into();
        }
        let (status, title) = match error.code() {
            Code::InvalidArgument => (StatusCode::BAD_REQUEST, "Invalid request"),
            Code::Unauthenticated => (StatusCode::UNAUTHORIZED, "Log in again"),
            Code::PermissionDenied => (StatusCode::FORBIDDEN, "Permission needed"),
            Code::NotFound => (StatusCode::NOT_FOUND, "Not found"),
            Code::AlreadyExists | Code::Aborted | Code::FailedPrecondition => {
                (StatusCode::CONFLICT, "Request refused")
            }
            Code::ResourceExhausted => (StatusCode::TOO_MANY_REQUESTS, "Limit reached"),
            _ => (StatusCode::SERVICE_UNAVAILABLE, "Cluster unavailable"),
        };
        Self { status, title, message: error.message().to_owned(), reason: ErrorReason::of(&error) }
    }
}

#[derive(Template)]
#[template(path = "error_page.html")]
struct ErrorPage<'a> {
    error: &'a ConsoleError,
}

impl IntoResponse for ConsoleError {
    fn into_response(self) -> Response {
        let page = Page::new(Section::None, self.title, &ErrorPage { error: &self });
        (axum::Extension(self.clone()), page.with_status(self.status)).into_response()
    }
}
