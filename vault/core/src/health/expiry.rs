//! Warnings about secrets that have expired or expire soon.

use super::{Topic, Warning, day, warning};
use crate::state::{ExpiringSecret, ExpiryTroubles};

/// The maximum number of secrets listed in one warning.
const SECRETS_SHOWN: usize = 10;

const HINT: &str = "store new values: coffer secret rotate [--expires DATE] NAME FILE; list them all: coffer secret ls --filter expires=soon";

/// Adds the warnings. Neither is urgent, because one team's key must not make the cluster
/// unhealthy.
pub(super) fn warn(troubles: &ExpiryTroubles, all: &mut Vec<Warning>) {
    if !troubles.expired.is_empty() {
        let named = with_dates(&troubles.expired);
        let topic = Topic::listing("secrets-expired", troubles.expired.iter().map(|one| &one.name));
        all.push(warning(false, format!("these secrets have expired: {named}"), HINT, topic));
    }
    if !troubles.expiring.is_empty() {
        let named = with_dates(&troubles.expiring);
        let topic =
            Topic::listing("secrets-expiring", troubles.expiring.iter().map(|one| &one.name));
        all.push(warning(false, format!("these secrets expire soon: {named}"), HINT, topic));
    }
}

/// Lists the first secrets with their dates, followed by a count of the rest.
fn with_dates(secrets: &[ExpiringSecret]) -> String {
    let shown = secrets.iter().take(SECRETS_SHOWN);
    let shown = shown.map(|one| format!("{} on {}", one.name, day(one.expires_at.secs())));
    let shown = shown.collect::<Vec<_>>().join(", ");
    match secrets.len().saturating_sub(SECRETS_SHOWN) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
