//! Decides whether a manager should renew its certificate now. Renewal must be due, and the
//! manager's clock must not be too far ahead. Otherwise, nodes with correct clocks would see the
//! new certificate as not yet valid.

use std::collections::BTreeMap;

use crate::cluster::clocks::{ClockOffset, relative_to_median};
use crate::id::NodeId;
use crate::limits::{RENEW_AHEAD_MAX_NS, RENEWALS_MAX, RENEWALS_WINDOW_SECS};

/// A decision about renewing a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalDecision {
    /// Renewal is due in this many seconds.
    Later(u64),
    Now,
    /// No other manager's clock has been measured yet.
    ClocksUnknown,
    /// The local clock is this many nanoseconds ahead of the others.
    ClockAhead(u64),
}

/// Decides whether to renew, given the local time and the other managers' clock offsets.
pub fn judge(
    now_secs: u64,
    due_secs: u64,
    is_alone: bool,
    others: &BTreeMap<String, ClockOffset>,
) -> RenewalDecision {
    if now_secs < due_secs {
        return RenewalDecision::Later(due_secs.saturating_sub(now_secs));
    }
    if is_alone {
        return RenewalDecision::Now;
    }
    if others.is_empty() {
        return RenewalDecision::ClocksUnknown;
    }
    let ahead_ns = ahead(others);
    if ahead_ns > RENEW_AHEAD_MAX_NS {
        RenewalDecision::ClockAhead(ahead_ns)
    } else {
        RenewalDecision::Now
    }
}

/// Returns how far the local clock is ahead of the median, or of the other clock if there are only
/// two.
fn ahead(others: &BTreeMap<String, ClockOffset>) -> u64 {
    let own = None;
    let measured = others.iter().map(|(id, difference)| (Some(id), *difference));
    let measured: BTreeMap<_, _> = measured.chain([(own, ClockOffset::default())]).collect();
    let ahead_ns = match others.values().next() {
        Some(other) if others.len() == 1 => other.ahead_ns.saturating_neg(),
        _ => relative_to_median(&measured).get(&own).map_or(0, |difference| difference.ahead_ns),
    };
    u64::try_from(ahead_ns).unwrap_or(0)
}

/// A per-node rate limit on certificate renewals, each of which costs a Raft command and an audit
/// record.
#[derive(Debug, Default)]
pub struct Renewals(BTreeMap<NodeId, (u64, u32)>);

impl Renewals {
    /// Returns whether a node may renew its certificate now.
    pub fn may(&self, node: NodeId, now_secs: u64) -> bool {
        let lately = self.0.get(&node).filter(|(since, _)| is_recent(*since, now_secs));
        lately.is_none_or(|(_, count)| *count < RENEWALS_MAX)
    }

    /// Records a renewal.
    pub fn count(&mut self, node: NodeId, now_secs: u64) {
        self.0.retain(|_, (since, _)| is_recent(*since, now_secs));
        let (_, count) = self.0.entry(node).or_insert((now_secs, 0));
        *count = count.saturating_add(1);
    }
}

fn is_recent(since_secs: u64, now_secs: u64) -> bool {
    now_secs.saturating_sub(since_secs) < RENEWALS_WINDOW_SECS
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000_000_000;

    fn others(ahead_ns: &[i64]) -> BTreeMap<String, ClockOffset> {
        let difference = |ahead_ns: &i64| ClockOffset { ahead_ns: *ahead_ns, within_ns: 0 };
        ahead_ns.iter().enumerate().map(|(at, one)| (at.to_string(), difference(one))).collect()
    }

    // Covers case 55 in docs/attacks.md.
    #[test]
    fn renewals_are_rate_limited_per_node() {
        let (mut renewals, node) = (Renewals::default(), |n| NodeId::from_entropy([n; 17]));
        let mut given = 0;
        while renewals.may(node(1), 100) {
            renewals.count(node(1), 100);
            given += 1;
        }
        assert_eq!(given, RENEWALS_MAX);
        assert!(renewals.may(node(2), 100));
        assert!(!renewals.may(node(1), 99 + RENEWALS_WINDOW_SECS));
        assert!(renewals.may(node(1), 100 + RENEWALS_WINDOW_SECS));
    }

    #[test]
    fn renewal_waits_until_due_and_clock_is_not_ahead() {
        let limit = i64::try_from(RENEW_AHEAD_MAX_NS).expect("half an hour fits in an i64");
        for (now, is_alone, clocks, verdict) in [
            (99, false, &[0, 0][..], RenewalDecision::Later(1)),
            (99, true, &[], RenewalDecision::Later(1)),
            (100, true, &[], RenewalDecision::Now),
            (100, false, &[], RenewalDecision::ClocksUnknown),
            (100, false, &[0, 0], RenewalDecision::Now),
            // Another manager's clock is wrong, not this one.
            (100, false, &[0, -HOUR], RenewalDecision::Now),
            (100, false, &[-HOUR, 0], RenewalDecision::Now),
            (100, false, &[-HOUR, -HOUR], RenewalDecision::ClockAhead(HOUR.unsigned_abs())),
            (100, false, &[-limit, -limit], RenewalDecision::Now),
            (
                100,
                false,
                &[-limit - 1, -limit - 1],
                RenewalDecision::ClockAhead(RENEW_AHEAD_MAX_NS + 1),
            ),
            // A slow clock is harmless: the certificate just expires early.
            (100, false, &[HOUR, HOUR], RenewalDecision::Now),
            // With two clocks, there is no way to tell which is wrong.
            (100, false, &[-HOUR], RenewalDecision::ClockAhead(HOUR.unsigned_abs())),
            (100, false, &[HOUR], RenewalDecision::Now),
        ] {
            assert_eq!(judge(now, 100, is_alone, &others(clocks)), verdict, "{now} {clocks:?}");
        }
    }
}
