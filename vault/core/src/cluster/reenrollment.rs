//! Whether a node may come back whose certificate proves nothing any more, because it ended, or because its root is
//! gone. It still has to prove a key that its record knows.

use crate::id::NodeId;
use crate::limits::RETURN_SECS;
use crate::node::{Node, Role};

/// It was away for too long. An operator can let it in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the certificate of node {node} ended {} days ago. To let it come back, use on a manager: coffer node reenroll {node}",
    .late_secs / 86_400
)]
pub struct TooLate {
    pub node: NodeId,
    pub late_secs: u64,
}

/// Whether a node may have a new certificate for the key of its last one. `woke_secs` is when the cluster itself came
/// back last: while it was off, nobody could renew anything.
pub fn may_return(node: &Node, woke_secs: u64, now_secs: u64) -> Result<(), TooLate> {
    let end_secs = node.certificate_end_secs;
    let is_within = |from_secs: u64| now_secs <= from_secs.saturating_add(RETURN_SECS);
    let may = match node.role {
        _ if now_secs <= end_secs.max(node.trust.returns_until_secs) => true,
        Role::Worker => is_within(end_secs.max(woke_secs)),
        // It has everything. If it alone was away, somebody says that it is still ours.
        Role::Manager => woke_secs > end_secs && is_within(woke_secs),
    };
    let late_secs = now_secs.saturating_sub(end_secs);
    if may { Ok(()) } else { Err(TooLate { node: node.id, late_secs }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::{Action, ClusterAction};
    use crate::state::tests::create_cluster;

    const DAY: u64 = 86_400;

    #[test]
    fn a_node_comes_back_by_itself_for_a_while() {
        use Role::{Manager, Worker};
        let end = 1_000 * DAY;
        let Action::Cluster(ClusterAction::Create(first)) = create_cluster() else {
            unreachable!()
        };
        for (role, woke, allowed, now, may) in [
            // The root alone is another one.
            (Worker, 0, 0, end, true),
            (Manager, 0, 0, end, true),
            (Worker, 0, 0, end + 30 * DAY, true),
            (Worker, 0, 0, end + 30 * DAY + 1, false),
            (Manager, 0, 0, end + 1, false),
            // The cluster was off.
            (Worker, end + 300 * DAY, 0, end + 330 * DAY, true),
            (Worker, end + 300 * DAY, 0, end + 331 * DAY, false),
            (Manager, end + 300 * DAY, 0, end + 330 * DAY, true),
            (Manager, end + 300 * DAY, 0, end + 331 * DAY, false),
            // It was on again before this one's certificate ended.
            (Manager, end - 1, 0, end + 1, false),
            (Manager, end, 0, end + 1, false),
            // An operator said so.
            (Manager, 0, end + 99 * DAY, end + 99 * DAY, true),
            (Worker, 0, end + 99 * DAY, end + 99 * DAY + 1, false),
        ] {
            let mut node = Node { role, certificate_end_secs: end, ..first.node.clone() };
            node.trust.returns_until_secs = allowed;
            let said = may_return(&node, woke, now);
            let late_secs = now.saturating_sub(end);
            let expected = if may { Ok(()) } else { Err(TooLate { node: node.id, late_secs }) };
            assert_eq!(said, expected, "{role:?} {woke} {allowed} {now}");
        }
    }
}
