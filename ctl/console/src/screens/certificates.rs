//! Certificates of every kind, on one timeline by expiry.

use askama::Template;
use axum::Router;
use axum::extract::State;
use axum::routing::get;
use coffer_core::time::Timestamp;
use coffer_core::words::quoted;
use coffer_proto::v1::node_certs_client::NodeCertsClient;
use coffer_proto::v1::{self, TimelineEntry};
use serde::Deserialize;

use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::Query;
use crate::page::{Page, Section};
use crate::show::{Moment, NS_PER_SEC, Tone, count, duration, number, url};

const SECS_PER_DAY: u64 = 86_400;

const TABS: [(&str, &str); 8] = [
    ("", "All"),
    ("attention", "Need attention"),
    ("stored", "Stored"),
    ("issued", "Issued"),
    ("service", "Services"),
    ("acme", "ACME"),
    ("node", "Nodes"),
    ("authority", "Authorities"),
];

pub(super) fn routes() -> Router<Cluster> {
    Router::new().route("/certificates", get(timeline))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Selection {
    show: String,
    offset: u64,
}

#[derive(Template)]
#[template(path = "certificates.html")]
struct TimelinePage {
    selection: Selection,
    timeline: v1::TimelineResponse,
    rows: Vec<CertificateRow>,
}

impl TimelinePage {
    /// Returns the address, title and count of each tab that is not empty, and whether it is open.
    fn tabs(&self) -> impl Iterator<Item = (String, &str, String, bool)> {
        TABS.into_iter().filter_map(|(show, title)| {
            let total = *self.timeline.counts.get(show)?;
            let is_open = show == self.selection.show;
            let link = url("certificates", &[("show", show)]);
            (total > 0 || is_open).then(|| (link, title, number(total), is_open))
        })
    }

    fn periods(&self) -> impl Iterator<Item = (&str, &[CertificateRow])> {
        let groups = self.rows.chunk_by(|row, next| row.period == next.period);
        groups.filter_map(|rows| Some((rows.first()?.period, rows)))
    }
}

struct CertificateRow {
    name: String,
    link: Option<String>,
    source: String,
    period: &'static str,
    expiry: Moment,
    date: String,
    lifetime: String,
    percent_left: u64,
    tone: Tone,
    status: &'static str,
    /// The command to suggest if the certificate needs attention.
    fix: Option<String>,
}

impl CertificateRow {
    /// Describes a certificate, and how much of its lifetime is left at `now`.
    fn new(entry: &TimelineEntry, now: i64) -> Self {
        let now_secs = (now / NS_PER_SEC).unsigned_abs();
        let remaining_secs = entry.expiry_secs.saturating_sub(now_secs);
        // The lifetime is a divisor below, so it must not be 0.
        let lifetime_secs = entry.expiry_secs.saturating_sub(entry.start_secs).max(1);
        let expiry_ns = i64::try_from(entry.expiry_secs).unwrap_or(0).saturating_mul(NS_PER_SEC);

        let (tone, status) = match entry {
            _ if remaining_secs == 0 => (Tone::Bad, "Expired"),
            TimelineEntry { needs_attention: true, is_automatic: true, .. } => {
                (Tone::Warn, "Check renewal")
            }
            TimelineEntry { needs_attention: true, .. } => (Tone::Warn, "Renew soon"),
            TimelineEntry { is_automatic: true, .. } => (Tone::Good, "Renews itself"),
            TimelineEntry { .. } => (Tone::Info, "Manual renewal"),
        };

        // An entry without a name stands for several certificates of one kind.
        let noun = format!("{} certificate", entry.kind().word().replace("acme", "ACME"));
        let name =
            if entry.name.is_empty() { count(entry.count, &noun) } else { entry.name.clone() };

        let timestamp = Timestamp::from_nanos(expiry_ns.unsigned_abs()).to_second();
        Self {
            name,
            link: link(entry),
            source: source(entry),
            period: period(remaining_secs),
            expiry: Moment::new(now, expiry_ns),
            date: timestamp.split('T').next().unwrap_or_default().to_owned(),
            lifetime: duration(lifetime_secs),
            // Round up, so that only an expired certificate shows 0%.
            percent_left: remaining_secs.saturating_mul(100).div_ceil(lifetime_secs).min(100),
            tone,
            status,
            fix: entry.needs_attention.then(|| suggested_fix(entry)),
        }
    }
}

async fn timeline(
    State(cluster): State<Cluster>,
    Query(selection): Query<Selection>,
) -> Result<Page, ConsoleError> {
    let request = v1::TimelineRequest { show: selection.show.clone(), offset: selection.offset };
    let timeline = call!(cluster, NodeCertsClient::timeline(request)).await?;
    let rows =
        timeline.entries.iter().map(|entry| CertificateRow::new(entry, cluster.now())).collect();
    let page = TimelinePage { selection, timeline, rows };
    Ok(Page::new(Section::Certificates, "Certificates", &page))
}

/// Returns the heading under which a certificate is listed.
fn period(remaining_secs: u64) -> &'static str {
    match remaining_secs.div_ceil(SECS_PER_DAY) {
        0 => "Expired",
        1..=7 => "Within a week",
        8..=30 => "Within 30 days",
        31..=366 => "Within a year",
        _ => "Later",
    }
}

/// Returns the kind and name of an entry's requester.
fn requester(entry: &TimelineEntry) -> (&str, &str) {
    entry.requester.split_once(' ').unwrap_or((&entry.requester, ""))
}

fn link(entry: &TimelineEntry) -> Option<String> {
    match requester(entry) {
        ("", _) => Some(url("certificates", &[("show", entry.kind().word())])),
        (kind @ ("service" | "volume" | "secret" | "config"), name) => {
            Some(url(kind, &[("name", name)]))
        }
        _ => None,
    }
}

fn source(entry: &TimelineEntry) -> String {
    match requester(entry) {
        ("", _) => "The first to expire".to_owned(),
        (kind @ ("secret" | "config"), _) => format!("Stored in a {kind}"),
        ("node", _) => "Node".to_owned(),
        ("cluster", _) => "Authority for nodes".to_owned(),
        ("API", _) => "Authority for logins".to_owned(),
        ("workloads", _) => "Authority for workloads".to_owned(),
        ("acme", key) => format!("Ordered with ACME key {key}"),
        _ if entry.count > 1 => format!("First of {} in {}", number(entry.count), entry.requester),
        _ => format!("Issued to {}", entry.requester),
    }
}

fn suggested_fix(entry: &TimelineEntry) -> String {
    match requester(entry) {
        (kind @ ("secret" | "config"), name) => {
            format!("coffer {kind} rotate {} FILE", quoted(name))
        }
        ("service" | "volume", name) => format!("coffer cert ps {}", quoted(name)),
        ("node", id) => format!("coffer node renew {}", quoted(id)),
        ("cluster", _) => "coffer cluster ca --rotate".to_owned(),
        ("API", _) => "coffer access login-line --rotate".to_owned(),
        ("workloads", _) => "coffer cert ca".to_owned(),
        _ => format!("coffer cert ls --filter name={}", quoted(&entry.name)),
    }
}
