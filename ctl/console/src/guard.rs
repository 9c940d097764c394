//! Decides which requests reach the screens. Local users, tasks and web pages can all connect to a
//! loopback port.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Instant;

use askama::Template;
use axum::http::header::{COOKIE, HOST, ORIGIN, SET_COOKIE};
use axum::http::request::Parts;
use axum::http::{HeaderName, Method, StatusCode, Uri};
use axum::response::{AppendHeaders, Html, IntoResponse, Redirect, Response};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::assets;
use crate::cluster::Environment;
use crate::links::{Delivery, Links, Redemption, Token};

const SESSION_COOKIE: &str = "coffer-session=";
const RECEIPT_COOKIE: &str = "coffer-link=";
const NEW_LINK_HINT: &str = "Each link works once, within 60 seconds. For a new one, press Enter \
                             in the terminal where the console is running.";

pub(crate) struct Guard {
    environment: Arc<dyn Environment>,
    host: String,
    origin: String,
    /// The first segment of every page's path. Cookies ignore ports, so only this secret keeps the
    /// browser from sending the session to other local servers.
    path: Token,
    session: Token,
    /// Identifies this console to the script, in case another program takes over the port. Unlike
    /// the path and the session, it is never part of a request.
    pub(crate) proof: Token,
    links: Mutex<Links>,
    /// Notified when two clients have used the same link.
    pub(crate) contested: Notify,
}

/// A page for a browser without a session. It contains nothing from the cluster.
#[derive(Template)]
#[template(path = "entrance.html")]
struct NoSessionPage<'a> {
    title: &'a str,
    message: &'a str,
    next: Option<&'a str>,
}

impl Guard {
    pub(crate) fn new(environment: Arc<dyn Environment>, port: u16) -> Self {
        // Browsers omit the default port.
        let host = if port == 80 { "127.0.0.1".to_owned() } else { format!("127.0.0.1:{port}") };
        Self {
            origin: format!("http://{host}"),
            host,
            path: Token::new(environment.random().split_at(16).0),
            session: Token::new(&environment.random()),
            proof: Token::new(&environment.random()),
            links: Mutex::default(),
            contested: Notify::new(),
            environment,
        }
    }

    pub(crate) fn link(&self, delivery: Delivery) -> String {
        let code = Token::new(&self.environment.random());
        let link = format!("{}/login/{}", self.origin, code.expose());
        self.links.lock().add(code, delivery, Instant::now());
        link
    }

    /// Checks a request's host, origin and session. Returns `Continue` with the URI after the
    /// secret path segment if the request may reach the screens. Otherwise returns `Break` with the
    /// response: a login, a public asset or a refusal.
    pub(crate) fn admit(&self, request: &Parts) -> ControlFlow<Response, Uri> {
        // After DNS rebinding, a foreign page's `Host` and `Origin` match each other.
        if !has_exactly(request, HOST, &self.host) || request.uri.authority().is_some() {
            let hint = "Open the link exactly as it was printed, with 127.0.0.1. With 'ssh -L', \
                        use the same port on both sides.";
            return Break(refuse("Wrong address", hint));
        }

        // `SameSite` does not stop a form on another port of this host.
        if !request.method.is_safe() && !has_exactly(request, ORIGIN, &self.origin) {
            return Break(refuse("Request refused", "The console accepts only its own forms."));
        }

        // The screens need both the session cookie and the secret first segment of the path.
        let address = request.uri.path_and_query().map_or("", |address| address.as_str());
        let target = address.strip_prefix('/').unwrap_or_default();
        let (first_segment, rest) = target.split_once('/').unwrap_or((target, ""));
        if has_cookie(request, SESSION_COOKIE, &self.session)
            && self.path.equals(first_segment.as_bytes())
            && let Ok(uri) = format!("/{rest}").parse()
        {
            return Continue(uri);
        }

        // A prefetch from the address bar must not use up the link.
        let is_visit =
            request.method == Method::GET && !request.headers.contains_key("sec-purpose");
        Break(match first_segment {
            "login" if is_visit => self.log_in(request, rest),
            "console.css" => assets::STYLES.into_response(),
            "icon.svg" => assets::ICON.into_response(),
            _ => refuse("Open the console with a link", NEW_LINK_HINT),
        })
    }

    fn log_in(&self, request: &Parts, code: &str) -> Response {
        // The session cookie is not sent to the link's path, so a second cookie identifies the
        // browser there. It grants nothing, because other users may know that path.
        let receipt = Token::new(&self.environment.random());
        let cookie = format!(
            "{RECEIPT_COOKIE}{}; HttpOnly; SameSite=Lax; Path=/login/{code}",
            receipt.expose()
        );
        let is_presented = |receipt: &Token| has_cookie(request, RECEIPT_COOKIE, receipt);
        match self.links.lock().redeem(code, receipt, is_presented, Instant::now()) {
            Redemption::First => self.start_session(request, cookie),
            Redemption::Repeated => refuse("You have already used this link", NEW_LINK_HINT),
            Redemption::Invalid => refuse("This link is no longer valid", NEW_LINK_HINT),
            Redemption::Contested => {
                self.contested.notify_one();
                let hint = "Another browser or program used this link first. See the terminal.";
                refuse("The console has stopped", hint)
            }
        }
    }

    fn start_session(&self, request: &Parts, receipt: String) -> Response {
        let path = self.path.expose();
        let session = self.session.expose();
        let session =
            format!("{SESSION_COOKIE}{session}; HttpOnly; SameSite=Strict; Path=/{path}/");
        let cookies = AppendHeaders([(SET_COOKIE, session), (SET_COOKIE, receipt)]);
        // Removes any service worker that an earlier server on this port registered.
        let clear_storage = [("clear-site-data", "\"storage\"")];
        let next = format!("/{path}/overview");
        // A redirect would still count as cross-site, so the browser would withhold the cookie.
        if request.headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site") {
            let page =
                NoSessionPage { title: "Opening the console", message: "", next: Some(&next) };
            return (cookies, clear_storage, Html(page.to_string())).into_response();
        }
        (cookies, clear_storage, Redirect::to(&next)).into_response()
    }
}

fn has_exactly(request: &Parts, name: HeaderName, value: &str) -> bool {
    request.headers.get_all(name).iter().map(|header| header.as_bytes()).eq([value.as_bytes()])
}

/// Checks every cookie as bytes, since other local servers can add any cookie under any name.
fn has_cookie(request: &Parts, prefix: &str, token: &Token) -> bool {
    let headers = request.headers.get_all(COOKIE).into_iter();
    headers
        .flat_map(|header| header.as_bytes().split(|byte| *byte == b';'))
        .filter_map(|cookie| cookie.trim_ascii().strip_prefix(prefix.as_bytes()))
        .any(|value| token.equals(value))
}

fn refuse(title: &str, message: &str) -> Response {
    let page = NoSessionPage { title, message, next: None };
    (StatusCode::FORBIDDEN, Html(page.to_string())).into_response()
}
