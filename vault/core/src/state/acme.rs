//! Applies changes to ACME's external account keys, accounts and orders.

mod changes;
mod orders;
mod requests;

use std::sync::Arc;

use super::command::{Outcome, Refusal};
use super::{Stamp, State};
use crate::access::{Kind, RefusalKind, RequiredRight, Verb};
use crate::acme::{Acme, AcmeAction, ClientChange, ClientStep, ExternalKey, KeyStatus};
use crate::id::ObjectId;
use crate::keys::seal::Sealed;
use crate::time::Timestamp;
pub use requests::{AcmePlan, AcmeSender};

impl Stamp {
    /// Names the client in the audit record, ahead of the list of names, which may be truncated.
    fn audit_client(&mut self, client: &str) {
        if let Some((_, detail)) = &mut self.audited {
            detail
                .insert_str(detail.rfind(" for ").unwrap_or(detail.len()), &format!(" ({client})"));
        }
    }
}

impl State {
    pub fn acme(&self) -> &Acme {
        &self.acme
    }

    pub fn acme_key_status(&self, key: &ExternalKey, now: Timestamp) -> KeyStatus {
        if !key.is_authorized(&self.policy, now.max(self.clock)) {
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

    pub(super) fn rights_for_acme_action(&self, action: &AcmeAction) -> Vec<RequiredRight> {
        match action {
            AcmeAction::CreateKey { key, .. } => key.spec.required_rights().collect(),
            AcmeAction::RemoveKey(id) => {
                Vec::from_iter(self.acme.key(*id).map(|key| RequiredRight {
                    id: Some(*id),
                    ..RequiredRight::new(Verb::Remove, Kind::Cert, key.spec.scope())
                }))
            }
            // Only a manager that has verified the client's signature proposes this.
            AcmeAction::Client(_) | AcmeAction::Revoke(..) => {
                vec![RequiredRight::on_all(Verb::Write, Kind::Cluster)]
            }
        }
    }

    pub(super) fn apply_acme_action(
        &mut self,
        stamp: &mut Stamp,
        action: AcmeAction,
    ) -> Result<Outcome, Refusal> {
        match action {
            AcmeAction::CreateKey { key, secret, salt } => {
                self.create_acme_key(stamp, *key, secret, salt)?;
            }
            AcmeAction::RemoveKey(id) => {
                let missing =
                    || RefusalKind::NotFound.with_message(format!("ACME key {id} not found"));
                self.acme.key(id).ok_or_else(missing)?;
                Arc::make_mut(&mut self.acme).remove_key(id);
                self.workload_mut().keys.remove(&id);
                stamp.audit(format!("removed ACME key {id} and its accounts"));
            }
            AcmeAction::Client(change) => self.apply_acme_change(stamp, *change)?,
            AcmeAction::Revoke(serial, reason, client) => {
                self.revoke_certificate(stamp, serial, reason).map_err(|_| Refusal::NumberTaken)?;
                stamp.audit_client(&client);
            }
        }
        Ok(Outcome::Done)
    }

    /// Destroys all HMAC keys after they were exposed. Existing accounts are unaffected, because
    /// managers know only their public keys.
    pub(super) fn close_acme_keys(&mut self) {
        for key in Arc::clone(&self.acme).keys_after(None) {
            self.workload_mut().keys.remove(&key.id);
        }
    }

    fn create_acme_key(
        &mut self,
        stamp: &mut Stamp,
        key: ExternalKey,
        secret: Sealed,
        salt: ObjectId,
    ) -> Result<(), Refusal> {
        let id = key.id;
        let profile = &key.spec.profile;
        if let Some(pattern) = key.spec.useless_pattern(&*self.workload.profile(profile)?) {
            return Err(RefusalKind::Invalid.with_message(format!(
                "profile {profile} allows no name that matches {pattern}. Choose another --profile, or pass --service if its patterns need one; see: coffer cert profile ls"
            )).into());
        }
        if !key.is_authorized(&self.policy, stamp.at) {
            return Err(RefusalKind::Denied.with_message(
                "an ACME key outlasts your login, so it cannot rely on a group that is assigned at login. Ask an admin to grant the role to your identity",
            ).into());
        }
        let names = key.spec.names().join(", ");
        let detail = format!("created ACME key {id} with profile {profile} for {names}");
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

    fn apply_acme_change(
        &mut self,
        stamp: &mut Stamp,
        change: ClientChange,
    ) -> Result<(), Refusal> {
        // The change passed this check before it was proposed, so it can only have lost a race. Its
        // manager then handles the request again, and reports the exact problem.
        let (next, key, _) = self.acme_after(&change).map_err(|_| Refusal::NumberTaken)?;
        let account = change.account;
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
            stamp.audit_certificate(&key.request(account, Vec::new()), detail);
        }
        stamp.audit_client(&change.client);
        self.acme = Arc::new(next);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
