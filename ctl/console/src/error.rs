//! Errors, which replace either a whole page or one of its sections.

use askama::Template;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use tonic::{Code, Status};

use crate::page::{Page, Section};

/// An error as the user sees it. In a template, it renders as a notice.
#[derive(Clone, Debug, Template)]
#[template(path = "error.html")]
pub(crate) struct ConsoleError {
    pub(crate) status: StatusCode,
    pub(crate) title: &'static str,
    pub(crate) message: String,
}

impl askama::filters::HtmlSafe for ConsoleError {}

impl ConsoleError {
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Status::invalid_argument(message).into()
    }

    pub(crate) fn is_forbidden(&self) -> bool {
        self.status == StatusCode::FORBIDDEN
    }
}

impl From<Status> for ConsoleError {
    fn from(error: Status) -> Self {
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
        Self { status, title, message: error.message().to_owned() }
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
        page.with_status(self.status).into_response()
    }
}
