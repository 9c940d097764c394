//! Warnings about notifications that do not reach the webhook.

use super::{HealthFacts, Topic, Warning, raft};

/// How long the warning about dropped notifications lasts.
const DROPPED_WARN_SECS: u64 = 86_400;

pub(super) fn warn(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    let status = &facts.webhook;
    if let Some(failure) = &status.failure {
        warnings.push(Warning::advisory(
            format!("the webhook is failing: {failure}"),
            "notifications are retried automatically; for details, run coffer webhook test on the leader",
            Topic::for_cluster("webhook-failing"),
        ));
    }
    let age_secs = status.dropped_at.map(|time| facts.now_secs.saturating_sub(time.secs()));
    if age_secs.is_some_and(|age| age < DROPPED_WARN_SECS) {
        warnings.push(Warning::advisory(
            format!("webhook notifications were dropped ({} so far): the queue was full, or the receiver rejected them", status.dropped),
            "see what you missed: coffer audit --since 24h; this warning ends after a day, or with coffer webhook set",
            Topic::for_cluster("webhook-dropped"),
        ));
    }
}

/// Returns the warning that explains why this manager has no leader, if it has none.
pub(crate) fn leaderless_warnings(facts: &HealthFacts) -> Vec<Warning> {
    let mut warnings = Vec::new();
    if !facts.has_leader {
        raft::warn_about_consensus(facts, &mut warnings);
    }
    warnings
}
