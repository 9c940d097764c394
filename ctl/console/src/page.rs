//! Pages, and the frame that surrounds each of them.

use askama::Template;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};

use crate::cluster::Cluster;

/// An entry of the navigation bar.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Overview,
    Secrets,
    Configs,
    Services,
    Certificates,
    Access,
    Audit,
    None,
}

/// Each section's path, which is also the name of its icon, and its title.
const NAVIGATION: [(Section, &str, &str); 7] = [
    (Section::Overview, "overview", "Overview"),
    (Section::Secrets, "secrets", "Secrets"),
    (Section::Configs, "configs", "Configs"),
    (Section::Services, "services", "Services"),
    (Section::Certificates, "certificates", "Certificates"),
    (Section::Access, "access", "Access"),
    (Section::Audit, "audit", "Audit"),
];

/// The main content of a page.
#[derive(Clone)]
pub(crate) struct Page {
    section: Section,
    title: String,
    body: String,
    status: StatusCode,
    /// The address of the page's event stream.
    feed: String,
}

impl Page {
    pub(crate) fn new(section: Section, title: &str, body: &impl Template) -> Self {
        let (title, body, feed) = (title.to_owned(), body.to_string(), "live".to_owned());
        Self { section, title, body, status: StatusCode::OK, feed }
    }

    pub(crate) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Updates the page from an address that responds with `live::respond`.
    pub(crate) fn with_feed(self, feed: String) -> Self {
        Self { feed, ..self }
    }

    /// Marks the page as outdated once an object of this kind changes after this log index.
    pub(crate) fn outdated_by(self, kind: &'static str, index: u64) -> Self {
        self.with_feed(format!("live?kind={kind}&after={index}"))
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        (self.status, axum::Extension(self)).into_response()
    }
}

#[derive(Template)]
#[template(path = "frame.html")]
struct Frame {
    page: Page,
    context: String,
}

/// Renders a handler's page inside the frame.
pub(crate) async fn frame(State(cluster): State<Cluster>, mut response: Response) -> Response {
    let Some(page) = response.extensions_mut().remove::<Page>() else { return response };
    let frame = Frame { page, context: cluster.environment.name() };
    (response.status(), Html(frame.to_string())).into_response()
}
