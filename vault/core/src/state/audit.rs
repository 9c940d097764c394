//! Applies audit actions, which set the audit signing key and publish the head of each manager's
//! audit hash chain.

use std::sync::Arc;

use super::{ActionResult, State};
use crate::audit::AuditChange;
use crate::state::command::{Outcome, Refusal};

impl State {
    pub(super) fn apply_audit_change(&mut self, step: AuditChange) -> ActionResult {
        if let AuditChange::SetKey(key) = &step {
            self.refuse_old_keys([key])?;
        }
        let heads = &mut Arc::make_mut(self.cluster.as_mut().ok_or(Refusal::NoCluster)?).audit;
        match step {
            AuditChange::SetKey(key) => heads.key = heads.key.take().or(Some(key)),
            AuditChange::Publish { node, keep_secs, reports } => {
                let nodes = &self.nodes;
                heads
                    .managers
                    .retain(|id, _| nodes.get(id).is_some_and(|manager| manager.raft_id.is_some()));
                if let Some(node) = nodes.get(&node) {
                    heads.publish(node, keep_secs, &reports, self.clock);
                }
            }
        }
        Ok(Outcome::Done)
    }
}
