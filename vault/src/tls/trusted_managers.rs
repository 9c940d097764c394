//! Whom this manager takes for a manager: by its records, or, after it was away, by what most managers told it. A
//! certificate alone makes nobody one: whoever has the root's key can sign it.

use std::sync::Arc;

use pki::identity::Claim;
use pki::leaf;
use tokio::sync::watch;
use vault_core::id::{ClusterId, NodeId};
use vault_core::manager_list::ListedManager;
use vault_core::node::KeyPin;
use vault_core::state::State;

/// What decides who is a manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Nothing yet: the records may be older than a removal. No call of Raft goes out or comes in.
    Nobody,
    /// The records: they are as new as the cluster.
    Records,
    /// What most managers said, until the records have caught up with it.
    Told(Arc<[ListedManager]>),
}

/// The managers whom this one believes.
#[derive(Clone)]
pub struct TrustedManagers {
    cluster: ClusterId,
    records: Arc<dyn Fn() -> State + Send + Sync>,
    trust: Arc<watch::Sender<Trust>>,
}

impl TrustedManagers {
    /// Nobody, at first.
    pub(crate) fn new(
        cluster: ClusterId,
        records: impl Fn() -> State + Send + Sync + 'static,
    ) -> Self {
        let records = Arc::new(records);
        Self { cluster, records, trust: Arc::new(watch::Sender::new(Trust::Nobody)) }
    }

    /// What decides now.
    pub(crate) fn trust(&self) -> Trust {
        self.trust.borrow().clone()
    }

    /// What decides from now on.
    pub(crate) fn set(&self, trust: Trust) {
        self.trust.send_if_modified(|now| {
            let is_new = *now != trust;
            *now = trust;
            is_new
        });
    }

    /// The Raft ID of the manager that proved this.
    pub(crate) fn raft_id(&self, claim: &Claim) -> Option<u64> {
        // Trust first: once it says that the records decide, those that are read after it are new enough.
        let trust = self.trust();
        raft_id(claim, self.cluster, &(self.records)(), &trust)
    }
}

/// The Raft ID of a manager: its certificate says that it is one of this cluster, and whoever decides knows its key.
pub(crate) fn raft_id(
    claim: &Claim,
    cluster: ClusterId,
    state: &State,
    trust: &Trust,
) -> Option<u64> {
    let pin = KeyPin(*claim.key.bytes());
    let id = NodeId::parse(&claim.node).ok()?;
    let is_certified = claim.role == leaf::Role::Manager && claim.cluster == cluster.as_str();
    if !is_certified || state.was_removed(id) {
        return None;
    }
    let listed = match trust {
        Trust::Nobody => None,
        Trust::Records => state.node(id).and_then(|node| ListedManager::of(node)),
        Trust::Told(managers) => managers.iter().find(|one| one.id == id).cloned(),
    };
    listed.filter(|one| one.keys.contains(&pin)).map(|one| one.raft_id)
}

#[cfg(test)]
mod tests {
    use pki::public::KeyDigest;

    use super::*;

    #[test]
    fn records_from_before_a_manager_caught_up_decide_nothing() {
        let (cluster, id) = (ClusterId::from_entropy([1; 17]), NodeId::from_entropy([2; 17]));
        let told =
            ListedManager { id, raft_id: 7, addr: String::new(), keys: vec![KeyPin([3; 32])] };
        let trust = Arc::new(watch::Sender::new(Trust::Told([told].into())));
        let changed = Arc::clone(&trust);
        // It catches up just after its old records were read.
        let records = Arc::new(move || {
            changed.send_replace(Trust::Records);
            State::default()
        });
        let claim = Claim {
            cluster: cluster.to_string(),
            node: id.to_string(),
            role: leaf::Role::Manager,
            key: KeyDigest::from_bytes([3; 32]),
            not_before_secs: 0,
            not_after_secs: u64::MAX,
        };
        assert_eq!(TrustedManagers { cluster, records, trust }.raft_id(&claim), Some(7));
    }
}
