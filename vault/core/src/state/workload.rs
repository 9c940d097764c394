//! Applies changes to the workload CA, its profiles and its certificates.

mod progress;
mod tasks;

use std::sync::Arc;

use coffer_pki::workload::{Reason, Revocation, Serial};

use super::command::{ObjectKind, Outcome, Refusal};
use super::{ActionResult, Stamp, State, invalid, not_found};
use crate::access::{Kind, RefusalKind, RequiredPermission, Verb};
use crate::audit::{ClusterAction, EventDetail};
use crate::exposure::ClusterKey;
use crate::id::{ObjectId, ServiceId};
use crate::keys::seal::Sealed;
use crate::time::Timestamp;
use crate::words::truncated_list;
use crate::workload::limits::{CAS_MAX, PROFILES_MAX};
use crate::workload::{
    Authority, Ca, CertAction, CertificateRequest, Charge, DEFAULT_PROFILE, Phase, Profile, Record,
    Replacement, Requester, SharedCertificate, StoredKey, Workload,
};
pub use progress::{Blocker, CertificateProblems, CertificateStatus};
pub use tasks::{TaskCertificatePlan, TaskCertificateState};

/// The number of services that an error lists.
const SERVICES_SHOWN: usize = 5;

impl RequiredPermission {
    /// Returns the permissions required to get a certificate from a profile, for a service if one
    /// is given. The `default` profile is open to everyone who may use the service's name.
    pub fn to_certify<'a>(
        profile: &'a str,
        service: Option<&'a str>,
    ) -> impl Iterator<Item = Self> {
        let profile = (profile != DEFAULT_PROFILE || service.is_none()).then_some(profile);
        profile.into_iter().chain(service).map(|name| Self::new(Verb::Use, Kind::Cert, name))
    }
}

impl Stamp {
    /// Describes a certificate in the audit record. A record without a caller counts against the
    /// owner's share of the audit log.
    pub(super) fn audit_certificate(&mut self, request: &CertificateRequest, detail: String) {
        let owner = Some(request.owner.clone()).filter(|owner| !owner.is_empty());
        self.audited = Some((owner.or_else(|| request.account()).unwrap_or_default(), detail));
    }
}

impl State {
    /// Returns the state of workload certificates.
    pub fn workload(&self) -> &Workload {
        &self.workload
    }

    pub(super) fn workload_mut(&mut self) -> &mut Workload {
        Arc::make_mut(&mut self.workload)
    }

    /// Returns the permissions that an action on certificates, profiles or the CA requires.
    pub(super) fn required_permissions_for_cert(
        &self,
        action: &CertAction,
    ) -> Vec<RequiredPermission> {
        match action {
            CertAction::Record(record, None) if record.request.requester == Requester::User => {
                let CertificateRequest { profile, variables, .. } = &record.request;
                RequiredPermission::to_certify(profile, variables.service.as_deref()).collect()
            }
            CertAction::Revoke(serial, _)
                if let Some(record) = self.workload.certificate(*serial) =>
            {
                vec![RequiredPermission::new(Verb::Remove, Kind::Cert, record.request.scope())]
            }
            // A certificate without a record could be anyone's.
            CertAction::Revoke(..) | CertAction::Release(..) => {
                vec![RequiredPermission::on_all(Verb::Write, Kind::Cert)]
            }
            CertAction::Renew(id) => {
                vec![RequiredPermission::new(Verb::Write, Kind::Service, self.holder_name(*id))]
            }
            CertAction::PutProfile(..) | CertAction::RemoveProfile(_) => {
                let purpose = "change certificate profiles: a profile can allow any name, so \
                               that needs the admin role over '*'";
                vec![RequiredPermission::on_all(Verb::Write, Kind::Cert).with_action(purpose)]
            }
            // The cluster proposes these itself, or on behalf of an admin over the whole cluster.
            CertAction::Record(..)
            | CertAction::Report(..)
            | CertAction::Replace(_)
            | CertAction::Advance(_)
            | CertAction::Abort(_)
            | CertAction::RequestCa(..)
            | CertAction::Sweep(_) => vec![RequiredPermission::on_all(Verb::Write, Kind::Cluster)],
        }
    }

    /// Applies an action on workload certificates, their profiles or their CA.
    pub(super) fn apply_cert_action(
        &mut self,
        stamp: &mut Stamp,
        action: CertAction,
    ) -> ActionResult {
        match action {
            CertAction::Record(record, None) => self.record_certificate(stamp, *record)?,
            CertAction::Record(record, Some((shared, key))) => {
                self.record_shared(stamp, *record, shared, key)?;
            }
            CertAction::Revoke(serial, reason) => {
                // A certificate can outlive its record, for example after a restore.
                if self.workload.certificate(serial).is_none() {
                    let record = Record::unlisted(serial, stamp.at.secs());
                    self.workload_mut().records.insert(record);
                }
                self.revoke_certificate(stamp, serial, reason)?;
            }
            CertAction::Release(serials, reason) => self.release_records(stamp, &serials, reason),
            CertAction::Renew(service) => self.renew_certificates(stamp, service)?,
            CertAction::Report(node, reports) => self.report_certificates(stamp, node, reports),
            CertAction::PutProfile(profile, expected) => {
                self.put_profile(stamp, *profile, expected)?;
            }
            CertAction::RemoveProfile(name) => self.remove_profile(stamp, &name)?,
            CertAction::Replace(new) => self.replace_signer(stamp, *new)?,
            CertAction::Advance(version) => {
                let authority = self.authority_at(version)?;
                let next = authority.with_next_phase(stamp.index, stamp.at.secs());
                self.set_authority(stamp, next);
            }
            CertAction::Abort(version) => {
                let authority = self.authority_at(version)?;
                let next = authority.with_active_root_only(stamp.index, stamp.at.secs());
                self.set_authority(stamp, next);
            }
            CertAction::RequestCa(id, key) if self.workload.requested_key.is_none() => {
                self.put_workload_key(id, key)?;
                self.workload_mut().requested_key = Some(id);
            }
            // Keep the key of a request that is still waiting to be signed.
            CertAction::RequestCa(..) => {}
            CertAction::Sweep(until_secs) => {
                let is_on_hold = self.time.hold.is_some();
                // Never sweep past the time of this log entry.
                self.workload_mut().records.sweep(until_secs.min(stamp.at.secs()), is_on_hold);
                self.drop_unused_signers();
            }
        }
        Ok(Outcome::Done)
    }

    /// Stores a key. It must be sealed with the current data key.
    pub(super) fn put_workload_key(&mut self, id: ObjectId, sealed: Sealed) -> Result<(), Refusal> {
        self.require_current_epoch(&sealed)?;
        let key = StoredKey { sealed, index: self.index };
        self.workload_mut().keys.insert(id, key);
        Ok(())
    }

    fn require_current_epoch(&self, sealed: &Sealed) -> Result<(), Refusal> {
        (sealed.epoch == self.epoch).ok_or(Refusal::OldKey)
    }

    /// Records a certificate if it is still allowed. If the CA or the profile has changed since it
    /// was signed, the refusal tells the manager to sign again.
    pub(super) fn record_certificate(
        &mut self,
        stamp: &mut Stamp,
        record: Record,
    ) -> Result<(), Refusal> {
        let Record { request, serial, .. } = &record;
        let profile = self.workload.profile(&request.profile)?;
        profile.check_request(request)?;
        if let Requester::Task { task, node, .. } = request.requester {
            // A node may only get certificates for its own tasks.
            self.task_on(node, task)?;
        }

        // `NumberTaken` is the refusal that makes the manager retry.
        let authority = self.workload.authority.as_ref();
        let is_current = authority.is_some_and(|authority| authority.active == record.issuer)
            && profile.version == record.profile_version;
        if !is_current || self.workload.certificate(*serial).is_some() {
            return Err(Refusal::NumberTaken);
        }
        self.workload.records.require_capacity(&record)?;

        let requester = request.requester_name();
        let until = Timestamp::from_secs(record.expiry_secs).to_second();
        let profile_name = &request.profile;
        let event = format!(
            "issued certificate {serial} to {requester} from profile {profile_name} until {until}"
        );
        let detail = EventDetail { event: &event, names: Some(&request.names_text()) }.to_string();
        stamp.audit_kind = Some(ClusterAction::CertificateIssued);
        stamp.audit_certificate(request, detail);

        self.workload_mut().records.add(Record { index: stamp.index, ..record });
        Ok(())
    }

    /// Records a service's shared certificate, unless another manager has renewed it first.
    fn record_shared(
        &mut self,
        stamp: &mut Stamp,
        record: Record,
        shared: SharedCertificate,
        key: Sealed,
    ) -> Result<(), Refusal> {
        let Requester::Service { service, grant } = record.request.requester else {
            return Err(Refusal::OutOfSequence);
        };
        let old = self.workload.shared.get(&(service, grant)).cloned();
        let is_granted = self.certificate_grants(service).contains(&grant);
        if !is_granted || old.as_ref().map(|old| old.serial) != record.request.replaces {
            return Err(Refusal::NumberTaken);
        }
        self.require_current_epoch(&key)?;
        self.record_certificate(stamp, record)?;
        self.put_workload_key(shared.key, key)?;
        let workload = self.workload_mut();
        if let Some(old) = old {
            workload.keys.remove(&old.key);
        }
        workload.shared.insert((service, grant), Arc::new(shared));
        Ok(())
    }

    /// Revokes a recorded certificate. If it belongs to a service, that service gets a new one.
    pub(super) fn revoke_certificate(
        &mut self,
        stamp: &mut Stamp,
        serial: Serial,
        reason: Reason,
    ) -> Result<(), Refusal> {
        let Some(record) = self.workload.certificate(serial).cloned() else {
            let text = format!("certificate {serial} not found");
            return Err(RefusalKind::NotFound.with_message(text).into());
        };
        if record.revoked.is_some() {
            return Err(invalid(format!("certificate {serial} is already revoked")));
        }

        let request = &record.request;
        let requester = request.requester_name();
        let event = format!("revoked certificate {serial} of {requester} ({})", reason.as_str());
        let detail = EventDetail { event: &event, names: Some(&request.names_text()) }.to_string();
        stamp.audit_kind = Some(ClusterAction::CertificateRevoked);
        stamp.audit_certificate(request, detail);

        let revocation = Revocation { serial, at_secs: stamp.at.secs(), reason };
        self.workload_mut().records.update(serial, |record| record.revoked = Some(revocation));
        self.workload_mut().revocation_index = stamp.index;

        // Make the service's nodes ask for a replacement.
        let service = request.requester.service();
        if let Some(id) = service.filter(|id| self.services.get(id.object()).is_some()) {
            self.workload_mut().services.entry(id).or_default().changed = stamp.index;
            self.delivery_index = stamp.index;
        }
        Ok(())
    }

    fn release_records(&mut self, stamp: &mut Stamp, serials: &[Serial], reason: Option<Reason>) {
        for &serial in serials {
            let revocation =
                reason.map(|reason| Revocation { serial, at_secs: stamp.at.secs(), reason });
            self.workload_mut().records.release(serial, revocation);
        }
        if let Some(reason) = reason {
            let list = serials.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            stamp.audit_kind = Some(ClusterAction::CertificateRevoked);
            stamp.audit(format!("revoked certificates ({}): {list}", reason.as_str()));
            self.workload_mut().revocation_index = stamp.index;
            self.notify_all_tasks();
        }
    }

    /// Returns the quota that a new certificate counts against.
    pub fn charge_for(&self, request: &CertificateRequest) -> Charge {
        if request.requester.service().is_some() || request.owner.is_empty() {
            return Charge::Owner;
        }
        self.policy.team_with_lead(request.scope()).cloned().map_or(Charge::Owner, Charge::Team)
    }

    fn renew_certificates(&mut self, stamp: &Stamp, id: ServiceId) -> Result<(), Refusal> {
        let service = self.services.get(id.object());
        let spec = &service.ok_or_else(|| not_found(ObjectKind::Service, id.object()))?.spec;
        if spec.task.certificates.is_empty() {
            let name = &spec.name;
            return Err(invalid(format!(
                "{name} has no certificates; add one: coffer service update --cert-add NAME {name}"
            )));
        }
        let revision = self.workload_mut().services.entry(id).or_default();
        (revision.changed, revision.renewed) = (stamp.index, stamp.index);
        self.delivery_index = stamp.index;
        Ok(())
    }

    /// Creates a profile or, if `expected` is given, replaces the one that has that version.
    fn put_profile(
        &mut self,
        stamp: &mut Stamp,
        mut profile: Profile,
        expected: Option<u64>,
    ) -> Result<(), Refusal> {
        let name = profile.name().to_owned();
        match (self.workload.profile(&name), expected) {
            (Ok(_), None) => {
                return Err(invalid(format!(
                    "profile {name} already exists; to change it: coffer cert profile update {name}"
                )));
            }
            (Err(_), None) if self.workload.profiles.len() >= PROFILES_MAX => {
                let text =
                    format!("at most {PROFILES_MAX} profiles are allowed: remove some first");
                return Err(RefusalKind::Full.with_message(text).into());
            }
            (Err(missing), Some(_)) => return Err(missing.into()),
            (Ok(existing), Some(expected)) if existing.version != expected => {
                return Err(Refusal::OutOfSequence);
            }
            // Tasks may hold certificates that the new profile no longer allows.
            (Ok(_), Some(_)) => self.notify_all_tasks(),
            (Err(_), None) => {}
        }

        let allowed_names = [&profile.spec().dns[..], &profile.spec().ip].concat().join(", ");
        stamp.audit(format!("profile {name} allows {allowed_names}"));
        profile.version = stamp.index;
        self.workload_mut().profiles.insert(name, Arc::new(profile));
        Ok(())
    }

    fn remove_profile(&mut self, stamp: &mut Stamp, name: &str) -> Result<(), Refusal> {
        self.workload.profile(name)?;
        let specs = self.services.iter().map(|service| &service.spec);
        let users =
            specs.filter(|spec| spec.task.certificates.iter().any(|grant| grant.profile == name));
        let mut users: Vec<_> = users.map(|spec| spec.name.to_string()).collect();
        let keys = self.acme.keys_after(None).filter(|key| key.spec.profile == name);
        users.extend(keys.map(|key| format!("ACME key {}", key.id)));
        if name == DEFAULT_PROFILE {
            self.notify_all_tasks();
        } else if !users.is_empty() {
            let users = truncated_list(&users, SERVICES_SHOWN);
            return Err(invalid(format!(
                "profile {name} is in use by {users}: remove those certificates or keys first"
            )));
        }
        stamp.audit(format!("removed profile {name}"));
        self.workload_mut().profiles.remove(name);
        Ok(())
    }

    pub(super) fn notify_all_tasks(&mut self) {
        self.workload_mut().revision = self.index;
        self.delivery_index = self.index;
    }

    fn authority_at(&self, version: u64) -> Result<&Authority, Refusal> {
        let authority = self.workload.authority.as_deref();
        authority.filter(|authority| authority.version == version).ok_or(Refusal::NumberTaken)
    }

    /// Installs a new signing CA, possibly under a new root, and stores its keys.
    fn replace_signer(&mut self, stamp: &mut Stamp, new: Replacement) -> Result<(), Refusal> {
        // `expected` is the version of the authority that the manager saw, or 0 if there was none.
        // If it has changed since, `NumberTaken` makes the manager retry.
        let current = self.workload.authority.as_deref();
        if current.map_or(0, |authority| authority.version) != new.expected {
            return Err(Refusal::NumberTaken);
        }

        let next = Authority::with_replacement(current, &new, stamp.index, stamp.at.secs())?;
        // The result must contain its signers and the root of every CA.
        if !next.is_complete() {
            return Err(Refusal::OutOfSequence);
        }

        // Check all of the keys before storing any, so that a refusal changes nothing.
        new.keys.iter().try_for_each(|(_, key)| self.require_current_epoch(key))?;
        for (id, key) in new.keys {
            self.put_workload_key(id, key)?;
        }

        let workload = self.workload_mut();
        // If the key that was waiting to be signed is the new signer's, the request is complete.
        workload.requested_key.take_if(|id| *id == new.signer.id);
        if new.is_immediate {
            // An immediate replacement assumes that the CA's keys were stolen. The thief may also
            // have the key that was waiting to be signed, and the HMAC keys of ACME.
            if let Some(id) = workload.requested_key.take() {
                workload.keys.remove(&id);
            }
            self.close_acme_keys();
            self.track_replacement(ClusterKey::WorkloadCa);
        }

        self.set_authority(stamp, next);
        Ok(())
    }

    fn set_authority(&mut self, stamp: &mut Stamp, next: Authority) {
        let roots = next.cas.iter().filter(|ca| ca.is_root()).map(|ca| ca.subject.as_str());
        let phase = match next.phase {
            Phase::Stable => "",
            Phase::Distributing { .. } => " (distributing a new root)",
            Phase::Reissuing => " (reissuing)",
        };
        let signer = &next.signer().subject;
        let roots = roots.collect::<Vec<_>>().join(" and ");
        stamp.audit_kind = Some(ClusterAction::WorkloadCa);
        stamp.audit(format!("workload CA{phase}: signing with {signer}; trusting {roots}"));
        self.store_authority(next);
        self.drop_unused_signers();
        self.notify_all_tasks();
    }

    /// Drops the retired signing CAs whose certificates have all expired. During a hold, it does so
    /// only at the limit, newest first, because older certificates may be valid after all.
    fn drop_unused_signers(&mut self) {
        let Some(current) = self.workload.authority.as_deref() else { return };
        let is_needed = |ca: &Ca| {
            ca.is_root()
                || ca.id == current.active
                || current.is_next(ca)
                || self.workload.records.has_unexpired_from(ca.id)
        };
        let mut cas = current.cas.clone();
        while (self.time.hold.is_none() || cas.len() >= CAS_MAX)
            && let Some(index) = cas.iter().rposition(|ca| !is_needed(ca))
        {
            cas.remove(index);
        }
        self.store_authority(Authority { cas, ..*current });
    }

    /// Replaces the authority, and deletes the keys of the CAs that it no longer has.
    fn store_authority(&mut self, next: Authority) {
        let Workload { authority, keys, .. } = self.workload_mut();
        for ca in authority.iter().flat_map(|old| &old.cas).filter(|ca| next.ca(ca.id).is_none()) {
            keys.remove(&ca.id);
        }
        *authority = Some(Arc::new(next));
    }
}
