//! The expiry times of certificates stored in secrets and configs, as found by
//! `controllers::stored_certificates`. The values themselves are not kept.

use std::collections::BTreeMap;

use coffer_core::health::StoredCertificate;
use coffer_core::id::ObjectId;
use coffer_core::secret::Class;
use coffer_core::state::State;
use coffer_pki::validity::Validity;
use parking_lot::Mutex;

/// The validity period for each object whose current version contains a certificate.
#[derive(Default)]
pub struct StoredCertificates(Mutex<BTreeMap<(Class, ObjectId), Validity>>);

impl StoredCertificates {
    /// Records the result of inspecting an object's current version.
    pub fn note(&self, class: Class, id: ObjectId, found: Option<Validity>) {
        let mut known = self.0.lock();
        match found {
            Some(validity) => known.insert((class, id), validity),
            None => known.remove(&(class, id)),
        };
    }

    /// Drops the entries for removed objects.
    pub(crate) fn retain_existing(&self, state: &State) {
        self.0.lock().retain(|(class, id), _| state.of_class(*class).get(*id).is_some());
    }

    /// Returns all entries with their objects' names.
    pub fn named(&self, state: &State) -> Vec<StoredCertificate> {
        let known = self.0.lock();
        let named = known.iter().filter_map(|((class, id), validity)| {
            let name = &state.of_class(*class).get(*id)?.name;
            Some(StoredCertificate { object: format!("{class} {name}"), validity: *validity })
        });
        named.collect()
    }
}
