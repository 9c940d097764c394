//! The overview page, which shows the cluster's health and what needs attention next.

use askama::Template;
use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use coffer_core::number::saturate;
use coffer_proto::v1::monitor_client::MonitorClient;
use coffer_proto::v1::{self, Availability, ExpiryKind, NodeState};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tonic::Status;

use crate::cluster::{Cluster, call, no_response};
use crate::error::ConsoleError;
use crate::live;
use crate::page::{Page, Section};
use crate::show::{self, Badge, Moment, NS_PER_SEC, Tone};

/// The number of expiries shown. It must not exceed the number that the manager sends, so that the
/// root CA is not listed in place of an earlier expiry.
const EXPIRIES_MAX: usize = 5;

pub(super) fn routes() -> Router<Cluster> {
    Router::new().route("/overview", get(page)).route("/live-overview", get(feed))
}

async fn page(State(cluster): State<Cluster>) -> Result<Page, ConsoleError> {
    let first_summary = cluster.call(|channel| async {
        let response = MonitorClient::new(channel).overview(v1::MonitorRequest {}).await?;
        response.into_inner().message().await?.map(tonic::Response::new).ok_or_else(no_response)
    });
    let overview = Overview { summary: Box::pin(first_summary).await?, now: cluster.now() };
    Ok(Page::new(Section::Overview, "Overview", &overview).with_feed("live-overview".to_owned()))
}

async fn feed(State(cluster): State<Cluster>) -> Response {
    let stream_cluster = cluster.clone();
    let fragments = stream::once(async move {
        let summaries =
            call!(stream_cluster, MonitorClient::overview(v1::MonitorRequest {})).await?;
        let render = move |summary| Overview { summary, now: stream_cluster.now() }.to_string();
        Ok::<_, ConsoleError>(summaries.map_ok(render).err_into::<ConsoleError>().boxed())
    });
    live::respond(&cluster, fragments.try_flatten())
}

#[derive(Template)]
#[template(path = "overview.html")]
struct Overview {
    summary: v1::ClusterOverview,
    now: i64,
}

struct NodeRow<'a> {
    name: &'a str,
    addr: &'a str,
    role: &'static str,
    state: Badge,
}

struct ExpiryRow<'a> {
    name: &'a str,
    url: String,
    detail: &'static str,
    at: i64,
}

impl Overview {
    fn moment(&self, time: i64) -> Moment {
        Moment::new(self.now, time)
    }

    fn refusal(&self) -> ConsoleError {
        Status::permission_denied(&self.summary.refusal).into()
    }

    /// Returns whether there is a problem that the warnings may not mention yet.
    fn is_degraded(&self) -> bool {
        !self.summary.has_majority || !self.summary.silent_managers.is_empty()
    }

    /// Returns a row for each manager, followed by the workers that the summary lists.
    fn nodes(&self) -> Vec<NodeRow<'_>> {
        let managers = self.summary.status.iter().flat_map(|status| &status.managers);
        let manager_rows = managers.map(|manager| NodeRow {
            name: if manager.hostname.is_empty() { &manager.node_id } else { &manager.hostname },
            addr: &manager.addr,
            role: match manager {
                v1::ManagerState { leader: true, .. } => "Manager, leader",
                v1::ManagerState { voter: true, .. } => "Manager",
                v1::ManagerState { .. } => "Manager, not voting",
            },
            state: if self.summary.silent_managers.contains(&manager.node_id) {
                Tone::Bad.badge("Unreachable")
            } else {
                Tone::Good.badge("Reachable")
            },
        });

        let worker_rows = self.summary.workers.iter().map(|worker| NodeRow {
            name: if worker.hostname.is_empty() { &worker.id } else { &worker.hostname },
            addr: &worker.addr,
            role: "Worker",
            state: match (worker.state(), worker.availability()) {
                (NodeState::Down | NodeState::Disconnected, _) => Tone::Bad.badge("Down"),
                (NodeState::Unknown, _) => Tone::Warn.badge("Unknown"),
                (NodeState::Ready, Availability::Active) => Tone::Good.badge("Ready"),
                (NodeState::Ready, Availability::Pause) => Tone::Plain.badge("Paused"),
                (NodeState::Ready, Availability::Drain) => Tone::Plain.badge("Drained"),
            },
        });
        manager_rows.chain(worker_rows).collect()
    }

    fn unlisted_workers(&self) -> u64 {
        let listed_count = saturate::<u64>(self.summary.workers.len());
        self.summary.worker_count.saturating_sub(listed_count)
    }

    /// Returns the secrets and certificates that expire next, counting the root CA among them.
    fn expiries(&self) -> Vec<ExpiryRow<'_>> {
        let stored = self.summary.expiries.iter().map(|expiry| {
            let page_url = |kind| show::url(kind, &[("name", &expiry.name)]);
            let (url, detail) = match expiry.kind() {
                ExpiryKind::Cert => ("certificates".to_owned(), "Certificate issued by hand"),
                ExpiryKind::Config => (page_url("config"), "Certificate in a config"),
                _ if expiry.is_certificate => (page_url("secret"), "Certificate in a secret"),
                _ => (page_url("secret"), "Secret"),
            };
            ExpiryRow { name: &expiry.name, url, detail, at: expiry.at }
        });

        // The root's expiry is part of the cluster's status, which the summary may lack.
        let root = self.summary.status.iter().map(|status| ExpiryRow {
            name: "Root CA",
            url: "certificates".to_owned(),
            detail: "Signs the nodes' certificates",
            at: saturate::<i64>(status.root_expiry).saturating_mul(NS_PER_SEC),
        });

        let mut rows: Vec<_> = stored.chain(root).collect();
        rows.sort_by_key(|row| row.at);
        rows.truncate(EXPIRIES_MAX);
        rows
    }
}
