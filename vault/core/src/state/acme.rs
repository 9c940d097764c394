//! Applies changes to ACME's external account keys, accounts and orders.

mod changes;
mod orders;
mod requests;

use std::sync::Arc;

use super::command::{Outcome, Refusal};
use super::{ActionResult, Stamp, State, invalid};
use crate::access::{
    Author, Identity, Kind, Policy, PolicyChange, RefusalKind, RequiredPermission, Verb,
    add_authors,
};
use crate::acme::{Acme, AcmeAction, ClientChange, ClientStep, ExternalKey, KeyBlock, KeyStatus};
use crate::audit::{ClusterAction, EventDetail};
use crate::id::ObjectId;
use crate::keys::seal::Sealed;
use crate::time::Timestamp;
pub use changes::AcmeUpdate;
pub use requests::{AcmePlan, AcmeSender};

impl Stamp {
    /// Names the client in the audit record, ahead of the list of names, which may be truncated.
    fn audit_client(&mut self, client: &str) {
        if let Some((_, detail)) = &mut self.audited {
            let EventDetail { event, names } = EventDetail::parse(detail);
            *detail = EventDetail { event: &format!("{event} ({client})"), names }.to_string();
        }
    }
}

impl State {
    pub fn acme(&self) -> &Acme {
        &self.acme
    }

    pub fn acme_key_status(&self, key: &ExternalKey, now: Timestamp) -> KeyStatus {
        if key.block == Some(KeyBlock::Revoked) {
            KeyStatus::Revoked
        } else if key.block.is_some() || !key.is_authorized(&self.policy, now.max(self.clock)) {
            KeyStatus::Suspended
        } else if key.uses >= key.spec.uses_max {
            KeyStatus::UsedUp
        } else if key.expiry_secs <= now.secs() {
            KeyStatus::Expired
        } else if self.workload.keys.contains_key(&key.id) {
            KeyStatus::Open
        } else {
            KeyStatus::Closed
        }
    }

    pub(super) fn permissions_for_acme_action(
        &self,
        action: &AcmeAction,
    ) -> Vec<RequiredPermission> {
        match action {
            AcmeAction::CreateKey { key, .. } => key.spec.required_permissions().collect(),
            AcmeAction::RemoveKey(id) => {
                Vec::from_iter(self.acme.key(*id).map(|key| RequiredPermission {
                    id: Some(*id),
                    ..RequiredPermission::new(Verb::Remove, Kind::Cert, key.spec.scope())
                }))
            }
            AcmeAction::ResumeKey(_) => vec![RequiredPermission::on_all(Verb::Write, Kind::Cert)],
            // Only a manager that has verified the client's signature proposes this.
            AcmeAction::Client(_) | AcmeAction::Revoke(..) => {
                vec![RequiredPermission::on_all(Verb::Write, Kind::Cluster)]
            }
        }
    }

    /// Applies an operator's change to the external account keys, or an ACME client's request.
    pub(super) fn apply_acme_action(
        &mut self,
        stamp: &mut Stamp,
        action: AcmeAction,
    ) -> ActionResult {
        match action {
            AcmeAction::CreateKey { key, secret, salt } => {
                self.create_acme_key(stamp, *key, secret, salt)?;
            }
            AcmeAction::RemoveKey(id) => {
                self.require_acme_key(id)?;
                Arc::make_mut(&mut self.acme).remove_key(id);
                self.workload_mut().keys.remove(&id);
                stamp.audit(format!("removed ACME key {id} and its accounts"));
            }
            AcmeAction::ResumeKey(id) => self.resume_acme_key(stamp, id)?,
            AcmeAction::Client(change) => self.apply_acme_change(stamp, *change)?,
            AcmeAction::Revoke(serial, reason, client) => {
                // The manager has already checked the request, so a failure means that the state
                // has changed since. `NumberTaken` makes the manager handle the request again.
                self.revoke_certificate(stamp, serial, reason).map_err(|_| Refusal::NumberTaken)?;
                stamp.audit_client(&client);
            }
        }
        Ok(Outcome::Done)
    }

    /// Unblocks a key, provided that its creator may still use its profile.
    fn resume_acme_key(&mut self, stamp: &mut Stamp, id: ObjectId) -> Result<(), Refusal> {
        let mut key = ExternalKey { block: None, ..self.require_acme_key(id)?.clone() };
        if !key.is_authorized(&self.policy, stamp.at) {
            return Err(invalid(format!(
                "the creator of ACME key {id} may not use its profile. Restore that access first, or create a new key"
            )));
        }
        add_authors(&mut key.origin.authors, stamp.caller.iter().flat_map(Author::names));
        Arc::make_mut(&mut self.acme).put_key(key);
        stamp.audit(format!("resumed ACME key {id}"));
        Ok(())
    }

    /// Destroys all HMAC keys after they were exposed. Existing accounts are unaffected, because
    /// managers know only their public keys.
    pub(super) fn close_acme_keys(&mut self) {
        for key in Arc::clone(&self.acme).keys_after(None) {
            self.workload_mut().keys.remove(&key.id);
        }
    }

    fn require_acme_key(&self, id: ObjectId) -> Result<&ExternalKey, Refusal> {
        let missing = || RefusalKind::NotFound.with_message(format!("ACME key {id} not found"));
        Ok(self.acme.key(id).ok_or_else(missing)?)
    }

    /// Revokes the keys whose creator or credential is cut off by a change to the policy.
    pub(super) fn revoke_acme_keys(&mut self, change: &PolicyChange, next: &Policy) {
        // Adding a token drops the expired ones, and expiry revokes nothing.
        let keeps_keys = matches!(change, PolicyChange::Identity(change) if change.keeps_acme_keys || change.add_token.is_some());
        let before = Arc::clone(&self.policy);
        self.block_acme_keys(KeyBlock::Revoked, |key| {
            let Some(creator) = &key.creator else { return false };
            let is_creator =
                |identity: &Arc<Identity>| identity.id == creator.id && !identity.is_suspended;
            let is_removed = |credential| {
                before.owner(credential).is_some_and(is_creator)
                    && !next.owner(credential).is_some_and(is_creator)
            };
            !next.identity(creator.name.as_str()).is_some_and(is_creator)
                || !keeps_keys && key.origin.credential.as_ref().is_some_and(is_removed)
        });
    }

    /// Blocks the matching keys, unless they are revoked already, and destroys their HMAC keys.
    pub(super) fn block_acme_keys(
        &mut self,
        block: KeyBlock,
        matches: impl Fn(&ExternalKey) -> bool,
    ) {
        for key in Arc::clone(&self.acme).keys_after(None) {
            if key.block != Some(KeyBlock::Revoked) && matches(key) {
                Arc::make_mut(&mut self.acme)
                    .put_key(ExternalKey { block: Some(block), ..ExternalKey::clone(key) });
                self.workload_mut().keys.remove(&key.id);
            }
        }
    }

    /// Stores an external account key and its sealed HMAC key. `salt` is used only if this is the
    /// cluster's first key.
    fn create_acme_key(
        &mut self,
        stamp: &mut Stamp,
        mut key: ExternalKey,
        secret: Sealed,
        salt: ObjectId,
    ) -> Result<(), Refusal> {
        let id = key.id;
        let profile = &key.spec.profile;
        if let Some(pattern) = key.spec.useless_pattern(&*self.workload.profile(profile)?) {
            return Err(invalid(format!(
                "profile {profile} allows no name that matches {pattern}. Choose another \
                 --profile, or pass --service if its patterns need one; see: coffer cert profile ls"
            )));
        }
        if !key.is_authorized(&self.policy, stamp.at) {
            let text = "an ACME key outlasts your login, so it cannot rely on a group that is \
                assigned at login. Ask an admin to grant the role to your identity";
            return Err(RefusalKind::Denied.with_message(text).into());
        }

        let names = key.spec.names().join(", ");
        let event = format!("created ACME key {id} with profile {profile}");
        let detail = EventDetail { event: &event, names: Some(&names) }.to_string();

        // Record where the key came from. Removing the credential revokes the key.
        key.origin.credential = stamp.caller.as_ref().and_then(|caller| caller.credential.clone());
        key.origin.team = self.policy.team_with_lead(key.spec.scope()).cloned();
        add_authors(&mut key.origin.authors, stamp.caller.iter().flat_map(Author::names));

        // Quotas are checked on the result, so add the key to a copy.
        let mut next = Acme::clone(&self.acme);
        next.salt.get_or_insert(salt);
        next.put_key(key);
        next.require_within_quotas(id)
            .map_err(|problem| RefusalKind::Full.with_message(problem.detail))?;

        self.put_workload_key(id, secret)?;
        self.acme = Arc::new(next);
        stamp.audit(detail);
        Ok(())
    }

    /// Applies a client's change to its account or orders, and records any certificate that it was
    /// issued.
    fn apply_acme_change(
        &mut self,
        stamp: &mut Stamp,
        change: ClientChange,
    ) -> Result<(), Refusal> {
        // The change passed this check before it was proposed, so it can only have lost a race.
        // `NumberTaken` makes its manager handle the request again, and report the exact problem.
        let AcmeUpdate { next, key, .. } =
            self.acme_after(&change).map_err(|_| Refusal::NumberTaken)?;

        let account = change.account;
        // Only changes to the account itself are audited here. A certificate gets its own record.
        let event = match change.step {
            ClientStep::Register { .. } => Some("registered"),
            ClientStep::Deactivate => Some("was deactivated"),
            ClientStep::ChangeKey(_) => Some("changed its key"),
            ClientStep::Finalize { record, .. } => {
                self.record_certificate(stamp, *record)?;
                None
            }
            ClientStep::SetContacts(_)
            | ClientStep::Order(..)
            | ClientStep::DeactivateAuthorization(..) => None,
        };
        if let Some(event) = event {
            let detail = format!("ACME account of key {} {event}", key.id);
            // The command has no caller, so the kind of its audit record must be set here.
            stamp.audit_kind = Some(ClusterAction::AcmeAccount);
            stamp.audit_certificate(&key.request(account, Vec::new()), detail);
        }

        stamp.audit_client(&change.client);
        self.acme = Arc::new(next);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
