//! Compares a node that is already in a cluster with a request to create or join one, for
//! `--if-missing`. Only the settings that the request has are compared.

use std::net::SocketAddr;

use coffer_core::cluster::Cluster;
use coffer_core::cluster::settings::SettingsChange;
use coffer_core::node::{Availability, Role};
use coffer_manager::admission::certificate_lifetime_secs;
use coffer_os::address;
use tokio::time::timeout;

use super::{CallError, Daemon, InitError, JOIN_TIMEOUT, join};

/// The settings of this node that both requests have.
#[derive(Clone, Copy)]
pub struct NodeSettings<'a> {
    pub advertise_addr: &'a str,
    pub volumes: bool,
    pub availability: Option<Availability>,
}

impl Daemon {
    /// Returns whether this node is already a manager of such a cluster, and `false` if it is in none.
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

        let mut desired = Cluster::clone(&cluster);
        desired.configure(settings);
        let [old, new] = [&cluster.settings, &desired.settings];
        let lifetimes = [&cluster, &desired].map(certificate_lifetime_secs);

        let comparisons = [
            ("autolock", cluster.wants_autolock() || !autolock),
            ("the certificates' expiry", lifetimes[0] == lifetimes[1]),
            ("the task history limit", old.tasks_kept() == new.tasks_kept()),
            (
                "the time to keep deleted secrets",
                old.deleted_kept_secs() == new.deleted_kept_secs(),
            ),
            ("the API ports (see 'coffer cluster api')", old.api == new.api),
        ];
        match comparisons.into_iter().find(|(_, is_same)| !is_same) {
            None => Ok(true),
            Some((setting, _)) => Err(InitError::Differs(format!(
                "with another setting for {setting}: change it with 'coffer cluster update'"
            ))),
        }
    }

    /// Returns this node's role and whether its join is complete, if it has already joined like this.
    pub async fn has_joined(
        &self,
        node: NodeSettings<'_>,
        remote: &str,
        token: &str,
    ) -> Result<Option<(Role, bool)>, InitError> {
        let (role, membership, addr) = match (self.manager(), self.worker()) {
            (Ok(manager), _) => (Role::Manager, manager.membership(), manager.announced_address()),
            (Err(_), Some(worker)) => {
                (Role::Worker, worker.membership(), worker.addresses().local_addr)
            }
            (Err(CallError::NotInACluster), None) => return Ok(None),
            (Err(error), None) => return Err(error.into()),
        };

        let (cluster, granted) = join::preview(remote, token).await?;
        if cluster != membership.cluster.as_str() {
            let text =
                format!("not in the one at {remote}: to move it, first run 'coffer cluster leave'");
            return Err(InitError::Differs(text));
        }
        if granted.is_some_and(|granted| granted != role) {
            let text = match role {
                Role::Worker => "as a worker: on a manager, run 'coffer node promote'",
                Role::Manager => "as a manager: run 'coffer node demote'",
            };
            return Err(InitError::Differs(text.to_owned()));
        }
        self.compare_node(node, &addr)?;

        let is_done = async {
            match (self.manager(), self.worker()) {
                (Ok(manager), _) => manager.consensus().wait_until_voter(JOIN_TIMEOUT).await,
                (Err(_), Some(worker)) => {
                    worker.wait_for_session().await;
                    true
                }
                (Err(_), None) => false,
            }
        };
        let is_done = timeout(JOIN_TIMEOUT, is_done).await == Ok(true);

        // A node learns its availability from the managers.
        if is_done {
            self.compare_availability(node)?;
        }
        Ok(Some((role, is_done)))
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
