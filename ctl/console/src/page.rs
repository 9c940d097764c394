//! Pages, and the frame that surrounds each of them.

use askama::Template;
use axum::extract::State;
use axum::http::header::{ACCEPT, CONTENT_LENGTH};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{Html, IntoResponse, Response};

use crate::cluster::Cluster;
use crate::error::ConsoleError;
use crate::live;
use crate::show::Moment;

/// An entry in the navigation bar.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Overview,
    Secrets,
    Configs,
    Volumes,
    Services,
    Certificates,
    Access,
    Audit,
    None,
}

/// Each section's path, which is also the name of its icon, and its title.
const NAVIGATION: [(Section, &str, &str); 8] = [
    (Section::Overview, "overview", "Overview"),
    (Section::Secrets, "secrets", "Secrets"),
    (Section::Configs, "configs", "Configs"),
    (Section::Volumes, "volumes", "Volumes"),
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
    /// The URL of the page's event stream.
    feed: String,
    /// Whether that stream updates the page, rather than only reporting on the connection.
    is_live: bool,
}

impl Page {
    pub(crate) fn new(section: Section, title: &str, body: &impl Template) -> Self {
        let title = title.to_owned();
        let body = body.to_string();
        let feed = "live".to_owned();
        Self { section, title, body, status: StatusCode::OK, feed, is_live: false }
    }

    pub(crate) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Updates the page from a URL that responds with `live::respond`.
    pub(crate) fn with_feed(self, feed: String) -> Self {
        Self { feed, is_live: true, ..self }
    }

    /// Marks the page as outdated once an object of this kind changes after this log index.
    pub(crate) fn outdated_by(self, kind: &'static str, index: u64) -> Self {
        Self { feed: format!("live?kind={kind}&after={index}"), is_live: false, ..self }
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
    identity: String,
    /// When the page was rendered, if it can be refreshed but does not update itself.
    loaded: Option<Moment>,
}

/// Renders a handler's page inside the frame. Other responses pass through unchanged.
pub(crate) async fn frame(
    State(cluster): State<Cluster>,
    method: Method,
    headers: HeaderMap,
    response: Response,
) -> Response {
    let (mut head, body) = response.into_parts();
    let Some(mut page) = head.extensions.remove::<Page>() else {
        return Response::from_parts(head, body);
    };

    // Only a GET can safely be repeated.
    let can_reload = method == Method::GET;
    if let Some(error) = head.extensions.remove::<ConsoleError>()
        && can_reload
    {
        // An `EventSource` cannot read an error response.
        if headers.get(ACCEPT).is_some_and(|media_type| media_type == live::EVENT_STREAM) {
            return live::respond_with_error(&cluster, error);
        }
        // This feed tells the browser when to reload the error page.
        if error.is_temporary() {
            page = page.with_feed("live-retry".to_owned());
        }
    }

    // A page that does not update itself shows when it was loaded.
    let is_snapshot = can_reload && !page.is_live;
    let frame = Frame {
        page,
        context: cluster.environment.name(),
        identity: cluster.monitor.identity().unwrap_or_default(),
        loaded: is_snapshot.then(|| Moment::new(cluster.now(), cluster.now())),
    };

    // The length is that of the empty body that the frame replaces.
    head.headers.remove(CONTENT_LENGTH);
    (head, Html(frame.to_string())).into_response()
}
