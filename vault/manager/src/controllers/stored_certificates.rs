//! Finds certificates that users store in secrets and configs, so that `coffer status` can warn
//! before they expire. Each manager inspects every candidate value once and keeps only the expiry
//! time.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::ObjectId;
use coffer_core::secret::Class;
use coffer_core::state::State;
use coffer_pki::validity::Validity;
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::Manager;

/// The interval between scans for new versions.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// The delay between batches, which keeps a manager's first scan from affecting requests.
const PAUSE: Duration = Duration::from_millis(50);
/// The number of bytes decrypted per batch, which is about a millisecond of work.
const BATCH_BYTES: usize = 1 << 20;
/// The minimum number of bytes that a value counts toward a batch. Even a small value needs guarded
/// memory from the kernel.
const VALUE_COST_BYTES: usize = 16 << 10;
/// The minimum size of a value that is inspected. A PEM certificate is longer than this, and most
/// passwords are shorter.
const VALUE_BYTES_MIN: usize = 256;

/// The controller that scans for stored certificates.
#[derive(Default)]
pub struct StoredCertificates {
    /// The log index up to which changes have been scanned.
    scanned_index: u64,
    /// The objects that are waiting to be inspected.
    due: Vec<(Class, ObjectId)>,
    /// The objects that could not be decrypted, possibly because this manager does not have their
    /// key yet.
    undecrypted: Vec<(Class, ObjectId)>,
}

impl Controller for StoredCertificates {
    const NAME: &'static str = "stored-certificates";
    const RETRY: Duration = SCAN_INTERVAL;
    type Watched = ();
    type Error = Infallible;

    fn watched(&self, _state: &State) {}

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        _is_leader: bool,
    ) -> Result<Next, Infallible> {
        if self.due.is_empty() {
            self.find_changed(&view.state);
            manager.metrics().stored_certificates.retain_existing(&view.state);
        }
        let mut bytes = 0;
        while let Some((class, id)) = self.due.pop() {
            bytes += self.inspect(manager, &view.state, class, id);
            if bytes >= BATCH_BYTES {
                return Ok(Next::After(PAUSE));
            }
        }
        Ok(Next::After(SCAN_INTERVAL))
    }
}

impl StoredCertificates {
    fn find_changed(&mut self, state: &State) {
        self.due = std::mem::take(&mut self.undecrypted);
        let last_index = std::mem::replace(&mut self.scanned_index, state.index());
        for class in [Class::Secret, Class::Config] {
            let objects = state.of_class(class).iter();
            let changed = objects.filter(|object| object.meta.version_index > last_index);
            self.due.extend(changed.map(|object| (class, object.id)));
        }
    }

    /// Looks for a certificate in an object's current version. Returns the number of bytes to count
    /// toward the batch.
    fn inspect(&mut self, manager: &Manager, state: &State, class: Class, id: ObjectId) -> usize {
        let object = state.of_class(class).get(id);
        let version = object.and_then(|object| object.current_version());
        let version = version.filter(|version| version.sealed.value_len() >= VALUE_BYTES_MIN);
        let Some(version) = version else {
            manager.metrics().stored_certificates.record(class, id, None);
            return 0;
        };
        match manager.open_version(class, id, version) {
            Ok(value) => {
                let certificate = Validity::from_first_certificate(value.expose())
                    .map(|validity| (version.number, validity));
                manager.metrics().stored_certificates.record(class, id, certificate);
            }
            Err(_) => self.undecrypted.push((class, id)),
        }
        version.sealed.value_len().max(VALUE_COST_BYTES)
    }
}
