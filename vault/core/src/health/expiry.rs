//! Warnings about secrets that have expired or expire soon.

use super::{Topic, Warning, format_day, truncated_list};
use crate::state::{ExpiringSecret, ExpiryProblems};

/// The maximum number of secrets listed in one warning.
const SECRETS_SHOWN: usize = 10;

const HINT: &str = "store new values: coffer secret rotate [--expires DATE] NAME FILE; list them all: coffer secret ls --filter expires=soon";

/// Adds the warnings. Neither is urgent, because one team's key must not make the cluster
/// unhealthy.
pub(super) fn warn(problems: &ExpiryProblems, warnings: &mut Vec<Warning>) {
    let ExpiryProblems { expired, expiring } = problems;

    if !expired.is_empty() {
        let list = format_expiring_secrets(expired);
        let topic =
            Topic::for_objects("secrets-expired", expired.iter().map(|secret| &secret.name));
        warnings.push(Warning::advisory(
            format!("these secrets have expired: {list}"),
            HINT,
            topic,
        ));
    }

    if !expiring.is_empty() {
        let list = format_expiring_secrets(expiring);
        let topic =
            Topic::for_objects("secrets-expiring", expiring.iter().map(|secret| &secret.name));
        warnings.push(Warning::advisory(format!("these secrets expire soon: {list}"), HINT, topic));
    }
}

/// Lists the first secrets with their dates, followed by a count of the rest.
fn format_expiring_secrets(secrets: &[ExpiringSecret]) -> String {
    let dated = secrets
        .iter()
        .map(|secret| format!("{} on {}", secret.name, format_day(secret.expires_at.secs())));
    truncated_list(&dated.collect::<Vec<_>>(), SECRETS_SHOWN)
}
