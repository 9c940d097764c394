//! Converts expiry settings to and from API messages.

use coffer_core::id::ObjectId;
use coffer_core::secret::expiry::{Expiry, ExpiryChange};
use coffer_core::secret::{Class, Secret, VersionLabel};
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_proto::v1;

use super::convert::nanos;
use super::request_error::RequestError;

pub(super) fn parse_change(
    class: Class,
    change: Option<v1::ExpiryChange>,
) -> Result<ExpiryChange, RequestError> {
    if change.is_some() && !class.is_secret() {
        return Err(RequestError::ConfigExpiry);
    }
    let v1::ExpiryChange { date, max_age_secs, warn_secs } = change.unwrap_or_default();
    Ok(ExpiryChange { date: date.map(Timestamp::from_nanos), max_age_secs, warn_secs })
}

pub(super) fn parse_date(
    class: Class,
    date: Option<u64>,
) -> Result<Option<Timestamp>, RequestError> {
    let change = date.is_some().then(|| v1::ExpiryChange { date, ..Default::default() });
    Ok(parse_change(class, change)?.date)
}

/// Describes a secret's expiry, unless it has no such settings.
pub(super) fn message(secret: &Secret) -> Option<v1::Expiry> {
    let Expiry { dates, max_age_secs, warn_secs } = secret.expiry();
    let deadline = secret.deadline();
    let message = v1::Expiry {
        expires_at: deadline.map_or(0, |deadline| nanos(deadline.expires_at)),
        warn_at: deadline.map_or(0, |deadline| nanos(deadline.warn_at)),
        date: dates.get(&secret.current()).copied().map_or(0, nanos),
        max_age_secs: *max_age_secs,
        warn_secs: *warn_secs,
    };
    (message != v1::Expiry::default()).then_some(message)
}

/// Returns whether any of these new versions replaces one that has an expiry date. A follower may
/// not have applied the rotation yet.
pub(super) fn replaces_dated(state: &State, ids: &[ObjectId], numbers: &[u32]) -> bool {
    ids.iter().zip(numbers).any(|(id, number)| {
        let Some(secret) = state.secrets().get(*id) else { return false };
        let replaced = Some(secret.current()).filter(|current| current != number);
        let replaced = replaced.or_else(|| secret.tags.get(&VersionLabel::previous()));

        let date = replaced.and_then(|number| secret.expiry().dates.get(&number));
        date.is_some_and(|date| date.nanos() > 0)
    })
}
