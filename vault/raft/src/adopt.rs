//! Works with views of the state while Raft is not running. A view can be exported as records,
//! rebuilt from them, and turned into the initial state of a single-manager cluster.

use std::io;
use std::sync::Arc;

use coffer_core::id::ClusterId;
use coffer_core::keys::seal::DataKey;
use coffer_core::node::manager_list::ListedManager;
use coffer_storage::dir::Dir;

use super::machine::{View, push_records, write_snapshot};
use super::types::{StoredMembership, sole_voter};

/// An error for records that do not form a complete view.
#[derive(Debug, thiserror::Error)]
#[error("found {found} records, but {expected} were written")]
pub struct IncompleteError {
    pub found: u64,
    pub expected: u64,
}

impl View {
    /// Emits the view's records in the order in which they must be read back.
    pub fn push_records(&self, emit: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        push_records(self, emit)
    }

    /// Writes the view as a snapshot to an empty directory, so that consensus can start from it.
    pub fn write_snapshot(
        &self,
        dir: Arc<dyn Dir>,
        key: DataKey<'_>,
        cluster: ClusterId,
    ) -> io::Result<()> {
        write_snapshot(self, dir, key, cluster).map(|_| ())
    }
}

/// Returns the view with this manager as its only member. The Raft ID must never have been used.
/// The index after the view's last entry is a safe choice, because a leader's first entry never
/// creates a manager.
#[must_use]
pub fn adopt(view: View, local: ListedManager) -> View {
    // Attribute the membership to the view's last entry, so that it supersedes all earlier ones.
    let membership = StoredMembership::new(view.applied, sole_voter(local));
    View { membership, ..view }
}
