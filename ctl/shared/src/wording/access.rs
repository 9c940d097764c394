//! Descriptions of identities and permissions.

use coffer_core::number::saturate;
use coffer_core::time::Timestamp;
use coffer_proto::v1::{
    AccessRequest, Effect, Identity, PermissionHolder, Sample, TransferEffect, TransferPlan,
};

/// Returns an identity's status. The status is empty for a group, and for an identity whose details
/// the manager withheld because the caller may not see all access rules.
pub fn status(identity: &Identity, now_ns: i64) -> String {
    let word = match identity {
        Identity { is_group: true, .. } => "",
        Identity { is_suspended: true, .. } => "suspended",
        Identity { until, .. } if (1..=now_ns).contains(until) => "expired",
        Identity { invited_until, logins, .. } if *invited_until > now_ns && logins.is_empty() => {
            "invited"
        }
        Identity { id, .. } if id.is_empty() => "",
        Identity { logins, tokens, .. } if logins.is_empty() && tokens.is_empty() => "no login",
        Identity { until: 0, .. } => "active",
        Identity { until, .. } => {
            let until = Timestamp::from_nanos(until.unsigned_abs());
            return format!("until {}", until.to_second());
        }
    };
    word.to_owned()
}

/// Describes how an identity came to have a permission.
pub fn via(holder: &PermissionHolder) -> String {
    let source = match &holder.binding {
        Some(binding) if binding.identity != holder.identity => {
            format!("group {}", binding.identity)
        }
        _ => "own binding".to_owned(),
    };
    if holder.by_use { format!("{source}, through a service that it deploys") } else { source }
}

/// Lists the permissions that an approval would add.
pub fn additions(request: &AccessRequest) -> Vec<String> {
    if request.effects.is_empty() {
        return vec!["nothing beyond what existing bindings already grant".to_owned()];
    }
    let lines = request.effects.iter().map(|effect| {
        let expiry_note = if effect.from.is_some() { ", with a later expiry" } else { "" };
        format!("{}{expiry_note}{}", format_permission(effect), objects(effect))
    });
    lines.collect()
}

/// Formats a permission, such as `see, read on secret/shop-* except shop-db`.
pub fn format_permission(effect: &Effect) -> String {
    let Effect { verbs, kind, names, except, .. } = effect;
    let slash = if names.is_empty() { "" } else { "/" };
    let except =
        if except.is_empty() { String::new() } else { format!(" except {}", except.join(", ")) };
    format!("{} on {kind}{slash}{names}{except}", verbs.join(", "))
}

/// Formats the matching objects as ` (today: shop-db, shop-key)`, if the manager included them.
pub fn objects(effect: &Effect) -> String {
    effect
        .objects
        .as_ref()
        .map_or_default(|objects| format!(" (today: {})", format_sample(objects)))
}

pub fn format_sample(sample: &Sample) -> String {
    let first = sample.first.join(", ");
    let omitted = sample.count.saturating_sub(saturate::<u64>(sample.first.len()));
    match (sample.count, omitted, sample.is_truncated) {
        (0, _, false) => "none".to_owned(),
        (0, _, true) => "not counted".to_owned(),
        (_, 0, false) => first,
        (_, omitted, false) => format!("{first} and {omitted} more"),
        (_, omitted, true) => format!("{first} and over {omitted} more"),
    }
}

/// Lists who gains or loses access when a secret is renamed or copied.
pub fn transfer_effects(plan: &TransferPlan) -> impl Iterator<Item = String> {
    [("Gains", &plan.gains), ("Loses", &plan.losses)].into_iter().flat_map(|(heading, effects)| {
        effects.iter().map(move |effect| {
            format!("{heading} {}: {}", effect.verbs.join(", "), identities(effect))
        })
    })
}

fn identities(effect: &TransferEffect) -> String {
    const HINT: &str = "(only admins and auditors can see names)";
    match (effect.identities.join(", ").as_str(), effect.unnamed) {
        (names, 0) => names.to_owned(),
        ("", 1) => format!("1 identity or group {HINT}"),
        ("", count) => format!("{count} identities or groups {HINT}"),
        (names, count) => format!("{names} and {count} more"),
    }
}
