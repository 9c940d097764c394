//! A cluster summary whose size is independent of the cluster's size.

use std::time::Duration;

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::health::timeline::{Timeline, TimelineKind};
use coffer_core::name::Folded;
use coffer_core::node::{NodeStatus, Role};
use coffer_core::number::saturate;
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_manager::Manager;
use coffer_manager::reports::PeerReport;
use coffer_proto::v1::{self, ExpiryKind};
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

/// The state of one caller's stream of overviews.
struct Watcher {
    reader: Reader,
    /// The overview that was sent last, if any.
    last: Option<v1::ClusterOverview>,
    /// The applied log index from before the latest summary was prepared.
    summarized_index: u64,
    issued: IssuedCertificates,
}

pub(super) fn watch(reader: Reader) -> ResponseStream<v1::ClusterOverview> {
    let watcher =
        Watcher { reader, last: None, summarized_index: 0, issued: IssuedCertificates::default() };
    Box::pin(stream::try_unfold(watcher, |mut watcher| async move {
        let overview = Box::pin(watcher.next_overview()).await?;
        watcher.last = Some(overview.clone());
        Ok(Some((overview, watcher)))
    }))
}

impl Watcher {
    /// Returns the first overview at once, and later ones when something may have changed.
    async fn next_overview(&mut self) -> Result<v1::ClusterOverview, Status> {
        let manager = &*self.reader.manager;
        let refresh_at = Instant::now() + REFRESH_INTERVAL;

        // There is nothing to wait for before the first overview.
        while let Some(last) = &self.last {
            sleep(CHECK_INTERVAL).await;
            // An overview has a status only if the caller may see the cluster.
            let may_see_managers = last.status.is_some();
            let silent = if may_see_managers {
                find_unresponsive_managers(manager).await
            } else {
                Vec::new()
            };

            // Report a lost manager at once, because a new status may have to wait for an election.
            if silent.len() > last.silent_managers.len() {
                return Ok(v1::ClusterOverview { silent_managers: silent, ..last.clone() });
            }
            let has_changed = manager.consensus().view().applied_index() != self.summarized_index;
            if has_changed || !silent.is_empty() || Instant::now() >= refresh_at {
                break;
            }
        }

        self.summarized_index = manager.consensus().view().applied_index();
        summarize(&self.reader, &mut self.issued).await
    }
}

/// Returns the IDs of the managers that do not respond. This also refreshes the cached reports,
/// from which the status is derived.
async fn find_unresponsive_managers(manager: &Manager) -> Vec<String> {
    let reports = manager.reports().get_with_max_age(manager, CHECK_INTERVAL).await;
    let silent = reports.iter().filter(|(_, report)| **report == PeerReport::Silence);
    silent.map(|(id, _)| id.clone()).collect()
}

/// Summarizes what the caller may see. Without a majority, that is only the status.
async fn summarize(
    reader: &Reader,
    issued: &mut IssuedCertificates,
) -> Result<v1::ClusterOverview, Status> {
    let manager = &*reader.manager;
    let mut overview = v1::ClusterOverview::default();
    // Run these together, because each may wait for managers that do not respond.
    let (has_majority, ()) = tokio::join!(has_majority(manager), add_status(&mut overview, reader));
    overview.has_majority = has_majority;

    let state = manager.consensus().view().state;
    let permissions = reader.permissions_in(&state);
    permissions.require_login().or_status()?;
    if !has_majority {
        return Ok(overview);
    }

    if permissions.require_some(Verb::See, Kind::Node).is_ok() {
        add_workers(&mut overview, manager, &state);
    }
    add_requests(&mut overview, &state, &permissions, manager.now());

    // Keep only the earliest expiries from both sources.
    overview.expiries = stored_expiries(manager, &state, &permissions);
    overview.expiries.extend_from_slice(issued.expiries(&state, &permissions, manager.now()));
    overview.expiries.sort_by_key(|expiry| expiry.at);
    overview.expiries.truncate(ENTRIES_MAX);
    Ok(overview)
}

/// Adds the cluster's status, or the reason that the caller may not see it.
async fn add_status(overview: &mut v1::ClusterOverview, reader: &Reader) {
    if let Err(refusal) = reader.permissions().require_some(Verb::See, Kind::Cluster).or_status() {
        refusal.message().clone_into(&mut overview.refusal);
        return;
    }
    overview.silent_managers = find_unresponsive_managers(&reader.manager).await;
    overview.status = Some(manager_status(reader).await);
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

/// Returns the upcoming expiries of secrets, and of the certificates in secrets and configs.
fn stored_expiries(
    manager: &Manager,
    state: &State,
    permissions: &Permissions,
) -> Vec<v1::UpcomingExpiry> {
    let now = manager.now();
    let mut expiries = Vec::new();

    for expiring in state.next_expiries(permissions, now, ENTRIES_MAX) {
        let secret = state.secrets().by_name(&Folded::of(&expiring.name));
        let certificate_expiry = secret.and_then(|secret| secret.certificate_expiry());
        expiries.push(v1::UpcomingExpiry {
            kind: ExpiryKind::Secret.into(),
            at: nanos(expiring.expires_at),
            is_certificate: certificate_expiry == Some(expiring.expires_at),
            name: expiring.name.to_string(),
        });
    }

    // The secrets that expire with their certificates are covered above, and are not in this list.
    for certificate in manager.metrics().stored_certificates.list_undated(state) {
        let kind = Kind::from(certificate.class);
        let Some(expiry_kind) = ExpiryKind::from_word(kind.as_str()) else { continue };
        let expires_at = Timestamp::from_secs(certificate.validity.not_after_secs);
        if expires_at > now && permissions.may(Verb::See, kind, &certificate.name) {
            expiries.push(v1::UpcomingExpiry {
                kind: expiry_kind.into(),
                name: certificate.name,
                at: nanos(expires_at),
                is_certificate: true,
            });
        }
    }
    expiries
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
            let issued = entries.filter(|entry| entry.kind == TimelineKind::Issued).map(|entry| {
                v1::UpcomingExpiry {
                    kind: ExpiryKind::Cert.into(),
                    name: entry.name,
                    at: nanos(Timestamp::from_secs(entry.validity.not_after_secs)),
                    is_certificate: true,
                }
            });
            (Instant::now(), issued.take(ENTRIES_MAX).collect())
        });
        expiries
    }
}
