//! When the certificates end that people stored as secrets or configs, as `controllers::stored_certificates` found it out. Their
//! values are not kept here.

use std::collections::BTreeMap;

use coffer_core::health::StoredCertificate;
use coffer_core::id::ObjectId;
use coffer_core::secret::Class;
use coffer_core::state::State;
use coffer_pki::validity::Validity;
use parking_lot::Mutex;

/// Of each object whose current version has one.
#[derive(Default)]
pub struct StoredCertificates(Mutex<BTreeMap<(Class, ObjectId), Validity>>);

impl StoredCertificates {
    /// What was found in an object's current version.
    pub fn note(&self, class: Class, id: ObjectId, found: Option<Validity>) {
        let mut known = self.0.lock();
        match found {
            Some(validity) => known.insert((class, id), validity),
            None => known.remove(&(class, id)),
        };
    }

    /// Forgets those of objects that were removed.
    pub(crate) fn keep_those_in(&self, state: &State) {
        self.0.lock().retain(|(class, id), _| state.of_class(*class).get(*id).is_some());
    }

    /// All of them, under the names that their objects have.
    pub fn named(&self, state: &State) -> Vec<StoredCertificate> {
        let known = self.0.lock();
        let named = known.iter().filter_map(|((class, id), validity)| {
            let name = &state.of_class(*class).get(*id)?.name;
            Some(StoredCertificate { object: format!("{class} {name}"), validity: *validity })
        });
        named.collect()
    }
}
