//! Describes the holders of each version, limited to what the caller may see.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::id::ObjectId;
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
use coffer_core::state::{ChangeState, Holder, State, Verdict};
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
    let holders = || {
        groups
            .iter()
            .flat_map(|(service, group)| group.holders.iter().map(move |holder| (service, holder)))
    };

    let counts = holders().flat_map(|(service, holder)| {
        holder.held.iter().map(|version| v1::Holder {
            version: *version,
            service: service.clone(),
            tasks: (holder.kind == HolderKind::Task).into(),
            containers: (holder.kind == HolderKind::Container).into(),
            units: (holder.kind == HolderKind::Unit).into(),
            is_volume: holder.kind == HolderKind::Volume,
            states: holder
                .is_counted()
                .then(|| (holder.state.as_str().to_owned(), 1))
                .into_iter()
                .collect(),
        })
    });
    let counts = merge_holders(permissions, counts);

    for (_, holder) in holders().filter(|(_, holder)| holder.is_counted()) {
        let is_exempt = matches!(holder.cause, Some(Cause::Exempt(_)));
        let state = if is_exempt { "pinned" } else { holder.state.as_str() };
        let unobserved = (holder.cause == Some(Cause::Unobserved)).then_some("unobserved");
        for key in unobserved.into_iter().chain([state]) {
            *value.holder_states.entry(key.to_owned()).or_default() += 1;
        }
    }

    let mut lagging: Vec<_> = holders()
        .filter(|(_, holder)| holder.is_pending() || holder.state == HolderState::Stale)
        .collect();
    lagging.sort_by_key(|(_, holder)| {
        Reverse((holder.has_failed(), holder.is_pending(), holder.state))
    });
    let describe = |(service, holder): (&String, _)| {
        lagging_holder(state, holder, permissions.may(Verb::See, Kind::Service, service))
    };
    value.lagging = lagging.into_iter().take(HOLDERS_SHOWN_MAX).map(describe).collect();

    if let Some((rotation, cause)) = value.rotation.as_mut().zip(state.round_waits_for(object)) {
        permissions.visible_reason(&cause).clone_into(&mut rotation.waits_for);
    }

    let verdict = state.verdict(object, &groups);
    value.verdict = Some(describe_verdict(state, permissions, &verdict));
    value.blind_spots = verdict.blind_spots;

    if counts.len() > HOLDERS_SHOWN_MAX {
        value.blind_spots.push(format!("only {HOLDERS_SHOWN_MAX} services are listed"));
    }
    value.holders = counts.take(HOLDERS_SHOWN_MAX).collect();
    value.canary = canary(state, permissions, object);
}

fn describe_verdict(state: &State, permissions: &Permissions, verdict: &Verdict) -> v1::Verdict {
    let change_state = match verdict.state {
        ChangeState::Done => v1::ChangeState::Done,
        ChangeState::Stale => v1::ChangeState::Stale,
        ChangeState::Unconfirmed => v1::ChangeState::Unconfirmed,
        ChangeState::Waiting => v1::ChangeState::Waiting,
        ChangeState::Blocked => v1::ChangeState::Blocked,
        ChangeState::Failed => v1::ChangeState::Failed,
    };

    let mut rollbacks = Vec::new();
    for (id, version) in &verdict.rollbacks {
        if let Some((class, name)) = visible_name(state, permissions, *id) {
            let name = name.to_owned();
            rollbacks.push(v1::SuggestedRollback {
                class: class.to_wire(),
                name,
                version: *version,
            });
        }
    }
    rollbacks.sort_by(|a, b| a.name.cmp(&b.name));

    let paused_volume = verdict.paused_volume.clone();
    v1::Verdict {
        state: change_state.into(),
        holder: verdict.holder.as_ref().map(|(service, holder)| {
            lagging_holder(state, holder, permissions.may(Verb::See, Kind::Service, service))
        }),
        rollbacks,
        paused_volume: paused_volume
            .filter(|name| permissions.may(Verb::See, Kind::Service, name))
            .unwrap_or_default(),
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

fn lagging_holder(state: &State, holder: &Holder, is_visible: bool) -> v1::LaggingHolder {
    let Holder { kind, name, node, .. } = holder;
    let (description, reason) = if is_visible {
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

fn canary(state: &State, permissions: &Permissions, object: &Secret) -> Option<v1::Canary> {
    if let Some(version) = object.canary_version() {
        let state = v1::CanaryState::Running.into();
        return Some(v1::Canary { version, state, ..v1::Canary::default() });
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

    let state = outcome.result.to_wire();
    let ended_at = nanos(outcome.ended_at);
    Some(v1::Canary { version: outcome.version, state, reason, ended_at })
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

/// Adds the containers and units to a volume's description.
pub(super) fn add_volume_holders(
    state: &State,
    permissions: &Permissions,
    service: &Service,
    status: &mut v1::Volume,
) {
    let name = service.spec.name.as_str();
    status.restart_failure = state.restart_failure(name).unwrap_or_default();
    let assessed = state.volume_holders(service, state.clock().secs());
    let verdict = state.volume_verdict(service, &assessed);
    status.verdict = Some(describe_verdict(state, permissions, &verdict));
    status.blind_spots = verdict.blind_spots;

    let has_certificates =
        service.spec.task.has_roots || !service.spec.task.certificates.is_empty();
    let mut versions = 0;
    let certified = state
        .task_certificates(service)
        .flat_map(|certificate| state.certificate_holders(&certificate, state.clock().secs()));
    let stale_certificates: BTreeSet<_> = certified
        .filter(|holder| holder.state == HolderState::Stale)
        .map(|holder| (holder.node, holder.name))
        .collect();
    let uses = state.volume_uses(name);
    for (node, published, reported) in uses.flat_map(|(node, usage)| {
        usage.holders.iter().map(move |reported| (node, &usage.shown, reported))
    }) {
        versions += reported.held.len();
        if status.holders.len() >= VOLUME_HOLDERS_SHOWN_MAX || versions > HELD_SHOWN_MAX {
            status.blind_spots.push(format!("only {} holders are listed", status.holders.len()));
            break;
        }
        let mut in_use = BTreeSet::from_iter(HeldVersion::in_use(&reported.held, &reported.opened));
        // A program keeps what it read from a file that the volume no longer has.
        in_use.extend(reported.opened.iter().filter(|held| state.any_value(held.object).is_some()));
        let (certificates, held): (Vec<HeldVersion>, Vec<_>) =
            in_use.iter().partition(|held| held.object == service.id.object());
        let holder = assessed.get(&(node, reported.name.clone()));
        // The list of variables is reported like a certificate.
        let is_published =
            reported.has_old_variables || certificates.iter().all(|held| published.contains(held));
        let certificates = match is_published {
            _ if certificates.is_empty() || !has_certificates => HeldCertificates::Unspecified,
            true if !stale_certificates.contains(&(node, reported.name.clone())) => {
                HeldCertificates::Current
            }
            _ => HeldCertificates::Outdated,
        };
        let is_outdated = |held: &&HeldVersion| {
            !state.any_value(held.object).is_some_and(|object| service.expects(object, held))
        };
        let outdated = held.iter().filter(is_outdated).count()
            + usize::from(certificates == HeldCertificates::Outdated);
        for problem in variable_problems(reported, permissions.may_see_contents(service)) {
            let host = state.node_name(node);
            status.warnings.push(format!("container {} on {host} {problem}", reported.name));
        }
        status.holders.push(v1::VolumeHolder {
            outdated: saturate(outdated),
            state: holder.map_or_default(|holder| holder.state.to_wire()),
            reason: holder.map_or_default(Holder::reason),
            is_pending: holder.is_some_and(Holder::is_pending),
            node_hostname: state.node_name(node),
            kind: reported.kind.to_wire(),
            name: reported.name.clone(),
            held: held_versions(state, permissions, &held),
            certificates: certificates.into(),
            on_rotation: reported.on_rotation.to_wire(),
        });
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
            "started without the variables: add {remedy}, or the label coffer.env=false if it needs only the files"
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
