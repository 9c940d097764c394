//! Limits how many certificates each requester gets from this manager per hour.

use std::collections::BTreeMap;

use coffer_core::access::{AccessRefusal, RefusalKind};
use coffer_core::id::ObjectId;
use coffer_core::time::Timestamp;
use coffer_core::workload::{CertificateRequest, Requester};
use parking_lot::Mutex;

const HOUR_NS: u64 = 3_600 * 1_000_000_000;
/// Concurrent requests can read the clock in one order and be counted in another, so a smaller step
/// back does not count as a change of the clock.
const CLOCK_STEP_MIN_NS: u64 = 60 * 1_000_000_000;

#[derive(Default)]
pub(super) struct SigningRates(Mutex<Allowances>);

#[derive(Default)]
struct Allowances {
    /// When each allowance is full again, by profile, requester and grant. A task's replacement has
    /// the same name, and so inherits its allowance.
    full_at_ns: BTreeMap<(String, String, Option<ObjectId>), u64>,
    /// The size at which full allowances are next dropped.
    prune_at: usize,
}

impl SigningRates {
    /// Counts one certificate, or refuses it. Root's own requests are not limited.
    pub(super) fn take(
        &self,
        request: &CertificateRequest,
        per_hour: u32,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        // Each grant of a service and each ACME account has an allowance of its own.
        let grant_or_account = match request.requester {
            // Root is exempt. Among users, only its requests have no owner.
            Requester::User if request.owner.is_empty() => return Ok(()),
            Requester::Service { grant, .. } | Requester::Task { grant, .. } => Some(grant),
            Requester::Acme { account, .. } => Some(account),
            Requester::User => None,
        };

        let profile = &request.profile;
        let requester = request.requester_name();
        let now_ns = now.nanos();

        let Allowances { full_at_ns, prune_at } = &mut *self.0.lock();
        // Drop the full allowances each time the map has doubled, to keep this cheap on average.
        if full_at_ns.len() >= *prune_at {
            full_at_ns.retain(|_, at_ns| *at_ns > now_ns);
            *prune_at = 2 * full_at_ns.len();
        }

        // Each certificate delays the time at which the allowance is full by its share of an hour.
        // The allowance is used up when that time is an hour away.
        let key = (profile.clone(), requester.clone(), grant_or_account);
        let at_ns = full_at_ns.entry(key).or_default();
        *at_ns = refill(*at_ns, now_ns);
        let next_ns = *at_ns + HOUR_NS / u64::from(per_hour.max(1));
        if next_ns > now_ns + HOUR_NS {
            return Err(RefusalKind::Full.with_message(format!(
                "{requester} has reached the limit of {per_hour} certificates per hour: try again \
                 later, or raise --per-hour in profile {profile}"
            )));
        }

        *at_ns = next_ns;
        Ok(())
    }
}

/// Returns when an allowance is full, which is within the next hour. A later time means that the
/// clock was set back. The allowance then starts full, since earlier certificates may not be valid.
fn refill(full_at_ns: u64, now_ns: u64) -> u64 {
    if full_at_ns > now_ns + HOUR_NS + CLOCK_STEP_MIN_NS {
        now_ns
    } else {
        full_at_ns.clamp(now_ns, now_ns + HOUR_NS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_step_back_refills_an_allowance() {
        let now_ns = 100 * HOUR_NS;
        assert_eq!(refill(0, now_ns), now_ns);
        assert_eq!(refill(now_ns + HOUR_NS + 1, now_ns), now_ns + HOUR_NS);
        assert_eq!(refill(now_ns + 24 * HOUR_NS, now_ns), now_ns);
    }
}
