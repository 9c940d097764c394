//! Compares a node that is already in a cluster with a request to create or join one, for
//! `--if-missing`. Only the settings that the request has are compared.

use std::net::SocketAddr;

use coffer_core::cluster::Cluster;
use coffer_core::cluster::settings::SettingsChange;
use coffer_core::node::{Availability, Role};
use coffer_manager::admission::certificate_lifetime_secs;
use coffer_os::address;
use tokio::time::timeout;

use super::{CallError, Daemon, InitError, JOIN_TIMEOUT, JoinOutcome, join};

/// The settings of this node that both requests have.
#[derive(Clone, Copy)]
pub struct NodeSettings<'a> {
    pub advertise_addr: &'a str,
    pub volumes: bool,
    pub availability: Option<Availability>,
}

impl Daemon {
    /// Returns `true` if this node is a manager of a cluster with these settings, and `false` if it
    /// is in no cluster. Fails if anything differs.
    pub async fn has_cluster(
        &self,
        node: NodeSettings<'_>,
        autolock: bool,
        settings: SettingsChange,
    ) -> Result<bool, InitError> {
        let (cluster, local) = match self.cluster().await {
            Err(CallError::NotInACluster) => return Ok(false),
            Err(CallError::Worker) => return Err(InitError::Differs("as a worker".to_owned())),
            result => result?,
        };
        self.compare_node(node, &local.addr)?;
        self.compare_availability(node)?;

        match find_difference(&cluster, autolock, settings) {
            None => Ok(true),
            Some(setting) => Err(InitError::Differs(format!(
                "with another setting for {setting}: change it with 'coffer cluster update'"
            ))),
        }
    }

    /// Returns the outcome of an earlier join like this one, or `None` if this node is in no
    /// cluster. Fails if it has joined in another way.
    pub async fn has_joined(
        &self,
        node: NodeSettings<'_>,
        remote: &str,
        token: &str,
    ) -> Result<Option<JoinOutcome>, InitError> {
        let (role, membership, addr) = match (self.manager(), self.worker()) {
            (Ok(manager), _) => (Role::Manager, manager.membership(), manager.announced_address()),
            (Err(_), Some(worker)) => {
                (Role::Worker, worker.membership(), worker.addresses().local_addr)
            }
            (Err(CallError::NotInACluster), None) => return Ok(None),
            (Err(error), None) => return Err(error.into()),
        };

        let (remote_cluster, token_role) = join::preview(remote, token).await?;
        if remote_cluster != membership.cluster.as_str() {
            let text =
                format!("not in the one at {remote}: to move it, first run 'coffer cluster leave'");
            return Err(InitError::Differs(text));
        }

        // The role cannot be compared if the cluster no longer knows the token.
        if token_role.is_some_and(|token_role| token_role != role) {
            let text = match role {
                Role::Worker => "as a worker: on a manager, run 'coffer node promote'",
                Role::Manager => "as a manager: run 'coffer node demote'",
            };
            return Err(InitError::Differs(text.to_owned()));
        }
        self.compare_node(node, &addr)?;

        // A node learns its availability from the managers, so compare that only after the join.
        let is_complete = timeout(JOIN_TIMEOUT, self.wait_until_joined()).await == Ok(true);
        if is_complete {
            self.compare_availability(node)?;
        }
        Ok(Some(JoinOutcome { role, is_complete }))
    }

    /// Waits until this node is a voter or has a session, and returns whether that happened.
    async fn wait_until_joined(&self) -> bool {
        if let Ok(manager) = self.manager() {
            return manager.consensus().wait_until_voter(JOIN_TIMEOUT).await;
        }
        let Some(worker) = self.worker() else { return false };
        worker.wait_for_session().await;
        true
    }

    fn compare_availability(&self, node: NodeSettings<'_>) -> Result<(), InitError> {
        let existing = match self.manager() {
            Ok(manager) => {
                let state = manager.consensus().view().state;
                state.node(manager.node_id()).map(|node| node.availability)
            }
            Err(_) => self.worker().and_then(|worker| worker.session_status().availability),
        };

        if node.availability.is_some_and(|requested| Some(requested) != existing) {
            let text = "with another availability: change it with 'coffer node update'";
            return Err(InitError::Differs(text.to_owned()));
        }
        Ok(())
    }

    fn compare_node(&self, node: NodeSettings<'_>, addr: &str) -> Result<(), InitError> {
        if let Ok(existing) = addr.parse::<SocketAddr>()
            && address::advertised(node.advertise_addr, Some(existing), existing)? != existing
        {
            return Err(InitError::Differs(format!("with the address {existing}")));
        }

        if node.volumes && !self.volumes().is_some_and(|volumes| volumes.serves_docker()) {
            let text = "without --volumes: add COFFERD_VOLUMES=1 to /etc/default/coffer, and restart cofferd";
            return Err(InitError::Differs(text.to_owned()));
        }
        Ok(())
    }
}

/// Names the first requested setting that the cluster does not have.
fn find_difference(
    cluster: &Cluster,
    autolock: bool,
    settings: SettingsChange,
) -> Option<&'static str> {
    let mut desired = cluster.clone();
    desired.configure(settings);

    if autolock && !cluster.wants_autolock() {
        Some("autolock")
    } else if certificate_lifetime_secs(cluster) != certificate_lifetime_secs(&desired) {
        Some("the certificates' expiry")
    } else if cluster.settings.tasks_kept() != desired.settings.tasks_kept() {
        Some("the task history limit")
    } else if cluster.settings.deleted_kept_secs() != desired.settings.deleted_kept_secs() {
        Some("the time to keep deleted secrets")
    } else if cluster.settings.api != desired.settings.api {
        Some("the API ports (see 'coffer cluster api')")
    } else {
        None
    }
}
