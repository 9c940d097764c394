//! The `Rollouts` service, which streams the progress of a secret's or config's versions.

use std::cmp::Reverse;
use std::time::Duration;

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::secret::{Class, Secret};
use coffer_core::service::holder::{Cause, HolderState};
use coffer_core::state::{Holder, HolderGroup, State};
use coffer_core::time::Timestamp;
use coffer_proto::v1::rollouts_server::Rollouts;
use coffer_proto::v1::{self, InspectSecretRequest};
use tonic::Request;

use super::holders;
use crate::api::admission::{Reader, ResponseStream};
use crate::api::enums::ToWire as _;
use crate::api::errors::OrStatus as _;
use crate::api::{Reply, convert};
use crate::node::Daemon;

const PAUSE: Duration = Duration::from_millis(250);
/// These keep a message small enough to send and draw after every pause.
const GROUPS_MAX: usize = 100;
const HOLDERS_MAX: usize = 2_000;

type WatchResult = Reply<ResponseStream<v1::Rollout>>;

impl Rollouts for Daemon {
    type WatchSecretStream = ResponseStream<v1::Rollout>;
    type WatchConfigStream = ResponseStream<v1::Rollout>;

    async fn watch_secret(&self, request: Request<InspectSecretRequest>) -> WatchResult {
        watch(self, Class::Secret, request).await
    }

    async fn watch_config(&self, request: Request<InspectSecretRequest>) -> WatchResult {
        watch(self, Class::Config, request).await
    }
}

async fn watch(
    daemon: &Daemon,
    class: Class,
    request: Request<InspectSecretRequest>,
) -> WatchResult {
    let (_, view, permissions) = daemon.view_for(&request).await?;
    let reader = Reader::from_request(daemon, &request)?;
    let reference = request.into_inner().reference;
    let object = permissions.find_secret(&view.state, class, &reference).or_status()?;
    let changes = reader.watch_every(PAUSE, class.into(), move |manager, view, permissions| {
        let object = permissions.find_secret(&view.state, class, &reference).or_status()?;
        let mut message = rollout(&view.state, permissions, class, object, manager.now());
        message.value.get_or_insert_default().certificate_expires_at =
            manager.metrics().stored_certificates.expires_at(class, object);
        Ok(message)
    });
    Ok(convert::response_for_named_object(changes, object.id, object.name.as_str()))
}

/// Describes how far the holders have moved to the canary version, or else to the current one.
fn rollout(
    state: &State,
    permissions: &Permissions,
    class: Class,
    object: &Secret,
    now: Timestamp,
) -> v1::Rollout {
    let mut value = convert::value_with_versions(state, permissions, class, object, now);
    holders::add_holder_details(state, permissions, object, &mut value);

    let target = object.canary_version().unwrap_or_else(|| object.current());
    let mut groups = visible_groups(state, permissions, object);
    // Count all holders first, because only the most urgent ones are listed.
    let total = tally(groups.iter().map(|(_, group)| group), target);

    keep_most_urgent(&mut groups, GROUPS_MAX, |(_, group)| group.holders.iter().map(urgency).max());
    let holders_max =
        per_group_limit(groups.iter().map(|(_, group)| group.holders.len()).collect());
    let messages = groups
        .into_iter()
        .map(|(name, group)| group_message(state, name, group, target, holders_max));

    v1::Rollout { value: Some(value), target, tally: Some(total), groups: messages.collect() }
}

/// Describes a service's holders. `name` is `None` for the services that the caller may not see.
fn group_message(
    state: &State,
    name: Option<String>,
    mut group: HolderGroup,
    target: u32,
    holders_max: usize,
) -> v1::RolloutGroup {
    let tally = Some(tally([&group], target));
    keep_most_urgent(&mut group.holders, holders_max, urgency);

    let is_visible = name.is_some();
    let service = name.as_ref().and_then(|name| state.service_named(name));
    v1::RolloutGroup {
        is_volume: service.is_some_and(|service| service.spec.is_volume()),
        is_removed: is_visible && service.is_none(),
        holders: group.holders.iter().map(|member| holder(state, member, is_visible)).collect(),
        name: name.unwrap_or_default(),
        tally,
    }
}

/// Merges the services that the caller may not see into one unnamed group. Leaving them out would
/// make an old version look unused.
fn visible_groups(
    state: &State,
    permissions: &Permissions,
    object: &Secret,
) -> Vec<(Option<String>, HolderGroup)> {
    let mut groups = Vec::new();
    let mut hidden = Vec::new();
    for (name, mut group) in state.holders(object) {
        group.holders.retain(Holder::is_listed);
        if permissions.may(Verb::See, Kind::Service, &name) {
            groups.push((Some(name), group));
        } else {
            hidden.append(&mut group.holders);
        }
    }

    hidden.sort_by_key(|holder| (!holder.is_canary, holder.held.first().copied(), holder.kind));
    if !hidden.is_empty() {
        groups.push((None, HolderGroup { holders: hidden, missing: 0 }));
    }
    groups
}

fn tally<'a>(groups: impl IntoIterator<Item = &'a HolderGroup>, target: u32) -> v1::RolloutTally {
    let mut sum = v1::RolloutTally::default();
    for group in groups {
        sum.missing += group.missing;
        sum.total += group.missing;
        for holder in group.holders.iter().filter(|holder| holder.is_counted()) {
            let has_target = holder.held.first() == Some(&target);
            sum.total += 1;
            sum.reached += u64::from(has_target && holder.state < HolderState::Stale);
        }
    }
    sum
}

fn urgency(holder: &Holder) -> (bool, bool, HolderState) {
    (holder.needs_operator(), holder.is_canary, holder.state)
}

/// Shortens a list without changing its order.
fn keep_most_urgent<T, U: Ord>(entries: &mut Vec<T>, limit: usize, urgency: impl Fn(&T) -> U) {
    if entries.len() > limit {
        let mut ranked: Vec<_> = entries.drain(..).enumerate().collect();
        ranked.sort_by_cached_key(|(_, entry)| Reverse(urgency(entry)));
        ranked.truncate(limit);
        ranked.sort_by_key(|(position, _)| *position);
        entries.extend(ranked.into_iter().map(|(_, entry)| entry));
    }
}

/// Returns how many holders each group may list, so that a large group cannot hide a small one.
fn per_group_limit(mut sizes: Vec<usize>) -> usize {
    sizes.sort_unstable();
    let mut remaining = HOLDERS_MAX;
    for (size, groups_left) in sizes.iter().zip((1..=sizes.len()).rev()) {
        if *size > remaining / groups_left {
            return remaining / groups_left;
        }
        remaining -= size;
    }
    HOLDERS_MAX
}

fn holder(state: &State, holder: &Holder, is_visible: bool) -> v1::RolloutHolder {
    let names =
        is_visible.then(|| (holder.name.clone(), state.node_name(holder.node), holder.reason()));
    let (name, node_hostname, reason) = names.unwrap_or_default();
    v1::RolloutHolder {
        kind: holder.kind.to_wire(),
        name,
        node_hostname,
        reason,
        held: holder.held.first().copied().unwrap_or(0),
        desired: holder.expected.unwrap_or(0),
        also_held: holder.held.iter().skip(1).copied().collect(),
        is_canary: holder.is_canary,
        state: holder.state.to_wire(),
        is_exempt: matches!(holder.cause, Some(Cause::Exempt(_))),
        needs_operator: holder.needs_operator(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_groups_share_the_remaining_capacity() {
        assert_eq!(per_group_limit(vec![1_990, 10]), HOLDERS_MAX);
        assert_eq!(per_group_limit(vec![9_000, 10, 1_500]), 995);
    }

    #[test]
    fn truncation_keeps_urgent_entries_in_order() {
        let mut entries = vec![1, 7, 0, 9, 2];
        keep_most_urgent(&mut entries, 3, |n| *n);
        assert_eq!(entries, [7, 9, 2]);
    }
}
