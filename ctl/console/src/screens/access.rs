//! Lists pending access requests, followed by identities, groups and their bindings.

mod cases;
mod person;
mod requests;
mod who;

use askama::Template;
use axum::Router;
use axum::extract::State;
use axum::routing::{get, post};
use coffer_proto::v1;
use coffer_proto::v1::access_client::AccessClient;
use coffer_shared::wording;
use futures_util::future::join3;
use serde::Deserialize;

use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::Query;
use crate::page::{Page, Section};
use crate::show::{Badge, Moment, Tone};
use requests::RequestList;
pub(super) use who::Readers;

const PAGE_SIZE: u32 = 100;

pub(super) fn routes() -> Router<Cluster> {
    Router::new()
        .route("/access", get(identities))
        .route("/requests", get(requests::list))
        .route("/request", get(requests::review))
        .route("/approve", post(requests::approve))
        .route("/deny", post(requests::deny))
        .route("/cases", get(cases::list))
        .route("/case", get(cases::checklist))
        .route("/decide", post(cases::decide))
        .route("/exposure", get(cases::exposure))
        .route("/person", get(person::show))
        .route("/who", get(who::search))
}

#[derive(Deserialize)]
struct Position {
    #[serde(default)]
    after: String,
}

#[derive(Template)]
#[template(path = "access/identities.html")]
struct IdentitiesPage {
    now: i64,
    requests: Result<RequestList, ConsoleError>,
    identities: Result<v1::ListAccessResponse, ConsoleError>,
    caller: v1::WhoAmIResponse,
}

fn status_badge(identity: &v1::Identity, now: i64) -> Badge {
    let status = wording::access::status(identity, now);
    match status.as_str() {
        "" => Tone::Plain.badge(if identity.is_group { "group" } else { "identity" }),
        "suspended" | "expired" => Tone::Bad.badge(status),
        "invited" | "no login" => Tone::Info.badge(status),
        _ => Tone::Good.badge("active"),
    }
}

async fn identities(
    State(cluster): State<Cluster>,
    Query(Position { after }): Query<Position>,
) -> Result<Page, ConsoleError> {
    let (requests, identities, caller) = join3(
        RequestList::load(&cluster, String::new()),
        call!(cluster, AccessClient::list(v1::ListAccessRequest { limit: PAGE_SIZE, after })),
        call!(cluster, AccessClient::who_am_i(v1::WhoAmIRequest {})),
    )
    .await;
    let page = IdentitiesPage { now: cluster.now(), requests, identities, caller: caller? };
    Ok(Page::new(Section::Access, "Access", &page))
}
