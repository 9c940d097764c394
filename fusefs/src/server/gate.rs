//! Handles opens by checking the caller's access, pinning a version and recording the attempt.
//!
//! The gate is shared between the server, which queries it, and the file system's owner, which
//! changes the tree.

use std::sync::Arc;
use std::time::Instant;

use fuser::Request;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::audit::{self, OpenObserver, OpenOutcome, OpenRecord, RecordStatus};
use crate::namespace::{AccessScope, program_of};
use crate::nodeid::{Ino, ROOT};
use crate::notifications::InvalidationQueue;
use crate::server::retries::{OpenRetries, RetryState};
use crate::tree::{ChangeCount, FsError, Listing, LookupResult, OpenTarget, Tree};

/// The thread that made a request, with its user and group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Caller {
    tid: u32,
    uid: u32,
    gid: u32,
}

impl Caller {
    pub(crate) fn from_request(request: &Request) -> Self {
        // The kernel leaves the IDs out only on an ID-mapped mount, which this server does not allow.
        let uid = request.uid().unwrap_or(u32::MAX);
        let gid = request.gid().unwrap_or(u32::MAX);
        Self { tid: request.pid(), uid, gid }
    }
}

pub(crate) struct Gate {
    tree: RwLock<Tree>,
    retries: Mutex<OpenRetries>,
    observer: Arc<dyn OpenObserver>,
    invalidations: Arc<InvalidationQueue>,
}

impl Gate {
    pub(crate) fn new(
        tree: Tree,
        observer: Arc<dyn OpenObserver>,
        invalidations: Arc<InvalidationQueue>,
    ) -> Self {
        Self { tree: RwLock::new(tree), retries: Mutex::default(), observer, invalidations }
    }

    /// Locks the tree for reading.
    pub(crate) fn tree(&self) -> RwLockReadGuard<'_, Tree> {
        self.tree.read()
    }

    /// Locks the tree for writing.
    pub(crate) fn tree_mut(&self) -> RwLockWriteGuard<'_, Tree> {
        self.tree.write()
    }

    /// Looks up a name. If the thread is retrying an open after `ESTALE`, the file is pinned: it
    /// counts as open already, so that a replacement cannot make the retry fail too.
    pub(crate) fn lookup(
        &self,
        caller: Caller,
        parent: Ino,
        name: &[u8],
    ) -> Result<LookupResult, FsError> {
        let now = Instant::now();
        let is_retry = self.retries.lock().is_retrying(caller.tid, now);
        if !is_retry {
            return self.tree().lookup(parent, name);
        }

        // Look up and pin under one lock, or the version could disappear in between.
        let result = {
            let mut tree = self.tree_mut();
            let result = tree.lookup(parent, name);
            if let Ok(entry) = result
                && !entry.attributes.is_directory
            {
                tree.open(entry.attributes.ino)?;
            }
            result
        };

        // A thread holds at most one pin, so a new file or a failed lookup releases the previous
        // one. A directory is only a step on the way to the file, and changes nothing.
        let previous_pin = match result {
            Ok(entry) if entry.attributes.is_directory => None,
            Ok(entry) => self.retries.lock().set_pinned_node(caller.tid, entry.attributes.ino, now),
            Err(_) => pinned_node(self.retries.lock().forget(caller.tid)),
        };
        self.release_all(previous_pin);
        result
    }

    /// Checks the caller's access, pins the file's version and records the open. If any step fails,
    /// the open is denied.
    pub(crate) fn open(&self, caller: Caller, ino: Ino) -> Result<(), FsError> {
        let retry = self.retries.lock().forget(caller.tid);
        let is_pinned = pinned_node(retry) == Some(ino);
        let result = self.check_and_record(caller, ino, is_pinned);
        if result.is_err() || !is_pinned {
            self.release_all(pinned_node(retry));
        }

        // Track only one retry. A thread that gets `ESTALE` on its retry did not look the name up
        // again.
        if result == Err(FsError::Stale) && retry.is_none() {
            let now = Instant::now();
            let expired_pins = {
                let mut retries = self.retries.lock();
                let expired_pins = retries.sweep(now);
                retries.start_retry(caller.tid, now);
                expired_pins
            };
            self.release_all(expired_pins);
        }
        result
    }

    /// Checks the caller's access, increments the node's open count, and writes the audit record.
    ///
    /// If `is_pinned`, the lookup of a retry has already incremented the count. It is then left
    /// unchanged here, and [`Self::open`] decrements it on failure.
    fn check_and_record(&self, caller: Caller, ino: Ino, is_pinned: bool) -> Result<(), FsError> {
        let target = self.tree().open_target(ino, is_pinned)?;
        let outcome = outcome(target.scope.as_ref(), caller);
        if outcome != OpenOutcome::Admitted {
            // Access is denied whether or not the record is stored.
            audit::notify(self.observer.as_ref(), open_record(target, caller, outcome));
            return Err(FsError::AccessDenied);
        }

        if !is_pinned {
            // If the version was superseded in the meantime, the kernel retries with the new one.
            self.tree_mut().open(ino)?;
        }

        match audit::notify(self.observer.as_ref(), open_record(target, caller, outcome)) {
            RecordStatus::Kept => Ok(()),
            // An open that cannot be audited is denied.
            RecordStatus::Lost => {
                if !is_pinned {
                    self.release(ino);
                }
                Err(FsError::Unrecorded)
            }
        }
    }

    /// Checks that the caller may open `..events`, and returns the subtree's change count. Returns
    /// `None` if `ino` is a different node.
    pub(crate) fn watch(&self, caller: Caller, ino: Ino) -> Option<Result<ChangeCount, FsError>> {
        let (change_state, scope) = self.tree().change_count(ino)?;
        let is_inside = outcome(scope.as_ref(), caller) == OpenOutcome::Admitted;
        Some(if is_inside { Ok(change_state) } else { Err(FsError::AccessDenied) })
    }

    /// Releases the nodes pinned for threads that never retried.
    pub(crate) fn sweep(&self) {
        let expired_pins = self.retries.lock().sweep(Instant::now());
        self.release_all(expired_pins);
    }

    fn release_all(&self, nodes: impl IntoIterator<Item = Ino>) {
        for ino in nodes {
            self.release(ino);
        }
    }

    /// Decrements a node's open count. Another thread drops any pages left by a private mapping.
    pub(crate) fn release(&self, ino: Ino) {
        if self.tree_mut().release(ino) {
            self.invalidations.add(ino);
        }
    }

    /// Passes the poll handles of all waiting processes to the [`OpenObserver`].
    pub(crate) fn save_waiters(&self, waiters: &[u64]) -> bool {
        self.observer.save_waiters(waiters)
    }

    /// Stops the notification thread once the server has shut down.
    pub(crate) fn close(&self) {
        self.invalidations.close();
    }

    /// Lists a directory, if the caller is allowed to open its files.
    pub(crate) fn listing(&self, caller: Caller, ino: Ino) -> Result<Arc<Listing>, FsError> {
        let (listing, scope) = self.tree().listing(ino)?;
        // The root's listing is always empty, so it needs no access check.
        if ino == ROOT || outcome(scope.as_ref(), caller) == OpenOutcome::Admitted {
            Ok(listing)
        } else {
            Err(FsError::AccessDenied)
        }
    }
}

fn pinned_node(retry: Option<RetryState>) -> Option<Ino> {
    match retry {
        Some(RetryState::Pinned(ino)) => Some(ino),
        Some(RetryState::Stale) | None => None,
    }
}

fn outcome(scope: Option<&AccessScope>, caller: Caller) -> OpenOutcome {
    match scope {
        None => OpenOutcome::NotYetAdmitted,
        Some(scope) if scope.covers(caller.tid) => OpenOutcome::Admitted,
        Some(_) => OpenOutcome::Outsider,
    }
}

fn open_record(target: OpenTarget, caller: Caller, outcome: OpenOutcome) -> OpenRecord {
    OpenRecord {
        subtree: target.subtree,
        name: target.name.as_str().to_owned(),
        object: target.object,
        version: target.version,
        inputs_hash: target.inputs_hash,
        pid: caller.tid,
        program: program_of(caller.tid),
        uid: caller.uid,
        gid: caller.gid,
        outcome,
    }
}

#[cfg(test)]
mod tests {
    use coffer_memory::Guarded;

    use super::*;
    use crate::name::{FileName, SubtreeId};
    use crate::namespace::PidNamespace;
    use crate::nodeid::NodeIds;
    use crate::tree::File;

    struct AcceptAll;

    impl OpenObserver for AcceptAll {
        fn opened(&self, _record: OpenRecord) -> RecordStatus {
            RecordStatus::Kept
        }
    }

    fn files(version: u64) -> Vec<File> {
        vec![File {
            name: FileName::parse("token").unwrap(),
            uid: 0,
            gid: 0,
            mode: 0o400,
            object: "s1".to_owned(),
            version,
            inputs_hash: 0,
            modified_ns: 0,
            content: Arc::new(Guarded::filled(1, |buffer| buffer.fill(7)).unwrap()),
        }]
    }

    /// Returns a gate with one subtree at version 1, the subtree's ID and directory, and an
    /// admitted caller.
    fn gate() -> (Gate, SubtreeId, Ino, Caller) {
        let id = SubtreeId::from_random([1; 8]);
        let mut tree = Tree::new(NodeIds::new([2; 16]));
        tree.publish(id, files(1)).unwrap();
        tree.admit(id, PidNamespace::for_process(std::process::id()).unwrap()).unwrap();
        let top = tree.lookup_subtree(id.segment().as_bytes()).unwrap().attributes.ino;
        let caller = Caller { tid: std::process::id(), uid: 0, gid: 0 };
        (Gate::new(tree, Arc::new(AcceptAll), Arc::default()), id, top, caller)
    }

    fn find(gate: &Gate, caller: Caller, top: Ino) -> Ino {
        gate.lookup(caller, top, b"token").unwrap().attributes.ino
    }

    #[test]
    fn retried_open_succeeds_despite_another_rotation() {
        let (gate, id, top, caller) = gate();
        let first = find(&gate, caller, top);
        gate.tree_mut().replace(id, files(2)).unwrap();
        assert_eq!(gate.open(caller, first), Err(FsError::Stale));
        let second = find(&gate, caller, top);
        gate.tree_mut().replace(id, files(3)).unwrap();
        assert_eq!(gate.open(caller, second), Ok(()));
        // The pin applies only once. The next open must not see an old version.
        assert_eq!(gate.open(caller, second), Err(FsError::Stale));
        let third = find(&gate, caller, top);
        assert_eq!(gate.open(caller, third), Ok(()));
    }

    #[test]
    fn pin_is_released_when_caller_opens_another_node() {
        let (gate, id, top, caller) = gate();
        let first = find(&gate, caller, top);
        gate.tree_mut().replace(id, files(2)).unwrap();
        assert_eq!(gate.open(caller, first), Err(FsError::Stale));
        let second = find(&gate, caller, top);
        gate.tree_mut().replace(id, files(3)).unwrap();
        assert_eq!(gate.open(caller, first), Err(FsError::Stale));
        assert_eq!(gate.tree().read(second, 0, 1, false).err(), Some(FsError::Revoked));
    }

    // Covers case D24 in docs/attacks.md.
    #[test]
    fn invisible_caller_is_denied() {
        let (gate, _, top, caller) = gate();
        let ino = find(&gate, caller, top);
        let invisible_caller = Caller { tid: 0, ..caller };
        assert_eq!(gate.open(invisible_caller, ino), Err(FsError::AccessDenied));
        assert_eq!(gate.listing(invisible_caller, top).err(), Some(FsError::AccessDenied));
    }
}
