//! Describes the holders of each version, limited to what the caller may see.

use std::collections::BTreeMap;

use coffer_core::access::{Kind, Rights, Verb};
use coffer_core::limits::HOLDERS_SHOWN_MAX;
use coffer_core::secret::canary::CanaryResult;
use coffer_core::secret::{Class, Secret};
use coffer_core::service::Service;
use coffer_core::service::task::HeldVersion;
use coffer_core::service::volume::HolderKind;
use coffer_core::state::{Holding, Lag, State};
use coffer_proto::v1;

use crate::api::convert::{HIDDEN, nanos};

/// The maximum number of containers and units in one response.
const CONSUMERS_SHOWN_MAX: usize = 10_000;
/// The maximum total number of held versions listed in one response.
pub(super) const HELD_SHOWN_MAX: usize = 20_000;

/// Adds the holders, the lagging holders and the canary to an object's description.
///
/// Holders in services that the caller may not see are still counted, but without names. The count
/// must be complete, because operators disable an old password once it has no holders left.
pub(super) fn add_holder_details(
    state: &State,
    rights: &Rights,
    object: &Secret,
    value: &mut v1::Secret,
) {
    let holdings = state.holdings(object);
    let can_see = |service: &str| rights.may(Verb::See, Kind::Service, service);
    let mut holders: BTreeMap<(u32, &str), v1::Holder> = BTreeMap::new();
    for Holding { version, kind, service, .. } in &holdings {
        let service = if can_see(service) { service.as_str() } else { HIDDEN };
        let new_holder = || v1::Holder {
            version: *version,
            service: service.to_owned(),
            ..v1::Holder::default()
        };
        let holder = holders.entry((*version, service)).or_insert_with(new_holder);
        holder.is_volume |= *kind == HolderKind::Volume && service != HIDDEN;
        *match kind {
            HolderKind::Task | HolderKind::Volume => &mut holder.tasks,
            HolderKind::Container => &mut holder.containers,
            HolderKind::Unit => &mut holder.units,
        } += 1;
    }
    let lagging = holdings
        .iter()
        .filter_map(|holding| lagging_holder(state, holding, can_see(&holding.service)));
    let failed = state.readers_of(object.id).filter_map(|service| {
        let name = service.spec.name.as_str();
        let reason = state.restart_failure(name)?;
        let (name, reason) =
            if can_see(name) { (name, reason) } else { (HIDDEN, HIDDEN.to_owned()) };
        let holder = format!("volume {name}");
        let reason = Lag::RestartFailed(reason).to_string();
        Some(v1::LaggingHolder { version: 0, holder, reason, has_failed: true })
    });
    value.lagging = failed.chain(lagging).take(HOLDERS_SHOWN_MAX).collect();
    let readers = state.readers_of(object.id).flat_map(|service| state.nodes_running(service));
    let nodes = holdings.iter().map(|holding| holding.node).chain(readers).collect();
    value.blind_spots = state.holder_blind_spots(nodes, |usage| {
        usage.has(object.id) || state.may_omit(usage, object.id)
    });
    if holders.len() > HOLDERS_SHOWN_MAX {
        value.blind_spots.push(format!("only {HOLDERS_SHOWN_MAX} services are listed"));
    }
    value.holders = holders.into_values().take(HOLDERS_SHOWN_MAX).collect();
    value.canary = canary(state, rights, object);
}

fn lagging_holder(state: &State, holding: &Holding, is_visible: bool) -> Option<v1::LaggingHolder> {
    let Holding { version, kind, name, node, lag, .. } = holding;
    let (holder, reason) = match lag.as_ref()? {
        lag if is_visible => {
            (format!("{kind} {name} on {}", state.node_name(*node)), lag.to_string())
        }
        _ => (format!("a {kind}"), "it belongs to a service that you may not see".to_owned()),
    };
    Some(v1::LaggingHolder { version: *version, holder, reason, has_failed: false })
}

fn canary(state: &State, rights: &Rights, object: &Secret) -> Option<v1::Canary> {
    if let Some(version) = object.canary_version() {
        return Some(v1::Canary { version, state: "running".to_owned(), ..v1::Canary::default() });
    }
    let outcome = state.canary_outcome(object.id)?;
    let reason = match &outcome.result {
        // Only show the reason to callers who may read the service, because it may quote a command
        // or a health check's output.
        CanaryResult::Failed(failure)
            if failure.service.is_empty()
                || rights.may(Verb::Read, Kind::Service, &failure.service) =>
        {
            failure.reason.clone()
        }
        CanaryResult::Failed(_) => "it failed in a service that you may not read".to_owned(),
        CanaryResult::Passed | CanaryResult::Aborted => String::new(),
    };
    let state = outcome.result.display_name().to_owned();
    let ended_at = nanos(outcome.ended_at);
    Some(v1::Canary { version: outcome.version, state, reason, ended_at })
}

/// Lists held versions, omitting the names of objects that the caller may not see.
pub(super) fn held_versions(
    state: &State,
    rights: &Rights,
    held: &[HeldVersion],
) -> Vec<v1::HeldVersion> {
    let describe = |held: &HeldVersion| {
        let name = [Class::Secret, Class::Config].into_iter().find_map(|class| {
            let name = state.of_class(class).get(held.object)?.name.as_str();
            rights.may(Verb::See, class, name).then_some(name)
        });
        let id = held.object.to_string();
        let name = name.unwrap_or_default().to_owned();
        v1::HeldVersion { id, name, version: held.version }
    };
    HeldVersion::distinct(held).map(describe).collect()
}

/// Adds the containers and units to a volume's description.
pub(super) fn add_consumers(
    state: &State,
    rights: &Rights,
    service: &Service,
    status: &mut v1::Volume,
) {
    let name = service.spec.name.as_str();
    let nodes = state.volume_uses(name).map(|(node, _)| node).chain(state.nodes_running(service));
    status.blind_spots = state.holder_blind_spots(nodes.collect(), |usage| usage.volume == name);
    status.restart_failure = state.restart_failure(name).unwrap_or_default();
    let mut versions = 0;
    let uses = state.volume_uses(name);
    for (node, published, consumer) in uses.flat_map(|(node, usage)| {
        usage.consumers.iter().map(move |consumer| (node, &usage.shown, consumer))
    }) {
        versions += consumer.held.len();
        if status.consumers.len() >= CONSUMERS_SHOWN_MAX || versions > HELD_SHOWN_MAX {
            status
                .blind_spots
                .push(format!("only {} consumers are listed", status.consumers.len()));
            break;
        }
        let (certificates, held): (Vec<HeldVersion>, Vec<_>) =
            consumer.held.iter().partition(|held| held.object == service.id.object());
        let certificates = match certificates.iter().all(|held| published.contains(held)) {
            _ if certificates.is_empty() => "",
            true => "current",
            false => "outdated",
        };
        let is_outdated = |held: &&HeldVersion| {
            !state.any_value(held.object).is_some_and(|object| service.expects(object, held))
        };
        let outdated =
            held.iter().filter(is_outdated).count() + usize::from(certificates == "outdated");
        status.consumers.push(v1::VolumeConsumer {
            outdated: outdated.try_into().unwrap_or(u32::MAX),
            node_hostname: state.node_name(node),
            kind: consumer.kind.to_string(),
            name: consumer.name.clone(),
            held: held_versions(state, rights, &held),
            certificates: certificates.to_owned(),
            on_rotation: consumer.on_rotation.to_string(),
        });
    }
}
