//! Decides whether a node may re-enroll after its certificate has expired or its root CA was
//! retired. The node must still prove that it holds a key listed in its record.

use crate::id::NodeId;
use crate::limits::REENROLL_GRACE_SECS;
use crate::node::{Node, Role};

/// The error for a node that was offline too long to re-enroll without an operator's approval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the certificate of node {node} expired {} days ago. To let it rejoin, run this on a manager: coffer node reenroll {node}",
    .late_secs / 86_400
)]
pub struct ReenrollmentExpired {
    pub node: NodeId,
    pub late_secs: u64,
}

/// Checks whether a node may get a new certificate by proving that it holds its previous key.
/// `resumed_at_secs` is when the cluster last came back online, since no node could renew while it
/// was down.
pub fn may_reenroll(
    node: &Node,
    resumed_at_secs: u64,
    now_secs: u64,
) -> Result<(), ReenrollmentExpired> {
    let expiry_secs = node.certificate_expiry_secs;
    let is_within = |from_secs: u64| now_secs <= from_secs.saturating_add(REENROLL_GRACE_SECS);
    let is_allowed = match node.role {
        _ if now_secs <= expiry_secs.max(node.trust.rejoin_deadline_secs) => true,
        Role::Worker => is_within(expiry_secs.max(resumed_at_secs)),
        // A manager holds every secret. If the rest of the cluster stayed up, an operator must
        // confirm that it is still trusted.
        Role::Manager => resumed_at_secs > expiry_secs && is_within(resumed_at_secs),
    };
    let late_secs = now_secs.saturating_sub(expiry_secs);
    if is_allowed { Ok(()) } else { Err(ReenrollmentExpired { node: node.id, late_secs }) }
}

/// Returns the `rejoin_deadline_secs` of a node that has just been issued a certificate.
///
/// If all clocks are far behind the cluster's time, that certificate will be long expired once
/// they are corrected. A worker's grace period then counts from now. A manager renews by itself.
pub(crate) fn deadline_after_issue(node: &Node, now_secs: u64) -> u64 {
    let needs_grace = node.role == Role::Worker && node.certificate_expiry_secs < now_secs;
    if needs_grace { now_secs.saturating_add(REENROLL_GRACE_SECS) } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::{Action, ClusterAction};
    use crate::state::tests::create_cluster;

    const DAY: u64 = 86_400;

    #[test]
    fn node_reenrolls_automatically_within_the_grace_period() {
        use Role::{Manager, Worker};
        let expiry = 1_000 * DAY;
        let Action::Cluster(ClusterAction::Create(first)) = create_cluster() else {
            unreachable!()
        };
        for (role, resumed_at, deadline, now, is_allowed) in [
            // The certificate has not expired; only the root CA changed.
            (Worker, 0, 0, expiry, true),
            (Manager, 0, 0, expiry, true),
            (Worker, 0, 0, expiry + 30 * DAY, true),
            (Worker, 0, 0, expiry + 30 * DAY + 1, false),
            (Manager, 0, 0, expiry + 1, false),
            // The whole cluster was down.
            (Worker, expiry + 300 * DAY, 0, expiry + 330 * DAY, true),
            (Worker, expiry + 300 * DAY, 0, expiry + 331 * DAY, false),
            (Manager, expiry + 300 * DAY, 0, expiry + 330 * DAY, true),
            (Manager, expiry + 300 * DAY, 0, expiry + 331 * DAY, false),
            // The cluster came back before this node's certificate expired.
            (Manager, expiry - 1, 0, expiry + 1, false),
            (Manager, expiry, 0, expiry + 1, false),
            // An operator approved the re-enrollment.
            (Manager, 0, expiry + 99 * DAY, expiry + 99 * DAY, true),
            (Worker, 0, expiry + 99 * DAY, expiry + 99 * DAY + 1, false),
        ] {
            let mut node = Node { role, certificate_expiry_secs: expiry, ..first.node.clone() };
            node.trust.rejoin_deadline_secs = deadline;
            let result = may_reenroll(&node, resumed_at, now);
            let late_secs = now.saturating_sub(expiry);
            let expected = if is_allowed {
                Ok(())
            } else {
                Err(ReenrollmentExpired { node: node.id, late_secs })
            };
            assert_eq!(result, expected, "{role:?} {resumed_at} {deadline} {now}");
        }
    }
}
