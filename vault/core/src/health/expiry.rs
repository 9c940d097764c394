//! Warnings about secrets that have expired or expire soon.

use super::{Topic, Warning, format_day, warning};
use crate::state::{ExpiringSecret, ExpiryProblems};

/// The maximum number of secrets listed in one warning.
const SECRETS_SHOWN: usize = 10;

const HINT: &str = "store new values: coffer secret rotate [--expires DATE] NAME FILE; list them all: coffer secret ls --filter expires=soon";

/// Adds the warnings. Neither is urgent, because one team's key must not make the cluster
/// unhealthy.
pub(super) fn warn(problems: &ExpiryProblems, warnings: &mut Vec<Warning>) {
    if !problems.expired.is_empty() {
        let list = format_expiring_secrets(&problems.expired);
        let topic = Topic::for_objects(
            "secrets-expired",
            problems.expired.iter().map(|secret| &secret.name),
        );
        warnings.push(warning(false, format!("these secrets have expired: {list}"), HINT, topic));
    }
    if !problems.expiring.is_empty() {
        let list = format_expiring_secrets(&problems.expiring);
        let topic = Topic::for_objects(
            "secrets-expiring",
            problems.expiring.iter().map(|secret| &secret.name),
        );
        warnings.push(warning(false, format!("these secrets expire soon: {list}"), HINT, topic));
    }
}

/// Lists the first secrets with their dates, followed by a count of the rest.
fn format_expiring_secrets(secrets: &[ExpiringSecret]) -> String {
    let list = secrets.iter().take(SECRETS_SHOWN);
    let list =
        list.map(|secret| format!("{} on {}", secret.name, format_day(secret.expires_at.secs())));
    let list = list.collect::<Vec<_>>().join(", ");
    match secrets.len().saturating_sub(SECRETS_SHOWN) {
        0 => list,
        omitted => format!("{list} and {omitted} more"),
    }
}
