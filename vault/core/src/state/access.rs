//! Applies access control actions: policy changes, API root changes and value reads.

pub(super) mod authorize;
pub(super) mod effects;
pub(super) mod leftovers;
pub(super) mod policy_file;
pub(super) mod required_permissions;

use std::sync::Arc;

use super::{ActionResult, Stamp, State, invalid, no_version, not_found};
use crate::access::{AccessRefusal, Issuer, Policy, PolicyChange, RefusalKind, SessionChange};
use crate::cluster::ApiRoot;
use crate::exposure::ClusterKey;
use crate::id::ObjectId;
use crate::secret::{Class, Secret, VersionRef};
use crate::state::command::{Outcome, Refusal};
use crate::time::Timestamp;

impl State {
    /// Returns the identities and their role bindings.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Applies a change to a copy of the policy, and installs that copy once every check has
    /// passed.
    pub(super) fn change_access(&mut self, stamp: &Stamp, change: &PolicyChange) -> ActionResult {
        let mut next = self.policy.with_change(change, self.clock)?;
        self.require_client_secrets(change)?;

        // Only changes to bindings, identities, groups and issuers need this bookkeeping, so most
        // logins and logouts skip it.
        if change.invalidates_plans() {
            next.record_author(&self.policy, change, stamp.caller.as_ref());
            // A team lead is limited to the team's share of the bindings.
            if stamp.caller.as_ref().is_some_and(|caller| !caller.is_cluster_admin) {
                next.require_team_share(change, self.clock)?;
            }
            next.set_index(self.index);
            next.record_former_logins(&self.policy);
            // Advance the catalog index, because permissions affect its listings and clients ignore
            // a response whose index has not changed.
            self.catalog_index = self.index;
        }

        // An ACME key must not outlive its creator, or the token with which it was created.
        let removes_token = matches!(change, PolicyChange::Session(SessionChange::RemoveToken(_)));
        if change.invalidates_plans() || removes_token {
            self.revoke_acme_keys(change, &next);
        }

        self.set_policy(next);
        Ok(Outcome::Done)
    }

    /// Returns the secret that holds an issuer's client secret.
    pub fn client_secret(&self, issuer: &Issuer) -> Option<&Arc<Secret>> {
        self.secrets().by_name(&issuer.client_secret()?.folded())
    }

    /// Returns the secrets that a change has managers send to a provider, for its audit record.
    pub fn client_secrets_sent_by(&self, step: &PolicyChange) -> Vec<ObjectId> {
        if let PolicyChange::Apply(batch) = step {
            return batch.steps.iter().flat_map(|step| self.client_secrets_sent_by(step)).collect();
        }
        let PolicyChange::SetIssuer(issuer) = step else { return Vec::new() };
        self.client_secret(issuer).iter().map(|secret| secret.id).collect()
    }

    /// Returns an issuer whose client secret is in this secret.
    pub(in crate::state) fn issuer_using(&self, id: ObjectId) -> Option<&Arc<Issuer>> {
        let mut issuers = self.policy.issuers();
        issuers.find(|issuer| self.client_secret(issuer).is_some_and(|secret| secret.id == id))
    }

    /// Rejects an issuer whose client secret is not stored. The error does not quote the name, in
    /// case someone has passed the value instead.
    pub fn require_client_secrets(&self, step: &PolicyChange) -> Result<(), AccessRefusal> {
        if let PolicyChange::Apply(batch) = step {
            return batch.steps.iter().try_for_each(|step| self.require_client_secrets(step));
        }
        let PolicyChange::SetIssuer(issuer) = step else { return Ok(()) };
        let is_stored = self.client_secret(issuer).is_some_and(|secret| {
            !secret.is_template && self.refuse_deleted(secret, secret.current(), self.clock).is_ok()
        });
        if is_stored || issuer.client_secret().is_none() {
            return Ok(());
        }
        Err(RefusalKind::Invalid.with_message(
            "--client-secret-name must be the name of an ordinary secret that holds the client secret. Store it first: coffer secret create NAME",
        ))
    }

    /// Rejects removing or renaming a secret that holds an issuer's client secret.
    pub(in crate::state) fn refuse_client_secret(&self, secret: &Secret) -> Result<(), Refusal> {
        let Some(issuer) = self.issuer_using(secret.id) else { return Ok(()) };
        Err(invalid(format!(
            "secret '{}' is the client secret of the issuer {}. First add the issuer again with another --client-secret-name, or remove it",
            secret.name, issuer.name
        )))
    }

    /// Sets the root CA of the remote API. An existing root CA is kept unless `replaces` is set.
    /// Replacing it logs everyone out, because an attacker with the old CA key could have
    /// impersonated the API and tricked users into signing login requests.
    pub(super) fn set_api_root(&mut self, root: ApiRoot, replaces: bool) -> ActionResult {
        self.refuse_old_keys([&root.key])?;
        let cluster = self.cluster_mut()?;
        if replaces || cluster.api_root.is_none() {
            cluster.api_root = Some(root);
        }
        if replaces {
            Arc::make_mut(&mut self.policy).revoke_all_sessions();
            self.track_replacement(ClusterKey::ApiRoot);
            self.track_everything();
        }
        Ok(Outcome::Done)
    }

    /// Checks that these versions of secrets exist and are not deleted.
    pub fn require_readable(
        &self,
        versions: &[(ObjectId, u32)],
        now: Timestamp,
    ) -> Result<(), Refusal> {
        let mut resolved = Vec::new();
        for (id, number) in versions {
            let secret = self.secrets().get(*id).ok_or_else(|| not_found(Class::Secret, *id))?;
            if secret.version(*number).is_none() {
                return Err(no_version(Class::Secret, secret, &VersionRef::Number(*number)));
            }
            resolved.push((secret.as_ref(), *number));
        }
        self.refuse_any_deleted(resolved, now)
    }
}
