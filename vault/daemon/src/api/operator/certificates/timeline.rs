//! Pages of the certificate timeline.

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::health::timeline::{Timeline, TimelineEntry, TimelineKind};
use coffer_core::limits::PAGE_DEFAULT;
use coffer_core::number::saturate;
use coffer_core::service::Keyword as _;
use coffer_core::state::State;
use coffer_manager::Manager;
use coffer_proto::v1;
use tonic::Status;

use crate::api::enums::ToWire as _;

/// The views other than those of a single kind of certificate.
const ALL: &str = "";
const ATTENTION: &str = "attention";

/// Returns a page of the requested view, and the number of certificates in each view.
pub(super) fn page(
    manager: &Manager,
    state: &State,
    permissions: &Permissions,
    request: &v1::TimelineRequest,
) -> Result<v1::TimelineResponse, Status> {
    let kind_views: Vec<_> = TimelineKind::ALL.iter().map(|(_, word)| *word).collect();
    let views = [kind_views.as_slice(), &[ATTENTION, ALL]].concat();
    if !views.contains(&request.show.as_str()) {
        let text =
            format!("expected {ATTENTION}, or one of these kinds: {}", kind_views.join(", "));
        return Err(Status::invalid_argument(text));
    }

    let stored = manager.metrics().stored_certificates.list_with_names(state);
    let mut timeline = Timeline::of(state, permissions, &stored, manager.wall_time().secs());
    // Keep the short-lived certificates that renew themselves from crowding out the others.
    if request.show == ALL {
        timeline.fold();
    }

    let counts = views.into_iter().map(|view| {
        let total: usize = select(&timeline, view).map(|entry| entry.count).sum();
        (view.to_owned(), saturate(total))
    });

    // Tell the caller which parts of the timeline are missing for lack of permission.
    let sources = [Kind::Cluster, Kind::Node, Kind::Cert].into_iter();
    let forbidden = sources.filter(|kind| permissions.require_some(Verb::See, *kind).is_err());

    let offset = saturate::<usize>(request.offset);
    let mut remaining = select(&timeline, &request.show).skip(offset);
    let entries = remaining.by_ref().take(PAGE_DEFAULT).map(message).collect();
    let has_more = remaining.next().is_some();

    Ok(v1::TimelineResponse {
        entries,
        next: if has_more { saturate(offset.saturating_add(PAGE_DEFAULT)) } else { 0 },
        counts: counts.collect(),
        is_truncated: timeline.is_truncated,
        forbidden: forbidden.map(|kind| kind.to_string()).collect(),
    })
}

fn select<'a>(timeline: &'a Timeline, view: &'a str) -> impl Iterator<Item = &'a TimelineEntry> {
    timeline.entries.iter().filter(move |entry| match view {
        ALL => true,
        ATTENTION => entry.needs_attention,
        kind => entry.kind.word() == kind,
    })
}

fn message(entry: &TimelineEntry) -> v1::TimelineEntry {
    v1::TimelineEntry {
        kind: entry.kind.to_wire(),
        name: entry.name.clone(),
        requester: entry.requester.clone(),
        start_secs: entry.validity.not_before_secs,
        expiry_secs: entry.validity.not_after_secs,
        is_automatic: entry.is_automatic,
        needs_attention: entry.needs_attention,
        count: saturate(entry.count),
    }
}
