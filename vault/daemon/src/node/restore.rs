//! Restores a backup on a node that is not in a cluster.

use std::sync::Arc;

use coffer_agent::worker::WorkerControl;
use coffer_manager::recovery::backup::{Contents, Header};
use coffer_manager::{ClusterInitOptions, OpenedUnlockKey, recovery};

use super::join::{self, JoinError, JoinOptions, JoinedNode};
use super::{Daemon, InitError};

/// The result of restoring a cluster.
pub struct RestoredCluster {
    /// The backup's header.
    pub header: Header,
    pub node_id: coffer_core::id::NodeId,
    pub recovery_epoch: u32,
    /// The pending unlock key, if the backup had autolock on.
    pub locked: Option<OpenedUnlockKey>,
}

impl Daemon {
    /// Restores a cluster with this node as its only manager, and runs its services here.
    pub async fn restore(
        &self,
        contents: Contents,
        advertise: &str,
        replaces: &str,
    ) -> Result<RestoredCluster, InitError> {
        let _guard = self.role_change.lock().await;
        if self.manager().is_ok() {
            return Err(InitError::Exists);
        }
        if self.require_no_cluster().is_ok() {
            // Discard any listen address that a failed join saved. A worker or a locked manager
            // keeps its address, because it still belongs to a cluster.
            self.forget_listen_addr().map_err(InitError::Port)?;
        }

        let header = contents.header;
        let (port, addr) = self.node_port(advertise).await?;
        let hostname = coffer_os::hostname();
        let options = ClusterInitOptions { hostname, addr, ..ClusterInitOptions::default() };

        let limits = self.config.limits.clone();
        let restoring =
            recovery::restore::restore(&self.config.state_dir, contents, replaces, options, limits);
        let (manager, locked) = Box::pin(restoring).await?;
        let manager = Arc::new(manager);

        let node_id = manager.node_id();
        let recovery_epoch = manager.membership().recovery_epoch;
        tracing::info!(node = %node_id, cluster = %header.cluster, "cluster restored from a backup");

        // Turn the driver back on if the backup says that this node had it on.
        let served_docker = manager.consensus().with_state(|state| {
            state.volume_report(node_id).is_some_and(|report| report.serves_docker)
        });
        if served_docker
            && let Some(volumes) = self.volumes()
            && let Err(error) = volumes.enable()
        {
            tracing::error!(%error, "cannot serve volumes to Docker");
        }

        self.start_manager(Arc::clone(&manager), port).await;
        Ok(RestoredCluster { header, node_id, recovery_epoch, locked })
    }

    /// Moves this worker to its restored cluster. Its tasks stop, and its volumes keep their files.
    /// Returns whether it has a session.
    pub(super) async fn rejoin(&self, options: JoinOptions) -> Result<bool, JoinError> {
        let joined =
            join::join(&self.config.state_dir, options, self.config.limits.clone()).await?;
        let JoinedNode::Worker(worker) = joined else {
            unreachable!("a returning worker keeps its role")
        };
        self.stop_worker(WorkerControl::Stop).await;
        tracing::info!(node = %worker.node_id(), "returned to a restored cluster");
        Ok(self.start_worker_and_wait(*worker).await)
    }
}
