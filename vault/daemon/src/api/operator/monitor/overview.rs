//! A cluster summary whose size is independent of the cluster's size.

use std::time::Duration;

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::health::timeline::Timeline;
use coffer_core::name::Folded;
use coffer_core::node::{NodeStatus, Role};
use coffer_core::number::saturate;
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_manager::Manager;
use coffer_manager::reports::PeerReport;
use coffer_proto::v1::{self, ExpiryKind};
use futures_util::future::OptionFuture;
use futures_util::stream;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::has_majority;
use crate::api::admission::{Reader, ResponseStream};
use crate::api::convert::{self, nanos};
use crate::api::errors::OrStatus as _;
use crate::api::operator::identities::encode_binding;
use crate::api::operator::status::manager_status;

/// How often to look for changes and for unresponsive managers.
const CHECK_INTERVAL: Duration = Duration::from_millis(400);
/// How often to summarize an unchanged cluster, because warnings and permissions depend on the
/// time.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// How often to look for certificates that were issued by hand, which visits every certificate.
const CERTIFICATES_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of entries in each list.
const ENTRIES_MAX: usize = 6;

/// The latest message, and the log index from before it was prepared.
type OverviewSnapshot = (v1::ClusterOverview, u64);

pub(super) fn watch(reader: Reader) -> ResponseStream<v1::ClusterOverview> {
    let initial = (reader, None, IssuedCertificates::default());
    Box::pin(stream::try_unfold(initial, |(reader, previous, mut issued)| async move {
        let (overview, index) = Box::pin(next_overview(&reader, previous, &mut issued)).await?;
        Ok(Some((overview.clone(), (reader, Some((overview, index)), issued))))
    }))
}

async fn next_overview(
    reader: &Reader,
    previous: Option<OverviewSnapshot>,
    issued: &mut IssuedCertificates,
) -> Result<OverviewSnapshot, Status> {
    let manager = &*reader.manager;
    let start = Instant::now();
    let applied = || manager.consensus().view().applied_index();

    while let Some((last, index)) = &previous {
        sleep(CHECK_INTERVAL).await;
        let silent = if last.status.is_some() {
            find_unresponsive_managers(manager).await
        } else {
            Vec::new()
        };

        // Report a lost manager right away, because a new status may have to wait for an election.
        if silent.len() > last.silent_managers.len() {
            return Ok((v1::ClusterOverview { silent_managers: silent, ..last.clone() }, *index));
        }
        if !silent.is_empty() || applied() != *index || start.elapsed() >= REFRESH_INTERVAL {
            break;
        }
    }

    let index = applied();
    Ok((summarize(reader, issued).await?, index))
}

/// Also refreshes the cached reports, from which the status is derived.
async fn find_unresponsive_managers(manager: &Manager) -> Vec<String> {
    let reports = manager.reports().get_with_max_age(manager, CHECK_INTERVAL).await;
    let silent = reports.iter().filter(|(_, report)| **report == PeerReport::Silence);
    silent.map(|(id, _)| id.clone()).collect()
}

async fn summarize(
    reader: &Reader,
    issued: &mut IssuedCertificates,
) -> Result<v1::ClusterOverview, Status> {
    let manager = &*reader.manager;
    let refusal = reader.permissions().require_some(Verb::See, Kind::Cluster).or_status().err();
    let health =
        async { (find_unresponsive_managers(manager).await, manager_status(reader).await) };
    let health = OptionFuture::from(refusal.is_none().then_some(health));
    let (has_majority, health) = tokio::join!(has_majority(manager), health);
    let (silent, status) = health.unzip();

    let state = manager.consensus().view().state;
    let permissions = reader.permissions_in(&state);
    permissions.require_login().or_status()?;
    let mut overview = v1::ClusterOverview {
        status,

        refusal: refusal.map_or_default(|error| error.message().to_owned()),
        silent_managers: silent.unwrap_or_default(),
        has_majority,
        ..v1::ClusterOverview::default()
    };
    if has_majority {
        if permissions.require_some(Verb::See, Kind::Node).is_ok() {
            add_workers(&mut overview, manager, &state);
        }
        add_requests(&mut overview, &state, &permissions, manager.now());
        overview.expiries = expiries(manager, &state, &permissions);
        overview.expiries.extend_from_slice(issued.expiries(&state, &permissions, manager.now()));
        overview.expiries.sort_by_key(|expiry| expiry.at);
        overview.expiries.truncate(ENTRIES_MAX);
    }
    Ok(overview)
}

fn add_workers(overview: &mut v1::ClusterOverview, manager: &Manager, state: &State) {
    let mut workers: Vec<_> = state.nodes().filter(|node| node.role == Role::Worker).collect();
    workers.sort_by_key(|&node| (node.status == NodeStatus::Ready, &node.hostname));
    overview.worker_count = saturate(workers.len());
    overview.workers_not_ready =
        saturate(workers.partition_point(|node| node.status != NodeStatus::Ready));
    let raft = manager.consensus().raft_status();
    overview.workers =
        workers.iter().take(ENTRIES_MAX).map(|node| convert::node(node, &raft)).collect();
}

fn add_requests(
    overview: &mut v1::ClusterOverview,
    state: &State,
    permissions: &Permissions,
    now: Timestamp,
) {
    let visible = state.policy().requests_for(permissions, None, now);
    let mut pending: Vec<_> = visible.filter(|request| request.decision.is_none()).collect();
    pending.sort_by_key(|request| request.until);
    overview.request_count = saturate(pending.len());
    for request in pending.iter().take(ENTRIES_MAX) {
        let binding = encode_binding(&request.grant.binding(now));
        overview.requests.push(v1::Binding { until: nanos(request.until), ..binding });
    }
}

fn expiries(
    manager: &Manager,
    state: &State,
    permissions: &Permissions,
) -> Vec<v1::UpcomingExpiry> {
    let entry = |kind: ExpiryKind, name: &str, expires_at, is_certificate| v1::UpcomingExpiry {
        kind: kind.into(),
        name: name.to_owned(),
        at: nanos(expires_at),
        is_certificate,
    };
    let now = manager.now();
    let secrets = state.next_expiries(permissions, now, ENTRIES_MAX).into_iter();
    let secrets = secrets.map(|secret| {
        let stored = state.secrets().by_name(&Folded::of(&secret.name));
        let certificate_expiry = stored.and_then(|stored| stored.certificate_expiry());
        let is_certificate = certificate_expiry == Some(secret.expires_at);
        entry(ExpiryKind::Secret, &secret.name, secret.expires_at, is_certificate)
    });

    let stored = manager.metrics().stored_certificates.list_undated(state);
    let certificates = stored.iter().filter_map(|certificate| {
        let name = &certificate.name;
        let kind = Kind::from(certificate.class);
        let expiry_kind = ExpiryKind::from_word(kind.as_str())?;
        let expires_at = from_secs(certificate.validity.not_after_secs);
        (expires_at > now && permissions.may(Verb::See, kind, name))
            .then(|| entry(expiry_kind, name, expires_at, true))
    });
    secrets.chain(certificates).collect()
}

/// A cache of the next certificates to expire among those that were issued by hand.
#[derive(Default)]
struct IssuedCertificates(Option<(Instant, Vec<v1::UpcomingExpiry>)>);

impl IssuedCertificates {
    fn expiries(
        &mut self,
        state: &State,
        permissions: &Permissions,
        now: Timestamp,
    ) -> &[v1::UpcomingExpiry] {
        self.0.take_if(|(cached_at, _)| cached_at.elapsed() >= CERTIFICATES_INTERVAL);
        let (_, expiries) = self.0.get_or_insert_with(|| {
            let entries = Timeline::of(state, permissions, &[], now.secs()).entries.into_iter();
            let issued =
                entries.filter(|entry| entry.kind == "issued").map(|entry| v1::UpcomingExpiry {
                    kind: ExpiryKind::Cert.into(),
                    name: entry.name,
                    at: nanos(from_secs(entry.validity.not_after_secs)),
                    is_certificate: true,
                });
            (Instant::now(), issued.take(ENTRIES_MAX).collect())
        });
        expiries
    }
}

fn from_secs(secs: u64) -> Timestamp {
    Timestamp::from_nanos(secs.saturating_mul(1_000_000_000))
}
