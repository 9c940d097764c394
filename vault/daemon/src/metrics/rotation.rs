//! Metrics for rotation schedules. They are totals, so they name no secret and their number is
//! fixed.

use coffer_core::secret::rotation::{Rotation, RoundStep};
use coffer_core::service::holder::HolderState;
use coffer_core::time::Timestamp;

use super::cluster_health::ClusterHealth;
use super::text::{MetricsWriter, count, number};

const REASONS: [&str; 5] = ["paused", "setup", "blocked", "failed", "canary"];

/// Writes the metrics about holders and about rotation schedules.
pub(super) fn write(text: &mut MetricsWriter, ClusterHealth { view, facts, .. }: &ClusterHealth) {
    let holders = view.state.count_holders(facts.now_secs);
    let by_state = HolderState::ALL
        .map(|state| (state.as_str(), number(holders.get(&state).copied().unwrap_or(0))));
    let help = "Holders of secrets, configs and certificates.";
    text.gauge("coffer_holders", help).by_label("state", by_state);

    let rotations: Vec<_> =
        view.state.scheduled_secrets().filter_map(|secret| secret.rotation()).collect();
    let help = "Secrets that have a rotation schedule.";
    text.gauge("coffer_rotation_schedules", help).value(count(rotations.len()));

    let by_reason = REASONS.map(|label| {
        let troubled = rotations.iter().filter(|rotation| reason(rotation) == Some(label));
        (label, count(troubled.count()))
    });
    let help = "Schedules that are stuck or have failed.";
    text.gauge("coffer_rotation_schedules_troubled", help).by_label("reason", by_reason);

    let last_at = rotations.iter().filter_map(|rotation| rotation.last_at).max();
    let help = "When the latest round succeeded.";
    text.gauge("coffer_rotation_last_success_timestamp_seconds", help)
        .value(number(last_at.map_or(0, Timestamp::secs)));

    let first_due_secs = rotations.iter().map(|rotation| rotation.next_at.secs()).min();
    let overdue_secs = first_due_secs.map_or(0, |due_secs| facts.now_secs.saturating_sub(due_secs));
    let help = "Time since the oldest unfinished round was due.";
    text.gauge("coffer_rotation_overdue_seconds", help).value(number(overdue_secs));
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
