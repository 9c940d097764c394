//! Certificates that people store as secrets or configs: each manager looks once into every value that may have one, and keeps
//! only when it ends. `coffer status` warns by that.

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

/// Between two looks for new versions.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Between two batches of one look: nobody is to feel a manager's first one.
const PAUSE: Duration = Duration::from_millis(50);
/// Bytes that are opened in one batch: about a millisecond of work.
const BATCH_BYTES: usize = 1 << 20;
/// What a value costs at least: guarded memory is asked of the kernel for each.
const VALUE_COST_BYTES: usize = 16 << 10;
/// A certificate in PEM is longer, and most passwords are shorter: those are not opened.
const VALUE_BYTES_MIN: usize = 256;

/// Looks for them.
#[derive(Default)]
pub struct StoredCertificates {
    /// The index up to which changed objects were found.
    seen: u64,
    /// Objects to look into.
    due: Vec<(Class, ObjectId)>,
    /// Those that did not open: this manager may not have their key yet.
    closed: Vec<(Class, ObjectId)>,
}

impl Controller for StoredCertificates {
    const NAME: &'static str = "stored-certificates";
    const RETRY: Duration = LOOK_EVERY;
    type Watched = ();
    type Error = Infallible;

    fn watched(&self, _state: &State) {}

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        _leads: bool,
    ) -> Result<Next, Infallible> {
        if self.due.is_empty() {
            self.find_changed(&view.state);
            manager.meters().stored_certificates.keep_those_in(&view.state);
        }
        let mut bytes = 0;
        while let Some((class, id)) = self.due.pop() {
            bytes += self.look_into(manager, &view.state, class, id);
            if bytes >= BATCH_BYTES {
                return Ok(Next::After(PAUSE));
            }
        }
        Ok(Next::After(LOOK_EVERY))
    }
}

impl StoredCertificates {
    fn find_changed(&mut self, state: &State) {
        self.due = std::mem::take(&mut self.closed);
        let seen = std::mem::replace(&mut self.seen, state.index());
        for class in [Class::Secret, Class::Config] {
            let all = state.of_class(class).iter();
            let changed = all.filter(|object| object.meta.version_index > seen);
            self.due.extend(changed.map(|object| (class, object.id)));
        }
    }

    /// Looks into the version that tasks read. Gives what that cost.
    fn look_into(&mut self, manager: &Manager, state: &State, class: Class, id: ObjectId) -> usize {
        let object = state.of_class(class).get(id);
        let version = object.and_then(|object| object.current_version());
        let version = version.filter(|version| version.sealed.value_len() >= VALUE_BYTES_MIN);
        let Some(version) = version else {
            manager.meters().stored_certificates.note(class, id, None);
            return 0;
        };
        match manager.open_version(class, id, version) {
            Ok(value) => {
                let found = Validity::of_first(value.expose());
                manager.meters().stored_certificates.note(class, id, found);
            }
            Err(_) => self.closed.push((class, id)),
        }
        version.sealed.value_len().max(VALUE_COST_BYTES)
    }
}
