//! The audit log, newest first, and the history of one secret or config.

mod filters;
mod sentence;

use std::cmp::Reverse;
use std::time::Duration;

use askama::Template;
use askama::filters::HtmlSafe;
use axum::Router;
use axum::extract::State;
use axum::routing::get;
use coffer_core::time::Timestamp;
use coffer_proto::v1;
use coffer_proto::v1::audit_client::AuditClient;
use coffer_proto::v1::audit_response::Part;
use coffer_shared::wording::audit as wording;
use tonic::{Response, Status};

use crate::cluster::{Channel, Cluster};
use crate::error::ConsoleError;
use crate::input::Query;
use crate::page::{Page, Section};
use crate::show::{Moment, url};
use filters::{Filters, LOGS};

const PAGE_SIZE: u16 = 50;
const HISTORY_SIZE: u16 = 5;
/// Deployments also name the values that they use, and would crowd out the rotations.
const HISTORY_CALLS: &str = "Secrets,Configs,Kv,ConsulKv,Backup,canary,rotation";
/// A manager that hangs delays every query, but must not hold up a secret's page for long.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(2);
/// Every node can add a notice.
const NOTICES_SHOWN: usize = 5;

pub(super) fn routes() -> Router<Cluster> {
    Router::new().route("/audit", get(search))
}

#[derive(Default)]
struct Records {
    /// Newest first.
    rows: Vec<v1::AuditRecord>,
    /// The reasons why records may be missing.
    notices: Vec<String>,
    /// The URL of the next page.
    older: Option<String>,
}

impl Records {
    async fn load(cluster: &Cluster, filters: &Filters, size: u16) -> Result<Self, ConsoleError> {
        let mut query = filters.parse_query(cluster.now())?;
        // With `since`, the manager would return the oldest records instead of the newest.
        let since = query.since.take().unwrap_or(0);
        query.limit = u32::from(size) + u32::from(filters.skip) + 1;
        let mut records = Box::pin(cluster.call(|channel| Self::receive(channel, query))).await?;
        records.rows.retain(|record| record.at >= since);
        records.older = filters.trim_to_page(&mut records.rows, size.into());
        if let omitted @ 1.. = records.notices.len().saturating_sub(NOTICES_SHOWN) {
            records.notices.truncate(NOTICES_SHOWN);
            records.notices.push(format!("and {omitted} more; to see them all, run coffer audit"));
        }
        Ok(records)
    }

    async fn receive(channel: Channel, query: v1::AuditQuery) -> Result<Response<Self>, Status> {
        let mut stream = AuditClient::new(channel).query(query).await?.into_inner();
        let mut records = Self::default();
        while let Some(message) = stream.message().await? {
            match message.part {
                Some(Part::Record(record)) => records.rows.push(record),
                Some(Part::Missing(text) | Part::Notice(text)) => records.notices.push(text),
                Some(Part::Cursor(_)) | None => {}
            }
        }
        records.rows.reverse();
        records.rows.sort_by_key(|record| Reverse(record.at));
        Ok(Response::new(records))
    }
}

#[derive(Template)]
#[template(path = "audit/search.html")]
struct AuditPage {
    form: Filters,
    found: Result<Records, ConsoleError>,
}

async fn search(
    State(cluster): State<Cluster>,
    Query(form): Query<Filters>,
) -> Result<Page, ConsoleError> {
    let records = match Records::load(&cluster, &form, PAGE_SIZE).await {
        Err(error) if error.is_forbidden() => return Err(error),
        records => records,
    };
    let status = records.as_ref().err().map_or_default(|error| error.status);
    Ok(Page::new(Section::Audit, "Audit", &AuditPage { form, found: records }).with_status(status))
}

/// A card that lists the latest changes and reads of one secret or config.
#[derive(Template)]
#[template(path = "audit/history.html")]
pub(crate) struct History {
    now: i64,
    link: String,
    found: Result<Records, ConsoleError>,
}

impl HtmlSafe for History {}

impl History {
    pub(crate) async fn load(cluster: &Cluster, kind: &str, name: &str) -> Self {
        let records =
            tokio::time::timeout(HISTORY_TIMEOUT, Self::fetch_latest(cluster, kind, name)).await;
        let message = "A manager is slow to respond. Open the audit log to wait for it.";
        let records = records.unwrap_or_else(|_| Err(Status::deadline_exceeded(message).into()));
        Self { now: cluster.now(), link: url("audit", &[("object", name)]), found: records }
    }

    /// Queries the two logs separately, so that frequent reads cannot hide the last change.
    async fn fetch_latest(
        cluster: &Cluster,
        kind: &str,
        name: &str,
    ) -> Result<Records, ConsoleError> {
        let changes = Self::fetch_log(cluster, "changes", kind, name);
        let reads = Self::fetch_log(cluster, "reads", kind, name);
        let (mut changes, mut records) = futures_util::future::try_join(changes, reads).await?;

        records.rows.append(&mut changes.rows);
        records.rows.sort_by_key(|record| Reverse(record.at));
        changes.notices.retain(|notice| !records.notices.contains(notice));
        records.notices.append(&mut changes.notices);
        Ok(records)
    }

    async fn fetch_log(
        cluster: &Cluster,
        log: &str,
        kind: &str,
        name: &str,
    ) -> Result<Records, ConsoleError> {
        let [object, log, call] = [name, log, HISTORY_CALLS].map(str::to_owned);
        let filters = Filters { object, call, log, ..Filters::default() };
        let mut records = Records::load(cluster, &filters, 4 * HISTORY_SIZE).await?;

        // Objects of other kinds may have the same name.
        for v1::AuditRecord { objects, .. } in &mut records.rows {
            objects.retain(|object| {
                object.kind().word() == kind && object.name.eq_ignore_ascii_case(name)
            });
        }
        records.rows.retain(|record| !record.objects.is_empty());
        records.rows.truncate(HISTORY_SIZE.into());
        Ok(records)
    }
}

fn time(record: &v1::AuditRecord) -> String {
    Timestamp::from_nanos(record.at.unsigned_abs()).to_second().replace('T', " ").replace('Z', "")
}
