//! Limits how often a node renews its certificate.

use std::collections::BTreeMap;

use crate::id::NodeId;
use crate::limits::{RENEWALS_MAX, RENEWALS_WINDOW_SECS};

/// A per-node rate limit on certificate renewals, each of which costs a Raft command and an audit
/// record.
#[derive(Debug, Default)]
pub struct RenewalLimiter(BTreeMap<NodeId, (u64, u32)>);

impl RenewalLimiter {
    /// Returns whether a node may renew its certificate now.
    pub fn is_allowed(&self, node: NodeId, now_secs: u64) -> bool {
        let recent = self.0.get(&node).filter(|(since, _)| is_recent(*since, now_secs));
        recent.is_none_or(|(_, count)| *count < RENEWALS_MAX)
    }

    /// Records a renewal.
    pub fn record(&mut self, node: NodeId, now_secs: u64) {
        self.0.retain(|_, (since, _)| is_recent(*since, now_secs));
        let (_, count) = self.0.entry(node).or_insert((now_secs, 0));
        *count = count.saturating_add(1);
    }
}

fn is_recent(since_secs: u64, now_secs: u64) -> bool {
    now_secs.abs_diff(since_secs) < RENEWALS_WINDOW_SECS
}

#[cfg(test)]
mod tests {
    use super::*;

    // Covers case 55 in docs/attacks.md.
    #[test]
    fn renewals_are_rate_limited_per_node() {
        let mut renewals = RenewalLimiter::default();
        let node = |n| NodeId::from_entropy([n; 17]);
        let mut granted = 0;
        while renewals.is_allowed(node(1), 100) {
            renewals.record(node(1), 100);
            granted += 1;
        }
        assert_eq!(granted, RENEWALS_MAX);
        assert!(renewals.is_allowed(node(2), 100));
        assert!(!renewals.is_allowed(node(1), 99 + RENEWALS_WINDOW_SECS));
        assert!(renewals.is_allowed(node(1), 100 + RENEWALS_WINDOW_SECS));
    }

    #[test]
    fn renewal_limit_resets_when_the_time_is_set_back() {
        let mut renewals = RenewalLimiter::default();
        let node = NodeId::from_entropy([1; 17]);
        (0..RENEWALS_MAX).for_each(|_| renewals.record(node, 1_000_000));
        assert!(renewals.is_allowed(node, 100));
    }
}
