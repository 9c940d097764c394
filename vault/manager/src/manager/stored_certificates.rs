//! The expiry times of certificates stored in secrets and configs, as found by
//! `controllers::stored_certificates`. The values themselves are not kept.

use std::collections::BTreeMap;

use coffer_core::health::StoredCertificate;
use coffer_core::id::ObjectId;
use coffer_core::number::saturate;
use coffer_core::secret::{Class, Secret};
use coffer_core::state::State;
use coffer_pki::validity::Validity;
use parking_lot::Mutex;

/// A version's number, and the validity period of the certificate in it.
type Finding = (u32, Validity);

/// The finding for each object whose current version contains a certificate.
#[derive(Default)]
pub struct StoredCertificates(Mutex<BTreeMap<(Class, ObjectId), Finding>>);

impl StoredCertificates {
    /// Records the result of inspecting an object's current version.
    pub fn record(&self, class: Class, id: ObjectId, finding: Option<Finding>) {
        let mut findings = self.0.lock();
        match finding {
            Some(finding) => findings.insert((class, id), finding),
            None => findings.remove(&(class, id)),
        };
    }

    /// Returns the expiry of the certificate in an object's current version as Unix nanoseconds,
    /// or 0 if none is known.
    pub fn expires_at(&self, class: Class, object: &Secret) -> i64 {
        let finding = self.0.lock().get(&(class, object.id)).copied();
        let finding = finding.filter(|(version, _)| *version == object.current());
        let secs = finding.map_or(0, |(_, validity)| validity.not_after_secs);
        saturate::<i64>(secs.saturating_mul(1_000_000_000))
    }

    /// Drops the entries for removed objects.
    pub(crate) fn retain_existing(&self, state: &State) {
        self.0.lock().retain(|(class, id), _| state.of_class(*class).get(*id).is_some());
    }

    /// Returns all entries with their objects' names.
    pub fn list_with_names(&self, state: &State) -> Vec<StoredCertificate> {
        self.list_where(state, |_| true)
    }

    /// Leaves out the secrets that expire with their certificates, and so have their own warning.
    pub fn list_undated(&self, state: &State) -> Vec<StoredCertificate> {
        self.list_where(state, |object| object.certificate_expiry().is_none())
    }

    fn list_where(&self, state: &State, is_listed: fn(&Secret) -> bool) -> Vec<StoredCertificate> {
        let findings = self.0.lock();
        let certificates = findings.iter().filter_map(|((class, id), (_, validity))| {
            let name = &state.of_class(*class).get(*id).filter(|object| is_listed(object))?.name;
            Some(StoredCertificate { class: *class, name: name.to_string(), validity: *validity })
        });
        certificates.collect()
    }
}
