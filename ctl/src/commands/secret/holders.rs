//! Formats the holders of a secret or config, which are the services and volumes that are using
//! each of its versions. Versions are sorted newest first, and holders by name.

use std::collections::BTreeSet;

use coffer_core::service::holder::HolderState;
use coffer_proto::v1::{self, Canary, Holder, LaggingHolder, Version};
use serde_json::{Value, json};

use crate::{human, out, table};

const NAME_WIDTH_MAX: usize = 16;
const LAGGING_SHOWN: usize = 20;

/// Formats the holders of one version, such as `api (1), web (2)`.
pub(super) fn format_version_holders(holders: &[Holder], number: u32) -> String {
    let holders = sorted_holders(holders, number);
    let names = holders.iter().map(|holder| format!("{} ({})", holder.service, counts(holder)));
    names.collect::<Vec<_>>().join(", ")
}

/// Formats a holder's counts as `3` if there are only tasks, and otherwise as `2 containers, 1 unit`.
fn counts(holder: &Holder) -> String {
    if total(holder) == holder.tasks {
        return holder.tasks.to_string();
    }
    let kinds = [(holder.tasks, "task"), (holder.containers, "container"), (holder.units, "unit")];
    let kinds = kinds.into_iter().filter(|(count, _)| *count > 0);
    let words =
        kinds.map(|(count, kind)| format!("{count} {kind}{}", if count == 1 { "" } else { "s" }));
    words.collect::<Vec<_>>().join(", ")
}

/// Returns a holder's total number of tasks, containers and systemd units.
pub(super) fn total(holder: &Holder) -> u64 {
    holder.tasks.saturating_add(holder.containers).saturating_add(holder.units)
}

pub(super) fn lagging_text(lagging: &LaggingHolder) -> String {
    let LaggingHolder { version, holder, reason, .. } = lagging;
    let version = if *version == 0 { String::new() } else { format!(", v{version}") };
    out::printable(&format!("{holder} ({}{version}): {reason}", lagging.state()))
}

/// Counts the holders of one version by state, such as `1 stale, 2 opened`.
pub(super) fn states_cell(holders: &[Holder], number: u32) -> String {
    let holders = sorted_holders(holders, number);
    let counts = HolderState::ALL.map(HolderState::as_str).into_iter().filter_map(|state| {
        let count: u64 = holders.iter().filter_map(|holder| holder.states.get(state)).sum();
        (count > 0).then(|| format!("{count} {state}"))
    });
    counts.collect::<Vec<_>>().join(", ")
}

/// Summarizes the holders for a terminal, such as `shop +2 (v3, v2)`.
pub(super) fn short_cell(holders: &[Holder]) -> String {
    let services: BTreeSet<_> = holders.iter().map(|holder| &holder.service).collect();
    let Some(first) = services.first() else { return String::new() };
    let others =
        if services.len() > 1 { format!(" +{}", services.len() - 1) } else { String::new() };
    let numbers: BTreeSet<_> = holders.iter().map(|holder| holder.version).collect();
    let versions = match Vec::from_iter(numbers)[..] {
        [only] => format!("v{only}"),
        [old, new] => format!("v{new}, v{old}"),
        ref all => format!("{} versions", all.len()),
    };
    format!("{}{others} ({versions})", table::ellipsis(first, NAME_WIDTH_MAX))
}

/// Describes the canary rollout that is in progress, or else the most recent one.
pub(super) fn canary_text(canary @ Canary { version, reason, .. }: &Canary) -> String {
    let colon = if reason.is_empty() { "" } else { ": " };
    out::printable(&format!("v{version} {}{colon}{reason}", canary.state()))
}

/// Returns one line for each of the first few lagging holders, followed by a count of the rest.
pub(super) fn lagging_lines(lagging: &[LaggingHolder]) -> Vec<String> {
    let omitted = lagging.len().saturating_sub(LAGGING_SHOWN);
    let lines = lagging.iter().take(LAGGING_SHOWN).map(lagging_text);
    lines.chain((omitted > 0).then(|| format!("and {omitted} more"))).collect()
}

/// Formats the holders of all versions, such as `3: api (1), web (2); 2: web (1)`.
pub(super) fn table_cell(holders: &[Holder]) -> String {
    let numbers: BTreeSet<_> = holders.iter().map(|holder| holder.version).collect();
    let parts = numbers.into_iter().rev().map(|number| {
        let names = format_version_holders(holders, number);
        format!("{number}: {names}")
    });
    parts.collect::<Vec<_>>().join("; ")
}

/// Returns an object's versions as JSON for `inspect`, oldest first.
pub(super) fn json_versions(secret: &v1::Secret) -> Vec<Value> {
    let mut versions = Vec::new();
    for version in &secret.versions {
        let holders = sorted_holders(&secret.holders, version.number);
        let held_by: Value = holders.into_iter().map(json_holder).collect();

        let mut object =
            json!({"Number": version.number, "Labels": version.labels, "HeldBy": held_by});
        if version.is_object {
            object["IsObject"] = true.into();
        }
        versions.push(object);
    }
    versions
}

fn json_holder(holder: &Holder) -> Value {
    let mut fields = json!({"Service": holder.service, "Tasks": holder.tasks});
    if total(holder) > holder.tasks {
        fields["Containers"] = holder.containers.into();
        fields["Units"] = holder.units.into();
    }
    fields
}

/// Formats an object's versions and rollout status for `inspect --pretty`.
pub(super) fn pretty_versions(secret: &v1::Secret) -> String {
    let versions = secret.versions.iter().map(|version| version_text(version, &secret.holders));
    [
        section("Versions", versions),
        section("Canary", secret.canary.iter().map(canary_text)),
        section("Lagging", lagging_lines(&secret.lagging)),
        section("Blind spots", secret.blind_spots.iter().map(|text| out::printable(text))),
    ]
    .concat()
}

/// Formats a heading and its list, or nothing if the list is empty.
pub(super) fn section(heading: &str, items: impl IntoIterator<Item = String>) -> String {
    let items = Vec::from_iter(items);
    if items.is_empty() {
        String::new()
    } else {
        format!("{heading}:\n - {}\n", items.join("\n - "))
    }
}

fn version_text(version: &Version, holders: &[Holder]) -> String {
    let labels = version.labels.join(", ");
    let labels = if labels.is_empty() { labels } else { format!(" ({labels})") };
    let form = if version.is_object { ", JSON object" } else { "" };

    let names = format_version_holders(holders, version.number);
    let held_by = if names.is_empty() { names } else { format!(", held by {names}") };
    format!("{}{labels}{form}{held_by}", version.number)
}

/// Adds rollout details to an object's JSON: the canary, the lagging holders, and any "blind spots"
/// (reasons why the list of holders may be incomplete).
pub(super) fn add_rollout(object: &mut Value, secret: &v1::Secret) {
    if let Some(canary @ Canary { version, reason, ended_at, .. }) = &secret.canary {
        let state = canary.state().word();
        let ended_at = (*ended_at != 0).then(|| human::rfc3339(*ended_at));
        object["Canary"] =
            json!({"Version": version, "State": state, "Reason": reason, "EndedAt": ended_at});
    }
    if !secret.lagging.is_empty() {
        let fields = |lagging: &LaggingHolder| json!({"Version": lagging.version, "Holder": lagging.holder, "State": lagging.state().word(), "Reason": lagging.reason});
        object["Lagging"] = secret.lagging.iter().map(fields).collect();
    }
    if !secret.holder_states.is_empty() {
        object["HolderStates"] = json!(secret.holder_states);
    }
    if !secret.blind_spots.is_empty() {
        object["BlindSpots"] = json!(secret.blind_spots);
    }
}

fn sorted_holders(holders: &[Holder], number: u32) -> Vec<&Holder> {
    let mut matching: Vec<_> = holders.iter().filter(|holder| holder.version == number).collect();
    matching.sort_by(|a, b| a.service.cmp(&b.service));
    matching
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holders_are_sorted_by_version_and_service() {
        let holder = |(version, service, tasks): &(u32, &str, u64)| Holder {
            version: *version,
            service: (*service).to_owned(),
            tasks: *tasks,
            ..Holder::default()
        };
        for (holders, expected) in [
            (&[][..], ""),
            (&[(2, "web", 1)], "2: web (1)"),
            (
                &[(2, "web", 1), (9, "web", 2), (10, "z", 4), (10, "a", 3)],
                "10: a (3), z (4); 9: web (2); 2: web (1)",
            ),
        ] {
            let holders: Vec<_> = holders.iter().map(holder).collect();
            assert_eq!(table_cell(&holders), expected);
        }
    }
}
