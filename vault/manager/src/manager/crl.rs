//! Signs the certificate revocation list, for third parties that trust the cluster's root CA.

use coffer_os::entropy;
use coffer_pki::crl::{CrlEntry, CrlError, CrlPlan, issue_crl};
use coffer_pki::key::{KeyError, SigningKey};
use coffer_raft::View;

use super::{Manager, ValueError};

/// An error from signing the revocation list.
#[derive(Debug, thiserror::Error)]
pub enum SignCrlError {
    #[error("there is no cluster yet")]
    NoCluster,
    #[error("the root key is held by an external CA: get the revocation list from that CA")]
    External,
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error("cannot parse the root key")]
    Key(#[from] KeyError),
    #[error("{0}")]
    List(#[from] CrlError),
}

impl Manager {
    /// Signs the current revocation list. The CRL number is the view's log index.
    pub fn crl(&self, view: &View) -> Result<String, SignCrlError> {
        let cluster = view.state.cluster().ok_or(SignCrlError::NoCluster)?;
        if cluster.root_key.is_none() {
            return Err(SignCrlError::External);
        }
        let root_key = self.open_root(cluster, cluster.roots.generation)?;
        let random = entropy::source();
        let key = SigningKey::parse(root_key.expose(), &random)?;
        let now_secs = self.wall_time().secs();
        let revoked = view.state.issued().revoked();
        let entries: Vec<_> = revoked
            .map(|(serial, revoked)| CrlEntry { serial, at_secs: revoked.at_secs.min(now_secs) })
            .collect();
        let number = view.state.index();
        let plan = CrlPlan { now_secs, number, revoked: &entries };
        Ok(issue_crl(&plan, &cluster.root_certificate, &key)?)
    }
}
