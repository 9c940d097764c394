//! Event streams that keep open pages up to date.
//!
//! A `message` event holds elements that replace those with the same IDs. A `ping` shows that the
//! console is running, and a `reload` retries an error page.

use std::convert::Infallible;
use std::time::Duration;

use askama::Template;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use crate::cluster::{Cluster, no_response};
use crate::error::ConsoleError;
use crate::input::Query;
use crate::monitor::{self, Health, SILENCE_MAX};
use crate::show::{Badge, Tone};

pub(crate) const EVENT_STREAM: &str = "text/event-stream";

/// The minimum time between fragments, and the maximum time between events.
const TICK: Duration = Duration::from_millis(250);
/// The delay before reopening fragments that were interrupted while the cluster was reachable.
const RESUME_AFTER: Duration = Duration::from_secs(3);
/// The delay before repeating any other failed call. It is long because every call is audited.
const RETRY_AFTER: Duration = Duration::from_secs(15);

pub(crate) fn routes() -> Router<Cluster> {
    Router::new().route("/live", get(snapshot)).route("/live-retry", get(retry))
}

/// Streams the state of the connection, and rendered fragments. Each top-level element of a
/// fragment replaces the page's element with the same ID. If the fragments end or fail, the page is
/// marked as stale and the browser reconnects.
pub(crate) fn respond(
    cluster: &Cluster,
    fragments: impl Stream<Item = Result<String, ConsoleError>> + Send + 'static,
) -> Response {
    Feed::respond(cluster, Content::Live(fragments.boxed()))
}

/// Streams the reason why a page's fragments are not available.
pub(crate) fn respond_with_error(cluster: &Cluster, error: ConsoleError) -> Response {
    Feed::respond(cluster, Content::Failed(error))
}

async fn snapshot(State(cluster): State<Cluster>, Query(snapshot): Query<Snapshot>) -> Response {
    Feed::respond(&cluster, Content::Snapshot(snapshot))
}

async fn retry(State(cluster): State<Cluster>) -> Response {
    Feed::respond(&cluster, Content::ErrorPage)
}

/// The kind of object on a page that is not live, and the log index that the page reflects.
#[derive(Deserialize)]
struct Snapshot {
    kind: Option<String>,
    after: Option<u64>,
}

impl Snapshot {
    fn is_outdated(&self, health: &Health) -> bool {
        let (Some(kind), Some(after), Some(latest)) = (&self.kind, self.after, health.heartbeat())
        else {
            return false;
        };
        latest.complete_after > after
            || latest.changed.get(kind).is_some_and(|index| *index > after)
    }
}

enum Content {
    Snapshot(Snapshot),
    Live(BoxStream<'static, Result<String, ConsoleError>>),
    Failed(ConsoleError),
    ErrorPage,
}

impl Content {
    async fn next_fragment(&mut self, earliest: Instant) -> Result<String, ConsoleError> {
        let Self::Live(fragments) = self else { return std::future::pending().await };
        sleep_until(earliest).await;
        let end_of_stream =
            || Err(Status::unavailable("The manager stopped sending updates.").into());
        fragments.next().await.unwrap_or_else(end_of_stream)
    }
}

#[derive(Template)]
#[template(path = "connection.html")]
struct ConnectionView<'a> {
    badge: Badge,
    identity: &'a str,
    error: Option<ConsoleError>,
    is_outdated: bool,
}

/// The stream to one tab.
struct Feed {
    content: Content,
    health: watch::Receiver<Health>,
    /// The monitor's count of reconnects when this stream started.
    reconnects: u64,
    has_seen_outage: bool,
    /// When this stream started, or its content last changed or failed.
    changed_at: Instant,
    sent_fragment: Option<String>,
    sent_view: String,
}

impl Feed {
    fn respond(cluster: &Cluster, content: Content) -> Response {
        let mut health = monitor::subscribe(cluster);
        health.mark_changed();
        let reconnects = health.borrow().reconnects;
        let feed = Self {
            content,
            health,
            reconnects,
            has_seen_outage: false,
            changed_at: Instant::now(),
            sent_fragment: None,
            sent_view: String::new(),
        };
        let events = stream::unfold(feed, |mut feed| async move {
            Some((Ok::<_, Infallible>(feed.next_event().await?), feed))
        });
        ([(CONTENT_TYPE, EVENT_STREAM)], Body::from_stream(events)).into_response()
    }

    /// Returns `None` to make the browser open a new stream.
    async fn next_event(&mut self) -> Option<String> {
        let pause = if self.sent_fragment.is_some() { TICK } else { Duration::ZERO };
        let mut html = tokio::select! {
            next = self.content.next_fragment(self.changed_at + pause) => self.accept(next),
            changed = self.health.changed() => changed.ok().map(|()| String::new())?,
            () = sleep(TICK) => String::new(),
        };
        let health = self.health.borrow().clone();
        self.has_seen_outage |= matches!(health.latest, Some(Err(_)));
        if self.should_restart(&health) {
            return matches!(self.content, Content::ErrorPage).then(|| event("reload", ""));
        }
        let view = self.view(&health).map(|view| view.to_string());
        if let Some(view) = view.filter(|view| *view != self.sent_view) {
            html.push_str(&view);
            self.sent_view = view;
        }
        Some(event(if html.is_empty() { "ping" } else { "message" }, &html))
    }

    /// Returns the fragment if the page does not have it yet, and otherwise an empty string.
    fn accept(&mut self, next: Result<String, ConsoleError>) -> String {
        self.changed_at = Instant::now();
        match next {
            Ok(html) if self.sent_fragment.as_ref() == Some(&html) => {}
            Ok(html) => return self.sent_fragment.insert(html).clone(),
            Err(error) => self.content = Content::Failed(error),
        }
        String::new()
    }

    fn should_restart(&self, health: &Health) -> bool {
        let has_reconnected = health.reconnects != self.reconnects;
        let is_due =
            |delay| has_reconnected || self.has_seen_outage || self.changed_at.elapsed() > delay;
        health.heartbeat().is_some()
            && match &self.content {
                Content::Snapshot(_) => false,
                // The fragments still come from the previous manager or login.
                Content::Live(_) => has_reconnected,
                Content::Failed(error) if error.is_temporary() => is_due(RESUME_AFTER),
                Content::Failed(_) | Content::ErrorPage => is_due(RETRY_AFTER),
            }
    }

    /// Describes the state of the connection. Returns `None` while it is too early to tell whether
    /// the page is current.
    fn view<'a>(&self, health: &'a Health) -> Option<ConnectionView<'a>> {
        let is_live = matches!(self.content, Content::Live(_));
        let has_content = !is_live || self.sent_fragment.is_some();
        let is_starting = self.sent_view.is_empty() && self.changed_at.elapsed() < SILENCE_MAX;

        // The page is current once a heartbeat and, on a live page, a fragment have arrived. A new
        // stream gets `SILENCE_MAX` for that before the silence counts as an error.
        let error = match (&health.latest, &self.content) {
            (Some(Err(error)), _) | (_, Content::Failed(error)) => Some(error.clone()),
            (Some(Ok(_)), _) if has_content => None,
            _ if is_starting => return None,
            _ => Some(no_response().into()),
        };

        let badge = match &error {
            Some(error) if error.needs_login() => Tone::Bad.badge("Logged out"),
            Some(error) if error.is_temporary() => Tone::Bad.badge("Offline"),
            Some(_) => Tone::Warn.badge("Not updating"),
            None if is_live => Tone::Good.badge("Live"),
            None => Tone::Good.badge("Connected"),
        };

        // A page that does not update itself may have missed a change while disconnected.
        let has_reconnected = health.reconnects != self.reconnects;
        let is_outdated = match &self.content {
            Content::Snapshot(snapshot) => has_reconnected || snapshot.is_outdated(health),
            Content::Live(_) | Content::Failed(_) | Content::ErrorPage => false,
        };

        Some(ConnectionView {
            badge,
            identity: health.heartbeat().map_or("", |latest| &latest.identity),
            // An error page already shows the problem.
            error: error.filter(|_| !matches!(self.content, Content::ErrorPage)),
            is_outdated,
        })
    }
}

/// Encodes an event. A carriage return also ends a line, so hostile text could otherwise use one to
/// start an event of its own.
fn event(name: &str, data: &str) -> String {
    format!("event: {name}\ndata: {}\n\n", data.replace(['\r', '\n'], "\ndata: "))
}

#[cfg(test)]
mod tests {
    #[test]
    fn line_breaks_cannot_start_another_event() {
        let encoded = super::event("message", "a\r\revent: reload\nb");
        assert_eq!(encoded, "event: message\ndata: a\ndata: \ndata: event: reload\ndata: b\n\n");
    }
}
