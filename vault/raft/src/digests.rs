//! Computes digests of the state at the log entries that request one, so that managers can compare
//! them. A digest is computed from a view on another thread, while Raft applies further entries.

use std::collections::VecDeque;
use std::sync::Arc;

use coffer_core::health::StateDigest;
use coffer_core::time::Timestamp;
use coffer_os::simulation;
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};

use crate::machine::{View, push_records};

/// The number of digests to keep. With two, managers have one in common while some of them are
/// still computing the newest.
const DIGESTS_KEPT: usize = 2;

/// A manager's latest digests. Clones share them.
#[derive(Clone, Default)]
pub struct Digests(Arc<Mutex<Shared>>);

#[derive(Default)]
struct Shared {
    /// The index and the time of the last entry that asked for a digest.
    last_request: Option<(u64, Timestamp)>,
    /// The view to digest next. A newer one replaces it.
    waiting: Option<View>,
    is_computing: bool,
    finished: VecDeque<StateDigest>,
}

impl Digests {
    pub fn latest(&self) -> Vec<StateDigest> {
        self.0.lock().finished.iter().cloned().collect()
    }

    /// Returns the index and the time of the last entry that asked for a digest, if this process
    /// has applied one.
    pub fn last_request(&self) -> Option<(u64, Timestamp)> {
        self.0.lock().last_request
    }

    pub(super) fn request_digest(&self, view: View) {
        let mut shared = self.0.lock();
        shared.last_request = Some((view.applied_index(), view.state.clock()));
        shared.waiting = Some(view);
        if !std::mem::replace(&mut shared.is_computing, true) {
            tokio::spawn(self.clone().compute_pending());
        }
    }

    async fn compute_pending(self) {
        while let Some(view) = self.take_pending() {
            let digest = simulation::blocking_or_never(move || compute_digest(&view)).await;
            let finished = &mut self.0.lock().finished;
            finished.push_front(digest);
            finished.truncate(DIGESTS_KEPT);
        }
    }

    fn take_pending(&self) -> Option<View> {
        let mut shared = self.0.lock();
        shared.is_computing = shared.waiting.is_some();
        shared.waiting.take()
    }
}

/// Hashes the records that a snapshot of the view would contain.
fn compute_digest(view: &View) -> StateDigest {
    let mut hasher = Context::new(&SHA256);
    let result = push_records(view, |record| {
        hasher.update(record);
        Ok(())
    });
    result.expect("hashing a record cannot fail");
    StateDigest {
        index: view.applied_index(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        digest: hasher.finish().as_ref().to_vec(),
    }
}
