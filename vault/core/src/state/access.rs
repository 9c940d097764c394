//! Applying what is about people: changes of the policy, the API root, and reads of values.

use std::sync::Arc;

use super::{State, no_version, not_found};
use crate::access::{Policy, Step};
use crate::cluster::ApiRoot;
use crate::id::ObjectId;
use crate::secret::{Class, VersionRef};
use crate::state::command::{Outcome, Refusal};

impl State {
    /// Who there is, and what they are bound to.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    pub(super) fn change_access(&mut self, step: &Step) -> Result<Outcome, Refusal> {
        let mut next = self.policy.after(step, self.clock)?;
        if step.outdates_plans() {
            next.set_index(self.index);
        }
        self.policy = Arc::new(next);
        Ok(Outcome::Done)
    }

    /// The first one stays unless it is to be replaced. Whoever had the old key may have made people sign for anything.
    pub(super) fn set_api_root(
        &mut self,
        root: ApiRoot,
        replaces: bool,
    ) -> Result<Outcome, Refusal> {
        self.refuse_old_keys([&root.key].into_iter())?;
        let cluster = Arc::make_mut(self.cluster.as_mut().ok_or(Refusal::NoCluster)?);
        if replaces {
            Arc::make_mut(&mut self.policy).log_all_out();
        }
        if replaces || cluster.api_root.is_none() {
            cluster.api_root = Some(root);
        }
        Ok(Outcome::Done)
    }

    /// Changes nothing: the entry itself is the record that these values leave.
    pub(super) fn read_values(&self, versions: &[(ObjectId, u32)]) -> Result<Outcome, Refusal> {
        for (id, number) in versions {
            let secret = self.secrets().get(*id).ok_or_else(|| not_found(Class::Secret, *id))?;
            if secret.version(*number).is_none() {
                return Err(no_version(Class::Secret, secret, &VersionRef::Number(*number)));
            }
        }
        Ok(Outcome::Done)
    }
}
