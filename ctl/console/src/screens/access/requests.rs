//! Access requests: the list, and the page on which an admin approves or denies one.

use std::cmp::Reverse;

use askama::Template;
use askama::filters::HtmlSafe;
use axum::extract::State;
use axum::response::Redirect;
use coffer_core::words::quoted;
use coffer_proto::v1::access_client::AccessClient;
use coffer_proto::v1::requests_client::RequestsClient;
use coffer_proto::v1::{self, AccessRequestStatus};
use coffer_shared::wording;
use futures_util::future::try_join;
use serde::Deserialize;
use tonic::Status;

use super::{PAGE_SIZE, Position};
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::{Form, Query};
use crate::page::{Page, Section};
use crate::show::{Badge, Moment, Tone, url};

#[derive(Deserialize)]
pub(super) struct Selection {
    id: String,
}

struct RequestRow {
    message: v1::AccessRequest,
    binding: v1::Binding,
    /// The exact lifetime of the binding. An approver must not see a rounded one.
    duration: String,
    expiry: Moment,
    status: Badge,
    is_open: bool,
}

impl RequestRow {
    fn new(mut message: v1::AccessRequest, now: i64) -> Self {
        let tone = match message.status() {
            AccessRequestStatus::Open => Tone::Warn,
            AccessRequestStatus::Approved => Tone::Good,
            AccessRequestStatus::Denied => Tone::Bad,
            _ => Tone::Plain,
        };
        Self {
            binding: message.binding.take().unwrap_or_default(),
            duration: coffer_core::time::format_duration(message.duration_secs),
            expiry: Moment::new(now, message.until),
            status: tone.badge(message.status().word()),
            is_open: message.status() == AccessRequestStatus::Open,
            message,
        }
    }

    /// Returns the command that has the same effect as approving the request.
    fn grant_command(&self) -> String {
        let v1::Binding { identity, role, names, .. } = &self.binding;
        let identity = quoted(identity);
        let names = quoted(names);
        format!("coffer access grant {identity} {role} {names} --for {}", self.duration)
    }
}

/// One page of requests. It renders as a card that lists the open requests.
#[derive(Template)]
#[template(path = "access/open.html")]
pub(super) struct RequestList {
    open: Vec<RequestRow>,
    closed: Vec<RequestRow>,
    next: String,
}

impl HtmlSafe for RequestList {}

impl RequestList {
    pub(super) async fn load(cluster: &Cluster, after: String) -> Result<Self, ConsoleError> {
        let request = v1::ListAccessRequest { limit: PAGE_SIZE, after };
        let mut page = call!(cluster, RequestsClient::list(request)).await?;
        page.requests.sort_by_key(|request| Reverse(request.until));
        let rows = page.requests.into_iter().map(|request| RequestRow::new(request, cluster.now()));
        let (open, closed) = rows.partition(|row| row.is_open);
        Ok(Self { open, closed, next: page.next })
    }
}

#[derive(Template)]
#[template(path = "access/requests.html")]
struct RequestsPage {
    list: RequestList,
}

#[derive(Template)]
#[template(path = "access/review.html")]
struct ReviewPage {
    request: RequestRow,
    is_own: bool,
    may_decide: bool,
    /// The equivalent grant, for a caller who cannot approve because it has no identity.
    grant: Option<String>,
}

pub(super) async fn list(
    State(cluster): State<Cluster>,
    Query(Position { after }): Query<Position>,
) -> Result<Page, ConsoleError> {
    let list = RequestList::load(&cluster, after).await?;
    Ok(Page::new(Section::Access, "Requests", &RequestsPage { list }))
}

/// Shows one request, with the buttons that the caller may use on it.
pub(super) async fn review(
    State(cluster): State<Cluster>,
    Query(Selection { id }): Query<Selection>,
) -> Result<Page, ConsoleError> {
    let caller = call!(cluster, AccessClient::who_am_i(v1::WhoAmIRequest {}));
    let (request, caller) = try_join(find(&cluster, &id), caller).await?;

    let permission = v1::CanIRequest {
        verb: "write".to_owned(),
        kind: "access".to_owned(),
        name: request.binding.names.clone(),
        identity: String::new(),
    };
    let may_decide = call!(cluster, AccessClient::can_i(permission)).await?.allowed;

    let is_own = caller.identity == request.binding.identity;
    let lacks_identity = caller.is_root || caller.identity.is_empty();
    let grant = lacks_identity.then(|| request.grant_command());
    Ok(Page::new(Section::Access, "Request", &ReviewPage { request, is_own, may_decide, grant }))
}

pub(super) async fn approve(
    State(cluster): State<Cluster>,
    Form(Selection { id }): Form<Selection>,
) -> Result<Redirect, ConsoleError> {
    let request = v1::CloseAccessRequest { id: id.clone() };
    let error = call!(cluster, RequestsClient::approve(request)).await.err();
    show_decision(&cluster, &id, AccessRequestStatus::Approved, error).await
}

pub(super) async fn deny(
    State(cluster): State<Cluster>,
    Form(Selection { id }): Form<Selection>,
) -> Result<Redirect, ConsoleError> {
    let request = v1::CloseAccessRequest { id: id.clone() };
    let error = call!(cluster, RequestsClient::deny(request)).await.err();
    show_decision(&cluster, &id, AccessRequestStatus::Denied, error).await
}

/// Redirects to the request. The second half of a double click is not an error.
async fn show_decision(
    cluster: &Cluster,
    id: &str,
    status: AccessRequestStatus,
    error: Option<ConsoleError>,
) -> Result<Redirect, ConsoleError> {
    if let Some(error) = error
        && !find(cluster, id).await.is_ok_and(|row| row.message.status() == status)
    {
        return Err(error);
    }
    Ok(Redirect::to(&url("request", &[("id", id)])))
}

async fn find(cluster: &Cluster, id: &str) -> Result<RequestRow, ConsoleError> {
    let mut after = String::new();
    loop {
        let RequestList { open, closed, next } = RequestList::load(cluster, after).await?;
        if let Some(row) = open.into_iter().chain(closed).find(|row| row.message.id == id) {
            return Ok(row);
        }
        if next.is_empty() || next.as_str() > id {
            let text = "This request has expired, or you cannot access it. Requests last one hour.";
            return Err(Status::not_found(text).into());
        }
        after = next;
    }
}
