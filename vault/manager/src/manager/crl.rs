//! The list of certificates that were taken back, for others who believe the cluster's root.

use coffer_os::{clock, entropy};
use coffer_pki::crl::{CrlError, CrlPlan, Taken, issue_crl};
use coffer_pki::key::{KeyError, SigningKey};
use coffer_raft::View;

use super::{Manager, ValueError};

/// Why no list was signed.
#[derive(Debug, thiserror::Error)]
pub enum CrlRefused {
    #[error("there is no cluster yet")]
    NoCluster,
    #[error("the root's key is with an external CA: that signs the list of what it took back")]
    External,
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error("the root key does not read")]
    Key(#[from] KeyError),
    #[error("{0}")]
    List(#[from] CrlError),
}

impl Manager {
    /// Signs the list of what is taken back by now. Its number is the index of the view.
    pub fn crl(&self, view: &View) -> Result<String, CrlRefused> {
        let cluster = view.state.cluster().ok_or(CrlRefused::NoCluster)?;
        if cluster.root_key.is_none() {
            return Err(CrlRefused::External);
        }
        let root_key = self.open_root(cluster, cluster.roots.generation)?;
        let random = entropy::source();
        let key = SigningKey::parse(root_key.expose(), &random)?;
        let revoked = view.state.issued().revoked();
        let taken: Vec<_> =
            revoked.map(|(serial, revoked)| Taken { serial, at_secs: revoked.at_secs }).collect();
        let (now_secs, number) = (clock::now().secs(), view.state.index());
        let plan = CrlPlan { now_secs, number, taken: &taken };
        Ok(issue_crl(&plan, &cluster.root_certificate, &key)?)
    }
}
