//! Metrics for rotation schedules. They are totals, so they name no secret and their number is
//! fixed.

use coffer_core::secret::rotation::{Rotation, RoundStep};
use coffer_core::service::holder::HolderState;
use coffer_core::time::Timestamp;

use super::cluster_health::ClusterHealth;
use super::page::{count, metric_family};
use super::text::{MetricsWriter, number};

const REASONS: [&str; 5] = ["paused", "setup", "blocked", "failed", "canary"];

pub(super) fn write(text: &mut MetricsWriter, health: &ClusterHealth) {
    let holders = health.view.state.count_holders(health.facts.now_secs);
    let holders = HolderState::ALL.map(|state| {
        ([("state", state.as_str())], number(holders.get(&state).copied().unwrap_or(0)))
    });
    text.gauges(
        metric_family("coffer_holders", "Holders of secrets, configs and certificates."),
        &holders.each_ref().map(|(labels, count)| (&labels[..], *count)),
    );

    let rotations: Vec<_> =
        health.view.state.scheduled_secrets().filter_map(|secret| secret.rotation()).collect();
    let family =
        metric_family("coffer_rotation_schedules", "Secrets that have a rotation schedule.");
    text.gauge(family, count(rotations.len()));

    let count_for =
        |label| count(rotations.iter().filter(|rotation| reason(rotation) == Some(label)).count());
    let counts = REASONS.map(|reason| ([("reason", reason)], count_for(reason)));
    text.gauges(
        metric_family(
            "coffer_rotation_schedules_troubled",
            "Schedules that are stuck or have failed.",
        ),
        &counts.each_ref().map(|(labels, count)| (&labels[..], *count)),
    );

    let last_at = rotations.iter().filter_map(|rotation| rotation.last_at).max();
    text.gauge(
        metric_family(
            "coffer_rotation_last_success_timestamp_seconds",
            "When the latest round succeeded.",
        ),
        number(last_at.map_or(0, Timestamp::secs)),
    );
    let overdue = rotations
        .iter()
        .map(|rotation| health.facts.now_secs.saturating_sub(rotation.next_at.secs()));
    text.gauge(
        metric_family(
            "coffer_rotation_overdue_seconds",
            "Time since the oldest unfinished round was due.",
        ),
        number(overdue.max().unwrap_or(0)),
    );
}

/// Classifies a schedule's trouble as one of `REASONS`.
fn reason(rotation: &Rotation) -> Option<&'static str> {
    rotation.failure.as_ref().map(|_| match rotation.step {
        _ if rotation.paused_index.is_some() => "paused",
        RoundStep::Idle => "setup",
        RoundStep::Canary { .. } | RoundStep::Halted { .. } => "canary",
        RoundStep::Waiting | RoundStep::Testing { .. } if rotation.failures > 0 => "failed",
        RoundStep::Waiting | RoundStep::Testing { .. } => "blocked",
    })
}
