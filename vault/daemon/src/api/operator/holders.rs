//! Describes the holders of each version, limited to what the caller may see.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::id::{NodeId, ObjectId};
use coffer_core::limits::HOLDERS_SHOWN_MAX;
use coffer_core::number::saturate;
use coffer_core::secret::canary::CanaryResult;
use coffer_core::secret::{Class, Secret};
use coffer_core::service::Service;
use coffer_core::service::container_name::{ContainerName, Owner};
use coffer_core::service::holder::{Cause, HolderState};
use coffer_core::service::task::HeldVersion;
use coffer_core::service::volume::HolderKind;
use coffer_core::service::volume::ReportedHolder;
use coffer_core::state::{Holder, State, Verdict};
use coffer_proto::v1::{self, HeldCertificates};

use crate::api::convert::{merge_holders, nanos};
use crate::api::enums::ToWire as _;

/// The maximum number of containers and units in one response.
const VOLUME_HOLDERS_SHOWN_MAX: usize = 10_000;
/// The maximum total number of held versions listed in one response.
pub(super) const HELD_SHOWN_MAX: usize = 20_000;

/// Adds the holders, the lagging holders and the canary to an object's description.
///
/// Holders in services that the caller may not see are still counted, but without names. The count
/// must be complete, because operators disable an old password once it has no holders left.
pub(super) fn add_holder_details(
    state: &State,
    permissions: &Permissions,
    object: &Secret,
    value: &mut v1::Secret,
) {
    let groups = state.holders(object);
    let mut holders = Vec::new();
    for (service, group) in &groups {
        holders.extend(group.holders.iter().map(|holder| (service.as_str(), holder)));
    }

    value.holder_states = count_states(holders.iter().map(|(_, holder)| *holder));
    value.lagging = lagging_holders(state, permissions, &holders);
    value.canary = canary(state, permissions, object);
    if let Some(rotation) = &mut value.rotation
        && let Some(cause) = state.round_waits_for(object)
    {
        permissions.visible_reason(&cause).clone_into(&mut rotation.waits_for);
    }

    let verdict = state.verdict(object, &groups);
    value.verdict = Some(describe_verdict(state, permissions, &verdict));
    value.blind_spots = verdict.blind_spots;

    let counts = holders.iter().flat_map(|(service, holder)| {
        holder.held.iter().map(move |version| count_holder(service, holder, *version))
    });
    let totals = merge_holders(permissions, counts);
    if totals.len() > HOLDERS_SHOWN_MAX {
        value.blind_spots.push(format!("only {HOLDERS_SHOWN_MAX} services are listed"));
    }
    value.holders = totals.take(HOLDERS_SHOWN_MAX).collect();
}

/// Returns a single holder's contribution to the totals for its service and a version.
fn count_holder(service: &str, holder: &Holder, version: u32) -> v1::Holder {
    let mut count = v1::Holder { version, service: service.to_owned(), ..v1::Holder::default() };
    match holder.kind {
        HolderKind::Task => count.tasks = 1,
        HolderKind::Container => count.containers = 1,
        HolderKind::Unit => count.units = 1,
        HolderKind::Volume => count.is_volume = true,
    }
    if holder.is_counted() {
        count.states.insert(holder.state.as_str().to_owned(), 1);
    }
    count
}

/// Counts holders by their state. An unobserved holder is counted both as that and by its state.
fn count_states<'a>(holders: impl Iterator<Item = &'a Holder>) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for holder in holders.filter(|holder| holder.is_counted()) {
        let is_exempt = matches!(holder.cause, Some(Cause::Exempt(_)));
        let state = if is_exempt { "pinned" } else { holder.state.as_str() };
        *counts.entry(state.to_owned()).or_default() += 1;
        if holder.cause == Some(Cause::Unobserved) {
            *counts.entry("unobserved".to_owned()).or_default() += 1;
        }
    }
    counts
}

/// Describes the holders that do not use the current version, the most serious first.
fn lagging_holders(
    state: &State,
    permissions: &Permissions,
    holders: &[(&str, &Holder)],
) -> Vec<v1::LaggingHolder> {
    let mut lagging = holders.to_vec();
    lagging.retain(|(_, holder)| holder.is_pending() || holder.state == HolderState::Stale);
    lagging.sort_by_key(|(_, holder)| {
        Reverse((holder.has_failed(), holder.is_pending(), holder.state))
    });
    let shown = lagging.into_iter().take(HOLDERS_SHOWN_MAX);
    shown.map(|(service, holder)| lagging_holder(state, permissions, service, holder)).collect()
}

/// Converts a verdict, leaving out the objects and volumes that the caller may not see.
fn describe_verdict(state: &State, permissions: &Permissions, verdict: &Verdict) -> v1::Verdict {
    let mut rollbacks = Vec::new();
    for (id, version) in &verdict.rollbacks {
        if let Some((class, name)) = visible_name(state, permissions, *id) {
            rollbacks.push(v1::SuggestedRollback {
                class: class.to_wire(),
                name: name.to_owned(),
                version: *version,
            });
        }
    }
    rollbacks.sort_by(|a, b| a.name.cmp(&b.name));

    let holder = verdict.holder.as_ref();
    let paused_volume = verdict.paused_volume.clone();
    let visible = paused_volume.filter(|name| permissions.may(Verb::See, Kind::Service, name));
    v1::Verdict {
        state: verdict.state.to_wire(),
        holder: holder.map(|(service, holder)| lagging_holder(state, permissions, service, holder)),
        rollbacks,
        paused_volume: visible.unwrap_or_default(),
    }
}

/// Returns the class and name of a secret or config, if the caller may see it.
fn visible_name<'a>(
    state: &'a State,
    permissions: &Permissions,
    id: ObjectId,
) -> Option<(Class, &'a str)> {
    [Class::Secret, Class::Config].into_iter().find_map(|class| {
        let name = state.of_class(class).get(id)?.name.as_str();
        permissions.may(Verb::See, class, name).then_some((class, name))
    })
}

fn lagging_holder(
    state: &State,
    permissions: &Permissions,
    service: &str,
    holder: &Holder,
) -> v1::LaggingHolder {
    let Holder { kind, name, node, .. } = holder;
    let (description, reason) = if permissions.may(Verb::See, Kind::Service, service) {
        (format!("{kind} {name} on {}", state.node_name(*node)), holder.reason())
    } else {
        (format!("a {kind}"), "it belongs to a service that you may not see".to_owned())
    };
    v1::LaggingHolder {
        version: holder.held.first().copied().unwrap_or(0),
        holder: description,
        reason,
        state: holder.state.to_wire(),
        is_signaled: holder.cause == Some(Cause::IgnoredSignal),
    }
}

/// Describes the canary that is running, or else the outcome of the last one.
fn canary(state: &State, permissions: &Permissions, object: &Secret) -> Option<v1::Canary> {
    if let Some(version) = object.canary_version() {
        let running = v1::CanaryState::Running.into();
        return Some(v1::Canary { version, state: running, ..v1::Canary::default() });
    }

    let outcome = state.canary_outcome(object.id)?;
    let reason = match &outcome.result {
        // Only show the reason to callers who may read the service, because it may quote a command
        // or a health check's output.
        CanaryResult::Failed(failure)
            if failure.service.is_empty()
                || permissions.may(Verb::Read, Kind::Service, &failure.service) =>
        {
            failure.reason.clone()
        }
        CanaryResult::Failed(_) => "it failed in a service that you may not read".to_owned(),
        CanaryResult::Untested => "no program was seen to open it".to_owned(),
        CanaryResult::Passed | CanaryResult::Aborted => String::new(),
    };

    Some(v1::Canary {
        version: outcome.version,
        state: outcome.result.to_wire(),
        reason,
        ended_at: nanos(outcome.ended_at),
    })
}

/// Lists held versions, omitting the names of objects that the caller may not see.
pub(super) fn held_versions(
    state: &State,
    permissions: &Permissions,
    held: &[HeldVersion],
) -> Vec<v1::HeldVersion> {
    let describe = |held: &HeldVersion| {
        let id = held.object.to_string();
        let name =
            visible_name(state, permissions, held.object).map_or("", |(_, name)| name).to_owned();
        v1::HeldVersion { id, name, version: held.version }
    };
    HeldVersion::distinct(held).map(describe).collect()
}

/// Adds the verdict, and the containers and units that use a volume, to its description. If there
/// are too many to list, a blind spot says so.
pub(super) fn add_volume_holders(
    state: &State,
    permissions: &Permissions,
    volume: &Service,
    status: &mut v1::Volume,
) {
    let name = volume.spec.name.as_str();
    status.restart_failure = state.restart_failure(name).unwrap_or_default();
    let assessed = state.volume_holders(volume, state.clock().secs());
    let verdict = state.volume_verdict(volume, &assessed);
    status.verdict = Some(describe_verdict(state, permissions, &verdict));
    status.blind_spots = verdict.blind_spots;

    let stale_holders = holders_of_stale_certificates(state, volume);
    let mut held_count = 0;
    for (node, usage) in state.volume_uses(name) {
        for reported in &usage.holders {
            held_count += reported.held.len();
            if status.holders.len() >= VOLUME_HOLDERS_SHOWN_MAX || held_count > HELD_SHOWN_MAX {
                let listed = status.holders.len();
                status.blind_spots.push(format!("only {listed} holders are listed"));
                return;
            }

            let host = state.node_name(node);
            for problem in variable_problems(reported, permissions.may_see_contents(volume)) {
                status.warnings.push(format!("container {} on {host} {problem}", reported.name));
            }

            let key = (node, reported.name.clone());
            let holder = assessed.get(&key);
            let is_stale = stale_holders.contains(&key);
            status.holders.push(v1::VolumeHolder {
                state: holder.map_or_default(|holder| holder.state.to_wire()),
                reason: holder.map_or_default(Holder::reason),
                is_pending: holder.is_some_and(Holder::is_pending),
                node_hostname: host,
                ..describe_report(state, permissions, volume, &usage.shown, reported, is_stale)
            });
        }
    }
}

/// Returns the nodes and names of the programs that still use one of a volume's old certificates.
fn holders_of_stale_certificates(state: &State, volume: &Service) -> BTreeSet<(NodeId, String)> {
    state
        .task_certificates(volume)
        .flat_map(|certificate| state.certificate_holders(&certificate, state.clock().secs()))
        .filter(|holder| holder.state == HolderState::Stale)
        .map(|holder| (holder.node, holder.name))
        .collect()
}

/// Describes what a container or unit holds. `published` is what the volume shows on its node.
fn describe_report(
    state: &State,
    permissions: &Permissions,
    volume: &Service,
    published: &[HeldVersion],
    reported: &ReportedHolder,
    has_stale_certificate: bool,
) -> v1::VolumeHolder {
    let mut in_use = BTreeSet::from_iter(HeldVersion::in_use(&reported.held, &reported.opened));
    // A program keeps what it read from a file that the volume no longer has.
    in_use.extend(reported.opened.iter().filter(|held| state.any_value(held.object).is_some()));

    // Certificates are reported as versions of the volume itself, and so is the list of variables.
    let (certificates, values): (Vec<HeldVersion>, Vec<_>) =
        in_use.iter().partition(|held| held.object == volume.id.object());
    // If the variables are old, an unpublished version may be their list and not a certificate.
    let is_published =
        reported.has_old_variables || certificates.iter().all(|held| published.contains(held));
    let has_certificates = volume.spec.task.has_roots || !volume.spec.task.certificates.is_empty();
    let certificate_state = if certificates.is_empty() || !has_certificates {
        HeldCertificates::Unspecified
    } else if is_published && !has_stale_certificate {
        HeldCertificates::Current
    } else {
        HeldCertificates::Outdated
    };

    // Each outdated or deleted value counts once, and all the certificates together count once.
    let outdated_values = values.iter().filter(|held| {
        state.any_value(held.object).is_none_or(|object| !volume.expects(object, held))
    });
    let outdated_certificates = usize::from(certificate_state == HeldCertificates::Outdated);
    v1::VolumeHolder {
        outdated: saturate(outdated_values.count() + outdated_certificates),
        kind: reported.kind.to_wire(),
        name: reported.name.clone(),
        held: held_versions(state, permissions, &values),
        certificates: certificate_state.into(),
        on_rotation: reported.on_rotation.to_wire(),
        ..v1::VolumeHolder::default()
    }
}

/// Describes what is wrong with a container's variables.
fn variable_problems(holder: &ReportedHolder, may_see_names: bool) -> Vec<String> {
    let ReportedHolder { missing_value, overridden, .. } = holder;

    let mut problems = Vec::new();
    if holder.lacks_variables {
        let remedy = match ContainerName::parse(&holder.name).owner {
            Owner::Docker => "'runtime: coffer' (in a Swarm, the init helper)",
            Owner::Podman | Owner::Unit(_) => "'--init --init-path /usr/bin/coffer-init'",
        };
        problems.push(format!(
            "started without the variables: add {remedy}, or the label coffer.env=false if it \
             needs only the files"
        ));
    }
    if may_see_names && !overridden.is_empty() {
        problems.push(format!("sets {overridden} itself, but gets the volume's values instead"));
    }
    if may_see_names && !missing_value.is_empty() {
        problems.push(format!("could not start again, because the folder has no {missing_value}"));
    }
    problems
}
